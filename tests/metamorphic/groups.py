"""Jobs with enough groups to grow the hash table, and to be merged in many key ranges."""

import math
import statistics
from collections import Counter, defaultdict
from collections.abc import Callable
from decimal import Decimal
from fractions import Fraction
from random import Random

import pyarrow as pa

from .ordered import files_of, rows_of
from .running import Trial, require

ROWS, KEYS = 150_000, 200_000
SPARSE_ROWS = 60_000
# Increasing functions from a number to a key: ints of several lengths, and strings on both sides of 16 bytes.
KEY_KINDS: list[Callable[[int], int | str]] = [lambda n: (n - 500) ** 3, lambda n: f"{n:06}" + "é" * (n % 8)]
# The sample of the groups that is compared.
STRIDE = 53


def many_groups(trial: Trial, seed: str) -> None:
    """Many groups with wide states have the results of Python's exact statistics, embedded and on a cluster."""
    rng, number = Random(seed), int(seed.rsplit("/", 1)[1])
    key_of = KEY_KINDS[number // 2]
    numbers = rng.choices(range(KEYS), k=ROWS)
    xs = [None if rng.random() < 0.1 else rng.lognormvariate(0, 2) for _ in numbers]
    table = pa.table({"k": list(map(key_of, numbers)), "n": numbers, "x": xs})
    results = "m=mean(x),s=stddev(x),l=last(x),d=distinct(x),q=quantile(x,0.5,lower),c=cov(x,n)"
    query = f"--by=k --reduce={results} --having=min(n)%{STRIDE}==0"
    rows = rows_of(trial, files_of(rng, table, 2, "parquet"), query, on_cluster=number % 2 == 1)
    groups: dict[int, list[float]] = defaultdict(list)
    for n, x in zip(numbers, xs, strict=True):
        groups[n] += [] if x is None else [x]
    expected = [
        {
            "k": key_of(n),
            "m": statistics.mean(own) if own else None,
            "s": statistics.stdev(own) if own[1:] else None,
            "l": own[-1] if own else None,
            "d": len(set(own)),
            "q": statistics.median_low(own) if own else None,
            "c": 0.0 if own[1:] else None,
        }
        for n, own in sorted(groups.items())
        if n % STRIDE == 0
    ]
    require(rows == expected, "the groups differ from Python's")


def sparse_keys(trial: Trial, seed: str) -> None:
    """Keys of floats and of ints far apart give Python's groups, also if their values become many midway."""
    rng, number = Random(seed), int(seed.rsplit("/", 1)[1])
    scale = [0.37, 10**12][number % 2]
    numbers = [rng.randrange(-3, 3 + row // 50 if row < SPARSE_ROWS // 2 else 10**5) for row in range(SPARSE_ROWS)]
    keys = [None if rng.random() < 0.05 else n * scale for n in numbers]
    flags = [rng.random() < 0.5 for _ in keys]
    table = pa.table({"k": keys, "flag": flags})
    rows = rows_of(trial, files_of(rng, table, 2, "parquet"), "--by=k,flag --reduce=n=count --having=n>1")
    counts = Counter(zip(keys, flags, strict=True))
    found = {(row["k"], row["flag"]): row["n"] for row in rows}
    require(len(found) == len(rows), "a key has two groups")
    require(found == {key: n for key, n in counts.items() if n > 1}, "the groups differ from Python's")


def wide_ranges(trial: Trial, seed: str) -> None:
    """Floats of very different magnitudes have Python's exact sums and statistics by group, also if they cancel."""
    rng, number = Random(seed), int(seed.rsplit("/", 1)[1])
    count, digits = [(20, 300), (3_000, 25)][number % 2]
    pairs = [(rng.randrange(count), rng.uniform(-1, 1) * 10 ** rng.uniform(-digits, digits)) for _ in range(20_000)]
    pairs += [(key, -x) for key, x in pairs if key % 2 and abs(x) > 1]
    rng.shuffle(pairs)
    table = pa.table({"k": [key for key, _ in pairs], "x": [x for _, x in pairs]})
    query = "--by=k --reduce=t=sum(x),m=mean(x),s=stddev(x)"
    rows = rows_of(trial, files_of(rng, table, 2, "parquet"), query, on_cluster=number % 2 == 1)
    groups: dict[int, list[float]] = defaultdict(list)
    for key, x in pairs:
        groups[key].append(x)
    expected = [
        {"k": key, "t": math.fsum(own), "m": statistics.mean(own), "s": statistics.stdev(own) if own[1:] else None}
        for key, own in sorted(groups.items())
    ]
    require(rows == expected, "the groups differ from Python's")


def long_decimals(trial: Trial, seed: str) -> None:
    """Decimals beyond 64 bits have Python's exact sums, means and bounds by group, and its nearest floats."""
    rng, number = Random(seed), int(seed.rsplit("/", 1)[1])
    scale, count = [(18, 20), (30, 3_000)][number % 2]
    # The first blocks fit in 64 bits.
    units = [rng.randrange(-(10**18), 10**18) * (1 if row < 20_000 else rng.randrange(10**14)) for row in range(40_000)]
    xs = [None if rng.random() < 0.1 else Decimal(f"{own}e-{scale}") for own in units]
    keys = [rng.randrange(count) for _ in xs]
    table = pa.table({"k": keys, "x": pa.array(xs, pa.decimal128(38, scale))})
    query = "--by=k --reduce=t=sum(x),m=mean(x),l=min(x),s=stddev(x)"
    rows = rows_of(trial, files_of(rng, table, 2, "parquet"), query, on_cluster=number % 2 == 1)
    groups: dict[int, list[Fraction]] = defaultdict(list)
    for key, x in zip(keys, xs, strict=True):
        groups[key] += [] if x is None else [Fraction(x)]
    for row, (key, own) in zip(rows, sorted(groups.items()), strict=True):
        if own[1:]:
            found = row["k"], Fraction(row["t"]), row["m"], Fraction(row["l"]), row["s"]
            expected = key, sum(own), float(sum(own) / len(own)), min(own), statistics.stdev(map(float, own))
            require(found == expected, f"group {key} differs from Python's")


def conditional_sums(trial: Trial, seed: str) -> None:
    """Sums of booleans, and of formulas that are ints in some rows, give Python's, with and without groups."""
    rng, number = Random(seed), int(seed.rsplit("/", 1)[1])
    # Quarters have exact sums. The first blocks take one branch only, and have no nulls.
    xs = [rng.choice([None, 0.0, rng.randrange(-99, 99) / 4]) if row > 20_000 else 0.25 for row in range(SPARSE_ROWS)]
    keys = [rng.randrange(40) if number % 2 else 0 for _ in xs]
    prices = [Decimal(rng.randrange(10_000)).scaleb(-2) for _ in xs]
    table = pa.table({"k": keys, "x": xs, "p": pa.array(prices, pa.decimal128(9, 2))})
    models: dict[str, Callable[[float | None, Decimal], float | Decimal]] = {
        "coalesce(x,0)": lambda x, _: x or 0,
        "coalesce(x,3)": lambda x, _: 3 if x is None else x,
        "if(p>50,x,0)": lambda x, p: x or 0 if p > 50 else 0,
        "if(x>0,p,1)": lambda x, p: 0 if x is None else p if x > 0 else 1,
        "x>0": lambda x, _: x is not None and x > 0,
    }
    results = ",".join(f"s{index}=sum({formula})" for index, formula in enumerate(models))
    rows = rows_of(trial, files_of(rng, table, 2, "parquet"), f"--reduce={results}" + " --by=k" * (number % 2))
    require(len(rows) == len(set(keys)), "the groups differ from Python's")
    for row in rows:
        sums = row.get("result", row)
        assert isinstance(sums, dict)
        own = [(x, p) for k, x, p in zip(keys, xs, prices, strict=True) if k == row.get("k", 0)]
        for index, (formula, model) in enumerate(models.items()):
            expected = sum(model(x, p) for x, p in own)
            require(float(sums[f"s{index}"]) == float(expected), f"sum({formula}) differs from Python's")


CHECKS = {many_groups: 2 * len(KEY_KINDS), sparse_keys: 2, wide_ranges: 2, long_decimals: 2, conditional_sums: 2}
