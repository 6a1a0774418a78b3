"""Lookups with enough rows and keys for several batches, against Python's dictionaries and binary search."""

import io
from bisect import bisect_right
from collections.abc import Callable
from random import Random

import pyarrow as pa
import pyarrow.parquet as pq

from .commands import Command
from .ordered import files_of
from .running import Trial, require

ROWS, KEYS = 20_000, 3_000
# Increasing functions from a number to a key: dense and sparse ints, floats, and strings of many lengths.
KEY_KINDS: list[Callable[[int], int | float | str]] = [
    lambda n: n,
    lambda n: n * 10**12,
    lambda n: n * 0.37,
    lambda n: f"{n:05}" + "é" * (n % 12),
]


def looked_up(trial: Trial, rng: Random, table: pa.Table, lookup: pa.Table, keys: str) -> list[int | None]:
    """Returns the column `v` of `lookup` for each row of `table`."""
    out = io.BytesIO()
    pq.write_table(lookup, out)
    files = files_of(rng, table, 2, "parquet") | {"l.parquet": out.getvalue()}
    command = Command(["map", "coalesce(l.v, -1)", "t", f"--lookup=l=l.parquet:{keys}", "-O", "plain"], files)
    outcome = trial.execute(command, rng.random() < 0.3)
    require(outcome.exit == 0, f"exit code {outcome.exit}: {outcome.stderr.strip()}")
    return [None if value < 0 else value for value in map(int, outcome.stdout.split())]


def lookup_keys(trial: Trial, seed: str) -> None:
    """Equality and as-of lookups find the rows that Python finds, also for keys that are null or missing."""
    rng, key_of = Random(seed), KEY_KINDS[int(seed.rsplit("/", 1)[1])]
    known = rng.sample(range(1, 2 * KEYS), KEYS)
    numbers = [None if rng.random() < 0.1 else rng.randrange(2 * KEYS) for _ in range(ROWS)]
    groups = [rng.randrange(4) for _ in numbers]
    table = pa.table({"k": [None if n is None else key_of(n) for n in numbers], "g": groups})
    lookup = pa.table({"k": list(map(key_of, known)), "g": [n % 3 for n in known], "v": known})
    present, starts = set(known), [sorted(n for n in known if n % 3 == group) for group in range(4)]

    def latest(number: int | None, group: int) -> int | None:
        begun = 0 if number is None else bisect_right(starts[group], number)
        return starts[group][begun - 1] if begun else None

    pairs = list(zip(numbers, groups, strict=True))
    for keys, expected in {
        "k": [n if n in present else None for n in numbers],
        "k,g": [n if n is not None and n in present and n % 3 == group else None for n, group in pairs],
        "g,k<=k": [latest(n, group) for n, group in pairs],
    }.items():
        require(looked_up(trial, rng, table, lookup, keys) == expected, f"the rows for {keys} differ from Python's")


CHECKS = {lookup_keys: len(KEY_KINDS)}
