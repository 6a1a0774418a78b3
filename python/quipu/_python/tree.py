"""The typed tree of a formula. Its operators and functions are Quipu's, and its types are NumPy's."""

import math
import struct
from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import IntEnum
from itertools import count
from typing import Any, Literal

# A duration is an int of microseconds. "none" is the type of None. Only a result is a date.
Dtype = Literal[
    "bool", "int32", "int64", "decimal", "float32", "float64", "str", "date", "timestamp", "duration", "none"
]
# In the order of promotion.
NUMBERS: tuple[Dtype, ...] = ("bool", "int32", "int64", "decimal", "float32", "float64")
INTS = ("int32", "int64")
FLOATS = ("float32", "float64")

# A subtree of up to this many nodes is repeated instead of being assigned to a variable. The engine computes it once.
_REPEATED_SIZE_MAX = 4
_LOCAL_IDS = count()


class RefusedError(Exception):
    """An operation that has no translation. The translator adds its position."""

    def __init__(self, message: str, code: str = "wrong_type") -> None:
        super().__init__(message)
        self.code = code


class Nulls(IntEnum):
    """What the nulls of a node stand for."""

    NEVER = 0
    # NaN, NaT or None, which is unequal to everything.
    NAN = 1
    # pandas.NA, which makes a comparison null.
    NA = 2


@dataclass(slots=True, eq=False)
class Node:
    form: Literal["literal", "variable", "local", "call", "operator"]
    # The literal's value, the local variable's id, or else the name or the symbol. A call without a name is a tuple.
    value: Any
    dtype: Dtype
    operands: tuple["Node", ...] = ()
    nulls: Nulls = Nulls.NEVER
    is_scalar: bool = False
    # The number of nodes when the tree is printed.
    size: int = 1
    # The offset in the user's text, in characters.
    offset: int | None = None
    # The code and the message that replace the engine's if this node fails.
    failure: tuple[str, str] | None = None
    # Whether it reads a pandas column that is known to have missing values.
    has_nan: bool = False
    # Whether it is a column of a nullable dtype, in which a stored NaN is a value. A computed NaN is NA.
    keeps_nan: bool = False
    zone: str | None = None
    # The values of an ordered categorical, ascending.
    categories: tuple[object, ...] | None = None
    # For an int32: its value before it wraps around, and the number of bits that can hold that value.
    unwrapped: tuple["Node", int] | None = None

    @property
    def is_literal(self) -> bool:
        return self.form == "literal"

    @property
    def is_constant(self) -> bool:
        return self.is_scalar and self.form != "variable" and all(own.is_constant for own in self.operands)


def literal(value: object, dtype: Dtype) -> Node:
    return Node("literal", value, dtype, nulls=Nulls.NAN if value is None else Nulls.NEVER, is_scalar=True)


def constant(value: float | str) -> Node:
    if isinstance(value, bool):
        return literal(value, "bool")
    if isinstance(value, int):
        return literal(value, "int32" if -(2**31) <= value < 2**31 else "int64")
    return literal(value, "str" if isinstance(value, str) else "float64")


Operand = Node | float | str


def _parent(form: Literal["call", "operator"], name: str, dtype: Dtype, operands: tuple[Operand, ...]) -> Node:
    nodes = tuple(own if isinstance(own, Node) else constant(own) for own in operands)
    nulls = max(own.nulls for own in nodes)
    is_scalar, size = all(own.is_scalar for own in nodes), 1 + sum(own.size for own in nodes)
    return Node(form, name, dtype, nodes, nulls, is_scalar, size, has_nan=any(n.has_nan and n.nulls for n in nodes))


def call(name: str, dtype: Dtype, *operands: Operand) -> Node:
    return _parent("call", name, dtype, operands)


def operator(symbol: str, dtype: Dtype, *operands: Operand) -> Node:
    return _parent("operator", symbol, dtype, operands)


def condition(left: Operand, symbol: str, right: Operand) -> Node:
    return operator(symbol, "bool", left, right)


def negated(node: Node) -> Node:
    return operator("!", "bool", node)


