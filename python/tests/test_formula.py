import math
import pickle
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, date, datetime
from decimal import Decimal
from zoneinfo import ZoneInfo

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest
import quipu

PARIS_NOON = datetime(2024, 7, 1, 12, tzinfo=ZoneInfo("Europe/Paris"))


def test_import_loads_no_table_library():
    code = "import sys, quipu; quipu.eval('x', x=1); print({'numpy', 'pyarrow'} & set(sys.modules))"
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "set()\n"


@pytest.mark.parametrize(
    "value", [1, -0.0, True, "é", None, date(1, 1, 1), Decimal("1.50"), (1, "a"), PARIS_NOON.astimezone(UTC)]
)
def test_scalars_keep_their_type(value):
    assert repr(quipu.eval("x", x=value)) == repr(value)


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (np.int8(3), 3),
        (np.array(2.5), 2.5),
        (pd.NA, None),
        (pd.NaT, None),
        (pa.scalar(4), 4),
        (np.datetime64("2024-07-01T10:00", "ns"), PARIS_NOON),
        (pd.Timestamp(PARIS_NOON), PARIS_NOON),
    ],
)
def test_scalars_of_libraries(value, expected):
    assert quipu.eval("x", x=value) == expected


@pytest.mark.parametrize(
    "kind", [list, np.array, np.ma.array, pd.Series, pl.Series, pa.array, lambda x: pa.chunked_array([x[:1], x[1:]])]
)
def test_columns_keep_their_kind(kind):
    result = quipu.eval("a * x + 1", a=2, x=kind([1, 2]))
    assert type(result) is type(kind([3, 5]))
    assert np.asarray(result).tolist() == [3, 5]


@pytest.mark.parametrize("dtype", ["f8", "f4", "f2", "i8", "i4", "i1", "u8", ">f8", ">i4", "O"])
@pytest.mark.parametrize("view", [lambda x: x, lambda x: x.T, lambda x: x[::-1, ::2], lambda x: x[:0]])
def test_any_layout_and_dtype(dtype, view):
    x = view(np.arange(12).reshape(3, 4).astype(dtype))
    np.testing.assert_array_equal(quipu.eval("x * 100", x=x), x.astype(int) * 100)


def test_unaligned_array():
    assert quipu.eval("x + 1", x=np.frombuffer(bytes(17), offset=1)).tolist() == [1, 1]


def test_arrays_broadcast():
    assert quipu.eval("x + y", x=np.array([[1], [2]]), y=np.array([10, 20])).tolist() == [[11, 21], [12, 22]]


@pytest.mark.parametrize(
    "text", ["sin(x) * a + i", "if(x > 0, x, i)", "x > 0 && b", "i * i % 7", "coalesce(x, a)", "x ^ a"]
)
def test_all_paths_are_bit_identical(text):
    random = np.random.default_rng(1)
    columns = {"x": random.normal(size=300_001), "i": np.arange(300_001), "b": random.random(300_001) < 0.5}
    expected = quipu.map(columns, text, var={"a": 2.0})["result"].to_numpy()
    assert quipu.eval(text, columns, a=2.0).tobytes() == expected.tobytes()
    assert (
        np.asarray(quipu.eval(text, {name: pa.array(own) for name, own in columns.items()}, a=2.0)).tobytes()
        == expected.tobytes()
    )
    assert quipu.eval(text, {name: own[7] for name, own in columns.items()}, a=2.0) == expected[7]


def test_masked_values_are_null():
    assert quipu.eval("6 % x", x=np.ma.array([4, 0], mask=[False, True])).tolist() == [2, None]


def test_nan_is_null_only_in_pandas():
    assert quipu.eval("is_null(x)", x=pd.Series([math.nan])).tolist() == [True]
    assert quipu.eval("is_null(x)", x=np.array([math.nan])).tolist() == [False]


@pytest.mark.parametrize("dtype", ["Int64", "int64[pyarrow]"])
def test_series_keep_index_and_nullable_type(dtype):
    x = pd.Series([2**60 + 1, None], index=["a", "a"], dtype=dtype)
    pd.testing.assert_series_equal(quipu.eval("x + 1", x=x), x + 1)


def test_results_are_writable():
    result = quipu.eval("x + 1", x=pd.Series([1.0]))
    result.iloc[0] = 5
    assert result.tolist() == [5]


@pytest.mark.parametrize(
    "column",
    [pd.Series(["a", "b"], dtype="category"), pl.Series(["a", "b"], dtype=pl.Categorical), np.array(["a", "b"])],
)
def test_text_and_categoricals(column):
    assert list(quipu.eval("x + s", x=column, s='"')) == ['a"', 'b"']


def test_time_zones_are_instants():
    with pytest.warns(quipu.QuipuWarning, match="Europe/Paris"):
        assert quipu.eval("hour(t)", t=pd.Series([PARIS_NOON])).tolist() == [10]
    assert quipu.eval("second(t)", t=np.array([1], "M8[10s]")).tolist() == [10]


