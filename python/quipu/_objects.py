"""Converts Python objects and NumPy strings to Arrow, where pyarrow alone would silently change some values."""

from datetime import MAXYEAR, MINYEAR, date, datetime, time, timedelta
from itertools import chain, compress, filterfalse
from typing import Any

import numpy as np
import pyarrow as pa

# pyarrow coerces mixtures of these: it drops the time of a datetime among dates, and reads a number as a date.
_KINDS = (datetime, date, time, (timedelta, np.timedelta64), bool)


def from_objects(values: Any, mask: Any = None, from_pandas: bool = False) -> pa.Array | pa.ChunkedArray:
    array = pa.array(values, mask=mask, from_pandas=from_pandas)
    if pa.types.is_floating(array.type):
        classes = _classes(_valid(values, array))
        if from_pandas and classes & {np.float16, np.float32}:
            # Among objects, pyarrow reads only a NaN of 64 bits as null.
            return pa.array(np.asarray(array), from_pandas=True)
    elif array.type == pa.int64() and np.float16 in set(map(type, values)):
        # Among ints, pyarrow truncates a float of 16 bits.
        return from_objects([float(own) if type(own) is np.float16 else own for own in values], mask, from_pandas)
    elif (exact := _exact_type(values, array)) != array.type:
        return pa.array(values, exact, mask=mask, from_pandas=from_pandas)
    return array


def _valid(values: Any, array: pa.Array | pa.ChunkedArray) -> Any:
    return list(compress(values, np.asarray(array.is_valid()).tolist())) if array.null_count else values


def _classes(values: Any) -> set[type]:
    """Returns the classes of the values. Raises TypeError if pyarrow would coerce one to another."""
    classes = set(map(type, values))
    if len({tuple(issubclass(own, kind) for kind in _KINDS) for own in classes}) > 1:
        raise TypeError("it mixes " + " and ".join(sorted(own.__name__ for own in classes)))
    return classes


def _has_temporal(kind: pa.DataType) -> bool:
    return pa.types.is_temporal(kind) or any(_has_temporal(kind.field(own).type) for own in range(kind.num_fields))


def _exact_type(values: Any, array: pa.Array | pa.ChunkedArray) -> pa.DataType:
    """Returns the type that pyarrow has inferred for `values`, with nanoseconds wherever a value needs them."""
    kind = array.type
    if not _has_temporal(kind):
        return kind
    values = _valid(values, array)
    classes = _classes(values)
    if any(issubclass(own, pa.Scalar) for own in classes):
        return kind
    if pa.types.is_time(kind) and any(own.tzinfo for own in values):
        raise TypeError("Arrow has no type for a time of day with a time zone")
    if pa.types.is_list(kind):
        import pyarrow.compute as pc

        return pa.list_(_exact_type(list(chain.from_iterable(values)), pc.list_flatten(array)))
    if pa.types.is_struct(kind) and all(issubclass(own, dict) for own in classes):
        fields = zip([field.name for field in kind], array.drop_null().flatten(), strict=True)
        return pa.struct({name: _exact_type([row.get(name) for row in values], child) for name, child in fields})
    # pyarrow reads the scalars of pandas as their base classes, which hold a placeholder for some values.
    if pandas_classes := {own for own in classes if hasattr(own, "asm8")}:
        scalars = values if pandas_classes == classes else [own for own in values if type(own) in pandas_classes]
        if pa.types.is_duration(kind):
            zeros = filterfalse(timedelta.__bool__, scalars)
            if any(zeros) or any(own.nanoseconds for own in scalars if own._value % 1000):
                return pa.duration("ns")
        # In nanoseconds, a year that `datetime` lacks is an overflow error.
        elif any(own for own in scalars if own.nanosecond or not MINYEAR <= own.year <= MAXYEAR):
            return pa.timestamp("ns", kind.tz)
    return kind


def from_fixed_strings(values: Any, mask: Any) -> pa.Array | pa.ChunkedArray:
    """Converts a contiguous array of the dtype S or U. pyarrow ends each of its strings at the first NUL."""
    array = pa.array(values, mask=mask)
    is_text = values.dtype.kind == "U"
    missing = np.count_nonzero((values if mask is None else values[~mask]).view("u4" if is_text else "u1"))
    for chunk in getattr(array, "chunks", [array]):
        data = np.frombuffer(chunk.buffers()[2], "i1")
        # The continuation bytes of UTF-8 are those below -64.
        missing -= np.count_nonzero(data >= -64) if is_text else len(data)
    if not missing:
        return array
    return pa.array(values.astype(object), array.type, mask=mask)
