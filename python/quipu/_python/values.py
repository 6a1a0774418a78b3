"""The types of Python's values and of columns."""

import math
from dataclasses import replace
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Any

from .._errors import warn
from .._scalars import built_in, is_instance
from .tree import Dtype, Node, Nulls, RefusedError, call, constant, literal

COMPLEX = "complex numbers are not supported"
MICROSECOND = timedelta(microseconds=1)


def number_dtype(dtype: Any) -> Dtype | None:
    """Returns the type in which numbers of a NumPy dtype are computed, or None for another dtype."""
    match getattr(dtype, "kind", None) if is_instance(dtype, "numpy", "dtype") else None:
        case "b":
            return "bool"
        case "i" | "u" as kind:
            return "int32" if dtype.itemsize + (kind == "u") <= 4 else "int64"
        case "f":
            return "float32" if dtype.itemsize <= 4 else "float64"
        case "c":
            raise RefusedError(COMPLEX)
    return None


def single(value: Any) -> Node | None:
    """Returns the literal for a single value, or None for any other object."""
    if is_instance(value, "numpy", "generic", "ndarray") and value.ndim == 0:
        if (dtype := number_dtype(value.dtype)) and not is_instance(value, "numpy.ma", "MaskedArray"):
            return literal(value.item(), dtype)
        if value.dtype.kind == "m":
            value = value.astype("m8[us]").item()
    if type(value).__name__ == "NAType":
        return replace(literal(None, "none"), nulls=Nulls.NA)
    if not isinstance(value, int | float | str | timedelta | list | tuple | set | frozenset | range):
        value = built_in("a value", value, warn)
    match value:
        case None:
            return literal(None, "none")
        case int() | float() | str():
            return constant(value)
        case bytes():
            return constant(value.decode("latin-1"))
        case complex():
            raise RefusedError(COMPLEX)
        case Decimal():
            return literal(value, "decimal")
        case datetime():
            return replace(literal(value, "timestamp"), zone=str(value.tzinfo) if value.tzinfo else None)
        case date():
            return literal(datetime(value.year, value.month, value.day), "timestamp")
        case timedelta():
            return literal(value // MICROSECOND, "duration")
    return None


def as_literal(value: object) -> Node:
    if node := single(value):
        return node
    raise RefusedError(f"a single value is needed here, not a {type(value).__name__}")


def is_nan(node: Node) -> bool:
    return node.is_literal and (node.value is None or (isinstance(node.value, float) and math.isnan(node.value)))


def parse_time(text: str, dtype: Dtype) -> Node:
    """Parses a timestamp or a duration as pandas does. Without pandas, only ISO timestamps are understood."""
    try:
        import pandas as pd
    except ImportError:
        return as_literal(datetime.fromisoformat(text))
    return as_literal(pd.Timestamp(text) if dtype == "timestamp" else pd.Timedelta(text))


def arrow_column(name: str, stored: Any, original: Any = None, has_nulls: bool = False) -> Node:
    """Returns the node that reads a column of the Arrow type `stored`, which was converted from `original`."""
    import pyarrow as pa

    dtype = getattr(original, "dtype", None)
    is_nullable = type(getattr(dtype, "na_value", None)).__name__ == "NAType"
    is_nullable = is_nullable or is_instance(original, "numpy.ma", "MaskedArray")
    node = Node("variable", name, "str", nulls=Nulls.NA if is_nullable else Nulls.NAN)
    node.has_nan = has_nulls and is_instance(original, "pandas", "Series", "Index")
    if pa.types.is_dictionary(stored):
        if stored.ordered:
            node.categories = tuple(getattr(dtype, "categories", ()))
        stored = stored.value_type
    if pa.types.is_boolean(stored):
        node.dtype = "bool"
    elif pa.types.is_integer(stored):
        node.dtype = "int32" if stored.bit_width + pa.types.is_unsigned_integer(stored) <= 32 else "int64"
    elif pa.types.is_floating(stored):
        node.dtype = "float64"
        # A job would compare the bare column by its shortest decimal text.
        return replace(call("float", "float32", node) if stored.bit_width <= 32 else node, keeps_nan=is_nullable)
    elif pa.types.is_decimal(stored):
        node.dtype = "decimal"
    elif pa.types.is_timestamp(stored):
        node.dtype, node.zone = "timestamp", stored.tz
    elif pa.types.is_date(stored):
        return call("timestamp", "timestamp", node)
    elif stored not in (pa.string(), pa.large_string(), pa.string_view(), pa.null()):
        raise RefusedError(f"{name} is a column of {stored}, which is not supported", "unreadable_column")
    return node