@pytest.mark.parametrize("call", [quipu.eval, lambda text, columns: quipu.map(columns, text)])
@pytest.mark.parametrize(
    ("text", "x", "message"),
    [
        ("x", np.array([1], "m8[s]"), "duration"),
        ("x", np.array([1], "M8[ns]"), "nanoseconds"),
        ("x", pd.Categorical(["a"], ordered=True), "ordered"),
        ("coalesce(x, 0.0)", [Decimal("1.5")], "as text"),
    ],
)
def test_lossy_conversions_warn(call, text, x, message):
    with pytest.warns(quipu.QuipuWarning, match=message):
        call(text, {"x": x})


def test_decimals_are_exact():
    assert quipu.eval("x + y", x=[Decimal("0.1"), None], y=Decimal("0.20")) == [Decimal("0.30"), None]


@pytest.mark.parametrize(
    "value",
    [
        2**64,
        object(),
        b"a",
        1j,
        {1},
        [1, "a"],
        pd.Series([1, "a"]),
        [date(2024, 1, 1), PARIS_NOON],
        [date(2024, 1, 1), 5],
        np.array([1j]),
        [[1]],
        Decimal("NaN"),
        Decimal("1e999999999"),
        "\ud800",
        pd.DataFrame({"a": [1]}),
    ],
    ids=ascii,
)
def test_unreadable_value_is_named(value):
    with pytest.raises(quipu.InputError, match=r"^x\b"):
        quipu.eval("x", x=value)


@pytest.mark.parametrize("kind", [np.array, list, pd.Series])
def test_unequal_lengths(kind):
    with pytest.raises(quipu.InputError, match=r"x is \(2,\), y is \(3,\)"):
        quipu.eval("x + y", x=kind([1, 2]), y=kind([1, 2, 3]))


def test_unequal_indexes():
    x = pd.Series([1, 2])
    with pytest.raises(quipu.InputError, match="different indexes"):
        quipu.eval("x + y", x=x, y=x[::-1])


@pytest.mark.parametrize("shift", [0, 1, 10_000])
def test_out_may_overlap_an_input(shift):
    memory = np.arange(20_000.0)
    out = memory[shift : shift + 10_000]
    assert quipu.eval("x * 2 + x", x=memory[:10_000], out=out) is out
    np.testing.assert_array_equal(out, np.arange(10_000) * 3)


@pytest.mark.parametrize("out", [np.zeros(3), np.zeros(2, int), [0, 0], np.frombuffer(bytes(16))])
def test_unfit_out(out):
    with pytest.raises(quipu.InputError, match=r"^out"):
        quipu.eval("x + 0.5", x=np.ones(2), out=out)


def test_first_failed_row_is_reported():
    x = np.ones(500_000, int)
    x[[123_456, 400_000]] = 2**62
    with pytest.raises(quipu.EvaluationError) as raised:
        quipu.eval("x * 2", x=x)
    error = pickle.loads(pickle.dumps(raised.value))
    assert (error.code, error.row, error.position) == ("int_overflow", 123_456, (1, 3))


def test_failed_rows_can_be_null():
    with pytest.warns(quipu.QuipuWarning, match="1 of 2 rows failed"):
        assert quipu.compile("5 % x", on_error="null")(x=np.array([0, 3])).tolist() == [None, 2]


def test_int_division_warns_at_the_caller():
    with pytest.warns(quipu.QuipuWarning) as warnings:
        assert quipu.compile("x / 2")(x=7) == 3
    assert warnings[0].filename == __file__
    assert quipu.compile("x / 2", division="float")(x=7) == 3.5


@pytest.mark.filterwarnings("error")
def test_division_is_a_keyword_of_each_call():
    for _ in range(2):
        assert quipu.eval("a / b", a=7, b=2, division="float") == 3.5
        assert quipu.eval("a / b", {"a": 7}, b=2, division="int") == 3
        assert quipu.eval("a / 2", a=np.array([7]), out=np.zeros(1), division="float").tolist() == [3.5]
    whole = quipu.compile("half(a)", {"a": int}, define="half(v) = v / 2", division="int")
    assert (whole(a=7), whole(a=7, division="float"), whole(a=7)) == (3, 3.5, 3)


def test_division_can_be_a_variable():
    assert quipu.eval('division + "s"', division="float") == "floats"
    assert quipu.eval("a + 1", a=1, division="sales") == quipu.eval("a + 1", a=1, division=np.ones(2)) == 2
    with pytest.warns(quipu.QuipuWarning, match="divides two ints"):
        assert quipu.eval("a / 2", {"a": 7, "division": "float"}) == 3


