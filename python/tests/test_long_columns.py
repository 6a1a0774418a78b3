"""Long columns: compiled conditions, rows taken in turns and non-temporal stores change no result."""

import weakref
from functools import cache
from typing import Any

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest
import quipu

# A table of this many copies is long enough to be compiled in its first job.
COPIES = 201


@cache
def short_frame() -> pd.DataFrame:
    dice = np.random.default_rng(1)
    x, f = np.where(dice.random((2, 999)) < 0.2, np.nan, dice.normal(size=(2, 999)))
    ints = {"i": dice.integers(-9, 9, 999, "i4"), "h": dice.integers(2**61, size=999)}
    texts = pd.array(["", "a", "b" * 9, "a" + "b" * 8], "string[pyarrow]").take(dice.integers(4, size=999))
    return pd.DataFrame({"x": x, "f": f.astype("f4"), "n": pd.array(np.round(x[::-1]), "Int64"), "k": texts, **ints})


@cache
def long_frame() -> pd.DataFrame:
    return short_frame().take(np.tile(np.arange(999), COPIES))


@pytest.mark.parametrize(
    "job",
    [
        {"where": "x > 0 || f > 1"},
        {"where": "x != 0.5 && i > 0"},
        {"where": "!(x > 0 && n > 0)"},
        {"where": "is_null(x) || coalesce(f, 2.0) > 1", "set": "y=x * i"},
        {"where": 'k != "bbbbbbbbb" && x > 0'},
        {"where": 'k in ("", "a")'},
        {"set": {"y": "if(i > 0, i, 0.5)", "z": "h / 3.0 + x"}},
    ],
    ids=str,
)
def test_long_table_gives_the_rows_of_a_short_one(job: dict[str, Any]) -> None:
    # A name makes a job run on the embedded cluster.
    short = quipu.map(short_frame(), **job, name="n")
    result, expected = quipu.map(long_frame(), **job), short.take(np.tile(np.arange(len(short)), COPIES))
    assert result.equals(expected)


def test_long_running_sum_equals_that_of_numpy() -> None:
    result = quipu.map(long_frame(), set="s=cumsum(i)")
    assert np.array_equal(result["s"], long_frame()["i"].to_numpy().cumsum())


def test_renamed_columns_are_read_by_their_new_names() -> None:
    frame = pd.DataFrame({"a": [1], "b": [2]})
    quipu.map(frame, "a")
    frame.columns = frame.columns[::-1]
    assert quipu.map(frame, "a")["result"].tolist() == [2]


def test_one_plan_serves_tables_with_and_without_nan_as_null() -> None:
    columns = {"x": np.tile([np.nan, 0.0, 1.0], 70_000)}
    tables: list[Any] = [pd.DataFrame(columns), pl.DataFrame(columns)]
    assert [len(quipu.map(table, where="x != 0")) for table in tables * 2] == [70_000, 140_000] * 2


@pytest.mark.parametrize("options", [{"where": "q"}, {"where": "i % 977 == 0"}, {"sort": "i:desc"}], ids=str)
def test_strings_of_any_length_are_taken(options: dict[str, Any]) -> None:
    dice = np.random.default_rng(1)
    limits = [1, 17, 33, 65, 5000, 9]
    chunks = [[(str(size) * size)[:size] for size in dice.integers(limit, size=700).tolist()] for limit in limits]
    texts = pa.chunked_array([*chunks[:2], [], [None, "é"] * 50, *chunks[2:]], pa.large_string())
    frame = pd.DataFrame({"k": pd.arrays.ArrowStringArray(texts), "i": range(4300), "q": dice.random(4300) < 0.7})
    frame = frame.assign(**{f"x{number}": dice.random(4300) for number in range(7)})[3:]
    expected = frame[::-1] if "sort" in options else frame.query(options["where"])
    assert quipu.map(frame, **options).equals(expected)


@pytest.mark.parametrize("options", [{}, {"name": "n"}], ids=str)
def test_borrowed_array_is_released(options: dict[str, Any]) -> None:
    values = np.arange(9)
    reference = weakref.ref(values)
    assert quipu.map(pd.DataFrame({"x": values}, copy=False), reduce="s=sum(x)", **options) == {"s": 36}
    del values
    assert reference() is None


@pytest.mark.parametrize("offset", [1, 2, 7])
def test_large_result_stays_within_out(offset: int) -> None:
    a = np.arange(1_600_003)
    # This factor is too large for the first code that runs.
    a[900_000] = 2**40
    space = np.zeros(len(a) + 8, int)
    quipu.eval("a * b + 1", a=a, b=a[::-1], out=space[offset:][: len(a)])
    assert np.array_equal(space, np.pad(a * a[::-1] + 1, (offset, 8 - offset)))
