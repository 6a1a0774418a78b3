"""Exit codes and output of commands without a cluster, over files that the release wrote or shipped."""

import shlex
import shutil
from pathlib import Path

from .. import archive
from ..compare import Json, Observations, comparable
from ..sandbox import Sandbox
from ..script import record_script
from ..source import Source

FILES = "files.tar.xz"
SALES = """\
region,day,price,qty,paid
north,2024-02-28,2.5,4,true
south,2024-02-29,10.0,1,false
north,2024-03-01,0.1,3,true
"west, far",2024-03-02,7.25,0,true
south,2024-03-03,,2,false
"""
# Commands that write what later releases must read. Those that a release lacks write nothing.
WRITERS = (
    "map 'price * qty' sales.csv --as revenue --types day=string -o sales.parquet",
    "map 'price * qty' sales.csv --as revenue --types day=string -o sales.arrow",
    "map 'price * qty' sales.csv --as revenue -o sales.ndjson",
    "map 'price * qty' sales.csv --as revenue -o dataset/ --partition-by region",
)


def record(box: Sandbox, fixture: Path, source: Source) -> Observations:
    """Lets the release write its files, then runs outputs.txt."""
    box.write("sales.csv", SALES)
    for example in ("workbook", "modules", "planets", "rules"):
        if (source.root / "examples" / example).exists():
            ignored = shutil.ignore_patterns("README.md", "run", "expected", "*.c", "*.ts")
            shutil.copytree(source.root / "examples" / example, box.directory / example, ignore=ignored)
    for writer in WRITERS:
        box.run(*shlex.split(writer))
    archive.pack(fixture / FILES, box.directory, [path.name for path in box.directory.iterdir()])
    script = Path(__file__).with_name("outputs.txt")
    return record_script(script, lambda line: _run(box, line), lambda observed: observed["exit"] == 0)


def observe(box: Sandbox, fixture: Path, recorded: Observations) -> Observations:
    """Runs the recorded command lines in their order."""
    archive.unpack(fixture / FILES, box.directory)
    return {line: _run(box, line) for line in recorded}


def _run(box: Sandbox, line: str) -> Json:
    done = box.run(*shlex.split(line)[1:])
    return {"exit": done.returncode, "output": comparable(done.stdout)}
