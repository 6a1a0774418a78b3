"""The functions of numexpr, NumPy and `math` that work on one row."""

import math
from collections.abc import Callable
from dataclasses import replace
from functools import partial, reduce

from .arithmetic import Rules, binary, check_zones, truth, unary
from .tree import (
    FLOATS,
    INTS,
    NUMBERS,
    Dtype,
    Node,
    RefusedError,
    call,
    condition,
    constant,
    converted,
    filled,
    full_like,
    has_sign_bit,
    is_missing,
    negated,
    numeric,
    operator,
    shared_pair,
    wrapped_to_int32,
)

_TRIGONOMETRIC = ["sin", "cos", "tan", "sinh", "cosh", "tanh"]
_SAME_NAME = "sqrt cbrt exp exp2 expm1 log1p log2 log10 degrees radians erf erfc gamma lgamma"
# Quipu's name for each function of one float.
_MATH = {name: name for name in [*_SAME_NAME.split(), *_TRIGONOMETRIC]}
_MATH |= {prefix + name: "a" + name for name in _TRIGONOMETRIC for prefix in ("a", "arc")}
_MATH |= {"log": "ln", "fabs": "abs", "deg2rad": "radians", "rad2deg": "degrees"}
# The functions whose result changes little with the last bit of an argument.
CONTINUOUS = {*_MATH, "abs", "absolute", "arctan2", "hypot", "maximum", "minimum", "power", "square", "where"}


def _float_dtype(rules: Rules, *nodes: Node) -> Dtype:
    dtype = rules.common(numeric(nodes[0], "the function"), numeric(nodes[-1], "the function"))
    return "float32" if dtype == "float32" or (dtype == "bool" and rules.is_numexpr) else "float64"


def _double(node: Node) -> Node:
    return converted(numeric(node, "the function"), "float64")


def _widened(rules: Rules, node: Node) -> Node:
    """numexpr has some functions only for float64."""
    return _double(node) if rules.is_numexpr else numeric(node, "the function")


def _math(name: str, rules: Rules, x: Node) -> Node:
    return rules.result(call(name, _float_dtype(rules, x), _double(x)))


def _math_pair(name: str, rules: Rules, x: Node, y: Node) -> Node:
    dtype = _float_dtype(rules, x, y)
    return rules.result((operator if name == "%" else call)(name, dtype, rules.cast(x, dtype), rules.cast(y, dtype)))


def _stays_int(rules: Rules, x: Node) -> bool:
    """numexpr converts an int argument to a float, but leaves a constant to NumPy."""
    return x.dtype in INTS and (x.is_literal or not rules.is_numexpr)


def _whole(name: str, rules: Rules, x: Node) -> Node:
    return x if _stays_int(rules, x) else call(name, _float_dtype(rules, x), _double(x))


def _abs(rules: Rules, x: Node) -> Node:
    if x.dtype in ("duration", "decimal") or _stays_int(rules, x):
        result = call("math::abs", x.dtype, x)
        return wrapped_to_int32(result, 33) if x.dtype == "int32" else result
    return call("math::abs", _float_dtype(rules, x), _double(x))


def _round(rules: Rules, x: Node, decimals: Node | None = None) -> Node:
    """Scales, rounds half to even, and scales back, as NumPy does."""
    if decimals and not (decimals.is_literal and decimals.dtype == "int32"):
        raise RefusedError("the number of decimals must be an int constant")
    places = decimals.value if decimals else 0
    if x.dtype in INTS:
        return x if places >= 0 else call("int", x.dtype, _round(rules, _double(x), decimals))
    x = _widened(rules, x)
    if x.dtype == "decimal":
        return call("round_even", "decimal", x, places)
    if not places:
        return _whole("round_even", rules, x)
    there, back = "*/" if places > 0 else "/*"
    scale, rules = constant(10.0 ** abs(places)), rules._replace(optimization="none")
    return binary(rules, back, _round(rules, binary(rules, there, x, scale)), scale)


def _sign(rules: Rules, x: Node) -> Node:
    if x.dtype in INTS:
        return call("sign", x.dtype, x)
    # The sum turns -0.0 into 0.0.
    return operator("+", _float_dtype(rules, _widened(rules, x)), call("sign", "float64", _double(x)), 0.0)


def _signbit(rules: Rules, x: Node) -> Node:
    return truth(has_sign_bit(_double(x)))


def _copysign(rules: Rules, x: Node, y: Node) -> Node:
    return operator("*", "float64", _abs(rules, _double(x)), call("if", "float64", _signbit(rules, y), -1.0, 1.0))


def _extreme(symbol: str, rules: Rules, x: Node, y: Node) -> Node:
    """Unlike Quipu's `min` and `max`, this propagates NaN."""

    def choose(a: Node, b: Node) -> Node:
        return call("if", a.dtype, condition(condition(a, symbol, b), "||", is_missing(a)), a, b)

    x, y = rules.promoted(_widened(rules, x), _widened(rules, y))
    return binary(rules, "|" if symbol == ">" else "&", x, y) if x.dtype == "bool" else shared_pair(x, y, choose)


