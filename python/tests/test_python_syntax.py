"""Python's syntax in `evaluate`, `query`, `eval_frame`, `eval`, `compile` and `map`."""

import pickle
import weakref
from datetime import date
from types import SimpleNamespace

import dask.dataframe as dd
import numexpr
import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest
import quipu
from numpy.testing import assert_array_equal
from pandas.testing import assert_frame_equal

pytestmark = pytest.mark.filterwarnings("error::quipu.QuipuWarning")

GLOBAL = 2
FRAME = pd.DataFrame(
    {
        "a": [-7, 0, 7, 2],
        "x": [1.5, np.nan, -2.0, 0.0],
        "s": ["Ab", 'q"\\`@&', None, "12"],
        "net (€)": [1, 2, 3, 4],
        "t": pd.to_datetime(["2023-12-31 23:00", None, "2024-02-29 00:00", "2024-06-01 08:30"]),
    },
    index=pd.Index([5, 6, 6, 8], name="id"),
)
VARIABLES = {
    "a": 2,
    "ids": list(range(1, 5000)),
    "names": {str(own) for own in range(100)},
    "day": date(2024, 2, 29),
    "config": SimpleNamespace(low=1, by={"k": [0, 7]}),
    "other": pd.DataFrame({"a": [7, 2]}),
    "pd": pd,
    "np": np,
    "days": pd.date_range("2024-01-01", periods=99),
    "since": "2024-03",
    "nothing": [],
    "row": pd.Series({"a": 7}),
}


def test_evaluate_reads_the_callers_variables():
    x = np.arange(3)
    assert_array_equal(quipu.evaluate("x * GLOBAL"), x * 2)


def test_cached_translation_follows_types_and_values():
    for x in (
        3,
        2**40,
        2.5,
        True,
        np.float32(1),
        np.array(4),
        np.arange(3.0),
        np.int16([1]),
        [[1]],
        FRAME.x,
        np.ones(0),
    ):
        assert_array_equal(quipu.evaluate("x * 3", {"x": x}), numexpr.evaluate("x * 3", {"x": x}), strict=True)


@pytest.mark.parametrize("name", ["nan", "inf", "e", "null", "true", "out", "sum", "division", "AND", "µ"])
def test_any_name_is_a_variable(name):
    for value in (2, 3, np.array([4, 5])):
        assert_array_equal(quipu.evaluate(f"x * {name}", {"x": np.ones(2), name: value}), value)


def test_evaluate_keeps_no_array():
    values = {"kept": np.ones(3)}
    reference = weakref.ref(values["kept"])
    quipu.evaluate("kept + 1", values)
    values.clear()
    assert reference() is None


@pytest.mark.parametrize("shape", [(3, 4), (400, 401), (2, 140_000)])
@pytest.mark.parametrize("text", ["sum(x * y)", "sum(x + y, axis=0)", "prod(x / x, 1)", "max(x - y, axis=1)", "min(x)"])
def test_reductions_equal_numexpr(text, shape):
    values = {"x": np.random.default_rng(0).integers(1, 9, shape) * 1.0, "y": np.arange(shape[1]) % 5}
    assert_array_equal(quipu.evaluate(text, values), numexpr.evaluate(text, values), strict=True)


@pytest.mark.parametrize("dtype", ["float64", "float32", "int8", "complex128"])
@pytest.mark.parametrize("text", ["x * 1.5", "x > 1", "2.5"])
def test_out_is_cast_and_broadcast(text, dtype):
    values, out = {"x": np.arange(3.0)}, np.zeros((2, 3), dtype)
    assert quipu.evaluate(text, values, out=out, casting="unsafe") is out
    assert (out == numexpr.evaluate(text, values).astype(dtype)).all()


def test_lossy_cast_is_refused():
    with pytest.raises(quipu.InputError, match="same_kind"):
        quipu.evaluate("x / 2", {"x": np.arange(3)}, out=np.arange(3))


def test_order_sets_the_layout():
    assert quipu.evaluate("x + 1", {"x": np.ones((2, 3))}, order="F").flags.f_contiguous


