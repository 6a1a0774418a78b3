import math
import os
import signal
import subprocess
import sys
import time
from datetime import date
from decimal import Decimal
from pathlib import Path

import duckdb
import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest
import quipu

DATA = {"k": ["b", "a", "b"], "v": [1, 2, 3]}
ENDLESS = {"over": {"i": range(10**14)}, "reduce": "sum(sin(i))"}


def eventually(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


@pytest.mark.parametrize(
    "kind",
    [
        pd.DataFrame,
        pl.DataFrame,
        pa.table,
        pa.record_batch,
        lambda data: duckdb.from_arrow(pa.table(data)),
        lambda data: pa.table(pl.DataFrame(data)),
    ],
)
@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"set": {"w": "v * 2"}}, {**DATA, "w": [2, 4, 6]}),
        ({"set": {"k": "V * 2"}, "where": "v > 1"}, {"k": [4, 6], "v": [2, 3]}),
        ({"sort": "k,v:desc", "limit": 2}, {"k": ["a", "b"], "v": [2, 3]}),
        ({"formula": "cumsum(v, k)", "select": "result"}, {"result": [1, 2, 4]}),
        ({"formula": "-v", "where": "v > 9"}, {"k": [], "v": [], "result": []}),
        ({"by": "k", "reduce": {"s": "sum(v)"}, "sort": "s:desc"}, {"k": ["b", "a"], "s": [4, 2]}),
    ],
)
def test_tables_keep_their_kind(kind, options, expected):
    result = quipu.map(kind(DATA), **options)
    assert type(result) is type(kind(DATA))
    arrow = pa.Table.from_pandas(result, preserve_index=False) if kind is pd.DataFrame else pa.table(result)
    assert list(arrow.to_pydict().items()) == list(expected.items())


def test_pandas_keeps_index_and_dtypes():
    frame = pd.DataFrame(
        {
            "Unit Price": pd.array([1, None, 3]),
            "c": pd.Categorical(["x", "y", "z"]),
            "mixed": [1, "a", print],
            7: pd.date_range("2024", periods=3, tz="Asia/Tokyo"),
        },
        index=["r", "r", "q"],
    )
    expected = frame.assign(n=frame["Unit Price"] + 1).iloc[:2]
    pd.testing.assert_frame_equal(quipu.map(frame, set={"n": "unit_price + 1"}, where='c != "z"'), expected)
    assert "n" not in frame
    selected = quipu.map(frame, select=["mixed", "c"])
    # Without the label 7, pandas infers that the labels are strings.
    pd.testing.assert_frame_equal(selected, frame[["mixed", "c"]].set_axis(["mixed", "c"], axis=1))
    with pytest.raises(quipu.InputError, match="mixed cannot be read"):
        quipu.map(frame, "mixed")


@pytest.mark.parametrize("kind", [pd.DataFrame, pl.DataFrame, pa.table])
@pytest.mark.parametrize("name", ["y", "z"])
def test_input_columns_are_not_copied(kind, name):
    table = kind({"x": np.arange(9999.0), "y": np.arange(9999.0)})
    assert np.shares_memory(quipu.map(table, set={name: "x + y"})["x"].to_numpy(), table["x"].to_numpy())


def test_chunks_do_not_change_a_sum():
    x = np.random.default_rng(1).normal(size=20_000)
    chunked = pa.chunked_array([x[:0], x[:5], x[5:5], x[5:9000], x[9000:], x[:0]])
    assert quipu.map({"x": chunked}, reduce="sum(x)") == quipu.map({"x": x}, reduce="sum(x)")


@pytest.mark.parametrize("kind", [pd.DataFrame, pl.DataFrame])
def test_odd_names(kind):
    table = kind({"^a$": [1, 2], "Größe (m)": [3, 4], "%": [5, 6]})
    assert quipu.map(table, "`größe (m)` * `%`", where="`^a$` > 1").to_numpy().tolist() == [[2, 4, 6, 24]]


@pytest.mark.parametrize("labels", [[2020, 2021, 2022], range(4), [30, 20, 10], [1, 2]])
@pytest.mark.parametrize("where", [None, "true"])
def test_columns_with_int_labels_are_replaced(labels, where):
    frame = pd.DataFrame([range(1, len(labels) + 1)], columns=labels)
    for label in labels:
        expected = frame.copy()
        expected[label] *= 2
        pd.testing.assert_frame_equal(quipu.map(frame, set={label: f"`{label}` * 2"}, where=where), expected)


def test_cache_sees_the_rows():
    assert [quipu.map({"x": [x]}, "x", reduce="sum", cache=True)["sum"] for x in (1, 2)] == [1, 2]


def test_empty_table_has_typed_results():
    empty = pa.table(DATA).slice(0, 0)
    assert quipu.map(empty, "v > 1").schema.types == [pa.string(), pa.int64(), pa.bool_()]
    assert quipu.map(empty, reduce="count,mean(v)") == {"count": 0, "mean(v)": None}


def test_aggregates_keep_their_types():
    table = {"d": [date(2024, 1, 2)], "p": [Decimal("1.10")], "x": [math.inf], "s": ["inf"]}
    result = quipu.map(table, reduce="min(d),sum(p),twice=2 * sum(p),max(x),max(s)")
    assert list(result.values()) == [date(2024, 1, 2), Decimal("1.10"), Decimal("2.20"), math.inf, "inf"]


def test_lookups_and_variables():
    rates = pd.DataFrame({"k": ["a", "b"], "factor": [10, 100]})
    result = quipu.map(DATA, "s + str(v * rate)", lookup={"rate": (rates, "k")}, var={"s": '", --'})
    assert result["result"].to_pylist() == ['", --100', '", --20', '", --300']


