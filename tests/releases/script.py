"""The scripts of commands and requests that `record` runs."""

from collections.abc import Callable
from pathlib import Path

from .compare import Json, Observations

# Marks a line that is meant to fail.
FAILS = "! "


def record_script(script: Path, run: Callable[[str], Json], succeeded: Callable[[Json], bool]) -> Observations:
    """Runs each line. One that fails unexpectedly needs a later release; it is reported and left out."""
    found: Observations = {}
    for line in script.read_text().splitlines():
        if not line or line.startswith("#"):
            continue
        step = line.removeprefix(FAILS)
        observed = run(step)
        if line.startswith(FAILS) or succeeded(observed):
            found[step] = observed
        else:
            print(f"not in this release: {step}")
    return found
