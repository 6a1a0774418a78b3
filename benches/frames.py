"""`quipu.map` on a table in memory, beside pandas and polars.

    pip install ./python pandas polars
    python benches/frames.py    takes about a minute

All take turns on the same values, and the best time of each counts. Their results are compared. Quipu has two
figures: for a repeated job, and for a new one, which is parsed, planned and compiled first. A ratio is to the faster of
pandas and polars.
"""

import timeit
from collections.abc import Callable, Iterable
from functools import partial
from itertools import count
from typing import Any, NamedTuple

import numpy as np
import pandas as pd
import polars as pl
import quipu

TURNS = 5
CALLS = 5


class Job(NamedTuple):
    options: dict[str, Any]
    pandas: Callable[[Any], Any]
    polars: Callable[[Any], Any]


A, B = pl.col("a"), pl.col("b")
JOBS = {
    "set": Job(
        {"set": {"c": "2 * a + b * b"}},
        lambda table: table.assign(c=2 * table["a"] + table["b"] * table["b"]),
        lambda table: table.with_columns(c=2 * A + B * B),
    ),
    "where": Job({"where": "a > 0.5"}, lambda table: table[table["a"] > 0.5], lambda table: table.filter(A > 0.5)),
    "by": Job(
        {"by": "k", "reduce": {"a": "sum(a)"}},
        lambda table: table.groupby("k", as_index=False)["a"].sum(),
        lambda table: table.group_by("k").agg(A.sum()).sort("k"),
    ),
    "cumsum": Job(
        {"set": {"c": "cumsum(a)"}},
        lambda table: table.assign(c=table["a"].cumsum()),
        lambda table: table.with_columns(c=A.cum_sum()),
    ),
}


def filtering(text: str, holds: Callable[[Any, Any, Any], Any]) -> Job:
    return Job(
        {"where": text},
        lambda table: table[holds(table["a"], table["b"], table["k"])],
        lambda table: table.filter(holds(A, B, pl.col("k"))),
    )


CONDITIONS = {
    "where, and": filtering("a > 0.2 && b < 0.6", lambda a, b, _: (a > 0.2) & (b < 0.6)),
    "where, or": filtering("a > 0.7 || b < 0.3", lambda a, b, _: (a > 0.7) | (b < 0.3)),
    "where, arithmetic": filtering("2 * a - b * b > 1.5", lambda a, b, _: 2 * a - b * b > 1.5),
    "where, text": filtering('k != "key 7" && a > 0.5', lambda a, _, k: (k != "key 7") & (a > 0.5)),
}


def table_of(rows: int, columns: int) -> pd.DataFrame:
    """Returns a table with one of 100 texts, an int, and floats."""
    dice = np.random.default_rng(1)
    keys = pd.Series([f"key {number}" for number in range(100)]).array.take(dice.integers(100, size=rows))
    floats = {name: dice.random(rows) for name in ["a", "b", *(f"x{number}" for number in range(4, columns))]}
    return pd.DataFrame({"k": keys, "i": dice.integers(1000, size=rows), **floats})


def with_nulls(table: pd.DataFrame) -> pd.DataFrame:
    return table.assign(a=table["a"].mask(table["i"] < 50))


def with_ints(table: pd.DataFrame) -> pd.DataFrame:
    return table.assign(k=table["i"], a=table["i"] - 500, b=(1000 * table["b"]).astype(int))


def with_mixed_types(table: pd.DataFrame) -> pd.DataFrame:
    times = pd.to_datetime(table["i"], unit="s").astype("M8[us]")
    mixed = table.assign(k=table["k"].astype("category"), i=times, x4=table["x4"] > 0.5)
    return mixed.astype({"b": "float32"})


def compare(title: str, table: pd.DataFrame, names: Iterable[str] = JOBS) -> None:
    polars_table, numbers = pl.from_pandas(table), count()

    def new_job(own: pd.DataFrame | pl.DataFrame, options: dict[str, Any]) -> object:
        return quipu.map(own, var={"unused": next(numbers)}, **options)

    for name in names:
        job = (JOBS | CONDITIONS)[name]
        calls: list[Callable[[], Any]] = []
        for own in (table, polars_table):
            calls += [partial(quipu.map, own, **job.options), partial(new_job, own, job.options)]
        calls += [partial(job.pandas, table), partial(job.polars, polars_table)]
        expected = job.pandas(table).iloc[:, -1].to_numpy()
        # Quipu's running sum has a value in null rows too.
        known = ~np.isnan(expected) if name == "cumsum" else slice(None)
        for result in (call() for call in calls):
            np.testing.assert_allclose(result[result.columns[-1]].to_numpy()[known], expected[known], rtol=1e-6)
        turns = [[min(timeit.repeat(call, number=1, repeat=CALLS)) for call in calls] for _ in range(TURNS)]
        best = [1000 * min(own) for own in zip(*turns, strict=True)]
        ratios = [own / min(best[4:]) for own in best[:4]]
        groups = [best[:2], best[2:4], best[4:5], best[5:], ratios[:2], ratios[2:]]
        cells = " | ".join(" / ".join(f"{own:.2f}" for own in group) for group in groups)
        print(f"| {len(table):,} x {table.shape[1]:,} {title} | `{name}` | {cells} |")


def main() -> None:
    print("| table | job | Quipu on pandas, ms | on polars | pandas | polars | ratio on pandas | on polars |")
    print("|---" * 8 + "|")
    compare("plain", table_of(1000, 4))
    compare("plain", table_of(1000, 1000), ["set"])
    table = table_of(1_000_000, 4)
    compare("plain", table, JOBS | CONDITIONS)
    compare("with nulls", with_nulls(table), JOBS | CONDITIONS)
    compare("long keys", table.assign(k="a name of some length, " + table["k"]), ["where", "by"])
    compare("20,000 keys", table.assign(k=(20_000 * table["b"]).astype(int).astype(str)), ["by"])
    compare("ints", with_ints(table))
    compare("mixed types", with_mixed_types(table_of(1_000_000, 12)))


if __name__ == "__main__":
    main()
