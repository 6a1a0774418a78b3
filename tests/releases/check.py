"""Compares a binary with the fixtures."""

import http.client
import subprocess
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from .compare import differences
from .exceptions import Exemption, exemptions
from .fixture import load, releases
from .sandbox import ScenarioError, sandbox
from .suites import SUITES, Suite

# Suites mostly wait for elections, schedules and the start of processes.
PARALLEL_SUITES = 3
# What an incompatible binary can cause in a suite; a missing JSON field is a `LookupError`.
SUITE_ERRORS = (ScenarioError, OSError, LookupError, ValueError, subprocess.TimeoutExpired, http.client.HTTPException)


@dataclass
class Verdict:
    """The outcome of one suite for one release. A check is one named observation."""

    passed: int = 0
    # Checks whose only differences are listed in exceptions.toml.
    excepted: int = 0
    # The lines that describe each failed check.
    failures: list[list[str]] = field(default_factory=list)


def check_suite(binary: Path, fixture: Path, suite: Suite, accepted: Iterable[Exemption]) -> Verdict:
    """Runs one suite. An exemption that matches no difference is a failure."""
    recorded = load(fixture, suite.name)
    if not recorded:
        return Verdict()
    try:
        with sandbox(binary) as box:
            observed = suite.observe(box, fixture, recorded)
    except SUITE_ERRORS as error:
        return Verdict(failures=[[f"{suite.name}: {type(error).__name__}: {error}"]])

    verdict = Verdict()
    own = [exemption for exemption in accepted if exemption.path.startswith(f"{suite.name} / ")]
    unused = set(own)
    for name, value in recorded.items():
        found = list(differences(suite.name, {name: value}, observed))
        unused -= {exemption for exemption in own for path, _ in found if exemption.covers(path)}
        breaks = [f"{path}: {what}" for path, what in found if not any(exemption.covers(path) for exemption in own)]
        if breaks:
            verdict.failures.append(breaks)
        elif found:
            verdict.excepted += 1
        else:
            verdict.passed += 1
    verdict.failures += sorted([f"{stale.path}: does not differ; remove it from exceptions.toml"] for stale in unused)
    return verdict


def check(binary: Path) -> tuple[int, int]:
    """Runs every suite of every release and prints the failures. Returns the numbers of passed and failed checks."""
    runs = [(fixture, suite) for suite in SUITES for fixture in releases()]
    passed = failed = 0
    with ThreadPoolExecutor(PARALLEL_SUITES) as pool:
        futures = [pool.submit(check_suite, binary, path, suite, exemptions(path.name)) for path, suite in runs]
        for (fixture, suite), future in zip(runs, futures, strict=True):
            verdict = future.result()
            counts = f"{verdict.passed:4} compatible {verdict.excepted:3} excepted {len(verdict.failures):3} broken"
            print(f"{fixture.name:9} {suite.name:9}{counts}", flush=True)
            for line in (line for failure in verdict.failures for line in failure):
                print(f"    {line}")
            passed += verdict.passed
            failed += len(verdict.failures)
    return passed, failed
