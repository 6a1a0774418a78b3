"""NumPy arrays of any layout, and Series, compared with the same values as Arrow columns."""

import tracemalloc

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
import quipu

SHAPES = [(1,), (7,), (9001,), (3001, 3), (3, 3001), (70, 601), (130, 90), (17, 1, 40, 23), (3, 2, 5, 4, 7, 6)]
FLOATS = ["f8", "f8", "f4", ">f8", ">f4"]
DTYPES = [*FLOATS, "i8", "i4", "i2", "i1", "u1", "u2", "u4", "u8", ">i2", ">i8"]
# A formula is compiled for a layout after at most this many elements.
COMPILED_ELEMENTS = 2**16


@pytest.fixture(autouse=True)
def three_threads():
    quipu.set_threads(3)
    yield
    quipu.set_threads(0)


def random_view(random, shape, dtype):
    """Returns an array with a random order of axes, steps, padding and alignment."""
    order = random.permutation(len(shape)) if random.random() < 0.5 else np.arange(len(shape))
    steps = random.choice([1, 1, 1, 1, -1, 2, -3], len(shape))
    lengths = np.array(shape)[order]
    padded = lengths * abs(steps) + (random.random(len(shape)) < 0.2)
    memory = np.zeros(padded.prod() * np.dtype(dtype).itemsize + 1, "u1")
    whole = np.ndarray(padded, dtype, memory, offset=int(random.random() < 0.1))
    view = whole[tuple(slice(None, None, step) for step in steps)][tuple(map(slice, lengths))]
    low, high = {"b": (0, 2), "u": (0, 2**32)}.get(view.dtype.kind, (-40, 40))
    view[...] = random.integers(low, high, lengths)
    return view.transpose(np.argsort(order))