@pytest.mark.parametrize(
    "text",
    [
        "s == b'ab'",
        "contains(s, 'b')",
        "i & 1 == 0",
        "3 ** i",
        "(-1) ** (i * 9)",
        "i // 0",
        "(i > 0) * sign(2)",
        "i + sqrt(1) // 0.1",
    ],
)
def test_bytes_and_ints_equal_numexpr(text):
    values = {"s": np.array([b"ab", b"c"]), "i": np.array([0, 1, 20, 33])}
    assert_array_equal(quipu.evaluate(text, values), numexpr.evaluate(text, values), strict=True)


@pytest.mark.parametrize(
    "text",
    [
        "x != 0",
        "~(x > 0)",
        "x != x",
        "a > 0 & x < 0 | a == 0",
        "a == @a",
        "`net (€)` % 2 == 1",
        "index > 5",
        "id == 6",
        "s == 'q\"\\\\`@&'",
        "a in @ids",
        "a % 2 & x > 0",
        "s.str.contains('|'.join(@names), na=False)",
        "s.str.strip('A]') == 'b'",
        "s.str.islower() == True",
        "t.dt.is_month_end",
        "a.pct_change() < 0",
        "a.astype('float32') / 10 == 0.7",
        "x.abs().isin(@ids)",
        "s not in @names",
        "t in @days",
        "a in @nothing",
        "a == [0, 2]",
        "'Ab' in s",
        "a > @config.low",
        "a in @config.by['k']",
        "a in @other.a",
        "a.isin(@other['a'].unique())",
        "a == @row.a",
        "t >= '2024/02/29'",
        "t < @since",
        "t > 20240101",
        "t.dt.date == @day",
        "t.dt.day_name() == 'Sunday'",
        "t > @pd.Timestamp('2024-03-01')",
        "x > x.mean()",
        "a >= a.quantile(0.5)",
        "abs(a - a.median()) < a.std()",
        pytest.param(
            "@np.isfinite(x)", marks=pytest.mark.skipif(pd.__version__ < "3", reason="pandas cannot read @np")
        ),
        "x < inf",
        "s.str.contains('aB', case=False, na=False)",
        "s.str.lower().str.endswith('b', na=False)",
        "s.str[-1] == 'b'",
        "a.between(0, 7, inclusive='left')",
        "a.astype('str') == '7'",
    ],
)
def test_conditions_equal_pandas(text):
    expected = FRAME.query(text, local_dict=VARIABLES, engine="python")
    assert_frame_equal(quipu.query(FRAME, text, local_dict=VARIABLES), expected)
    assert_frame_equal(quipu.map(FRAME, where=text, var=VARIABLES, syntax="python"), expected)


@pytest.mark.parametrize(
    "text",
    [
        "c >= 'mid'",
        "z.dt.year == 2024",
        "d > d.min()",
        "a.abs().duplicated()",
        "x.rank() > 1",
        "a in `net (€)`",
        "d > '70 days'",
    ],
)
def test_other_columns_equal_pandas(text):
    order = pd.Categorical(["low", "high", None, "mid"], ["low", "mid", "high"], ordered=True)
    frame = FRAME.assign(
        c=order, z=FRAME.t.dt.tz_localize("UTC").dt.tz_convert("Asia/Tokyo"), d=FRAME.t - FRAME.t.min()
    )
    assert_frame_equal(quipu.query(frame, text), frame.query(text, engine="python"))


@pytest.mark.parametrize(
    "text",
    ["t > Timestamp('2024-03-02') - Timedelta(days=1)", "(t - t.min()).dt.days > 70", "s.str.endswith(('z', '2'))"],
)
def test_conditions_that_pandas_refuses(text):
    assert quipu.query(FRAME, text).index.tolist() == [8]
    assert quipu.map(FRAME, where=text, syntax="python").index.tolist() == [8]


def test_total_of_another_table_needs_no_equal_index():
    assert quipu.query(FRAME, "a > @other.a.min()", local_dict=VARIABLES).a.tolist() == [7]


def test_time_equal_to_a_string_warns_at_the_caller():
    with pytest.warns(quipu.QuipuWarning, match="'2024-02-29' is read as a timestamp") as caught:
        assert quipu.query(FRAME, "t == '2024-02-29'").a.tolist() == [7]
    assert caught[0].filename == __file__


