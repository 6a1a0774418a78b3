"""Rows that fail only inside a total, which the generator does not produce."""

from collections.abc import Iterable

from .commands import Command
from .fronts import FRONTS, Result, answers_of, require_same
from .running import Trial, require

TOTALS = [
    "map t.csv --set=y=x*sum(7%x) --on-error=null",
    "map t.csv --set=y=max(7%x)+sum(x) --on-error=skip",
    "sweep x*sum(7%x) --over x=2,0,4 --on-error=skip",
]


def failed_totals(trial: Trial, seed: str, names: Iterable[str] = FRONTS) -> None:
    """Every front end warns about the rows that a total omits."""
    command = Command(TOTALS[int(seed.rsplit("/", 1)[1])].split(), {"t.csv": b"x\n2\n0\n4\n"})
    answers = answers_of(trial, command, "csv", True, names)
    for name, answer in answers.items():
        require_same(name, answers["command"], answer)
        require(isinstance(answer, Result) and len(answer.warnings) == 1, f"{name} has {answer}")
