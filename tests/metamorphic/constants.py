"""A literal, a constant and a column of the same value are interchangeable, in formulas and as parameters of draws."""

import io
import json
import math
import re
from random import Random

import pyarrow as pa
import pyarrow.parquet as pq

from .commands import Command
from .running import Outcome, Trial, require

NUMBERS = [0, 1, 3, -7, 2**63 - 1, 0.0, 0.1, 2.5, -0.5, 1e300]
TEXTS = ["", "a", "10", "1.5", "2024-01-31"]
# `K` stands for the value. The columns are the int `n`, the float `x`, the text `s` and the decimal `m`.
NUMBER_FORMULAS = [
    "n / K", "K / n", "n % K", "n * K", "x ^ K", "K ^ n", "n + K > x", "if(n > 1, K, x)", "max(n, K)", "round(x, K)",
    "floor_div(n, K)", "mod(x, K)", "m * K", "m + K", "m > K", "round(m * (1 - K), 2)", "left(s, K)", "str(K) + s",
    "coalesce(nullif(n, 2), K)", "contains((1, 3), K)", "lookup(n, (1, K), 0)", "sqrt(K) + x", "int(K) + n",
    "=n/K", "=IF(K,n*K,x)", "=s&K", "sum(map(i, indexes((n, K)), i * K))",
]  # fmt: skip
TEXT_FORMULAS = ["s + K", "s == K", "s < K", "n == K", "float(K) + x", "len(K) / n", 'date("2024-02-01") > K', "n + K"]

# With `K`: values that are in range, and some that are not.
DRAWS = {
    "normal(1,K)": ([0.5, 2], [-1]),
    "normal(K,1)": ([-3, 0.25], []),
    "lognormal(0,K)": ([0.25], [-1]),
    "uniform(0,K)": ([0.25, 4, 0], [-1]),
    "exponential(K)": ([0.25, 3], [-2]),
    "weibull(K,1)": ([2], [-1]),
    "gumbel(1,K)": ([0.5], [-1]),
    "pareto(K,1)": ([9], [-1]),
    "loguniform(1,K)": ([4], [-1]),
    "lognormal(mean=K,sd=1)": ([3], [-1]),
    "normal(p5=0,p95=K)": ([2], [-1]),
    "gamma(2,K)": ([0.5], [-1]),
    "gamma(K,1)": ([0.5, 3], [-1]),
    "beta(K,2)": ([0.5, 3], [-1]),
    "student(K)": ([9], [-1]),
    "triangular(0,K,1)": ([0.25], [3]),
    "pert(0,K,10)": ([2], [11]),
    "integer(1,K)": ([6], [0, 2.5]),
    "poisson(K)": ([0.25, 12], [-1]),
    "binomial(10,K)": ([0.25], [30]),
    "binomial(K,0.5)": ([9], [-1, 2.5]),
    "geometric(K)": ([0.25], [-0.5, 2]),
    "discrete(1,K,1)": ([0.5, 3], [-1]),
    "bernoulli(K)": ([0.25, 0.5], [30, -1]),
    "truncated(normal(0,1),K,)": ([0.5, 7], []),
    "truncated(normal(K,1),0,)": ([-7, 1], []),
}
DRAWN_ROWS = 3000


def literal(value: object) -> str:
    return json.dumps(value)


def error_of(outcome: Outcome) -> str:
    """Returns the reason of an error, without the position and the excerpt that depend on the formula's text."""
    line = next((line for line in outcome.stderr.splitlines() if line.startswith("error: ")), "")
    return re.sub(r"^error: |.*?\brow \d+[^:]*: |table\.parquet[^:]*: | \(at character.*", "", line)


def constant_forms(trial: Trial, seed: str) -> None:
    """A literal, a -v constant and a column give the same result, error and warning."""
    rng = Random(seed)
    is_text = rng.random() < 0.25
    formula, value = (
        rng.choice(TEXT_FORMULAS if is_text else NUMBER_FORMULAS),
        rng.choice(TEXTS if is_text else NUMBERS),
    )
    amounts = pa.array(["19.99", "0.10", "-3.00"]).cast(pa.decimal128(9, 2))
    columns = {"n": [1, 2, 7], "x": [0.5, -2.25, 1e10], "s": ["a", "10", "b c"], "m": amounts}

    def run(name: str, more: dict[str, list[object]], *args: str) -> tuple[object, ...]:
        table = io.BytesIO()
        pq.write_table(pa.table(columns | more), table)
        command = ["map", "table.parquet", f"--set=y={formula.replace('K', name)}", "--select=y", "-Ondjson", *args]
        outcome = trial.execute(Command(command, {"table.parquet": table.getvalue()}))
        # A constant may show an error before any row does, which changes only the exit code.
        return (
            ("error", error_of(outcome))
            if outcome.exit
            else (outcome.stdout, [re.sub(r"character \d+", "", w) for w in outcome.warnings])
        )

    forms = [run(f"({literal(value)})", {}), run("k", {}, f"--var=k={literal(value)}"), run("k", {"k": [value] * 3})]
    require(forms[0] == forms[1] == forms[2], "literal, constant and column give " + " | ".join(map(str, forms)))


def parameter_forms(trial: Trial, seed: str) -> None:
    """As parameters, they give the same distribution and the same correlation, or all fail."""
    rng = Random(seed)
    # Consecutive cases go through all distributions.
    draw, (valid, invalid) = list(DRAWS.items())[int(seed.rsplit("/", 1)[1]) % len(DRAWS)]
    value, method = rng.choice(valid + valid + invalid), rng.choice(["random", "latin", "sobol"])
    fraction = "{}/{}".format(*value.as_integer_ratio())
    forms = [(literal(value), []), ("k", [f"--var=k={value}"]), ("k", [f"--over=k={value},{value}"])]
    forms += [(fraction, [])] if isinstance(value, float) and value in valid else []
    results = []
    for parameter, args in forms:
        draws = [f"--draw=x={draw.replace('K', parameter)}", "--draw=w=normal(0,1)", "--correlate=w,x=0.7"]
        number = "if(x, 1.0, 0.0)" if draw.startswith("bernoulli") else "1.0 * x"
        reduce = "--reduce=n=count(v),all=count(*),mean=mean(v),sd=stddev(v),r=corr(v,w)"
        sample = ["sample", f"--set=v={number}", f"--rows={DRAWN_ROWS}", f"--method={method}", reduce]
        outcome = trial.execute(Command([*sample, *draws, *args]))
        require((outcome.exit != 0) == (value in invalid), f"exit code {outcome.exit}: {outcome.stderr.strip()}")
        results += [] if outcome.exit else [json.loads(outcome.stdout)["result"]]
    for result in results:
        first = results[0]
        require(result["n"] == result["all"], f"{result['all'] - result['n']} draws are null")
        # Six standard errors of the difference of two independent samples.
        error = 6 * math.sqrt(2 / DRAWN_ROWS)
        require(abs(result["mean"] - first["mean"]) <= error * first["sd"], f"{result} in place of {first}")
        require(abs((result["r"] or 0) - (first["r"] or 0)) <= error, f"{result} in place of {first}")


# Each with its number of cases for one seed.
CHECKS = {constant_forms: 30, parameter_forms: len(DRAWS)}
