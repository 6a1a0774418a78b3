"""Each flag of a command is a keyword of its function, with the same meaning and the same errors."""

import pickle
import re
import subprocess

import pandas as pd
import polars as pl
import pyarrow as pa
import pytest
import quipu

DATA = {"k": ["b", "a", "b", "a"], "v": [1, 2, 3, 2]}
# Keywords are checked before anything is sent.
UNUSED = quipu.connect("http://127.0.0.1:1")
CALLS = {
    "map": lambda **options: quipu.map("t.csv", **options),
    "sweep": quipu.sweep,
    "sample": quipu.sample,
    "run": lambda **options: quipu.run("book.toml", **options),
    "submit map": lambda **options: UNUSED.submit("map", "t.csv", **options),
    "submit sweep": lambda **options: UNUSED.submit("sweep", **options),
    "submit sample": lambda **options: UNUSED.submit("sample", **options),
    "job result": UNUSED.job(1).result,
}


@pytest.mark.parametrize("command", CALLS)
def test_every_flag_is_a_keyword(command):
    text = subprocess.check_output(["quipu", *command.split(), "--help"], text=True)
    flags = set(re.findall(r"^ {2}(?:-\w, | {4})--([a-z-]+)", text, re.MULTILINE)) - {"help", "version"}
    assert {"format", "quiet"} <= flags
    # The error lists every unknown keyword, and comes before any error of a value.
    with pytest.raises(quipu.InputError, match=r"^unexpected keyword 'zzz'$"):
        CALLS[command](**{flag.replace("-", "_"): "never" for flag in flags}, zzz=1)


@pytest.mark.parametrize(
    ("command", "options", "message"),
    [
        ("map", {"as_": "y", "set": "z=1"}, "as_= cannot be used with set="),
        ("map", {"by": "k"}, "by= needs reduce="),
        ("map", {"having": "n > 1", "reduce": "n=count"}, "having= needs by="),
        ("map", {"having": False}, "not a bool"),
        ("map", {"on_missing": "error"}, "on_missing= needs lookup="),
        ("map", {"on_error": "ignore"}, "invalid value 'ignore' for on_error="),
        ("map", {"trim": "yes"}, "trim= takes True or False"),
        ("map", {"sheet": True}, "sheet= takes a value"),
        ("map", {"where": ["v > 1", "v < 3"]}, "where= takes only one value"),
        ("map", {"limit": 0}, "positive integer"),
        ("map", {"set": {"y": " "}}, "give a name and a formula"),
        ("map", {"label": {"a=b": "c"}}, "must not contain ="),
        ("map", {"rows": 5}, "unexpected keyword 'rows'"),
        ("sweep", {"formula": "x"}, "needs over= or from_="),
        ("sweep", {"over": "x=1,2"}, "give a formula"),
        ("sweep", {"formula": "x", "set": "y=x", "over": "x=1,2"}, "cannot be used with set="),
        ("sweep", {"formula": "x", "from_": "t.csv", "over": "x=1,2"}, "from_= cannot be used with over="),
        ("sample", {"formula": "u", "draw": "u=uniform(0,1)"}, "needs n"),
        ("sample", {"formula": "1", "n": 5}, "needs draw="),
        ("run", {"table": "t.csv", "test": True}, "cannot be used with a table"),
        ("submit map", {"cron": "@daily"}, "schedules are added with the command line"),
        ("submit map", {"on_end": "true"}, "on_end= needs wait="),
        ("submit map", {"format": "csv"}, "plain, json"),
    ],
)
def test_keywords_that_do_not_fit_are_refused(command, options, message):
    with pytest.raises(quipu.InputError, match=message) as refused:
        CALLS[command](**options)
    assert refused.value.code == "usage"


@pytest.mark.parametrize(
    ("table", "options", "code", "specific_code"),
    [
        ("missing.csv", {}, "not_found", "unreadable_table"),
        (DATA, {"sort": "y"}, "bad_name", "bad_name"),
        (DATA, {"by": "k"}, "usage", "bad_reduction"),
        (DATA, {"reduce": "zork"}, "usage", "unknown_reduction"),
        (DATA, {"reduce": "count", "limit": 1}, "usage", "bad_field"),
        (DATA, {"zzz": 1}, "usage", "bad_field"),
        (DATA, {"where": "y > 1"}, "unknown_variable", "unknown_variable"),
    ],
)
def test_error_has_a_plain_code_and_the_code_of_http(table, options, code, specific_code):
    with pytest.raises(quipu.Error) as refused:
        quipu.map(table, "v", **options)
    for error in (refused.value, pickle.loads(pickle.dumps(refused.value))):
        assert type(error.code) is str
        assert (error.code, error.specific_code) == (code, specific_code)