def test_comparison_with_nat_warns():
    with pytest.warns(quipu.QuipuWarning, match="no time equals 'NaT'"):
        assert_frame_equal(quipu.query(FRAME, "t != 'NaT'"), FRAME)


def test_query_in_place_reads_the_callers_variables():
    frame, low = FRAME.copy(), 0
    quipu.query(frame, "a >= @low + @GLOBAL", inplace=True)
    assert_frame_equal(frame, FRAME[FRAME.a >= low + GLOBAL])


def test_assignments_run_in_order():
    text = "\n  b = a * 2  # first\n\n  a = b + a\n"
    frame = FRAME.copy()
    quipu.eval_frame(frame, text, inplace=True)
    assert_frame_equal(frame, FRAME.eval(text))
    with pytest.raises(quipu.FormulaError, match="no earlier line reads"):
        quipu.map(FRAME, text, syntax="python")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a / 2", -3.5),
        ("a // 2", -4),
        ("a % 3", 2),
        ("-2 ** 2 ** 3", -256),
        ("(a < 0) + True", 2),
        ("max(a, 1, 0)", 1),
        ("'y' if -9 < @a < 0 else 'n'", "y"),
        ("'b' in s and s.upper()[:1] == 'A'", True),
        ("n is None", True),
    ],
)
def test_scalars_have_pythons_meaning(text, expected):
    result = quipu.eval(text, a=-7, s="ab", n=None, syntax="python")
    assert (result, type(result)) == (expected, type(expected))


@pytest.mark.parametrize("kind", [list, np.array, pd.Series, pl.Series])
def test_eval_keeps_the_kind_of_column(kind):
    result = quipu.eval("x * (x > 0) // 2", x=kind([-3, 5]), syntax="python")
    assert (type(result), list(result)) == (type(kind([0])), [0, 2])


def test_syntax_can_still_be_a_variable():
    assert quipu.eval('syntax + "!"', syntax="python") == "python!"


def test_compiled_formula_is_typed_and_pickled():
    formula = pickle.loads(pickle.dumps(quipu.compile("b // a", {"a": int, "b": float}, syntax="python")))
    assert (formula.text, formula.inputs, formula.result_type, formula(a=2, b=7)) == (
        "b // a",
        ["b", "a"],
        "float",
        3.0,
    )
    with pytest.raises(quipu.InputError, match="a must be int"):
        formula(a=0.5, b=1)


@pytest.mark.parametrize(
    "text", ["where(x > 0, x**2, 0)", "i ** i", "maximum(x * x + 1, i) % 2", "i in [1, 2] or x != 1"]
)
def test_translation_is_vectorised(text):
    assert "interpreter" in quipu.compile(text, {"x": float, "i": int}, syntax="python").explain()


@pytest.mark.parametrize(
    ("text", "message", "position"),
    [
        ("`net (€)` + 2j", "complex numbers", (1, 13)),
        ("(a > 0) & (\n  b > 0)", "variable b", (2, 3)),
        ("'é' + * 2", "invalid syntax", (1, 7)),
        ("a & 4 == 0", "between int64 and bool", (1, 3)),
        ("x.mode()", ".mode is not supported", (1, 3)),
        ("open('f')", "function open", (1, 1)),
        ("[a for a in x]", "comprehension", (1, 1)),
        ("@config.__class__", "private attribute", (1, 9)),
        ("9 ** 9 ** 9", "too large", (1, 3)),
        ("a / 2 + 1 // a", "row 2", (1, 11)),
        ("2 ** a", "negative int power", (1, 3)),
        ("a * 9223372036854775807", "row 1", (1, 3)),
    ],
)
def test_errors_show_the_users_text(text, message, position):
    for compute in (
        lambda: quipu.eval_frame(FRAME, text, local_dict=VARIABLES),
        lambda: quipu.map(FRAME, set={"ok": "a + 1", "r": text}, var=VARIABLES, syntax="python"),
    ):
        with pytest.raises(quipu.Error, match=message) as caught:
            compute()
        assert caught.value.position == position
        assert f"| {text.splitlines()[-1]}\n" in str(caught.value)


