"""Tables in memory: a job without a cluster equals one on a cluster, and its result keeps the table's traits.

QUIPU_TEST_SEED selects other jobs, and QUIPU_TEST_JOBS their number.
"""

import os
import random
import re
import signal
import subprocess
import sys
import warnings
from collections import Counter
from datetime import datetime
from functools import cache

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest
import quipu
from quipu import _command, _frames

SEED = int(os.environ.get("QUIPU_TEST_SEED", "1"))
JOBS = int(os.environ.get("QUIPU_TEST_JOBS", "30"))
RATES = {"r": ({"k": ["a", "é"], "rate": [1.5, 2.5]}, "k")}
FORMULAS = [
    "x * y + i", "i / 7", "X > 0", 'k + "!"', "unit_price * 2", "`Unit Price` + i", "100 % i", "x - mean(x)",
    "cumsum(x)", "cumsum(y)", "cumsum(i)", "cumsum(i, k)", "lag(k)", "lead(y)", "over(sum(x), c)", "rank(y)",
    "cumsum(lag(y) - median(y))", "cumsum(100 % i)", "row_number()", "r * y", "lag(r)", "t", "u + y", "unit_prise",
]  # fmt: skip
CONDITIONS = ["x > 0", 'k == "a"', "i > 99", "100 % i == 0", "y > mean(y)", "cumsum(y) > 0", "is_null(x)", "true"]
AGGREGATES = ["count", "sum(x)", "stddev(y)", "median(y)", "median(x,exact)", "max(w)", "first(k)", "sum(100 % i)"]
ROW_OPTIONS = {
    "sort": ["x:desc", "k,y", "w", "i % 3"],
    "limit": [1, 5000],
    "unique": ["k,i", True],
    "order_by": ["y"],
    "select": ["w,p,k", "q"],
    "drop": ["q", "x,i"],
    "rename": [{"p": "new"}, {"w": "v"}],
}


@cache
def table_of(rows):
    dice = np.random.default_rng(SEED)
    columns = {
        "p": np.arange(rows, dtype="i2"),
        "q": dice.random(rows) > 0.5,
        "x": np.where(dice.random(rows) < 0.001, np.nan, dice.normal(size=rows)),
        "y": dice.normal(size=rows) * 1e9,
        "i": dice.integers(-9, 10, rows),
        "k": pd.Series(["a", "é", "", None, "more than sixteen bytes"]).array.take(dice.integers(5, size=rows)),
        "c": pd.Categorical.from_codes(dice.integers(2, size=rows), ["u", "v"]),
        "t": np.arange(rows).astype("M8[us]"),
        "Unit Price": dice.random(rows, "f4"),
    }
    return pd.DataFrame(columns)


def job_of(dice):
    def some(options):
        return {name: dice.choice(values) for name, values in options.items() if dice.random() < 0.2}

    job = {"set": {"w": dice.choice(FORMULAS)} | some({"z": FORMULAS, "y": ["y * 2"]}), "lookup": RATES}
    job |= {"where": dice.choice([None, dice.choice(CONDITIONS)]), "on_error": dice.choice(["fail", "null", "skip"])}
    job |= {"draw": {"u": "uniform(0,1)"}} | some({"null_as": [{"x": 0.5}], "strict": [True], "slots": [1, 5]})
    if dice.random() < 0.7:
        # Most formulas then run on slices of the columns.
        job = {name: own for name, own in job.items() if name != "lookup" or "r" in re.findall(r"\w+", str(job["set"]))}
    if dice.random() < 0.6:
        return job | some(ROW_OPTIONS)
    return job | {"reduce": dice.sample(AGGREGATES, 3), "by": dice.choice([None, "k", "c,i"])}


def outcome(table, **options):
    """Returns the result or the error, and the warnings."""
    with warnings.catch_warnings(record=True, action="always") as given:
        try:
            result = quipu.map(table, **options)
        except quipu.Error as error:
            return (type(error), error.specific_code, error.position, error.row), []
    return result, [str(own.message) for own in given]


