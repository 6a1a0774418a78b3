"""Arithmetic and bitwise operators, with the types and the edge cases of numexpr or pandas."""

import math
import operator as python
from collections.abc import Callable
from dataclasses import replace
from typing import Any, NamedTuple

from .tree import (
    FLOATS,
    INTS,
    NUMBERS,
    Dtype,
    Node,
    Nulls,
    RefusedError,
    call,
    condition,
    constant,
    converted,
    filled,
    full_like,
    has_sign_bit,
    negated,
    numeric,
    operator,
    required,
    rounded_to_float32,
    shared,
    shared_pair,
    wrapped_to_int32,
)
from .values import MICROSECOND, as_literal

_FOLDS: dict[str, Callable[[Any, Any], object]] = {
    "+": python.add,
    "-": python.sub,
    "*": python.mul,
    "/": python.truediv,
    "//": python.floordiv,
    "%": python.mod,
    "**": python.pow,
    "<<": python.lshift,
    ">>": python.rshift,
    "&": python.and_,
    "|": python.or_,
    "^": python.xor,
}
_BITWISE = {"&": ("&&", "bitand"), "|": ("||", "bitor"), "^": ("!=", "bitxor")}
# No float holds a longer int.
_FOLDED_BITS_MAX = 1024
# numexpr computes whole and half powers up to this one by multiplication.
_MULTIPLIED_POWER_MAX = 50
_NEGATIVE_POWER = "an int to a negative int power is not an int; make one of them a float"


class Rules(NamedTuple):
    is_numexpr: bool = False
    # numexpr's parameters.
    optimization: str = "none"
    truediv: bool = True
    # Whether each float32 operation is rounded. That is needed where the last bit can change a result by a whole step.
    rounds: bool = False

    def common(self, left: Node, right: Node) -> Dtype:
        low, high = sorted((left, right), key=lambda own: NUMBERS.index(own.dtype))
        if not self.is_numexpr:
            if low.dtype == "float32" and high.is_scalar and not low.is_scalar:
                return "float32"
            if high.dtype == "float32" and low.dtype in INTS and not low.is_scalar:
                return "float64"
            # A Python int takes the width of a column of ints, and otherwise has 64 bits.
            if high.dtype == "int32" and high.is_scalar and (low.is_scalar or low.dtype == "bool"):
                return "int64"
        return high.dtype

    def result(self, node: Node) -> Node:
        return rounded_to_float32(node) if self.rounds and node.dtype == "float32" else node

    def cast(self, node: Node, dtype: Dtype) -> Node:
        return node if node.dtype == dtype else self.result(converted(node, dtype))

    def promoted(self, left: Node, right: Node) -> tuple[Node, Node]:
        dtype = self.common(left, right)
        return self.cast(left, dtype), self.cast(right, dtype)


def truth(node: Node) -> Node:
    """Makes the missing values of a boolean false, except for pandas.NA."""
    return filled(node, False) if node.nulls == Nulls.NAN else node


def as_flag(node: Node) -> Node:
    """Reads an int beside a boolean. pandas' engines agree only about 0 and 1."""

    def checked(x: Node) -> Node:
        is_flag = condition(call("shr", x.dtype, x, 1), "==", 0)
        return required(is_flag, x, "wrong_type", "an int beside a boolean must be 0 or 1; compare it, as in x != 0")

    return condition(shared(node, checked), "==", 1) if node.dtype in INTS else node


def unary(symbol: str, node: Node) -> Node:
    if node.dtype != "duration" or symbol not in "+-":
        numeric(node, symbol)
    if symbol == "+":
        return node
    if symbol == "-":
        if node.is_literal:
            return replace(node, value=-node.value) if node.dtype == "duration" else as_literal(-node.value)
        if node.dtype == "bool":
            raise RefusedError("- does not take a boolean; write ~x, or -1 * x")
        return _ring("-", constant(0), node) if node.dtype == "int32" else operator("-", node.dtype, node)
    if node.dtype == "bool":
        return negated(truth(node))
    if symbol == "not" or node.dtype not in INTS:
        raise RefusedError(f"{symbol} does not take {node.dtype}; compare it, as in x == 0")
    return constant(~node.value) if node.is_literal else call("bitnot", node.dtype, node)