@pytest.mark.parametrize(
    ("text", "options", "code"),
    [
        ("x" * 9000, {}, "formula_too_long"),
        ("(" * 200 + "x", {}, "nested_too_deep"),
        ("-" * 1500 + "x", {}, "tree_too_deep"),
        ("x" + "+x" * 300, {}, "tree_too_deep"),
        ("(0 < " * 40 + "x" + " < 1)" * 40, {}, "too_many_nodes"),
        ("x + x + x", {"limits": {"nodes_max": 4}}, "too_many_nodes"),
        ("x + y", {"types": {"x": int}}, "variable_not_allowed"),
        ("sin(x)", {"functions": "none"}, "function_not_allowed"),
        ("import os", {}, "invalid_assignment"),
        (" # nothing", {}, "unexpected_end"),
    ],
    ids=lambda own: str(own)[:20],
)
def test_compile_refuses(text, options, code):
    with pytest.raises(quipu.FormulaError) as caught:
        quipu.compile(text, syntax="python", **options)
    assert caught.value.code == code


def test_python_functions_are_not_called():
    with pytest.raises(quipu.FormulaError, match="@f cannot be called"):
        quipu.query(FRAME, "@f(a)", local_dict={"f": pytest.fail})


def test_map_does_not_read_the_callers_variables():
    with pytest.raises(quipu.FormulaError, match="variable @GLOBAL"):
        quipu.map(FRAME, where="a > @GLOBAL", syntax="python")


def test_pythons_operators_in_reduce_are_refused():
    with pytest.raises(quipu.InputError, match="name that part in let"):
        quipu.map(FRAME, reduce="sum(a % 2)", syntax="python")


def test_map_reads_lookups():
    lookup = {"rate": ({"a": [-7, 0, 7, 2], "value": [1, 2, 3, 4]}, "a")}
    assert quipu.map(FRAME, "rate / 2 + rate.value", lookup=lookup, syntax="python").result.tolist() == [1.5, 3, 4.5, 6]


JOB = {
    "set": {"r": "h % 3"},
    "let": "h = a // @a",
    "where": "x != 0 & a not in @ids",
    "var": VARIABLES,
    "syntax": "python",
}


@pytest.mark.parametrize("extension", ["csv", "parquet"])
def test_map_over_files(tmp_path, extension):
    getattr(FRAME[["a", "x"]], f"to_{extension}")(path := tmp_path / f"table.{extension}")
    assert quipu.map(path, **JOB).to_pandas().r.tolist() == [2, 0]


def test_map_on_a_cluster(cluster):
    assert cluster.map(FRAME, **JOB).r.tolist() == [2, 0]
    assert cluster.submit("map", FRAME, reduce="n=sum(r)", **JOB).result() == {"n": 2}
    with pytest.raises(quipu.EvaluationError) as caught:
        cluster.submit("map", FRAME, "a / 2 + 1 // a", syntax="python").result()
    assert caught.value.position == (1, 11)


@pytest.mark.parametrize("partitions", [1, 3])
def test_map_on_dask(partitions):
    frame = dd.from_pandas(FRAME, npartitions=partitions)
    assert quipu.dask.map(frame, **JOB).compute().r.tolist() == [2, 0]
    assert quipu.dask.map(frame, reduce="n=sum(r)", **JOB).compute() == {"n": 2}
    with pytest.raises(quipu.EvaluationError) as caught:
        quipu.dask.map(frame, "a / 2 + 1 // a", syntax="python").compute()
    assert caught.value.position == (1, 11)


@pytest.mark.parametrize("dtype", ["float32", "float64"])
def test_stored_nan_of_an_arrow_column_is_not_na(dtype):
    frame = pd.DataFrame({"x": pd.arrays.ArrowExtensionArray(pa.array([np.nan, 0.0, None], dtype))})
    for text, rows in {"x != 2.5": [0, 1], "~(x == 0)": [0], "x != x": [0], "x.isna()": [2]}.items():
        assert list(frame.query(text, engine="python").index) == rows, text
        assert list(quipu.query(frame, text).index) == rows, text
        assert list(quipu.map(frame, where=text, syntax="python").index) == rows, text
