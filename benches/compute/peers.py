"""Compiles a job for Numba, JAX, C and SALib."""

import ast
import ctypes
import math
import re
import subprocess
import tempfile
import textwrap
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeAlias

import jax
import jax.numpy as jnp
import numba
import numpy as np
from jax.scipy import special

from .jobs import Job, Sample, Sensitivity, Sweep
from .subject import Subject

# An array or a compiled function of a peer. The type checker runs without the peers.
Foreign: TypeAlias = Any

# The rows of one call of JAX. Its temporary arrays then stay in the cache.
JAX_SWEEP_ROWS = 1_000_000
JAX_SAMPLE_ROWS = 1 << 17
ELEMENTARY = ["exp", "sqrt", "sin", "cos", "pi"]
NUMBA_FUNCTIONS = {name: getattr(math, name) for name in [*ELEMENTARY, "erfc", "gamma", "lgamma"]} | {
    "ln": math.log,
    "norm_cdf": numba.njit(lambda z: 0.5 * math.erfc(-z * math.sqrt(0.5))),
}
NUMBA_DRAWS = {
    name: getattr(np.random, name)
    for name in ["uniform", "normal", "lognormal", "gamma", "beta", "poisson", "binomial"]
} | {"student": np.random.standard_t}
JAX_FUNCTIONS = {name: getattr(jnp, name) for name in ELEMENTARY} | {
    "ln": jnp.log,
    "min": jnp.minimum,
    "max": jnp.maximum,
    "norm_cdf": special.ndtr,
    "erfc": special.erfc,
    "gamma": special.gamma,
    "lgamma": special.gammaln,
}
C_HEADER = """#include <math.h>
#define pi M_PI
#define ln log
#define abs fabs
#define gamma tgamma
#define norm_cdf(z) (0.5 * erfc(-(z) * M_SQRT1_2))
"""


def statements(formula: str) -> list[str]:
    return formula.replace("^", "**").split("; ")


def body(job: Job) -> list[str]:
    """Returns the lines of Python that compute one row. The last is the result."""
    if job.loop:
        return textwrap.dedent(job.loop).strip().splitlines()
    if isinstance(job, Sweep):
        return statements(job.formula)
    return (statements(job.copula) if job.copula else job.draws.split()) + statements(job.formula)


def define(parameters: list[str], lines: list[str], names: dict[str, Foreign]) -> Foreign:
    scope = dict(names)
    exec("\n    ".join([f"def function({', '.join(parameters)}):", *lines[:-1], f"return {lines[-1]}"]), scope)
    return scope["function"]


def coordinates(job: Sweep) -> dict[str, str]:
    return {name: f"{lo} + i_{name} * {(hi - lo) / (job.points - 1)}" for name, (lo, hi) in job.axes.items()}


def numba_sweep(job: Sweep) -> Subject:
    row = numba.njit(define([*job.axes], body(job), NUMBA_FUNCTIONS), error_model="numpy", inline="always")
    loops = [
        f"{' ' * depth}for i_{name} in {'range' if depth else 'prange'}({job.points}):"
        for depth, name in enumerate(job.axes)
    ]
    indent = " " * (len(loops) - 1)
    inner = [f"{indent}part = 0.0", loops[-1], f"{indent} part += row({', '.join(coordinates(job).values())})"]
    lines = ["total = 0.0", *loops[:-1], *inner, f"{indent}total += part", "total"]
    # Without reassociation, the sum would keep the loop scalar.
    compile_loops = numba.njit(parallel=True, fastmath={"reassoc"}, error_model="numpy")
    total = compile_loops(define([], lines, {"row": row, "prange": numba.prange}))
    total.compile(())
    return Subject(job.count, lambda: [total() / job.count])


def jax_sweep(job: Sweep) -> Subject:
    row = define([*job.axes], body(job), JAX_FUNCTIONS)
    first, *others = (np.linspace(lo, hi, job.points) for lo, hi in job.axes.values())
    total = jax.jit(lambda part: row(*jnp.ix_(part, *others)).sum())
    parts = np.array_split(first, min(job.points, math.ceil(job.count / JAX_SWEEP_ROWS)))
    # The parts have up to two lengths, and each is compiled.
    jax.block_until_ready([total(parts[0]), total(parts[-1])])
    return Subject(job.count, lambda: [sum(map(float, [total(part) for part in parts])) / job.count])


class PowersAsCalls(ast.NodeTransformer):
    def visit_BinOp(self, node: ast.BinOp) -> ast.expr:
        self.generic_visit(node)
        if not isinstance(node.op, ast.Pow):
            return node
        is_int = isinstance(node.right, ast.Constant) and isinstance(node.right.value, int)
        return ast.Call(ast.Name("__builtin_powi" if is_int else "pow"), [node.left, node.right], [])


