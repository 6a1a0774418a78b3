"""Writes the fixture of a release."""

import shutil
import tempfile
from pathlib import Path

from .fixture import FIXTURES, save
from .library import write_index, write_library
from .package import write_package
from .sandbox import sandbox
from .source import Source
from .suites import SUITES


def record(commit: str, binary: Path | None) -> None:
    """Records a commit with its binary, which is built if none is given. A failure leaves the fixtures unchanged."""
    with tempfile.TemporaryDirectory() as checkout, tempfile.TemporaryDirectory() as staging:
        source = Source.export(commit, Path(checkout))
        binary = binary or source.build()
        fixture = Path(staging) / commit
        fixture.mkdir()
        for suite in SUITES:
            with sandbox(binary) as box:
                observations = suite.record(box, fixture, source)
            save(fixture, suite.name, observations)
            print(f"{suite.name}: {len(observations)} checks", flush=True)
        write_library(source, fixture)
        write_package(source, fixture)
        shutil.rmtree(FIXTURES / commit, ignore_errors=True)
        shutil.copytree(fixture, FIXTURES / commit)
    write_index(FIXTURES)