@pytest.mark.parametrize(("policy", "expected"), [("null", [0, 1, 2]), ("skip", [0, 2])])
def test_failed_rows_keep_the_others_aligned(policy, expected):
    frame = pd.DataFrame({"x": np.array([1, 2**63, 3], "u8")})
    with pytest.warns(quipu.QuipuWarning, match="1 of 3 rows failed"):
        assert quipu.map(frame, "x + 1", on_error=policy, limit=5).index.tolist() == expected


def test_errors_have_code_position_and_row():
    with pytest.raises(quipu.FormulaError, match="did you mean price") as refused:
        quipu.map({"price": [1]}, "1 + prise")
    assert (refused.value.code, refused.value.position) == ("unknown_variable", (1, 5))
    with pytest.raises(quipu.EvaluationError) as failed:
        quipu.map(DATA, "1 % (v - 2)")
    assert (failed.value.code, failed.value.row) == ("division_by_zero", 1)


@pytest.mark.parametrize(
    ("table", "options", "message"),
    [
        (pd.DataFrame([[1, 2]], columns=["a", "a"]), {}, "2 columns named 'a'"),
        ({"a": [1], "b": [1, 2]}, {}, "length"),
        (pd.DataFrame(), {}, "no columns"),
        ({"a": pd.Series([1]), "b": pd.Series([1], [5])}, {}, "different indexes"),
        ({"p": pd.period_range("2020", periods=2, freq="M")}, {"by": "p", "reduce": "count"}, "astype"),
        (pd.DataFrame({"c": pd.cut([1, 2], 2)}), {"by": "c", "reduce": "count"}, "astype"),
        (DATA, {"where": False}, "not a bool"),
        (3, {}, "not int"),
        ("missing.csv", {}, "missing.csv"),
        (DATA, {"wher": "v"}, "did you mean where="),
        (DATA, {"where": print}, "where takes text"),
        (DATA, {"lookup": {"r": DATA}}, "table, keys"),
    ],
)
def test_invalid_arguments(table, options, message):
    with pytest.raises(quipu.InputError, match=message):
        quipu.map(table, **options)


def test_files_in_and_out(tmp_path):
    assert quipu.map(pl.DataFrame(DATA), "v + 1", output=tmp_path / "a.csv") is None
    assert quipu.map(tmp_path / "a.csv").to_pydict() == {**DATA, "result": [2, 3, 4]}


def test_workbook(tmp_path):
    book = tmp_path / "book.toml"
    book.write_text("vars.a = 1\nset.w = 'a * v + k.s'\ngroup.k.s = 'sum(v)'")
    assert quipu.run(book, pd.DataFrame(DATA), var={"a": 10})["w"].tolist() == [14, 22, 34]
    assert quipu.run(book, DATA, show="k").to_pydict() == {"k": ["a", "b"], "s": [2, 4]}
    with pytest.raises(quipu.Error, match=r"book\.toml:\d"):
        quipu.run(book, {"k": [1]})


def test_notebook_output_is_escaped():
    assert "<td>&lt;b&gt;</td>" in quipu.map({"s": ["<b>"]})._repr_html_()
    assert "<td>&lt;b&gt;</td>" in quipu.map({"s": ["<b>"]}, reduce="max(s)")._repr_html_()
    assert quipu.sweep("x * x", over="x=0:9", format="svg")._repr_svg_().startswith("<svg")


def test_jobs_leave_no_threads_or_files():
    def held():
        return sum(len(list(Path("/proc/self", name).iterdir())) for name in ["task", "fd"])

    quipu.map(DATA, "v")
    before = held()
    for _ in range(20):
        quipu.map(DATA, "v")
    eventually(lambda: held() <= before)


def test_progress_shows_and_ctrl_c_stops_a_job():
    code = f"""import quipu, signal
signal.signal(signal.SIGINT, signal.default_int_handler)
try: quipu.sweep(progress=True, **{ENDLESS})
except KeyboardInterrupt: print(quipu.sweep('x', over='x=1,2', reduce='sum'))"""
    with subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE, stderr=subprocess.PIPE) as child:
        shown = os.read(child.stderr.fileno(), 100)
        child.send_signal(signal.SIGINT)
        assert child.communicate(timeout=60)[0] == b"{'sum': 3}\n"
    assert b" rows" in shown


def test_environment_does_not_move_a_job(monkeypatch):
    monkeypatch.setenv("QUIPU_CLUSTER", "http://127.0.0.1:1")
    assert quipu.map(DATA, reduce="count") == {"count": 3}


def test_submitted_job(cluster):
    job = cluster.submit("map", pd.DataFrame(DATA), "lag(v)")
    assert job.wait() == "succeeded"
    assert cluster.job(job.id).result().to_pydict() == {**DATA, "result": [None, 1, 2]}


def test_cancelled_job(cluster):
    job = cluster.submit("sweep", **ENDLESS)
    with pytest.raises(quipu.WaitTimeoutError):
        job.wait(0.1)
    job.cancel()
    assert job.status()["state"] == "cancelled"
    with pytest.raises(quipu.Error, match="cancelled"):
        job.result()


def test_token(cluster):
    token = subprocess.check_output(["quipu", "secret", "token", "--secret-file", cluster.secret_file], text=True)
    assert quipu.connect(cluster.url, token=token).map(DATA, reduce="count") == {"count": 3}
    with pytest.raises(quipu.Error, match="token"):
        quipu.connect(cluster.url, token="wrong").map(DATA)


def test_local_cluster_ends_with_a_killed_python():
    code = "import os, quipu; c = quipu.LocalCluster(1); print(c._stop.peek()[2][0].pid, flush=True); os._exit(0)"
    binary = Path("/proc", subprocess.check_output([sys.executable, "-c", code], text=True).strip(), "exe")
    eventually(lambda: not binary.exists())