def _first_extreme(symbol: str, rules: Rules, first: Node, second: Node, *others: Node) -> Node:
    """Python's `min` and `max`, which keep the earlier value unless the later one is beyond it."""

    def choose(a: Node, b: Node) -> Node:
        return where(rules, condition(b, symbol, a), b, a)

    return reduce(lambda x, y: shared_pair(x, y, choose), [first, second, *others])


def _clip(rules: Rules, x: Node, lower: Node | None = None, upper: Node | None = None) -> Node:
    for symbol, bound in ((">", lower), ("<", upper)):
        if bound and bound.dtype != "none":
            x = _extreme(symbol, rules, x, bound)
    return x


def _bool(rules: Rules, x: Node) -> Node:
    if x.dtype == "bool":
        return truth(x)
    if x.dtype == "none":
        return constant(False)
    return filled(condition(x, "!=", "") if x.dtype == "str" else condition(numeric(x, "bool"), "!=", 0), True)


def where(rules: Rules, test: Node, x: Node, y: Node) -> Node:
    if x.dtype in NUMBERS and y.dtype in NUMBERS:
        x, y = rules.promoted(x, y)
    elif "none" not in (x.dtype, y.dtype):
        if x.dtype != y.dtype:
            raise RefusedError(f"the alternatives must have one type, but are {x.dtype} and {y.dtype}")
        check_zones(x, y)
    return replace(
        call("if", y.dtype if x.dtype == "none" else x.dtype, _bool(rules, test), x, y), zone=x.zone or y.zone
    )


def text(node: Node) -> Node:
    if node.dtype != "str":
        raise RefusedError(f"a string is needed here, not {node.dtype}")
    return node


def contains(whole: Node, part: Node) -> Node:
    return condition(call("str::find", "int64", text(whole), text(part)), ">=", 0)


def _str(rules: Rules, x: Node) -> Node:
    if x.dtype not in ("str", *INTS):
        raise RefusedError(f"converting {x.dtype} to a string is not supported")
    return call("str", "str", x)


def _number(dtype: Dtype, rules: Rules, x: Node) -> Node:
    return call("float" if dtype in FLOATS else "int", dtype, x if x.dtype == "str" else numeric(x, "the conversion"))


# Each takes the rules and the nodes of its arguments.
FUNCTIONS: dict[str, Callable[..., Node]] = {
    **{name: partial(_math, "math::" + own) for name, own in _MATH.items()},
    **dict.fromkeys(["arctan2", "atan2"], partial(_math_pair, "math::atan2")),
    **dict.fromkeys(["abs", "absolute"], _abs),
    **dict.fromkeys(["round", "around", "rint"], _round),
    **dict.fromkeys(["pow", "power"], lambda rules, x, y: binary(rules, "**", x, y)),
    "isnan": lambda rules, x: is_missing(x),
    **dict.fromkeys(["isna", "isnull"], lambda rules, x: is_missing(x, x.keeps_nan)),
    **dict.fromkeys(["notna", "notnull"], lambda rules, x: negated(is_missing(x, x.keeps_nan))),
    **dict.fromkeys(["int", "int64"], partial(_number, "int64")),
    **dict.fromkeys(["float", "float64"], partial(_number, "float64")),
    "bool": _bool,
    "str": _str,
    "hypot": lambda rules, x, y: _math_pair("math::hypot", rules, _widened(rules, x), y),
    "fmod": partial(_math_pair, "%"),
    "mod": lambda rules, x, y: binary(rules, "%", x, y),
    "square": lambda rules, x: binary(rules, "**", x, constant(2)),
    "floor": partial(_whole, "floor"),
    "ceil": partial(_whole, "ceil"),
    "trunc": lambda rules, x: x if _stays_int(rules, x) else _whole("trunc", rules, _widened(rules, x)),
    "sign": _sign,
    "signbit": _signbit,
    "copysign": _copysign,
    "maximum": partial(_extreme, ">"),
    "minimum": partial(_extreme, "<"),
    "max": partial(_first_extreme, ">"),
    "min": partial(_first_extreme, "<"),
    "clip": _clip,
    "where": where,
    "isfinite": lambda rules, x: truth(call("math::is_finite", "bool", _double(x))),
    "isinf": lambda rules, x: truth(call("math::is_infinite", "bool", _double(x))),
    "logical_and": lambda rules, x, y: condition(_bool(rules, x), "&&", _bool(rules, y)),
    "logical_or": lambda rules, x, y: condition(_bool(rules, x), "||", _bool(rules, y)),
    "logical_not": lambda rules, x: unary("~", _bool(rules, x)),
    "copy": lambda rules, x: x,
    "conj": _widened,
    "real": _widened,
    "imag": lambda rules, x: full_like(_double(x), constant(0.0)),
    "ones_like": lambda rules, x: full_like(x, converted(constant(True), numeric(x, "ones_like").dtype)),
    "contains": lambda rules, whole, part: truth(contains(whole, part)),
}

CONSTANTS = {"pi": math.pi, "e": math.e, "inf": math.inf, "Inf": math.inf, "nan": math.nan, "NaT": None}