def binary(rules: Rules, symbol: str, left: Node, right: Node) -> Node:
    if left.is_scalar and right.is_scalar and symbol not in _BITWISE:
        for own in (left, right):
            if own.is_literal and own.nulls == Nulls.NA:
                return replace(own, dtype="none")
    if left.dtype not in NUMBERS or right.dtype not in NUMBERS:
        return _non_numeric(rules, symbol, left, right)
    if symbol == "/" and not rules.truediv and rules.common(left, right) not in FLOATS:
        raise RefusedError("truediv=False is not supported for ints; write //")
    if left.is_literal and right.is_literal and not (left.nulls or right.nulls):
        return _folded(symbol, left.value, right.value)
    if symbol == "**":
        return _power(rules, left, right)
    if symbol == "/":
        return _quotient(rules, left, right)
    a, b = rules.promoted(left, right)
    if a.dtype == "bool":
        # NumPy's sum of two booleans is a boolean, and Python's is an int.
        if rules.is_numexpr or not (a.is_scalar and b.is_scalar):
            symbol = {"+": "|", "*": "&"}.get(symbol, symbol)
        if symbol in _BITWISE:
            return condition(truth(a), _BITWISE[symbol][0], truth(b))
        a, b = converted(a, "int32"), converted(b, "int32")
    if symbol in ("+", "-", "*"):
        return rules.result(_ring(symbol, a, b))
    if symbol in ("//", "%"):
        return _floored(rules, symbol, a, b)
    if a.dtype not in INTS:
        raise RefusedError(f"{symbol} takes booleans or ints, not {a.dtype}; put comparisons in parentheses")
    if symbol in _BITWISE:
        return call(_BITWISE[symbol][1], a.dtype, a, b)
    shifted = call("shl" if symbol == "<<" else "shr", a.dtype, a, b)
    return wrapped_to_int32(shifted) if a.dtype == "int32" and symbol == "<<" else shifted


def _folded(symbol: str, left: Any, right: Any) -> Node:
    if isinstance(left, int) and isinstance(right, int):
        bits = left.bit_length()
        least_bits = {"**": max(bits - 1, 0) * right, "<<": bits + right}.get(symbol, max(bits, right.bit_length()))
        if least_bits > _FOLDED_BITS_MAX:
            raise RefusedError("the int is too large", "int_overflow")
    return as_literal(_FOLDS[symbol](left, right))


def _ring(symbol: str, left: Node, right: Node) -> Node:
    """Adds, subtracts or multiplies. A chain of int32 operations wraps around only before it could exceed 64 bits."""
    if left.dtype != "int32":
        return operator(symbol, left.dtype, left, right)
    (a, a_bits), (b, b_bits) = (
        own.unwrapped or (own, own.value.bit_length() + 1 if own.is_literal else 32) for own in (left, right)
    )
    bits = a_bits + b_bits if symbol == "*" else max(a_bits, b_bits) + 1
    if bits > 64:
        a, b, bits = left, right, 64 if symbol == "*" else 33
    return wrapped_to_int32(operator(symbol, "int64", a, b), bits)


def _quotient(rules: Rules, left: Node, right: Node) -> Node:
    if rules.optimization != "none" and left.dtype == right.dtype == "float64" and right.is_literal and right.value:
        return operator("*", "float64", left, 1 / right.value)
    dtype: Dtype = "float32" if rules.common(left, right) == "float32" else "float64"
    return rules.result(operator("/", dtype, rules.cast(left, dtype), rules.cast(right, dtype)))


