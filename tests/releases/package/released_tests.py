"""Runs the tests and the guide of a release against the installed package."""

import ast
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from xml.etree import ElementTree

from .. import archive
from ..sandbox import ScenarioError
from ..source import ROOT

TESTS = "python/tests"
GUIDE = "docs/PYTHON.md"
# The guide runs this workbook.
PARTS = (TESTS, GUIDE, "examples/workbook")
EXIT_TESTS_FAILED = 1


def failed_tests(released: Path, current: Path = ROOT) -> Iterator[tuple[str, str]]:
    """Yields the path and the message of each failure. Tests that `current` has unchanged are left to its own run."""
    with tempfile.TemporaryDirectory() as directory:
        root = Path(directory)
        archive.unpack(released, root)
        own = _tests(current)
        changed = [name for name, code in _tests(root).items() if own.get(name) != code]
        options = ["--quiet", "--doctest-glob=*.md", "--junitxml=report.xml"]
        command = [sys.executable, "-m", "pytest", *options, GUIDE, *changed]
        done = subprocess.run(command, cwd=root, capture_output=True, text=True, check=False)
        if done.returncode not in (0, EXIT_TESTS_FAILED) or not (root / "report.xml").exists():
            raise ScenarioError(f"pytest ended with {done.returncode}: {done.stdout[-2000:]}{done.stderr[-2000:]}")
        for case in ElementTree.parse(root / "report.xml").iter("testcase"):
            path = f"{case.attrib['classname'].rpartition('.')[2]} / {case.attrib['name'].replace('[', ' / [', 1)}"
            for problem in (*case.iter("failure"), *case.iter("error")):
                yield path, problem.get("message", "fails")[:500]


def _tests(root: Path) -> dict[str, list[str]]:
    """Returns the code of each test by its id, with the helpers and fixtures that it may use."""
    found: dict[str, list[str]] = {}
    fixtures = [file.read_text() for file in (root / TESTS).glob("conftest.py")]
    for file in sorted((root / TESTS).glob("test_*.py")):
        nodes = ast.parse(file.read_text()).body
        tests = [node for node in nodes if isinstance(node, ast.FunctionDef) and node.name.startswith("test_")]
        helpers = [ast.dump(node) for node in nodes if node not in tests]
        found |= {f"{TESTS}/{file.name}::{test.name}": [ast.dump(test), *helpers, *fixtures] for test in tests}
    return found
