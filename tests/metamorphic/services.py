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
}
FORMULAS = {
    "int": ["v + v", "100 / v", "coalesce(v, 1) * 2"],
    "float": ["v / 2", "round(v, 1)"],
    "decimal": ["v * 3", "round(v * (1 - 0.07), 2)"],
    "date": ['v > "2024-06-01"', "v + 1"],
    "string": ["v + v", "len(v)"],
    "boolean": ["!v", "if(v, 1, 2)"],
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
CHECKS = {batch: 80, warnings: len(SURPRISING + UNSURPRISING)}
