"""Bad input that the generator does not produce: each front end must refuse it with the same code."""

import shlex
from collections.abc import Iterable

from .commands import Command
from .fronts import FRONTS, Refusal, answers_of, require_same
from .running import Trial, require

FILES = {
    "t.csv": b"k,x\na,1\nb,2\n",
    "rates.csv": b"k,r\na,2\nb,3\n",
    "twice.csv": b"k,r\na,2\na,3\n",
    "broken.parquet": b"PAR1 this is not Parquet",
}
# Each command with its code.
CODES = {
    "map x missing.csv": "unreadable_table",
    "map x broken.parquet": "unreadable_table",
    "map k t.csv --types=k=int": "cell_type",
    "map x t.csv --null-as=y=0": "bad_schema",
    "map t.csv --set=y=k --let=k=x": "bad_name",
    "map t.csv --set=x=y --let=y=x": "formula_cycle",
    "map t.csv --set=x=x-max(x) --set=a=max(x)": "bad_name",
    "map x t.csv --select=y": "bad_name",
    "map x t.csv --drop=y": "bad_name",
    "map x t.csv '--rename=`y`=`z`'": "bad_name",
    "map x t.csv --sort=y": "bad_name",
    "map t.csv --drop=x '--rename=`k`=`x`' --sort=x": "bad_name",
    "map cumsum(x) t.csv --drop=x '--rename=`k`=`x`' --order-by=x": "bad_name",
    "map t.csv --reduce=n=count(*) --by=k --drop=n '--rename=`k`=`n`' --sort=n": "bad_name",
    "map x t.csv --unique=y": "unknown_variable",
    "map cumsum(x) t.csv --order-by=y": "unknown_variable",
    "map t.csv --set=a=b --set=b=a": "formula_cycle",
    "map t.csv --set=a=x --let=a=x": "bad_name",
    "map t.csv --reduce=n=sum(k)": "not_a_number",
    "map t.csv --reduce=n=quantile(x,2)": "bad_reduction",
    "map t.csv --reduce=n=count(*) --by=y": "unknown_variable",
    "map t.csv --reduce=n=count(*) --by=k --sort=y": "bad_name",
    "map t.csv --reduce=n=count(*) --by=k --having=y>1": "unknown_variable",
    "map t.csv --reduce=n=count(*) --having=n>1": "bad_field",
    "map t.csv --reduce=n=count(*) --limit=1": "bad_field",
    "map r t.csv --lookup=r=missing.csv:k=k": "unreadable_table",
    "map x t.csv --lookup=r=rates.csv:y=k": "bad_lookup",
    "map r t.csv --lookup=r=twice.csv:k=k": "duplicate_key",
    f"map {'cumsum(' * 60}x{')' * 60} t.csv": "bad_reduction",
    "map f(x) t.csv --define=f(n)=f(n)": "bad_function",
    "sweep x": "bad_axis",
    "sweep x --over x=3:1": "bad_axis",
    "sweep x --over x=1,2 --over x=3,4": "bad_axis",
    "sample 1 --rows=5": "bad_draw",
    "sample u --rows=5 --draw u=normal(0,-1)": "bad_draw",
    "sample u --rows=5 --draw u=normal(0,1) --correlate=u,v=0.5": "bad_draw",
    "sample u --rows=5 --draw u=normal(0,1) --reduce=m=mean --errors --method=sobol": "bad_field",
    "sample u --rows=5 --draw u=normal(0,1) --reduce=m=mean --until=m+1": "condition_not_boolean",
    "sample u-mean(u) --rows=50 --draw u=normal(0,1) --sensitivity": "bad_field",
    "map x t.csv --types=y=int": "bad_schema",
    "map x t.csv --encoding=klingon": "bad_field",
    "map x t.csv --where=x+1": "condition_not_boolean",
    "map x t.csv --var=x=2": "bound_twice",
    "map t.csv --reduce=n=mode(x)": "unknown_reduction",
    "map t.csv --by=k": "bad_reduction",
    "map x t.csv --limit=0": "bad_field",
}
# Workbooks have no such option, or ignore it where it has no effect.
NOT_IN_WORKBOOKS = {
    "map x t.csv --as=k": "bad_name",
    "map x t.csv --exact": "bad_reduction",
    "map x t.csv --priority=101": "bad_priority",
    "map abs(x) t.csv --functions=none": "function_not_allowed",
}
CASES = list((CODES | NOT_IN_WORKBOOKS).items())


def refusals(trial: Trial, seed: str, names: Iterable[str] = FRONTS) -> None:
    """Every front end refuses a bad command with its code."""
    text, code = CASES[int(seed.rsplit("/", 1)[1])]
    output = "json" if "--reduce" in text and "--by" not in text else "csv"
    names = [name for name in names if text in CODES or not name.startswith("workbook")]
    answers = answers_of(trial, Command(shlex.split(text), FILES), output, True, names)
    for name, answer in answers.items():
        require_same(name, answers["command"], answer)
        holds = isinstance(answer, Refusal) and answer.code == code
        require(holds, f"{name} has {answer!s:.400}, and not the code {code}")
