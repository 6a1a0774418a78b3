"""Properties of synchronous evaluation over HTTP."""

import json
from random import Random
from typing import Any

from .commands import Command
from .running import Trial, require

# For each declared type: values of that type, and values of others.
VALUES: dict[str, tuple[list[object], list[object]]] = {
    "int": ([0, 5, -3, None], ["5", 2.5, True]),
    "float": ([0.5, 7, -1e10, None], ["x", False]),
    "decimal": (["19.99", 0.1, 3, None], ["abc", 0.30000000000000004]),
    "date": (["2024-01-05", "2025-12-31", None], ["31.01.2024", 5]),
    "string": (["a", "", "5", None], [5, True]),
    "boolean": ([True, False, None], ["true", 1]),
    "list(int)": ([[], [1, 7], [None, 2], None], [5, ["a"]]),
}
FORMULAS = {
    "int": ["v + v", "100 / v", "coalesce(v, 1) * 2", "=(v+1)/2"],
    "float": ["v / 2", "round(v, 1)"],
    "decimal": ["v * 3", "round(v * (1 - 0.07), 2)"],
    "date": ['v > "2024-06-01"', "v + 1"],
    "string": ["v + v", "len(v)", '=v&"!"'],
    "boolean": ["!v", "if(v, 1, 2)"],
    "list(int)": ["sum(v)", "v[1]", "any(v > 5)", "all(x, v, x > 1)", "any(i, indexes(v), v[i] > i)"],
}
# Over the ints `a` and `b`. Each has a warning.
SURPRISING = [
    "a / b", "a // b", "a ^ b ^ 2", "a + 1;", "round(a * 1,19)", "round(a * 1.5;2)", "a * 15% - 20",
    "2024-03-01 - 2024-02-01 + a", "a * (1 - 15/100)",
]  # fmt: skip
UNSURPRISING = ["a + b", "a * 1.0 / b", "a % b", "round(a * 1.19, 2)", "a - 2024", "a // halved later"]


def post(trial: Trial, path: str, body: dict[str, object]) -> Any:  # noqa: ANN401
    return json.loads(trial.product.master.request("POST", path, json.dumps(body)).body)


def result_of(answer: Any) -> object:  # noqa: ANN401
    """Returns the code of a refused request or a failed row, or else the type and the value."""
    return answer.get("error", answer).get("code") or (answer["type"], answer.get("value"))


def batch(trial: Trial, seed: str) -> None:
    """A batch equals its rows sent singly. It is refused as a whole only for an error that one of them has."""
    rng = Random(seed)
    ty = rng.choice(list(VALUES))
    fitting, others = VALUES[ty]
    values = rng.choices(fitting + (others if rng.random() < 0.6 else []), k=rng.randint(1, 4))
    declared = rng.choice([{"symbols": {"vars_only": [["v", ty]]}}, {"types": {"v": ty}}])
    request = {"formula": rng.choice(FORMULAS[ty]), **declared}
    singly = [result_of(post(trial, "/v1/eval", request | {"variables": {"v": value}})) for value in values]
    answer = post(trial, "/v1/eval", request | {"columns": {"v": values}})
    together = [result_of(row) for row in answer["results"]] if "results" in answer else result_of(answer)
    holds = together == singly if "results" in answer else together in singly
    require(holds, f"{request} over {values} gives {together}, but singly {singly}")


def documents(trial: Trial, seed: str) -> None:
    """A rule over a list of objects gives what Python computes, in each form of request and beside unread members."""
    rng = Random(seed)
    quantities = [rng.choices(range(9), k=rng.randrange(4)) for _ in range(3)]
    unread: list[object] = [None, {"timestamp": 1}, {"date": "soon"}, [{"qty": "x"}, [7]], {}]
    orders = [{"items": [{"note": rng.choice(unread), "qty": qty} for qty in own]} for own in quantities]
    formula = "(sum(o.items.qty), any(o.items.qty > 5), all(i, o.items, i.qty > 1), try(o.items[0].qty, -1))"
    expected = [[sum(own), any(q > 5 for q in own), all(q > 1 for q in own), [*own, -1][0]] for own in quantities]
    requests: list[dict[str, object]] = [{"formula": formula, "variables": {"o": order}} for order in orders]
    for answers in (
        [post(trial, "/v1/eval", request) for request in requests],
        post(trial, "/v1/eval", {"evaluations": requests})["results"],
        post(trial, "/v1/eval", {"formula": formula, "columns": {"o": orders}})["results"],
    ):
        require([answer.get("value") for answer in answers] == expected, f"{orders} gives {answers}")


def warnings(trial: Trial, seed: str) -> None:
    """A warning reaches the command line and HTTP alike, on every call. python/tests has the same for Python."""
    formulas = SURPRISING + UNSURPRISING
    formula = formulas[int(seed.rsplit("/", 1)[1]) % len(formulas)]
    a, b = Random(seed).sample(range(2, 9), 2)
    found = {
        "eval": trial.execute(Command(["eval", formula, f"--var=a={a}", f"--var=b={b}"])).warnings,
        "map": trial.execute(Command(["map", formula, "t.csv"], {"t.csv": f"a,b\n{a},{b}\n".encode()})).warnings,
        "sweep": trial.execute(Command(["sweep", formula, f"--over=a={a},{a}", f"--var=b={b}"])).warnings,
    }
    for call in ("first", "second"):
        for route, inputs in {"variables": {"a": a, "b": b}, "columns": {"a": [a], "b": [b]}}.items():
            answer = post(trial, "/v1/eval", {"formula": formula, route: inputs})
            found[f"{call} call with {route}"] = answer.get("notes", [])
    require(bool(found["eval"]) == (formula in SURPRISING), f"{formula}: {found['eval']}")
    for route, texts in found.items():
        require(texts == found["eval"], f"{formula}: {route} has {texts}, and `quipu eval` {found['eval']}")


# Each with its number of cases for one seed.
CHECKS = {batch: 80, documents: 20, warnings: len(SURPRISING + UNSURPRISING)}