@pytest.mark.parametrize("kind", [np.array, list, pd.Series])
@pytest.mark.parametrize("total", ["mean(x)", "sum(x)", "median(x)", "max(x)", "sum(x * a)"])
def test_totals_of_columns_are_refused(kind, total):
    with pytest.raises(quipu.FormulaError, match=r"aggregates a whole column.*quipu\.map"):
        quipu.eval(f"x - {total}", x=kind([1.0, 2.0, 3.0]), a=2)


def test_map_computes_a_total():
    assert quipu.map({"x": np.array([1.0, 2, 3])}, "x - mean(x)")["result"].to_pylist() == [-1, 0, 1]


def test_aggregates_within_a_row_are_not_totals():
    x = np.array([1.0, 5.0])
    assert quipu.eval("max(x, 2) + mean(x, 1) + float(sum(t))", x=x, t=(1, 2)).tolist() == [6, 11]


@pytest.mark.parametrize(
    ("text", "options", "code"),
    [
        ("a + b", {"types": {"a": int}}, "unknown_variable"),
        ('__import__("os")', {}, "unknown_function"),
        ("1 + 2 + 3", {"limits": {"nodes_max": 2}}, "too_many_nodes"),
        ("1" * 10**7, {}, "formula_too_long"),
    ],
    ids=range(4),
)
def test_formulas_are_refused_when_compiled(text, options, code):
    with pytest.raises(quipu.FormulaError) as raised:
        quipu.compile(text, **options)
    assert raised.value.code == code


@pytest.mark.parametrize(
    "options", [{"types": {"a": list}}, {"types": 3}, {"limits": {"nodes": 1}}, {"division": "up"}]
)
def test_invalid_options(options):
    with pytest.raises(quipu.InputError):
        quipu.compile("1", **options)


def test_declared_types_convert_or_refuse():
    half = quipu.compile("x / 2", {"x": float})
    assert (half(x=7), half(x=np.array([7])).tolist()) == (3.5, [3.5])
    for value in ["7", ["7"]]:
        with pytest.raises(quipu.Error, match="x must be float"):
            half(x=value)


def test_repeated_calls_follow_their_types():
    formula = quipu.compile("x + e")
    for _ in range(2):
        assert repr([formula(x=1, e=2), formula(x=1.0, e=2), formula({"x": "a", "e": "b"})]) == "[3, 3.0, 'ab']"
        assert (formula(x=0), formula(x=None)) == (math.e, None)
        with pytest.raises(quipu.EvaluationError):
            formula(x=2**63 - 1, e=1)


def test_inputs_and_constants():
    formula = quipu.compile("pi * `out` + e")
    assert formula.inputs == ["out"]
    assert formula({"out": 1}, e=1) == math.pi + 1
    assert formula.explain().startswith("type     float")
    with pytest.raises(quipu.InputError, match="variable out"):
        formula()


def test_pickled_formula_runs_in_threads():
    formula = pickle.loads(pickle.dumps(quipu.compile("twice(x) + a", define="twice(v) = 2 * v")))
    with ThreadPoolExecutor(4) as pool:
        sums = list(pool.map(lambda a: formula(x=np.ones(50_000), a=a).sum(), range(32)))
    assert sums == [50_000 * (2 + a) for a in range(32)]


def test_threads_are_reused_and_survive_a_fork():
    code = """import os, numpy as np, quipu
x = np.arange(200_001.0)
quipu.set_threads(1)
expected = quipu.eval("sin(x)", x=x)
quipu.set_threads(4)
def check():
    before = len(os.listdir("/proc/self/task"))
    same = all((quipu.eval("sin(x)", x=x[:rows]) == expected[:rows]).all() for rows in range(1, len(x), 997))
    print(same, len(os.listdir("/proc/self/task")) - before, flush=True)
check()
check()
os.wait() if os.fork() else check()"""
    assert subprocess.check_output([sys.executable, "-c", code], timeout=120) == b"True 3\nTrue 0\nTrue 3\n"


def test_child_runs_a_formula_that_was_busy_during_the_fork():
    code = """import os, signal, threading, numpy as np, quipu
x = np.arange(1, 5000)
formula = quipu.compile("x * 2 + 100 % x")
expected = formula(x=x).sum()
def repeat():
    while True: formula(x=x)
threading.Thread(target=repeat, daemon=True).start()
for _ in range(100):
    if not os.fork():
        signal.alarm(60)
        os._exit(int(formula(x=x).sum() != expected))
    assert os.wait()[1] == 0"""
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0


def test_loop_takes_its_bound_from_a_scalar_argument() -> None:
    power = quipu.compile("p = 1.0; for(k, n, p *= x); p", {"x": float, "n": int})
    assert [power(x=2.0, n=n) for n in (3, 4)] == [8.0, 16.0]
    assert power(x=np.arange(20.0), n=2).tolist() == [x * x for x in range(20)]
    with pytest.raises(quipu.FormulaError, match="fuel_max"):
        power(x=2.0, n=10**9)
