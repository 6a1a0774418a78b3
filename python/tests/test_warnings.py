"""A formula gives the same warnings in Python, on the command line and over HTTP, on every call.

QUIPU_TEST_SEED selects other formulas.
"""

import json
import os
import random
import re
import subprocess
import urllib.request
import warnings
from contextlib import suppress

import numpy as np
import pandas as pd
import pytest
import quipu
from quipu._errors import in_python_terms

SEED = int(os.environ.get("QUIPU_TEST_SEED", "1"))
# Terms by a part of their warning. {i} and {j} are ints, and {x} is a float.
TERMS = {
    "divides two ints": ["{i} / {j}", "{i} / 2", "({i} + 1) / ({j} * 3)"],
    "works from the left": ["{x} ^ 2 ^ 3", "2 ^ {x} ^ 2"],
    "is a literal": ["min(inf, {x})", "if({x} > infinity, 1, 0)"],
    "a comma separates": ["max({x}, 1,000)"],
    "begins a comment": ["{i} // {j}", "{i} // 2", "{i} //({j})"],
    None: ["{x} / {i}", "floor_div({i}, {j})", "({x} ^ 2) ^ 3", "max({x}, 1000)", "{i} // {j} is not used"],
}


def generate(number):
    """Returns a formula, its variables, and parts of the warnings that it must give."""
    dice = random.Random(f"{SEED} {number}")
    i, j, x, unused = dice.sample(["a", "b", "qty", "n_2", "price", "Rate"], 4)
    values = {i: dice.randint(1, 9), j: dice.randint(1, 9), x: dice.randint(1, 9) / 4, unused: 1}
    kinds = {list(TERMS)[number % len(TERMS)], *dice.sample(list(TERMS), dice.randint(0, 1))}
    terms = [dice.choice(TERMS[kind]).format(i=i, j=j, x=x) for kind in TERMS if kind in kinds]
    if "is a literal" in kinds:
        values |= {"inf": 2.5, "infinity": 3.5}
    dice.shuffle(terms)
    # The line break ends a comment.
    return "\n + ".join(f"({term}\n)" for term in terms), values, kinds - {None}


def normalised(messages):
    """Removes what depends on the front end: the spelling of options, the result's name, and "column" or "variable"."""
    literal = re.compile(r"^(\w+) .*is a literal.* write (`\1`)$")
    messages = (in_python_terms(message).removeprefix("result: ") for message in messages)
    return sorted(literal.sub(r"\1 is a literal: write \2", message) for message in messages)


def warnings_of(call):
    with warnings.catch_warnings(record=True, action="always") as given:
        call()
    return normalised(str(warning.message) for warning in given)


def of_command(*arguments):
    lines = subprocess.run(["quipu", *arguments], capture_output=True, text=True, check=True).stderr.splitlines()
    return normalised(line.removeprefix("warning: ") for line in lines if line.startswith("warning: "))


@pytest.fixture(scope="module")
def of_http(cluster):
    token = subprocess.check_output(["quipu", "secret", "token", "--secret-file", cluster.secret_file], text=True)
    headers = {"Authorization": f"Bearer {token.strip()}", "Content-Type": "application/json"}
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def notes(**body):
        request = urllib.request.Request(f"{cluster.url}/v1/eval", json.dumps(body).encode(), headers)
        with opener.open(request, timeout=60) as response:
            return normalised(json.load(response).get("notes", []))

    return notes


@pytest.mark.parametrize("number", range(18))
def test_front_ends_give_the_same_warnings(number, tmp_path, of_http):
    text, values, kinds = generate(number)
    columns = {name: [value, value] for name, value in values.items()}
    table = pd.DataFrame(columns)
    table.to_csv(tmp_path / "table.csv", index=False)
    (tmp_path / "other.csv").write_text("other\n1\n")
    flags = [f"--var={name}={value}" for name, value in values.items()]
    compiled = quipu.compile(text)
    routes = {
        "eval": lambda: warnings_of(lambda: quipu.eval(text, **values)),
        "eval of a dict": lambda: warnings_of(lambda: quipu.eval(text, values)),
        "eval of arrays": lambda: warnings_of(lambda: quipu.eval(text, {n: np.array(c) for n, c in columns.items()})),
        "eval of lists": lambda: warnings_of(lambda: quipu.eval(text, columns)),
        "compile": lambda: warnings_of(lambda: compiled(**values)),
        "map of columns": lambda: warnings_of(lambda: quipu.map(table, text)),
        "map of var": lambda: warnings_of(lambda: quipu.map({"other": [1]}, text, var=values)),
        "command eval": lambda: of_command("eval", text, *flags),
        "command map": lambda: of_command("map", text, tmp_path / "table.csv"),
        "command map of var": lambda: of_command("map", text, tmp_path / "other.csv", *flags),
        "HTTP variables": lambda: of_http(formula=text, variables=values),
        "HTTP columns": lambda: of_http(formula=text, columns=columns),
    }
    expected = routes["command eval"]()
    assert {kind for kind in TERMS if kind and any(kind in warning for warning in expected)} == kinds, text
    for _ in range(2):
        assert {name: route() for name, route in routes.items()} == dict.fromkeys(routes, expected), text


@pytest.mark.parametrize("a", [7, np.array([7]), np.array([7, 7, 7])[::2], pd.Series([7])], ids=type)
def test_filter_applies_to_each_call(a):
    with warnings.catch_warnings(action="ignore"):
        quipu.eval("a / 2", a=a)
    with warnings.catch_warnings(action="error"), pytest.raises(quipu.QuipuWarning):
        quipu.eval("a / 2", a=a)


def test_failed_arrays_warn_once():
    def call():
        with suppress(quipu.EvaluationError):
            quipu.eval("1 / a", a=np.array([0]))

    assert len(warnings_of(call)) == 1


@pytest.mark.parametrize(("text", "name"), [("a // b", "b"), ("a * inf", "inf")])
def test_unread_variables_count_in_their_own_call(text, name):
    formula = quipu.compile(text)
    for _ in range(2):
        assert warnings_of(lambda: formula(a=7.0, other=2)) == []
        assert len(warnings_of(lambda: formula({"a": 7.0, name: 2}))) == 1


def test_declared_variables_count_without_a_value():
    with pytest.warns(quipu.QuipuWarning, match="floor_div"):
        quipu.compile("a // b", {"a": int, "b": int})(a=7)


@pytest.mark.filterwarnings("error")
def test_remedies_work():
    assert quipu.eval("floor_div(a, b)", a=7, b=2) == 3
    assert quipu.eval("`inf` * 2", inf=3) == 6
    assert quipu.map({"x": [3]}, "`inf` * x", var={"inf": 2})["result"].to_pylist() == [6]