@pytest.fixture
def routes(monkeypatch):
    """Lists for each run whether it was an attempt without a cluster."""
    seen, wait = [], _command._wait
    monkeypatch.setattr(_command, "_wait", lambda *arguments: seen.append(arguments[-1]) or wait(*arguments))
    return seen


@pytest.mark.parametrize("number", range(JOBS))
def test_memory_equals_a_file_on_a_cluster(number, tmp_path):
    dice = random.Random(f"{SEED} {number}")
    frame, job = table_of(dice.choice([1, 300, 300, 9000, 70_000])), job_of(dice)
    table = pa.Table.from_pandas(frame).replace_schema_metadata()
    with pa.ipc.new_file(tmp_path / "table.arrow", table.schema) as file:
        file.write(table)
    expected, expected_warnings = outcome(tmp_path / "table.arrow", **job)
    result, given = outcome(dice.choice([frame, frame, table, pl.from_arrow(table)]), **job)
    assert given == expected_warnings, job
    if isinstance(expected, quipu.Table):
        assert not isinstance(result, tuple), job
        is_pandas = isinstance(result, pd.DataFrame)
        result = pa.Table.from_pandas(result, preserve_index=False) if is_pandas else result
        result = result.to_arrow() if isinstance(result, pl.DataFrame) else result
        assert result.cast(expected.to_arrow().schema).equals(expected.to_arrow()), job
    else:
        assert result == expected, job


@pytest.mark.parametrize(
    "options",
    [
        {"set": {"w": "y - mean(y) + r"}, "lookup": RATES},
        {"set": {"w": "cumsum(lag(y), k)"}, "where": "i > 0"},
        {"by": "k", "reduce": "sum(x)"},
        {"reduce": "median(y,exact)"},
        {"sort": "y", "limit": 3},
        {"unique": "k", "limit": 3},
    ],
    ids=str,
)
@pytest.mark.parametrize("rows", [0, 70_000])
def test_plain_jobs_start_no_cluster(routes, rows, options):
    quipu.map(table_of(rows), **options)
    assert routes == [True]


def test_running_sums_equal_numpy():
    result = quipu.map(table_of(70_000), set={"a": "cumsum(y)", "b": "cumsum(i)", "d": "cumsum(i, c)"})
    assert result["a"].equals(result["y"].cumsum())
    assert result["b"].equals(result["i"].cumsum())
    assert result["d"].equals(result.groupby("c", observed=True)["i"].cumsum())


@pytest.mark.parametrize("kind", [pd.DataFrame, lambda data: pa.Table.from_batches(pa.table(data).to_batches(9000))])
@pytest.mark.parametrize(
    "options",
    [
        {"set": {"a": "x", "b": "a * i", "c": "if(i > 9, i, 0.5)", "d": "row_number()"}},
        {"set": {"a": "cumsum(x) + lag(i)", "b": "cumsum(cumsum(i))"}},
        {"formula": "sqrt(-x)"},
        {"formula": "7 % i", "on_error": "null"},
        {"where": "x > 0.5"},
        {"where": "7 % i > 1", "on_error": "skip"},
    ],
    ids=str,
)
def test_late_nans_and_failures_equal_those_on_a_cluster(kind, options):
    data = {"x": np.random.default_rng(SEED).random(20_000), "i": np.arange(20_000) - 17_000}
    data["x"][13_000] = -np.nan
    # A name makes a job run on the embedded cluster.
    (own, given), (expected, warned) = (outcome(kind(data), **options, name=name) for name in (None, "n"))
    assert given == warned
    assert [own.to_numpy().tobytes() for own in pa.table(own)] == [
        own.to_numpy().tobytes() for own in pa.table(expected)
    ]


@pytest.mark.parametrize("groups", [40, 2000])
def test_short_texts_are_counted(groups):
    texts = [*("\0" * count for count in range(16)), *(f"é{number}".rjust(number % 15) for number in range(groups))]
    keys = random.Random(SEED).choices(texts, k=30_000)
    result = quipu.map({"k": keys}, by="k", reduce="count").to_pydict()
    assert dict(zip(result["k"], result["count"], strict=True)) == Counter(keys)


