"""`quipu.eval` and `quipu.evaluate` beside numexpr. It needs a release build of the package, numexpr and pandas.

    python benches/arrays.py                        both parts, in about a minute
    python benches/arrays.py layouts [FORMULA..]    time and peak memory by layout, for formulas of a and b
    python benches/arrays.py sizes [EXPRESSION..]   time by expression and size

A ratio is Quipu's best time divided by numexpr's, with one / two threads. The calls take turns on the same arrays, and
their values are compared. The last lines list each case that is slower, or needs over 10 % more memory.
"""

import ctypes
import re
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import numexpr
import numpy as np
import pandas as pd
import quipu

SIDE = 2000
FORMULAS = ["2*a + b*b", "a + b", "a > b"]
SIZES = [10, 1000, 30_000, 1_000_000]
# Each with its spelling for `eval`, if that gives the same dtype. `variables` has their types.
EXPRESSIONS = {
    "a + b": "a + b",
    "k * a + 1": "k * a + 1",
    "s * t + 1": "s * t + 1",
    "where(a > 0.5, a * b**2, 0)": "if(a > 0.5, a * b^2, 0)",
    "(a > 0.5) & (b < 0.5)": "a > 0.5 && b < 0.5",
    "exp(-a) * sin(b)": "exp(-a) * sin(b)",
    "a**12 - b**2.2": "a^12 - b^2.2",
    "a**3": "a^3",
    "a // b": "floor_div(a, b)",
    "a % b": "mod(a, b)",
    "round(a * 9)": "round_even(a * 9)",
    "f + g": None,
    "f * g > f - g": None,
    "exp(f) + sqrt(g)": None,
    "f**g": None,
    "f % g": None,
    "i * j": "i * j",
    "i // j": "floor_div(i, j)",
    "i % 7": "mod(i, 7)",
    "h * 2": "h * 2",
    "h // 1000": "floor_div(h, 1000)",
    "h % j": "mod(h, j)",
    "m + n": None,
    "m // n": None,
    "m > n": "m > n",
    "p & ~q": "p && !q",
    "sum(a * b)": None,
}
TURNS_MIN = 6
SECONDS_MIN = 0.02
# The kernel counts resident pages in batches.
RESOLUTION_MIB = 0.25

Calls = dict[str, Callable[[], Any]]


def best_seconds(calls: Calls) -> dict[str, float]:
    best = dict.fromkeys(calls, float("inf"))
    turns, end = 0, time.perf_counter() + SECONDS_MIN
    while turns < TURNS_MIN or time.perf_counter() < end:
        turns += 1
        for name, call in calls.items():
            start = time.perf_counter()
            call()
            best[name] = min(best[name], time.perf_counter() - start)
    return best


def ratios(case: str, calls: Calls, misses: list[str]) -> dict[str, str]:
    """Returns the ratios of each of Quipu's calls, and numexpr's milliseconds."""
    cells: dict[str, list[str]] = {name: [] for name in calls}
    for threads in [1, 2]:
        quipu.set_threads(threads)
        numexpr.set_num_threads(threads)
        best = best_seconds(calls)
        peer = best.pop("numexpr")
        cells["numexpr"].append(f"{1000 * peer:.1f}")
        for name, own in best.items():
            cells[name].append(f"{own / peer:.2f}")
            if own > peer:
                misses.append(f"{name}, {case}, threads={threads}: {1e6 * own:,.0f} us against {1e6 * peer:,.0f}")
    return {name: " / ".join(own) for name, own in cells.items()}


def peak_mib(call: Callable[[], object]) -> float:
    """Returns how far a call raises the resident memory."""

    def high_water_mark() -> float:
        return int(re.findall(r"VmHWM:\s*(\d+)", Path("/proc/self/status").read_text())[0]) / 1024

    ctypes.CDLL(None).malloc_trim(0)
    Path("/proc/self/clear_refs").write_text("5")
    before = high_water_mark()
    _result = call()
    return high_water_mark() - before