def test_unknown_sort_key_of_a_sweep_is_a_usage_error():
    with pytest.raises(quipu.InputError) as refused:
        quipu.sweep("x", over="x=1,2", sort="y")
    assert (refused.value.code, refused.value.specific_code) == ("usage", "bad_name")


@pytest.mark.parametrize("kind", [dict, pd.DataFrame, pl.DataFrame, pa.table])
@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"group_by": "k", "reduce": "n=count", "having": "max(v) > 2"}, {"k": ["b"], "n": [2]}),
        ({"by": {"a=b, c": "v > 1"}, "reduce": {"n (all)": "count"}}, {"a=b, c": [False, True], "n (all)": [1, 3]}),
        ({"by": "odd=v % 2", "reduce": "count", "rename": {"count": "n"}}, {"odd": [0, 1], "n": [2, 2]}),
        ({"set": "c=cumsum(v)", "order_by": "v:desc", "select": "c"}, {"c": [3, 5, 7, 8]}),
        ({"unique": True}, {"k": ["b", "a", "b"], "v": [1, 2, 3]}),
        ({"unique": True, "drop": "v"}, {"k": ["b", "a"]}),
        ({"unique": "*", "set": "w=v % 2", "select": "w"}, {"w": [1, 0]}),
        ({"unique": ["k"], "order_by": "v:desc"}, {"k": ["b", "a"], "v": [3, 2]}),
        ({"drop": ["v"], "sort": "-v"}, {"k": ["b", "a", "a", "b"]}),
        ({"rename": {"k": "v", "v": "k"}}, {"v": DATA["k"], "k": DATA["v"]}),
        (
            {"set": "w=-v", "rename": {"w": "x=y, z", "k": "key"}, "sort": "key,w", "limit": 3},
            {"key": ["a", "a", "b"], "v": [2, 2, 3], "x=y, z": [-2, -2, -3]},
        ),
    ],
)
def test_groups_orders_and_column_edits(kind, options, expected):
    result = quipu.map(kind(DATA), **options)
    arrow = pa.Table.from_pandas(result, preserve_index=False) if kind is pd.DataFrame else pa.table(result)
    assert list(arrow.to_pydict().items()) == list(expected.items())


def test_column_edits_keep_index_and_dtypes():
    frame = pd.DataFrame({"k": pd.Categorical(DATA["k"]), "v": DATA["v"], "mixed": [1, "a", print, 2]}, list("pqrs"))
    pd.testing.assert_frame_equal(quipu.map(frame, drop="mixed"), frame.drop(columns="mixed"))
    pd.testing.assert_frame_equal(quipu.map(frame, rename={"k": "key"}), frame.rename(columns={"k": "key"}))
    pd.testing.assert_frame_equal(quipu.map(frame, unique="k"), frame.drop_duplicates("k"))
    last = frame.sort_values("v", ascending=False, kind="stable").drop_duplicates("k")
    pd.testing.assert_frame_equal(quipu.map(frame, unique="k", order_by="v:desc"), last)


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"limit": 2}, {"k": ["b", "a"], "v": [1, 2]}),
        ({"limit": [1, "license=5"], "where": "v > 1"}, {"k": ["a"], "v": [2]}),
        ({"limit": {"license": 5}}, DATA),
        ({"limit": 1, "sort": "v:desc"}, {"k": ["b"], "v": [3]}),
        ({"limit": 1, "by": "k", "reduce": "m=max(v)", "sort": "m:desc"}, {"k": ["b"], "m": [3]}),
    ],
)
def test_limit_of_a_submitted_job(cluster, options, expected):
    assert cluster.submit("map", DATA, **options).result().to_pydict() == expected


def test_submitted_job_computes_its_totals(cluster):
    job = cluster.submit("map", DATA, set={"share": "1.0 * v / sum(v)"}, select="share")
    assert job.result().to_pydict() == {"share": [0.125, 0.25, 0.375, 0.25]}
