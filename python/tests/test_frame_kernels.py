"""Tables in memory: encoded strings, parallel sums, conditions over nulls and taken rows equal their references."""

from collections import Counter
from functools import cache
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest
import quipu
from polars.testing import assert_frame_equal

# A job with window functions then has two shards.
ROWS = 34_000


@cache
def nullable_table() -> pa.Table:
    dice = np.random.default_rng(1)
    columns = {"x": dice.normal(size=9001), "f": dice.normal(size=9001).astype("f4"), "n": dice.integers(9, size=9001)}
    nullable = {name: np.ma.array(own, mask=dice.random(9001) < 0.3) for name, own in columns.items()}
    return pa.table({**nullable, "q": dice.random(9001) < 0.5, "i": np.arange(9001)})


@pytest.mark.parametrize(
    "condition",
    [
        "x > 0 || f > 0",
        "abs(2 * x - f) > 1 && n != 3",
        "x < 1 && (is_null(f) || q)",
        "!(x > 0 && n > 3)",
        "!(x > f)",
        "coalesce(x, f) > 0",
        "if(q, x, 1.0) > 0",
    ],
)
def test_condition_over_nulls_equals_one_on_a_cluster(condition: str) -> None:
    table = nullable_table()
    # A name makes a job run on the embedded cluster.
    expected = quipu.map(table, where=condition, name="n")["i"].to_pylist()
    assert [np.asarray(quipu.map(own, where=condition)["i"]).tolist() for own in (table, table.to_pandas())] == [
        expected
    ] * 2


@pytest.mark.parametrize("kind", [pa.string(), pa.large_string(), pa.string_view()], ids=str)
@pytest.mark.parametrize("last", [[], ["x" * 300], list(map(str, range(900)))], ids=["few", "long", "many"])
def test_repeated_strings_keep_their_groups(kind: pa.DataType, last: list[str]) -> None:
    distinct = [None, "é", *(letter * length for letter in "\0a" for length in range(36))]
    distinct += ["a" * position + "b" + "a" * (34 - position) for position in range(35)]
    texts = distinct * 80 + last + ["a"]
    keys = pa.chunked_array([pa.array(["?", *texts[:5000]], kind)[1:], pa.array(texts[5000:], kind)])
    result = quipu.map({"k": keys}, by="k", reduce="count", slots=1).to_pydict()
    assert dict(zip(result["k"], result["count"], strict=True)) == Counter(texts)


def test_null_key_of_a_file_is_not_the_empty_string(tmp_path: Path) -> None:
    table = pa.table({"k": ["", None, "a"] * 4200})
    with pa.ipc.new_file(tmp_path / "table.arrow", table.schema) as file:
        file.write(table)
    result = quipu.map(tmp_path / "table.arrow", by="k", reduce="count", slots=1)
    assert result.to_pydict() == {"k": ["", "a", None], "count": [4200] * 3}


def test_shared_categories_are_read_as_their_strings() -> None:
    keys = pl.Series(["unused", "b", None, "more than twelve bytes"], dtype=pl.Categorical)
    result = quipu.map(pl.DataFrame({"k": keys.gather(1 + np.arange(102_000) % 3)}), by="k", reduce="count")
    assert result.rows() == [("b", 34_000), ("more than twelve bytes", 34_000), (None, 34_000)]


def test_sum_by_group_skips_null_quotients() -> None:
    frame = nullable_table().to_pandas()
    assert quipu.map(frame, by="q", reduce="s=sum(x / x)")["s"].tolist() == frame.groupby("q")["x"].count().tolist()


@pytest.mark.parametrize("leading", [0, 33_000])
@pytest.mark.parametrize(
    "formula", ["cumsum(n)", "cumsum(n + 0)", "2 * cumsum(n) - cumsum(n)", "coalesce(cumsum(n), n)"]
)
def test_int_sums_continue_across_shards(formula: str, leading: int) -> None:
    numbers = np.arange(ROWS, dtype="i4")
    terms = np.ma.array(numbers - 9000, mask=(numbers < leading) | (numbers % 7 == 1))
    expected = pa.chunked_array([pa.array(terms.filled(0).cumsum(), mask=numbers < leading)])
    assert quipu.map({"n": terms}, set={"a": formula, "b": "cumsum(n)"}).to_arrow().columns[1:] == [expected] * 2


def test_int_sum_may_not_overflow_within_a_shard() -> None:
    terms = np.zeros(ROWS, int)
    terms[[0, -3, -2]] = 2**63 - 1, -1, 1
    assert quipu.map({"n": terms}, "cumsum(n)")["result"][-1].as_py() == 2**63 - 1
    terms[[-3, -2]] = 1, -1
    with pytest.raises(quipu.Error, match="overflows"):
        quipu.map({"n": terms}, "cumsum(n)")