def layout_cases() -> Iterator[tuple[str, Any, Any, Any]]:
    """Yields the name, `a`, `b` and `out` of each case."""
    wide = np.random.default_rng(1).random((SIDE, 2 * SIDE))
    a, b = wide[:, :SIDE].copy(), wide[:, SIDE:].copy()
    yield "C order", a, b, None
    yield "Fortran order", a.T, b.T, None
    yield "mixed orders", a, b.T, None
    yield "three axes, mixed", a.reshape(200, -1, 200), b.reshape(200, -1, 200).T, None
    yield "sliced rows", wide[:, :SIDE], wide[:, SIDE:], None
    yield "step 2", wide[:, ::2], wide[:, 1::2], None
    yield "step 5", wide.ravel()[::5], wide.ravel()[1::5], None
    yield "negative strides", a[::-1, ::-1], b[::-1, ::-1], None
    yield "row broadcast", a, b[0], None
    yield "column broadcast", a, b[:, :1], None
    yield "outer product", a[0], b[:, :1], None
    yield "inner axis of 3, sliced", a.reshape(-1, 4)[:, :3], b.reshape(-1, 4)[:, 1:], None
    yield "inner axis of 4, row broadcast", a.reshape(-1, 4), b[0, :4], None
    yield "inner axis of 4, column broadcast", a.reshape(-1, 4), b.reshape(-1, 1)[: b.size // 4], None
    yield "big-endian", a.astype(">f8"), b.astype(">f8"), None
    for dtype, result in [("float32", "float32"), ("int32", "int32"), ("uint8", "int32")]:
        narrow = (100 * a).astype(dtype), (100 * b).astype(dtype)
        yield dtype, *narrow, None
        yield f"{dtype}, `out=` of {result}", *narrow, np.ones_like(a, result)
    yield "Series", pd.Series(a.ravel()), pd.Series(b.ravel()), None
    yield "Series with NaN", pd.Series(a.ravel()).mask(b.ravel() < 0.1), pd.Series(b.ravel()), None
    yield "`out=` in Fortran order", a, b, np.ones_like(a).T
    yield "`out=a`", a, b, a
    yield "`out=` is `a`, shifted", a[1:], b[1:], a[:-1]


def sample(result: object) -> np.ndarray:
    """A null of `eval` is NaN or false in numexpr."""
    values = result.iloc[::1009].astype(float) if isinstance(result, pd.Series) else np.asarray(result).flat[::1009]
    return np.asarray(np.nan_to_num(values), float)


def row(*cells: str) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


def header(*cells: str) -> None:
    print()
    row(*cells)
    row(*["---"] * len(cells))


def layouts(text: str, misses: list[str]) -> None:
    header(f"`{text}`", "`eval`", "`evaluate`", "numexpr, ms", "peak MiB of the three")
    functions: dict[str, Any] = {"eval": quipu.eval, "evaluate": quipu.evaluate, "numexpr": numexpr.evaluate}
    for layout, a, b, out in layout_cases():
        values = {"a": a, "b": b}
        if out is not None and out.dtype != numexpr.evaluate(text, values).dtype:
            continue
        calls: Calls = {name: partial(function, text, values, out=out) for name, function in functions.items()}
        for name in ["evaluate", "eval"]:
            expected, actual = numexpr.evaluate(text, values), calls[name]()
            np.testing.assert_allclose(sample(actual), sample(expected), rtol=1e-5, atol=1e-4)
        case = f"{text}, {layout}" + (f" (eval gives {actual.dtype})" if actual.nbytes > expected.nbytes else "")
        del expected, actual
        cells = ratios(case, calls, misses)
        peaks = {name: peak_mib(call) for name, call in calls.items()}
        for name, peak in peaks.items():
            if peak > 1.1 * peaks["numexpr"] + RESOLUTION_MIB:
                misses.append(f"{name}, {case}: {peak:.1f} MiB against {peaks['numexpr']:.1f}")
        row(layout, *cells.values(), ", ".join(f"{peak:.1f}" for peak in peaks.values()))


def variables(rows: int) -> dict[str, Any]:
    random = np.random.default_rng(0)
    a, b = random.random((2, rows))
    i, j = random.integers(-1000, 1000, rows), random.integers(1, 12, rows)
    wide = {"a": a, "b": b, "i": i, "j": j, "h": random.integers(2**61, size=rows), "k": 0.5}
    narrow = {"f": a.astype("f4"), "g": b.astype("f4"), "m": i.astype("i4"), "n": j.astype("i4")}
    frame = pd.DataFrame({"s": a, "t": b})
    return {**wide, **narrow, "p": a > 0.5, "q": b > 0.5, "s": frame["s"], "t": frame["t"]}


def sizes(expressions: Sequence[str], misses: list[str]) -> None:
    header("`evaluate`; `eval`", *(f"{rows:,} rows" for rows in SIZES))
    tables = {rows: variables(rows) for rows in SIZES}
    for text in expressions:
        cells = []
        for rows, values in tables.items():
            calls: Calls = {"evaluate": partial(quipu.evaluate, text, values)}
            if spelling := EXPRESSIONS.get(text):
                calls["eval"] = partial(quipu.eval, spelling, values)
            peer = partial(numexpr.evaluate, text, values)
            for call in calls.values():
                np.testing.assert_allclose(sample(call()), sample(peer()), rtol=1e-5, atol=1e-6)
            measured = ratios(f"{text}, {rows:,} rows", {**calls, "numexpr": peer}, misses)
            cells.append("; ".join(measured[name] for name in calls))
        row(f"`{text}`", *cells)


def main(part: str = "both", *texts: str) -> None:
    if part not in ("both", "layouts", "sizes"):
        sys.exit(__doc__)
    misses: list[str] = []
    if part != "sizes":
        for text in texts or FORMULAS:
            layouts(text, misses)
    if part != "layouts":
        sizes(texts or list(EXPRESSIONS), misses)
    print(f"\n{len(misses)} misses", *misses, sep="\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