def _floored(rules: Rules, symbol: str, left: Node, right: Node) -> Node:
    name, dtype = "mod" if symbol == "%" else "floor_div", left.dtype
    if dtype in FLOATS and left.is_constant and right.is_constant:
        # numexpr leaves constants to NumPy.
        rules = rules._replace(is_numexpr=False)
    if not rules.is_numexpr and symbol == "//" and dtype in FLOATS:
        return rules.result(shared_pair(left, right, _float_floor_div))
    if not rules.is_numexpr:
        return rules.result(call(name, dtype, left, right))
    if dtype in INTS and symbol == "//":
        return shared(right, lambda b: _int_floor_div(left, b))
    if dtype in INTS:
        return call(name, dtype, left, shared(right, lambda b: call("if", dtype, condition(b, "==", 0), 1, b)))

    # numexpr floors the rounded quotient, so 1 // 0.1 is 10 and not 9.
    def whole(a: Node, b: Node) -> Node:
        return call("floor", dtype, rules.result(operator("/", dtype, a, b)))

    if symbol == "//":
        return whole(left, right)
    return shared_pair(left, right, lambda a, b: binary(rules, "-", a, binary(rules, "*", whole(a, b), b)))


def _int_floor_div(a: Node, b: Node) -> Node:
    """Gives 0 for a divisor of 0. It takes one division, of numbers that are not negative; `floor_div` takes two."""
    dtype = a.dtype
    if not (b.is_literal and b.value > 0):
        a = operator("*", dtype, a, call("sign", dtype, b))
        b = call("max", dtype, call("math::abs", dtype, b), 1)

    def divided(x: Node) -> Node:
        # x // b is ~(~x // b).
        sign = call("shr", dtype, x, 63)
        return call("bitxor", dtype, operator("/", dtype, call("bitxor", dtype, x, sign), b), sign)

    return shared(a, divided)


def _float_floor_div(a: Node, b: Node) -> Node:
    """Python derives the quotient from the remainder, which is NaN for an infinite dividend."""
    is_nan = condition(call("math::is_infinite", "bool", a), "&&", condition(b, "!=", 0.0))
    return call("if", a.dtype, is_nan, math.nan, call("floor_div", a.dtype, a, b))


def _power(rules: Rules, base: Node, exponent: Node) -> Node:
    dtype = rules.common(base, exponent)
    is_whole = dtype in ("bool", *INTS)
    if exponent.is_literal:
        power = exponent.value
        if is_whole and power < 0:
            raise RefusedError(_NEGATIVE_POWER, "argument_out_of_range")
        is_small = abs(power) <= _MULTIPLIED_POWER_MAX and 2 * power == int(2 * power)
        if {"aggressive": is_small, "moderate": power in (-1, 0, 0.5, 1, 2)}.get(rules.optimization):
            return _small_power(rules, base, power)
        if (is_whole and is_small) or power in (0.5, 2):
            return _small_power(rules, rules.cast(base, dtype), power)
    if is_whole:
        return _int_power(converted(base, "int64"), converted(exponent, "int64"), dtype)
    dtype = "float32" if dtype == "float32" else "float64"
    # NaN ** 0 and 1 ** NaN are 1.
    operands = (rules.cast(own, dtype) for own in (base, exponent))
    x, y = (filled(own, math.nan) if own.nulls == Nulls.NAN else own for own in operands)
    # `math::pow` takes the logarithm of a single base only once.
    if rules.is_numexpr and dtype == "float32" and not x.is_scalar:
        return shared_pair(x, y, _float32_power)
    return rules.result(call("math::pow", dtype, x, y))


def _float32_power(x: Node, y: Node) -> Node:
    """Computes exp(y ln |x|), whose 44 correct bits cost half of `math::pow`. Rounding it makes 3 ** 2 exactly 9."""
    dtype = x.dtype
    magnitude, half = call("math::abs", dtype, x), operator("*", dtype, y, 0.5)
    is_one = condition(condition(magnitude, "==", 1.0), "||", condition(y, "==", 0.0))
    logarithm = call("if", dtype, is_one, 0.0, operator("*", dtype, y, call("math::ln", dtype, magnitude)))
    whole_sign = call("if", dtype, condition(call("floor", dtype, half), "<", half), -1.0, 1.0)
    # Unlike other negative bases, -0.0 and -inf have fractional powers.
    fraction_sign = call("if", dtype, condition(operator("+", dtype, x, x), "==", x), 1.0, math.nan)
    sign = call("if", dtype, condition(call("floor", dtype, y), "==", y), whole_sign, fraction_sign)
    power = rounded_to_float32(call("math::exp", dtype, logarithm))
    return operator("*", dtype, power, call("if", dtype, has_sign_bit(x), sign, 1.0))


