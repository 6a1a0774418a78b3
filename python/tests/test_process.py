"""Forks, and what the package takes from its process's environment and working directory."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
import quipu

FORKS = int(os.environ.get("TEST_FORKS", "14"))
PRELUDE = """import os, signal, threading, quipu
def job(rows=4):
    print(quipu.sweep("i", over={"i": range(rows)}, reduce="sum")["sum"], flush=True)
def continue_in_child():
    if os.fork():
        os._exit(os.waitstatus_to_exitcode(os.wait()[1]))
    signal.alarm(60)
"""


def output_of(code):
    return subprocess.check_output([sys.executable, "-c", PRELUDE + code], text=True, timeout=120).split()


def test_forks_under_load():
    command = [sys.executable, Path(__file__).with_name("fork_load.py"), str(FORKS)]
    assert subprocess.check_output(command, text=True) == f"{FORKS} children succeeded\n"


def test_fork_during_the_first_call():
    code = "threading.Thread(target=job, args=[10**14], daemon=True).start(); continue_in_child(); job()"
    assert output_of(code) == ["6"]


def test_grandchild_that_has_closed_its_descriptors_runs_jobs():
    code = "job(); continue_in_child(); job(); continue_in_child(); os.closerange(3, 100); job()"
    assert output_of(code) == ["6"] * 3


def test_eval_takes_its_threads_from_the_environment():
    code = """import numpy as np
os.environ.pop("QUIPU_SLOTS", None)
before = len(os.listdir("/proc/self/task"))
for name, value, explicit in [("OMP_NUM_THREADS", "1", 0), ("QUIPU_SLOTS", "3", 0), ("QUIPU_SLOTS", "1", 4)]:
    os.environ[name] = value
    quipu.set_threads(explicit)
    quipu.eval("sin(x)", x=np.ones(200_000))
    print(1 + len(os.listdir("/proc/self/task")) - before)"""
    assert output_of(code) == ["1", "3", "4"]


@pytest.fixture
def redefined_sqrt(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("quipu.toml").write_text('[functions]\ndefine = "sqrt(x) = x\\nside(x) = sqrt(x)\\ntwice(x) = 2 * x"')
    Path("t.csv").write_text("x\n4\n")
    Path("book.toml").write_text('[set]\nresult = "sqrt(x)"')


@pytest.mark.usefixtures("redefined_sqrt")
@pytest.mark.parametrize(
    "job",
    [
        lambda: quipu.map({"x": [4]}, "sqrt(x)"),
        lambda: quipu.map("t.csv", "side(x)"),
        lambda: quipu.sweep("sqrt(x)", over={"x": [4]}),
        lambda: quipu.run("book.toml", "t.csv"),
    ],
)
def test_redefined_built_in_function_warns(job):
    with pytest.warns(quipu.QuipuWarning, match=r"quipu\.toml redefines the built-in function sqrt.*config="):
        assert job()["result"].to_pylist() == [4]


@pytest.mark.usefixtures("redefined_sqrt")
@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize(
    ("text", "options", "expected"),
    [("twice(x)", {}, 8), ("sqrt(x)", {"config": "./quipu.toml"}, 4), ("sqrt(x)", {"define": "sqrt(v) = 1"}, 1)],
)
def test_new_or_explicit_definitions_do_not_warn(text, options, expected):
    assert quipu.map({"x": [4]}, text, **options)["result"].to_pylist() == [expected]