@pytest.mark.parametrize(
    "options",
    [{}, {"select": "z,b,a"}, {"select": "b,b"}, {"drop": "B,a"}, {"select": "b", "drop": "b"}, {"drop": "unit_price"}],
    ids=str,
)
def test_output_columns_equal_those_on_a_cluster(options: dict[str, Any]) -> None:
    def outcome(**more: Any) -> object:
        formulas = {"z": "a", "B": "7", "Unit Price": "b", "a": "-a"}
        try:
            return list(quipu.map({"b": [1], "Unit Price": [2], "a": [3]}, set=formulas, **more).to_pydict().items())
        except quipu.Error as error:
            return str(error)

    assert outcome(**options) == outcome(**options, name="n")


@pytest.mark.parametrize("least", [3, 99])
@pytest.mark.parametrize("step", [1, 2])
def test_blocks_of_any_layout_are_taken(least: int, step: int) -> None:
    frame = pd.DataFrame(np.arange(60).reshape(20, 3), columns=["a", "b", "c"], copy=False)
    times = pd.date_range("2020-01-01", periods=20, tz="UTC")
    frame = frame.assign(t=times, p=pd.period_range("2020", periods=20), o=[(1,)] * 20, h=np.float16(1), x=0.5, y=1.5)
    frame = frame.assign(k=pd.array(["a", None] * 10, "string[pyarrow]"), s=pd.arrays.SparseArray([0, 1] * 10))
    for own in (frame[1::step], frame.copy()[1::step]):
        pd.testing.assert_frame_equal(quipu.map(own, where=f"a > {least}"), own[own["a"] > least])


def test_small_result_has_the_index_class_that_pandas_gives() -> None:
    frame = pd.DataFrame({"a": [1, 2, 3]})
    pd.testing.assert_index_equal(quipu.map(frame, where="a > 1").index, frame.take([1, 2]).index, exact=True)


def test_taken_block_is_writable() -> None:
    result = quipu.map(pd.DataFrame({"a": [1, 2, 3], "b": [4, 5, 6]}), where="a > 1")
    result.loc[2, "a"] = 0
    assert result.to_dict("list") == {"a": [2, 0], "b": [5, 6]}


@pytest.mark.parametrize("options", [{"where": "q"}, {"sort": "i:desc"}], ids=str)
def test_nulls_and_booleans_are_taken_as_polars_does(options: dict[str, Any]) -> None:
    frame = pl.DataFrame(nullable_table())
    texts = frame["x"].cast(pl.String)
    frame = frame.with_columns((frame["x"] > 0).alias(""), c=frame["n"].cast(str).cast(pl.Categorical), k=texts)
    frame = frame.with_columns(d=frame["n"].cast(pl.Duration("ms")), e=pl.concat_list("n"), one=1).rechunk()[3:]
    assert_frame_equal(quipu.map(frame, **options), frame.filter("q") if "where" in options else frame.reverse())


@pytest.mark.parametrize(
    "condition",
    [
        'k == ""',
        'k != "aaaaaaaa" && x > 0',
        'k == "aaaaaaaaa" || k == "aaaaaaaaaaaaa"',
        'k in ("é", "a", "baaaaaaaaaaaaaaa")',
        'k > "aa" && starts_with(k, "a")',
        'k == "a" || x > 0',
    ],
)
def test_condition_on_text_equals_one_on_a_cluster(condition: str) -> None:
    texts = [*(first + "a" * length for first in "ab" for length in range(17)), "é", "a\0", "", "a"]
    for own in (texts, [None, *texts]):
        table = {"x": [np.nan, *np.sin(range(len(own) - 1))], "i": range(len(own))}
        expected = quipu.map({"k": own, **table}, where=condition, select="i", name="n").to_pydict()
        for kind in (pa.string(), pa.large_string(), pa.string_view(), pa.dictionary(pa.int8(), pa.string())):
            keys = pa.array(["?", *own], kind)[1:]
            assert quipu.map({"k": keys, **table}, where=condition, select="i").to_pydict() == expected, kind


@pytest.mark.parametrize("kind", [pa.string(), pa.string_view()], ids=str)
def test_condition_refuses_overlong_text(kind: pa.DataType) -> None:
    with pytest.raises(quipu.Error, match="bytes of text"):
        quipu.map({"k": pa.array(["a", "x" * 40_000], kind)}, where='k == "a"')