def on_each_tier(formula, *values, **named):
    """Yields the first result, and unless that is very short, one from compiled code."""
    result = formula(*values, **named)
    yield result
    if result.size > 1000:
        for _ in range(COMPILED_ELEMENTS // result.size):
            formula(*values, **named)
        if "out" in named:
            result[...] = 0
        yield formula(*values, **named)


def through_arrow(formula, columns, **scalars):
    arrays = np.broadcast_arrays(*columns.values())
    flat = [pa.array(array.astype(array.dtype.newbyteorder("=")).ravel()) for array in arrays]
    return formula(dict(zip(columns, flat, strict=True)), **scalars)


@pytest.mark.parametrize("seed", range(90))
def test_random_layouts(seed):
    random = np.random.default_rng(seed)
    shape = SHAPES[seed % len(SHAPES)]
    smaller = [length if random.random() < 0.7 else 1 for length in shape][random.integers(len(shape)) :]
    columns = {
        "x": random_view(random, shape, random.choice(DTYPES)),
        "y": random_view(random, smaller, random.choice(DTYPES)),
        "b": random_view(random, shape, "?"),
    }
    formula = quipu.compile(random.choice(["k * x - y", "x > y || b", "if(b, x, y)", "try(7 % int(x), k) + y"]))
    expected = np.asarray(through_arrow(formula, columns, k=3)).reshape(shape)
    for result in on_each_tier(formula, columns, k=3):
        np.testing.assert_array_equal(result, expected, strict=True)
    out = random_view(random, shape, random.choice([expected.dtype.char, random.choice(FLOATS)]))
    for result in on_each_tier(formula, columns, k=3, out=out):
        np.testing.assert_array_equal(result, expected.astype(out.dtype))


OVERLAPS = {
    "same": lambda m: (m, m, m),
    "same, sliced": lambda m: (m[:, 7:], m.copy().T[:, 7:], m[:, 7:]),
    "same, reversed": lambda m: (np.flip(m),) * 3,
    "stencil": lambda m: (m[2:, 1:-1], m[:-2, :-2], m[1:-1, 1:-1]),
    "stencil in Fortran order": lambda m: (m.T[2:, 1:-1], m.T[:-2, :-2], m.T[1:-1, 1:-1]),
    "reversed stencil": lambda m: (m[::-1][2:], m[::-1][:-2], m[::-1][1:-1]),
    "next element": lambda m: (m.ravel()[2:], m.ravel()[:-2], m.ravel()[1:-1]),
    "far": lambda m: (m[18:], m[:-18], m[9:-9]),
    "behind by one element": lambda m: (m.ravel()[1:], m.ravel()[:-1], m.ravel()[:-1]),
    "behind by 15 and 16 elements": lambda m: (m.ravel()[15:-15], m.ravel()[16:-14], m.ravel()[:-30]),
    "behind by 16 elements": lambda m: (m.ravel()[16:-15], m.ravel()[31:], m.ravel()[:-31]),
    "behind, sliced": lambda m: (m[1:, :-3], m[:-1, 3:], m[:-1, :-3]),
    "behind, with short rows": lambda m: [m.reshape(-1, 100)[:, at : at + 97] for at in (3, 1, 0)],
    "behind, with a step": lambda m: (m[1:, ::2], m[:-1, 1::2], m[:-1, ::2]),
    "behind, reversed": lambda m: (m[1:][::-1], m[1:][::-1], m[:-1][::-1]),
    "behind, beside a transposed input": lambda m: (m[1:, :-1], m.copy().T[1:, 1:], m[:-1, 1:]),
    "far behind": lambda m: (m[18:], m[9:-9], m[:-18]),
    "interleaved": lambda m: (m[:, ::2], m[:, 1::2], m[:, 1::2]),
    "transposed": lambda m: (m.T, m, m),
    "shifted beside a transposed input": lambda m: (m[:-1], m.copy().T[1:], m[1:]),
    "reversed": lambda m: (m[::-1], m, m),
    "mirrored": lambda m: (m[:, ::-1], m, m),
    "first row": lambda m: (m, m[0], m),
    "first column": lambda m: (m, m[:, :1], m),
    "narrower": lambda m: (m, m, m.view("f4")[:, : len(m)]),
}


@pytest.mark.parametrize("side", [20, 600])
@pytest.mark.parametrize("name", OVERLAPS)
def test_inputs_are_read_before_out_overwrites_them(name, side):
    memory = np.random.default_rng(1).random((side, side))
    expected = memory.copy()
    x, y, out = OVERLAPS[name](expected)
    out[...] = 2 * x - y
    x, y, out = OVERLAPS[name](memory)
    quipu.eval("2 * x - y", x=x, y=y, out=out)
    assert np.array_equal(memory, expected)


def test_result_has_the_order_of_its_inputs():
    x = np.ones((4, 5, 6)).transpose(1, 2, 0)
    assert quipu.eval("x + y", x=x, y=np.ones(4)).strides == x.strides


@pytest.mark.parametrize("order", "CF")
@pytest.mark.parametrize("in_place", [False, True])
def test_failed_row_is_the_first_in_row_major_order(order, in_place):
    x = np.full((300, 400), 2**61, order=order)
    x[200:, :20] = x[150, 390] = 2**62
    with pytest.raises(quipu.EvaluationError) as raised:
        quipu.eval("x * 2", x=x, out=x if in_place else None)
    assert (raised.value.row, raised.value.code, raised.value.position) == (150 * 400 + 390, "int_overflow", (1, 3))


def test_failed_rows_are_masked_in_any_order():
    x = (np.arange(1, 120_001) % 9973).reshape(300, 400).T
    with pytest.warns(quipu.QuipuWarning, match="12 of 120000 rows failed"):
        result = quipu.compile("10000 % x", on_error="null")(x=x)
    assert result.tolist() == np.ma.array(10000 % np.maximum(x, 1), mask=x == 0).tolist()


@pytest.mark.parametrize("in_place", [False, True])
def test_large_ints_among_small_ones_are_exact(in_place):
    x, y = np.arange(-COMPILED_ELEMENTS, 99), np.arange(COMPILED_ELEMENTS + 99) % 5 + 1
    x[20_000::30_000] = 2**59 + 1
    x[60_000], y[60_000] = -3, 2**55
    expected = x * y + x // y + x % y
    assert np.array_equal(quipu.evaluate("x * y + x // y + x % y", out=x if in_place else None), expected)


@pytest.mark.parametrize(("dtype", "value"), [("u8", 2**63), ("i4", 2**31 - 1)])
def test_compiled_code_reports_an_int_out_of_range(dtype, value):
    x = np.zeros(COMPILED_ELEMENTS, dtype)
    x[50_001] = value
    with pytest.raises(quipu.EvaluationError) as raised:
        quipu.eval("x + 1", x=x, out=x)
    assert raised.value.row == 50_001


def test_one_formula_takes_series_and_arrays_in_turn():
    formula, x = quipu.compile("is_null(x)"), np.full(COMPILED_ELEMENTS, np.nan)
    assert [formula(x=own).sum() for own in (x, pd.Series(x), x)] == [0, len(x), 0]


def test_uint64_beyond_int64_fails():
    with pytest.raises(quipu.EvaluationError, match="row 2"):
        quipu.eval("x > 0", x=np.array([1, 2**63], "u8"))


@pytest.mark.parametrize("largest", [2**51 - 1, 2**51, 2**53])
def test_ints_among_floats_are_exact(largest):
    ints = [-largest, -1, 0, largest]
    assert quipu.eval("if(i == 7, 0.5, i)", i=np.array([7, *ints])).tolist() == [0.5, *ints]


@pytest.mark.parametrize("kind", [np.array, pa.array])
@pytest.mark.parametrize("dtype", ["i1", "u1", ">i2", "u2", "i4", "u4"])
def test_narrow_out_takes_exactly_its_range(dtype, kind):
    ends, out = [np.iinfo(dtype).min, np.iinfo(dtype).max], np.zeros(2, dtype)
    assert quipu.eval("x", x=kind(ends), out=out).tolist() == ends
    for row, step in enumerate([-1, 1]):
        with pytest.raises(
            quipu.EvaluationError, match=f"{ends[row] + step} does not fit in {out.dtype.name}"
        ) as error:
            quipu.eval("x + step", x=kind(ends), step=step, out=out)
        assert (error.value.code, error.value.row) == ("int_overflow", row)


def test_out_without_a_mask_refuses_nulls():
    with pytest.raises(quipu.InputError, match="masked array"):
        quipu.eval("x + 1", x=pd.Series([1, np.nan]), out=np.zeros(2))


@pytest.mark.parametrize("rows", [1, 12_000])
@pytest.mark.parametrize("nans", [slice(0), slice(1), slice(None, None, 7), slice(-1, None)])
@pytest.mark.parametrize(
    "text",
    [
        "2 * x + sqrt(y) - z",
        "x ^ 0 + y",
        "max(x, y)",
        "x > y",
        "x > 0 && y > 0",
        "x > 0 || is_nan(z)",
        "if(x > 0, y, 0)",
        "coalesce(x, y, z)",
        "is_null(x + z)",
        "int(x) + i",
        "if(i % 2 == 0, null, x)",
    ],
)
def test_nan_in_a_series_is_null(text, nans, rows):
    x, y, z = np.random.default_rng(1).normal(size=(3, rows))
    x[nans] = y[::2][nans] = z[::3] = np.nan
    series = {"x": pd.Series(x), "y": pd.Series(y, dtype="f4"), "i": pd.Series(np.arange(rows))}
    expected = quipu.eval(text, {name: pa.array(own) for name, own in series.items()}, z=z)
    nullable = {pa.bool_(): pd.BooleanDtype(), pa.int64(): pd.Int64Dtype()} if expected.null_count else {}
    for result in on_each_tier(quipu.compile(text), series, z=z):
        assert result.equals(expected.to_pandas(types_mapper=nullable.get))


def test_memory_maps_are_read_and_written(tmp_path):
    x = np.memmap(tmp_path / "x", "f4", "w+", shape=(2, 2), order="F")
    assert quipu.eval("x + y", x=x, y=np.arange(2), out=x) is x
    assert x.tolist() == [[0, 1], [0, 1]]


@pytest.mark.parametrize("view", [np.transpose, np.flip, lambda x: x[:, :1], lambda x: x.astype(">i2")])
def test_numpy_allocates_only_the_result(view):
    x = np.ones((300, 300))
    y = view(x)
    quipu.eval("x + y", x=x, y=y)
    tracemalloc.start()
    quipu.eval("x + y", x=x, y=y)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak < 1.1 * x.nbytes
