"""Negative controls: each one tampers with a copy of a fixture, and the check must report it."""

import json
import shutil
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from . import archive
from .check import PARALLEL_SUITES, check_suite
from .exceptions import Exemption
from .fixture import FIXTURES, load
from .suites import SUITES

# The first release that has something for every suite.
RELEASE = "4b189849"


@dataclass(frozen=True)
class Control:
    """A fault, and a part of the failure that it must cause."""

    name: str
    suite: str
    tamper: Callable[[Path], None]
    failure: str


def _recorded(name: str, suite: str, old: str, new: str, failure: str = "") -> Control:
    """Pretends that the release had `new` where it had `old`."""

    def tamper(fixture: Path) -> None:
        (fixture / f"{suite}.json").write_text(json.dumps(load(fixture, suite)).replace(old, new))

    return Control(name, suite, tamper, failure or new)


def _stored(name: str, suite: str, pattern: str, change: Callable[[bytes], bytes], failure: str) -> Control:
    """Changes the files in an archive that match a pattern."""

    def tamper(fixture: Path) -> None:
        tar = fixture / ("files.tar.xz" if suite == "outputs" else f"{suite}.tar.xz")
        root = fixture / "unpacked"
        archive.unpack(tar, root)
        for path in (path for path in root.glob(pattern) if path.is_file()):
            path.write_bytes(change(path.read_bytes()))
        archive.pack(tar, root, [path.name for path in root.iterdir()])

    return Control(name, suite, tamper, failure)


def _halved(content: bytes) -> bytes:
    return content[: len(content) // 2]


CONTROLS = (
    _stored("damaged uploads of masters", "masters", "m?/uploads/*", _halved, "job queued map"),
    _stored("damaged upload", "store", "data/uploads/*", _halved, "job queued map"),
    _stored("damaged results", "store", "data/results/**/*", _halved, "rows"),
    _stored("truncated backup", "backup", "backup.tar", _halved, "store import"),
    _stored("damaged dataset", "outputs", "dataset/**/*.parquet", _halved, "dataset/"),
    _stored("changed workbook", "outputs", "workbook/*.toml", lambda text: text.replace(b"0.25", b"0.5"), "quipu run"),
    _stored("lost context", "context", ".config/**/*.toml", lambda _: b"", "client.cluster"),
    _recorded("other seeded draws", "outputs", "--seed 7", "--seed 8"),
    _recorded("other exit code", "outputs", '"exit": 66', '"exit": 67', "was 67, is 66"),
    _recorded("removed command", "commands", "quipu job cancel", "quipu job abort"),
    _recorded("removed flag", "commands", "--seed VALUE", "--salt VALUE"),
    _recorded("removed key", "config", "limits.rows_max", "limits.lines_max"),
    _recorded("removed route", "api", "GET /v1/nodes", "GET /v1/hosts"),
    _recorded("removed schema field", "api", "rows_done", "rows_made"),
    _recorded("removed gRPC method", "api", "rpc GetJob", "rpc FindJob"),
    _recorded("renumbered gRPC field", "api", "uint64 rows_done = 8", "uint64 rows_done = 80"),
    _recorded("removed error code", "errors", "unknown_upload", "unknown_table"),
    _recorded("other code in a response", "session", "unknown_job", "absent_job"),
    _recorded("removed JSON field", "session", "$.submitted_at_ms", "$.accepted_at_ms"),
    _recorded("removed metric", "session", "quipu_jobs_pending", "quipu_jobs_open"),
)


def controls(binary: Path) -> tuple[int, int]:
    """Runs every control. Returns how many were detected, and how many were not."""
    with ThreadPoolExecutor(PARALLEL_SUITES) as pool:
        outcomes = list(pool.map(lambda control: (control.name, _failure(binary, control)), CONTROLS))
    outcomes.append(("stale exception", _stale_exception(binary)))
    for name, failure in outcomes:
        print(f"{name:26} {failure[:150] if failure else 'NOT DETECTED'}")
    detected = sum(1 for _, failure in outcomes if failure)
    return detected, len(outcomes) - detected


def _failure(binary: Path, control: Control) -> str | None:
    suite = next(suite for suite in SUITES if suite.name == control.suite)
    with tempfile.TemporaryDirectory() as directory:
        fixture = Path(shutil.copytree(FIXTURES / RELEASE, Path(directory) / RELEASE))
        control.tamper(fixture)
        failures = check_suite(binary, fixture, suite, []).failures
    return next((line for failure in failures for line in failure if control.failure in line), None)


def _stale_exception(binary: Path) -> str | None:
    suite = next(suite for suite in SUITES if suite.name == "errors")
    failures = check_suite(binary, FIXTURES / RELEASE, suite, [Exemption("errors / unknown_upload")]).failures
    return next((line for failure in failures for line in failure if "does not differ" in line), None)