def test_overflow_ends_the_waiting_shards():
    with pytest.raises(quipu.EvaluationError, match=r"row 8192: .* overflows"):
        quipu.map({"i": np.full(140_000, 2**50)}, "cumsum(i)", slots=4)


@pytest.mark.parametrize("route", ["values", "name", "format", "output", "rejects", "cluster"])
def test_no_temporary_directory_is_needed(route, cluster, tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path / "mis:sing"))
    file = tmp_path / "out.csv"
    options = {"name": "n", "format": "csv", "output": file, "rejects": file, "cluster": cluster}
    options = {route: options[route]} if route in options else {}
    table, formula = {"k": ["a", "é", "a"], "v": [1, 2, 0]}, "cumsum(r) + 2 % v"
    with pytest.warns(quipu.QuipuWarning, match="1 of 3 rows failed"):
        quipu.map(table, formula, lookup=RATES, order_by="v", on_error="skip", **options)


@pytest.mark.parametrize("options", [{}, {"format": "csv"}])
def test_only_read_columns_are_converted(monkeypatch, options):
    converted, convert = [], _frames.to_arrow
    monkeypatch.setattr(_frames, "to_arrow", lambda name, column: converted.append(name) or convert(name, column))
    frame = pd.DataFrame(dict.fromkeys(["unit", "unit_price", "count", "skip", "k"], range(3)), dtype="int16")
    quipu.map(frame, by="k", reduce="count,sum(unit_price)", on_error="skip", **options)
    assert converted == ["unit_price", "k"]


def test_string_is_not_a_column():
    frame = pd.DataFrame({"a": [1, "x"], "v": ["a", "b"]})
    assert quipu.map(frame, where='v == "a"')["a"].tolist() == [1]
    with pytest.raises(quipu.FormulaError, match="typo"):
        quipu.map(frame, where='v == "a" && typo')


@pytest.mark.parametrize(
    "options",
    [
        {"formula": "a + 1"},
        {"formula": "lag(a)"},
        {"formula": "v - mean(a)"},
        {"reduce": "sum(a)"},
        {"by": "a", "reduce": "count"},
        {"unique": "a"},
        {"sort": "b", "rename": {"a": "b"}},
    ],
    ids=str,
)
def test_mixed_column_cannot_be_read(options):
    with pytest.raises(quipu.InputError, match="a cannot be read"):
        quipu.map(pd.DataFrame({"a": [1, "x"], "v": [1, 2]}), **options)


@pytest.mark.parametrize(("formula", "value"), [("a_b", 3), ("a_b_2", 2), ("column_5", 4), ("`A B`", 2)])
def test_variables_count_the_unused_columns(formula, value):
    frame = pd.DataFrame([range(6)], columns=["p", "q", "a b", "a_b", "%", "z"])
    assert quipu.map(frame, formula).to_numpy().tolist() == [[*range(6), value]]


@pytest.mark.parametrize("index", [None, "t", ["k", "i"]], ids=str)
def test_many_rows_are_taken_as_pandas_does(index):
    frame = table_of(70_000).assign(o=lambda own: own["k"].astype(object), n=lambda own: own["i"].astype("Int8"))
    frame = frame.set_index(index, drop=False) if index else frame
    pd.testing.assert_frame_equal(quipu.map(frame, where="i != 0"), frame[frame["i"] != 0], check_exact=True)


@pytest.mark.parametrize("options", [{"select": "y"}, {"drop": "p"}, {"rename": {"p": "n"}}, {"set": {"i": "i + 1"}}])
def test_other_columns_are_shared(options):
    assert np.shares_memory(quipu.map(table_of(300), **options)["y"].to_numpy(), table_of(300)["y"].to_numpy())


@pytest.mark.parametrize("rows", [300, 70_000])
@pytest.mark.parametrize("where", [None, "true", "i != 0"])
def test_computed_columns_can_be_changed(rows, where):
    result = quipu.map(table_of(rows), set={"w": "y"}, null_as={"y": 0.5}, where=where, select="w,y")
    result.iloc[0] = 7.0
    assert result.iloc[0].tolist() == [7.0, 7.0]
    assert not (table_of(rows)["y"] == 7.0).any()