def _small_power(rules: Rules, base: Node, power: float) -> Node:
    """Raises to a multiple of a half, by repeated squaring."""

    def times(product: Node | None, factor: Node) -> Node:
        return binary(rules, "*", product, factor) if product else factor

    def raised(product: Node | None, square: Node, count: int) -> Node:
        if count == 1:
            return times(product, square)
        return shared(square, lambda x: raised(times(product, x) if count % 2 else product, times(x, x), count // 2))

    def with_root(x: Node) -> Node:
        root = call("math::sqrt", "float32" if x.dtype == "float32" else "float64", converted(x, "float64"))
        return times(raised(None, x, whole) if whole else None, rules.result(root))

    if power == 0:
        return full_like(base, converted(constant(True), base.dtype))
    whole = int(abs(power))
    result = raised(None, base, whole) if whole == abs(power) else shared(base, with_root)
    return _quotient(rules, constant(1), result) if power < 0 else result


def _int_power(base: Node, exponent: Node, dtype: Dtype) -> Node:
    """Raises to a power that varies by row. A square that the row does not need is 1, so that it cannot overflow."""

    def raised(square: Node, count: Node, bit: int) -> Node:
        factor = call("if", "int64", condition(call("bitand", "int64", count, bit), "!=", 0), square, 1)
        if bit == 64:
            # Only the powers of -1, 0 and 1 get here without overflow, and this square is 0 or 1.
            return square
        following = call("if", "int64", condition(count, ">=", 2 * bit), operator("*", "int64", square, square), 1)
        return operator("*", "int64", factor, shared(following, lambda x: raised(x, count, 2 * bit)))

    def checked(a: Node, n: Node) -> Node:
        return required(condition(n, ">=", 0), raised(a, n, 1), "argument_out_of_range", _NEGATIVE_POWER)

    def narrowed(x: Node) -> Node:
        problem = "the power does not fit in an int32; use int64 or a float"
        return required(condition(x, "==", wrapped_to_int32(x)), converted(x, "int32"), "int_overflow", problem)

    power = shared_pair(base, exponent, checked)
    return power if dtype == "int64" else shared(power, narrowed)


def _non_numeric(rules: Rules, symbol: str, left: Node, right: Node) -> Node:
    match left.dtype, symbol, right.dtype:
        case ("str", "+", "str") | ("duration", "+" | "-", "duration") | ("duration", "*", "int32" | "int64"):
            return operator(symbol, left.dtype, left, right)
        case ("duration", "+", "timestamp") | ("int32" | "int64", "*", "duration"):
            return _non_numeric(rules, symbol, right, left)
        case "duration", "/" | "//", "duration":
            return binary(rules, symbol, converted(left, "int64"), converted(right, "int64"))
        case "timestamp", "-", "timestamp":
            check_zones(left, right)
            return call("date_diff", "duration", right, left, "microsecond")
        case "timestamp", "+" | "-", "duration":
            step = unary(symbol, right)
            if left.is_literal and step.is_literal and not left.zone:
                return as_literal(left.value + step.value * MICROSECOND)
            return replace(call("date_add", "timestamp", left, step, "microsecond"), zone=left.zone)
    raise RefusedError(f"{symbol} is not supported for {left.dtype} and {right.dtype}")


def check_zones(left: Node, right: Node) -> None:
    if (left.zone is None) != (right.zone is None):
        raise RefusedError("only one of the timestamps has a time zone; give both one, as in '2024-01-01T00:00Z'")
