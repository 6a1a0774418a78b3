"""The suites. Each one has a file `NAME.json` in the fixture of a release."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from ..compare import Observations
from ..sandbox import Sandbox
from ..source import Source
from . import api, commands, config, context, errors, outputs, session, stores


@dataclass(frozen=True)
class Suite:
    """One kind of check. Both functions get an empty sandbox and the directory of the fixture."""

    name: str
    # Writes the inputs that `observe` needs and returns the observations; none if the release lacks the feature.
    record: Callable[[Sandbox, Path, Source], Observations]
    # Also gets the recorded observations, whose names say what to run.
    observe: Callable[[Sandbox, Path, Observations], Observations]


# The slowest come first, since suites run in parallel.
SUITES = (
    Suite("masters", stores.record_masters, stores.observe_masters),
    Suite("store", stores.record_directory, stores.observe_directory),
    Suite("backup", stores.record_backup, stores.observe_backup),
    Suite("outputs", outputs.record, outputs.observe),
    Suite("session", session.record, session.observe),
    Suite("commands", commands.record, commands.observe),
    Suite("api", api.record, api.observe),
    Suite("config", config.record, config.observe),
    Suite("context", context.record, context.observe),
    Suite("errors", errors.record, errors.observe),
)
