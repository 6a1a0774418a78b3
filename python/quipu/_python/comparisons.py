"""Comparisons and membership, with pandas' meaning of missing values."""

from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from .._errors import warn
from .arithmetic import Rules, check_zones
from .scope import Scope
from .tree import (
    FLOATS,
    INTS,
    NUMBERS,
    Node,
    Nulls,
    RefusedError,
    call,
    condition,
    constant,
    converted,
    filled,
    full_like,
    is_missing,
    literal,
    nan_as_null,
    operator,
    shared,
)
from .values import as_literal, is_nan, parse_time

_EXCHANGED = {"<": ">", "<=": ">=", ">": "<", ">=": "<=", "==": "==", "!=": "!="}
_TIMES = ("timestamp", "duration")
# The engine compares a row with each listed value. A longer list is searched by its hashes.
_LISTED_MAX = 48


def compare(rules: Rules, scope: Scope, symbol: str, left: Node, right: Node) -> Node:
    if "str" in (left.dtype, right.dtype) and symbol not in ("==", "!="):
        left, right = scope.as_text(left), scope.as_text(right)
    if is_nan(left) or (left.is_scalar and (not right.is_scalar or right.dtype in _TIMES)):
        left, symbol, right = right, _EXCHANGED[symbol], left
    is_equality = symbol in ("==", "!=")
    if not is_equality and (left.categories is not None or right.categories is not None):
        return _compare_categories(scope, symbol, left, right)
    if left.dtype in _TIMES and right.is_scalar and right.dtype in ("str", *INTS):
        right = _time(scope, left, scope.constant(right), is_equality)
    # pandas turns equality with a string into isin, which is never NA.
    nulls = Nulls.NAN if is_equality and right.dtype == "str" and right.is_scalar else max(left.nulls, right.nulls)
    are_numbers = left.dtype in NUMBERS and right.dtype in NUMBERS
    if is_nan(right) and right.nulls == Nulls.NA and left.is_scalar and not (is_equality and left.dtype == "str"):
        return replace(right, dtype="bool")
    if left.dtype == right.dtype == "none" and is_equality:
        return constant(symbol == "==")
    if is_nan(right) or (is_equality and not are_numbers and left.dtype != right.dtype):
        result = full_like(left, full_like(right, constant(symbol == "!=")))
        if nulls == Nulls.NA:
            is_na = is_missing(left, left.keeps_nan)
            return replace(call("if", "bool", is_na, literal(None, "bool"), result), nulls=nulls)
        return result
    keep_nan = left.keeps_nan, right.keeps_nan
    if are_numbers:
        left, right = rules._replace(rounds=True).promoted(left, right)
        if left.dtype == "bool" and not is_equality:
            left, right = converted(left, "int32"), converted(right, "int32")
    elif left.dtype != right.dtype:
        raise RefusedError(f"{left.dtype} and {right.dtype} cannot be compared")
    check_zones(left, right)
    if nulls == Nulls.NA:
        left, right = (own if keeps else nan_as_null(own) for own, keeps in zip((left, right), keep_nan, strict=True))
        return condition(left, symbol, right)
    return filled(condition(left, symbol, right), symbol == "!=")


def _time(scope: Scope, column: Node, value: object, is_equality: bool) -> Node:
    time = parse_time(str(value), column.dtype)
    if is_equality and isinstance(value, str) and scope.is_trusted:
        scope.is_reusable = False
        if is_nan(time):
            warn(f"no time equals {value!r}, whereas in pandas 2 the missing ones do; write .isna() or .notna()")
        else:
            warn(f"{value!r} is read as a {column.dtype}, whereas pandas 3 finds no time equal to a string")
    return time


def _compare_categories(scope: Scope, symbol: str, column: Node, bound: Node) -> Node:
    categories = column.categories or ()
    if not bound.is_scalar or (value := scope.constant(bound)) not in categories:
        raise RefusedError("an ordered categorical can be compared only with one of its categories")
    split = categories.index(value) + (symbol in ("<=", ">"))
    return is_in(scope, column, categories[:split] if "<" in symbol else categories[split:])


def is_in(scope: Scope, node: Node, items: Iterable[Any]) -> Node:
    if node.dtype == "none":
        return constant(any(item is None for item in items))
    if node.dtype == "bool":
        node = converted(node, "int32")
    values, has_missing = _members(scope, node, items)

    def search(x: Node) -> Node:
        if not values:
            return full_like(x, constant(False))
        listed = [literal(value, x.dtype) for value in values]
        found = (
            condition(x, "==", listed[0])
            if len(listed) == 1
            else call("contains", "bool", call("", "none", *listed), x)
        )
        return filled(found, False)

    if len(values) > _LISTED_MAX:
        # The sum turns -0.0, which has another hash, into 0.0.
        found = scope.is_member(operator("+", "float64", node, 0.0) if node.dtype in FLOATS else node, values)
        return condition(found, "||", is_missing(node)) if has_missing else found
    return shared(node, lambda x: condition(search(x), "||", is_missing(x))) if has_missing else search(node)


def _members(scope: Scope, node: Node, items: Iterable[Any]) -> tuple[list[Any], bool]:
    """Returns the distinct items that `node` can equal, in its type, and whether its missing values match."""
    values: dict[Any, None] = {}
    has_missing = False
    exact = str if node.dtype == "str" else int if node.dtype in INTS else None
    for item in items:
        if type(item) is exact:
            values[item] = None
            continue
        own = _time(scope, node, item, True) if node.dtype in _TIMES and isinstance(item, str) else as_literal(item)
        if is_nan(own):
            # NaN is not None among numbers, and neither is pandas.NA.
            is_number = node.dtype in NUMBERS
            has_missing |= not is_number or (own.nulls == Nulls.NA if node.nulls == Nulls.NA else own.value is not None)
        elif own.dtype in NUMBERS and node.dtype in FLOATS:
            values[float(own.value) + 0.0] = None
        elif own.dtype in NUMBERS and node.dtype in INTS:
            if own.value % 1 == 0:
                values[int(own.value)] = None
        elif own.dtype == node.dtype or (own.dtype in NUMBERS and node.dtype == "decimal"):
            check_zones(node, own)
            values[own.value] = None
    return list(values), has_missing