class Sales(pd.DataFrame):
    _metadata = ("unit",)

    @property
    def _constructor(self):
        return Sales


@pytest.mark.parametrize("options", [{"set": {"i": "i + 1"}}, {"select": "y,x"}, {"where": "i != 0"}, {"limit": 1}])
def test_rows_keep_subclass_and_attrs(options):
    sales = Sales(table_of(70_000))
    sales.unit, sales.attrs = "EUR", {"source": "till"}
    result = quipu.map(sales, **options)
    assert (type(result), result.unit, result.attrs) == (Sales, "EUR", {"source": "till"})


def test_naive_timestamps_merge_with_their_input():
    frame = pd.DataFrame({"t": pd.to_datetime(["2024-01-01", "2024-01-01"])})
    assert str(quipu.map(frame, by="t", reduce="count")["t"].dt.tz) == "UTC"
    assert frame.merge(quipu.map(frame, by="t", reduce="count", naive_timestamps=True))["count"].tolist() == [2, 2]
    assert quipu.map(frame, reduce="m=max(t)", naive_timestamps=True) == {"m": datetime(2024, 1, 1)}


def test_new_columns_can_follow_the_dict():
    table, formulas = {"m": [1], "x": [2]}, {"z": "3", "m": "4", "a": "5"}
    assert quipu.map(table, set=formulas).columns == ["m", "x", "a", "z"]
    result = quipu.map(table, set=formulas, rename={"z": "y"}, keep_order=True)
    assert list(result.to_pydict().items()) == [("m", [4]), ("x", [2]), ("y", [3]), ("a", [5])]
    assert result.shape == (1, 4)


@pytest.mark.parametrize("options", [{"file_column": "f"}, {"keep_order": True}, {"naive_timestamps": True}], ids=str)
def test_options_that_do_not_apply_are_refused(options):
    with pytest.raises(quipu.InputError, match="applies"):
        quipu.map({"x": [1]}, format="csv", **options)


def test_row_whose_condition_fails_keeps_its_cells():
    result = quipu.map({"v": [1, 2, 9]}, "v", where="1 % (v - 2) == 0", on_error="null", quiet=True)
    assert result.to_pydict() == {"v": [1, 2], "result": [1, None]}


def test_ctrl_c_stops_a_job_without_a_cluster():
    code = """import pyarrow as pa, quipu, signal
signal.signal(signal.SIGINT, signal.default_int_handler)
table = pa.table({"x": pa.Array.from_buffers(pa.null(), 10**13, [None])})
try: quipu.map(table, reduce="sum(sin(row_number()))", progress=True)
except KeyboardInterrupt: print(quipu.map({"x": [1, 2]}, reduce="s=sum(x)"))"""
    with subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE, stderr=subprocess.PIPE) as child:
        shown = os.read(child.stderr.fileno(), 100)
        child.send_signal(signal.SIGINT)
        assert child.communicate(timeout=60)[0] == b"{'s': 3}\n"
    assert b" rows" in shown


@pytest.mark.parametrize("form", [lambda table: table, pa.Table.to_reader, lambda table: {"a": table["a"]}])
def test_empty_slice_among_arrow_chunks_is_ignored(form):
    rows = pa.table({"a": [0, 1, 2, 3]}).slice(1)
    table = pa.concat_tables([rows.slice(0, 0), rows])
    assert pa.table(quipu.map(form(table), where="a != 2")).to_pydict() == {"a": [1, 3]}
    assert pa.table(quipu.map(form(table), sort="a:desc")).to_pydict() == {"a": [3, 2, 1]}
    assert len(pa.table(quipu.map(form(rows.slice(0, 0)), where="a != 2", sort="a"))) == 0


def test_failing_job_gives_its_warnings():
    with pytest.warns(Warning, match="divides two ints"), pytest.raises(quipu.Error, match="row 2"):
        quipu.map(pd.DataFrame({"a": [1, 2], "z": [1, 0]}), set={"r": "a / z"})