def c_sweep(job: Sweep) -> Subject:
    *steps, result = (ast.unparse(PowersAsCalls().visit(ast.parse(line))) for line in body(job))
    loops = [
        f"for (int i_{name} = 0; i_{name} < {job.points}; i_{name}++) {{ double {name} = {value};"
        for name, value in coordinates(job).items()
    ]
    lines = [
        "double total(void) { double sum = 0;",
        "#pragma omp parallel for reduction(+:sum)",
        *loops[:-1],
        "double part = 0;",
        "#pragma omp simd reduction(+:part)",
        loops[-1],
        *(f"double {step};" for step in steps),
        f"part += {result}; }} sum += part; {'}' * (len(loops) - 1)} return sum; }}",
    ]
    with tempfile.TemporaryDirectory() as directory:
        library = Path(directory, "sweep.so")
        flags = ["-O3", "-march=native", "-fno-math-errno", "-fopenmp", "-shared", "-fPIC"]
        source = C_HEADER + "\n".join(lines)
        subprocess.run(["cc", *flags, "-xc", "-", "-lm", "-o", library], input=source, text=True, check=True)
        total = ctypes.CDLL(str(library)).total
    total.restype = ctypes.c_double
    return Subject(job.count, lambda: [total() / job.count])


def numba_sample(job: Sample) -> Subject:
    row = numba.njit(define([], body(job), NUMBA_FUNCTIONS | NUMBA_DRAWS), error_model="numpy")

    def mean(rows: int) -> float:
        total = 0.0
        for _ in numba.prange(rows):
            total += row()
        return total / rows

    compiled = numba.njit(mean, parallel=True, error_model="numpy")
    compiled(2)
    return Subject(job.count, lambda: [compiled(job.count)])


def jax_sample(job: Sample) -> Subject:
    def mean(key: Foreign) -> Foreign:
        keys = iter(jax.random.split(key, len(job.draws.split())))

        def draw(name: str) -> Callable[..., Foreign]:
            return lambda *parameters: getattr(jax.random, name)(next(keys), *parameters, shape=(JAX_SAMPLE_ROWS,))

        draws = {name: draw(name) for name in ["beta", "poisson", "binomial"]} | {
            "uniform": lambda lo, hi: lo + (hi - lo) * draw("uniform")(),
            "normal": lambda mean, sd: mean + sd * draw("normal")(),
            "lognormal": lambda mean, sd: jnp.exp(mean + sd * draw("normal")()),
            "gamma": lambda shape, scale: scale * draw("gamma")(shape),
            "student": draw("t"),
        }
        return define([], body(job), JAX_FUNCTIONS | draws)().sum() / JAX_SAMPLE_ROWS

    # JAX's rejection samplers are so slow on a CPU that they would take most of the benchmark's time.
    rejects = re.search("gamma|beta|poisson|binomial|student", job.draws)
    seeds = list(jax.random.split(jax.random.key(1), 1 if rejects else math.ceil(job.count / JAX_SAMPLE_ROWS / 2)))
    compiled = jax.jit(mean).lower(seeds[0]).compile()
    return Subject(
        len(seeds) * JAX_SAMPLE_ROWS, lambda: [sum(map(float, [compiled(seed) for seed in seeds])) / len(seeds)]
    )


def salib(job: Sensitivity) -> Subject:
    from SALib.analyze.sobol import analyze
    from SALib.sample.sobol import sample

    bounds = {name: ast.literal_eval(ends) for name, ends in (draw.split("=uniform") for draw in job.draws.split())}
    problem = {"num_vars": len(bounds), "names": [*bounds], "bounds": [*bounds.values()]}
    model = define([*bounds], statements(job.formula), {name: getattr(np, name) for name in ELEMENTARY})

    def run() -> list[float]:
        inputs = sample(problem, job.count, calc_second_order=False, seed=1)
        indices = analyze(problem, model(*inputs.T), calc_second_order=False, seed=1)
        return [*indices["S1"], *indices["ST"]]

    return Subject(job.count, run)


def subjects(job: Job) -> dict[str, Subject]:
    """Returns the peers that can run the job, already compiled."""
    if isinstance(job, Sensitivity):
        return {"SALib": salib(job)}
    if isinstance(job, Sweep):
        return {"Numba": numba_sweep(job)} | ({} if job.loop else {"JAX": jax_sweep(job), "C": c_sweep(job)})
    return {"Numba": numba_sample(job)} | ({} if job.loop else {"JAX": jax_sample(job)})
