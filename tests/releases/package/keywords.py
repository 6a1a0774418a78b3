"""The keywords of the functions that run jobs, which are the flags of their commands."""

import re
from collections.abc import Callable
from functools import partial
from types import ModuleType

from ..compare import INCLUDES, Observations, includes

COMMANDS = ("map", "sweep", "sample", "run", "submit map", "submit sweep", "submit sample", "job result")
# Keywords that `--help` does not list, by their flags.
ALIASES = {"rows": "n", "by": "group_by", "as": "as_", "from": "from_"}
UNKNOWN = "not_a_keyword"


def record(commands: Observations) -> Observations:
    """Derives the keywords from the recorded flags."""
    found = {}
    for command in COMMANDS:
        flags = commands["quipu"][INCLUDES] + commands[f"quipu {command}"][INCLUDES]
        names = {re.split("[ =]", flag)[0][2:].replace("-", "_") for flag in flags} - {"help", "version"}
        found[f"keywords of {command}"] = includes(names | {ALIASES[name] for name in names & ALIASES.keys()})
    return found


def observe(package: ModuleType, recorded: Observations) -> Observations:
    """Returns the recorded keywords that the package knows."""
    found = {}
    for command in COMMANDS:
        call = _call(package, command)
        names = recorded[f"keywords of {command}"][INCLUDES]
        found[f"keywords of {command}"] = includes(name for name in names if _knows(package, call, name))
    return found


def _call(package: ModuleType, command: str) -> Callable[..., object]:
    cluster = package.connect("http://127.0.0.1:1")
    *verb, kind = command.split()
    arguments = {"map": ["t.csv"], "run": ["book.toml"]}.get(kind, [])
    if verb == ["submit"]:
        return partial(cluster.submit, kind, *arguments)
    return partial(cluster.job(1).result if verb else getattr(package, kind), *arguments)


def _knows(package: ModuleType, call: Callable[..., object], name: str) -> bool:
    """An unknown keyword keeps the call from running. Its error lists all such, and precedes any error of a value."""
    try:
        call(**{name: "never", UNKNOWN: 1})
    except package.InputError as error:
        return re.findall(r"'(\w+)'", str(error)) == [UNKNOWN]
    return False
