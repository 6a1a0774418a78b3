"""Powers of float32 arrays in `evaluate`, compared with rounded powers of float64."""

import numpy as np
import pytest
import quipu
from numpy.typing import NDArray


def rounded_power(x: NDArray[np.float32], y: NDArray[np.float32]) -> NDArray[np.float32]:
    with np.errstate(all="ignore"):
        return (x.astype(np.float64) ** y.astype(np.float64)).astype(np.float32)


@pytest.mark.parametrize("repeats", [1, 120])
def test_special_values_follow_ieee_754(repeats: int) -> None:
    sizes = np.array([0, 1e-45, 0.5, 1, 2, 2.5, 3, 2**23 + 1, 2**24, 3e38, np.inf, np.nan], "f4")
    x, y = (np.tile(own.ravel(), repeats) for own in np.meshgrid(*[np.append(sizes, -sizes)] * 2))
    actual, expected = quipu.evaluate("x ** y"), rounded_power(x, y)
    np.testing.assert_array_equal(actual, expected, strict=True)
    assert np.array_equal(np.signbit(actual[expected == 0]), np.signbit(expected[expected == 0]))


def test_powers_are_rounded_to_nearest() -> None:
    random = np.random.default_rng(1)
    x = np.exp(random.normal(0, 5, 100_000)).astype("f4")
    y = (random.uniform(-87, 88, len(x)) / np.log(x)).astype("f4")
    np.testing.assert_array_equal(quipu.evaluate("x ** y"), rounded_power(x, y))


def test_exact_powers_leave_no_difference() -> None:
    x, y = np.meshgrid(np.arange(-9, 10, dtype="f4"), np.arange(8, dtype="f4"))
    assert not quipu.evaluate("x ** y - z", {"x": x, "y": y, "z": rounded_power(x, y)}).any()
