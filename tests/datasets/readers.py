"""Reads a dataset with Quipu and with DuckDB."""

import json
import subprocess
from pathlib import Path

import duckdb

from tests.releases.sandbox import TIMEOUT_S, Sandbox

from .cluster import environment
from .model import Row

EXIT_NO_INPUT = 66
DUCKDB = duckdb.connect(config={"threads": 1, "autoinstall_known_extensions": False})


class Violation(Exception):  # noqa: N818
    """The product has broken a guarantee."""


def quipu(box: Sandbox, *args: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [box.binary, *args],
        cwd=box.directory,
        env=environment(box, "reader"),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )


def read_with_quipu(box: Sandbox, location: str) -> list[Row]:
    """Returns no rows if there is no dataset."""
    done = quipu(box, "map", location, "--format=ndjson", "--slots=1")
    if done.returncode == EXIT_NO_INPUT:
        return []
    if done.returncode != 0:
        raise Violation(f"Quipu cannot read the dataset: exit code {done.returncode}: {done.stderr.strip()}")
    return [Row(**json.loads(line)) for line in done.stdout.splitlines()]


def read_with_duckdb(directory: Path) -> list[Row]:
    pattern = f"{directory}/**/*.parquet"
    if not DUCKDB.execute("SELECT * FROM glob(?)", [pattern]).fetchall():
        return []
    try:
        query = "SELECT tag, n, part, trail FROM read_parquet(?, hive_partitioning = true)"
        return [Row(*row) for row in DUCKDB.execute(query, [pattern]).fetchall()]
    except duckdb.Error as error:
        raise Violation(f"DuckDB cannot read the dataset: {error}") from error
