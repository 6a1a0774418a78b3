"""Error codes with their HTTP status and exit code, from docs/ERRORS.md, which a Rust test keeps true."""

import re
from pathlib import Path

from ..compare import Observations
from ..sandbox import Sandbox
from ..source import ROOT, Source

PAGE = "docs/ERRORS.md"
ROW = re.compile(r"^\| `(\w+)`(?: \*)? \| (\d+) \| (\d+) \|", re.MULTILINE)
# How a release without the page spells a code in its source.
LITERAL = re.compile(r'(?:\bcode: |ErrorKind::\w+,\s+|\b(?:usage|internal)\(\s*)"([a-z0-9_]+)"')


def record(_box: Sandbox, _fixture: Path, source: Source) -> Observations:
    """Reads the release's page; without one, the names of the codes in its source and its formula reference."""
    if (source.root / PAGE).exists():
        return _documented(source.root)
    reference = (source.root / "docs/FORMULAS.md").read_text().partition("\n## Errors\n")[2]
    codes = set(re.findall(r"^\| `(\w+)` \|", reference, re.MULTILINE))
    for path in source.root.rglob("*.rs"):
        if not re.search("tests|fake|benches|target", str(path.relative_to(source.root))):
            codes.update(LITERAL.findall(path.read_text().partition("#[cfg(test)]\nmod tests {")[0]))
    return {code: {} for code in sorted(codes)}


def observe(_box: Sandbox, _fixture: Path, _recorded: Observations) -> Observations:
    """Reads the page of this checkout."""
    return _documented(ROOT)


def _documented(root: Path) -> Observations:
    rows = ROW.findall((root / PAGE).read_text())
    return {code: {"status": int(status), "exit": int(exit_code)} for code, status, exit_code in rows}
