"""The Python package of a release: its signatures, its keywords and its tests."""

import importlib
from collections.abc import Iterator
from pathlib import Path

from .. import archive
from ..compare import differences
from ..exceptions import exemptions
from ..fixture import load, releases, save
from ..source import Source
from . import keywords
from .released_tests import PARTS, failed_tests
from .signatures import signatures

SUITE = "python"
ARCHIVE = f"{SUITE}.tar.xz"


def write_package(source: Source, fixture: Path) -> None:
    """Writes python.json and python.tar.xz, if the release has the package. It reads the recorded commands."""
    if (source.root / "python/quipu").is_dir():
        save(fixture, SUITE, signatures(source.root / "python/quipu") | keywords.record(load(fixture, "commands")))
        archive.pack(fixture / ARCHIVE, source.root, PARTS)


def check_package() -> tuple[int, int]:
    """Compares the installed package with every release. Returns the numbers of passed and failed checks."""
    passed = failed = 0
    for fixture in (fixture for fixture in releases() if (fixture / ARCHIVE).exists()):
        found = list(_differences(fixture))
        own = [exemption for exemption in exemptions(fixture.name) if exemption.path.startswith(f"{SUITE} / ")]
        breaks = [f"{path}: {what}" for path, what in found if not any(one.covers(path) for one in own)]
        stale = [one.path for one in own if not any(one.covers(path) for path, _ in found)]
        print(f"{fixture.name:9} {SUITE:9}{len(found) - len(breaks):4} excepted {len(breaks):3} broken")
        for line in breaks + [f"{path}: does not differ; remove it from exceptions.toml" for path in stale]:
            print(f"    {line}")
        failed += len(breaks) + len(stale)
        passed += not breaks and not stale
    return passed, failed


def _differences(fixture: Path) -> Iterator[tuple[str, str]]:
    package, recorded = importlib.import_module("quipu"), load(fixture, SUITE)
    observed = signatures(Path(package.__path__[0])) | keywords.observe(package, recorded)
    yield from differences(SUITE, recorded, observed)
    yield from ((f"{SUITE} / {test}", message) for test, message in failed_tests(fixture / ARCHIVE))