def shared(node: Node, build: Callable[[Node], Node]) -> Node:
    """Returns `build(node)` without repeating a large `node`, which would make nested operations grow exponentially."""
    if node.size <= _REPEATED_SIZE_MAX:
        return build(node)
    name = replace(node, form="local", value=next(_LOCAL_IDS), operands=(), size=1, failure=None, unwrapped=None)
    body = build(name)
    return replace(operator(";", body.dtype, operator("=", "none", name, node), body), nulls=body.nulls, zone=body.zone)


def shared_pair(left: Node, right: Node, build: Callable[[Node, Node], Node]) -> Node:
    return shared(left, lambda a: shared(right, lambda b: build(a, b)))


def filled(node: Node, value: Operand) -> Node:
    """Replaces nulls with a value that is not null."""
    return replace(call("coalesce", node.dtype, node, value), nulls=Nulls.NEVER) if node.nulls else node


def is_missing(node: Node, keeps_nan: bool = False) -> Node:
    if node.dtype in FLOATS and not keeps_nan:
        return filled(call("math::is_nan", "bool", node), True)
    return replace(call("is_null", "bool", node), nulls=Nulls.NEVER)


def has_sign_bit(node: Node) -> Node:
    # The reciprocal has the sign of a zero.
    return condition(shared(node, lambda x: operator("+", "float64", x, operator("/", "float64", 1.0, x))), "<", 0.0)


def nan_as_null(node: Node) -> Node:
    if node.dtype not in FLOATS or node.is_literal:
        return node
    return shared(node, lambda x: call("if", x.dtype, call("math::is_nan", "bool", x), literal(None, x.dtype), x))


def full_like(node: Node, value: Node) -> Node:
    """Returns `value` in each row of `node`."""
    return call("if", value.dtype, is_missing(node), value, value)


def required(holds: Node, value: Node, code: str, message: str) -> Node:
    """Returns the int `value`, and fails the rows in which `holds` is false."""
    return replace(call("shl", value.dtype, value, call("if", "int32", holds, 0, -1)), failure=(code, message))


def numeric(node: Node, what: str) -> Node:
    if node.dtype not in NUMBERS:
        raise RefusedError(f"{what} takes numbers, not {node.dtype}")
    return node


def converted(node: Node, dtype: Dtype) -> Node:
    """Converts a number. Only a literal is rounded to float32."""
    if node.dtype == dtype:
        return node
    if node.is_literal and dtype in FLOATS:
        value = float(node.value)
        return literal(struct.unpack("f", struct.pack("f", value))[0] if dtype == "float32" else value, dtype)
    if dtype in FLOATS and node.dtype not in FLOATS:
        return call("float", dtype, node)
    if node.dtype == "bool":
        return literal(int(node.value), dtype) if node.is_literal else call("int", dtype, node)
    return replace(node, dtype=dtype, unwrapped=None)


def as_result(node: Node) -> Node:
    """Undoes the conversion of a date to a timestamp, as which operations read it."""
    return replace(node.operands[0], dtype="date") if (node.form, node.value) == ("call", "timestamp") else node


def holding_nan(node: Node) -> Node:
    """Converts ints that have missing values to floats, as pandas does unless their dtype is nullable."""
    return converted(node, "float64") if node.dtype in INTS and node.has_nan and node.nulls == Nulls.NAN else node


def rounded_to_float32(node: Node) -> Node:
    """Rounds to 24 significant bits by Veltkamp's splitting, which the vector tiers can run."""

    def rounded(x: Node) -> Node:
        scaled = operator("*", "float32", x, 2.0**29 + 1)
        high = operator("-", "float32", scaled, operator("-", "float32", scaled, x))
        magnitude = call("math::abs", "float32", x)
        is_normal = condition(condition(magnitude, ">", 2.0**-150), "&&", condition(magnitude, "<", 2.0**128))
        extreme = operator("*", "float32", x, call("if", "float32", condition(magnitude, "<", 1.0), 0.0, math.inf))
        return call("if", "float32", is_normal, high, extreme)

    return converted(node, "float32") if node.is_literal else shared(node, rounded)


def wrapped_to_int32(node: Node, bits: int = 64) -> Node:
    """Keeps the low 32 bits of an int that fits in `bits` bits."""
    return replace(call("shr", "int32", call("shl", "int64", node, 32), 32), unwrapped=(node, bits))
