"""Subcommands with their flags, flag values and environment variables, as `--help` lists them."""

import re
from collections.abc import Iterator
from pathlib import Path

from ..compare import Observations, includes
from ..sandbox import Sandbox
from ..source import Source

# Begins the entry of a flag or a positional argument. Continued lines of examples also begin with a flag, but go on.
ENTRY = re.compile(r"^(?:  (-\w), | {6}|  )(--[\w-]+|[<\[][A-Z_]+[>\]])(?:(\[?[ =]\[?<)|$|  |\.\.\.)", re.MULTILINE)
GLOBAL_HEADING = "\nGlobal options:\n"


def record(box: Sandbox, _fixture: Path, _source: Source) -> Observations:
    """Walks the tree of subcommands."""
    found: Observations = {}
    pending: list[list[str]] = [[]]
    while pending:
        path = pending.pop(0)
        text = box.output(*path, "--help")
        pending += [[*path, name] for name in _subcommands(text)]
        # Global flags are recorded once, at the root.
        own = re.sub(rf"{GLOBAL_HEADING}(?:(?: .*)?\n)*", "\n", text) if path else text
        found[" ".join(["quipu", *path])] = includes(_features(own))
    return found


def observe(box: Sandbox, _fixture: Path, recorded: Observations) -> Observations:
    """Asks for the help of each recorded subcommand."""
    helps = {name: box.run(*name.split()[1:], "--help") for name in recorded}
    return {name: includes(_features(done.stdout.decode())) for name, done in helps.items() if done.returncode == 0}


def _subcommands(text: str) -> list[str]:
    # Examples are indented too, but begin with `quipu` and have no column of descriptions.
    names = re.findall(r"^  ([a-z][a-z-]*)  +[A-Z]", text, re.MULTILINE)
    return [name for name in names if name != "help"]


def _features(text: str) -> Iterator[str]:
    entries = list(ENTRY.finditer(text))
    ends = [entry.start() for entry in entries[1:]] + [len(text)]
    for entry, end in zip(entries, ends, strict=True):
        short, flag, has_value = entry.groups()
        if not flag.startswith("--"):
            continue
        description = text[entry.end() : end]
        yield f"{flag} VALUE" if has_value else flag
        if short:
            yield f"{flag} as {short}"
        values = re.findall(r"^ +- ([\w-]+)(?::|$)", description.partition("Possible values:")[2], re.MULTILINE)
        yield from (f"{flag}={value}" for value in values + _bracketed("possible values", description))
        yield from (f"{flag} from ${name}" for name in _bracketed("env", description))


def _bracketed(label: str, description: str) -> list[str]:
    match = re.search(rf"\[{label}: ([^\]]*)\]", " ".join(description.split()))
    return [value.rstrip("=") for value in match[1].split(", ")] if match else []
