"""Converts the columns of NumPy, pandas, polars and lists to Arrow and back."""

from collections.abc import Iterable
from typing import Any, Literal, NamedTuple

import numpy as np
import pyarrow as pa

from ._errors import Error, EvaluationError, InputError, warn
from ._objects import from_fixed_strings, from_objects
from ._scalars import is_instance, nanoseconds_warning

# The family of pandas dtypes that results get. With "numpy", only ints and booleans that have nulls become nullable.
Backend = Literal["numpy", "nullable", "arrow"]


def to_arrow(name: str, column: Any) -> pa.ChunkedArray:
    """Converts a column, without a copy where its layout is that of Arrow."""
    try:
        array = _converted(column)
    except Error:
        raise
    except (pa.ArrowException, TypeError, ValueError, OverflowError) as error:
        raise InputError(f"{name} cannot be read as a column of one type: {error}", "unreadable_column") from None
    return array if isinstance(array, pa.ChunkedArray) else pa.chunked_array([array])


def without_empty_chunks(column: pa.ChunkedArray) -> pa.ChunkedArray:
    """Drops empty slices. pyarrow imports them with their offset but without buffers, and then cannot take rows."""
    chunks = [chunk for chunk in column.chunks if len(chunk)]
    return pa.chunked_array(chunks) if 0 < len(chunks) < column.num_chunks else column


def _converted(column: Any) -> pa.Array | pa.ChunkedArray:
    is_pandas = is_instance(column, "pandas", "Series", "Index")
    if (is_pandas and not isinstance(column.dtype, np.dtype)) or is_instance(column, "pandas", "Categorical"):
        categories: Any = getattr(column.dtype, "categories", None)
        are_objects = categories is not None and categories.dtype == object and categories.inferred_type != "string"
        # pyarrow 18 reads categories through NumPy, which has no periods and no time zones.
        if are_objects or is_instance(categories, "pandas", "PeriodIndex", "DatetimeIndex"):
            coded = column.array if is_pandas else column
            codes = pa.array(coded.codes, mask=coded.isna())
            return pa.DictionaryArray.from_arrays(codes, _converted(categories), ordered=coded.ordered)
        return pa.array(column)
    if is_pandas or isinstance(column, np.ndarray):
        mask = np.ma.getmaskarray(column).ravel() if isinstance(column, np.ma.MaskedArray) else None
        values = np.asarray(column).ravel()
        if not (values.dtype.isnative and values.flags.aligned):
            values = values.astype(values.dtype.newbyteorder("="))
        if values.dtype.kind in "cV":
            raise TypeError(f"its dtype is {values.dtype}")
        if values.dtype.kind in "mM":
            # pyarrow ignores the multiple in a unit such as 10s.
            values = values.astype(f"{values.dtype.kind}8[{np.datetime_data(values.dtype)[0]}]", copy=False)
            # With a mask, it reads NaT as a number.
            mask = None if mask is None else mask | np.isnat(values)
        if values.dtype.kind in "SU":
            return from_fixed_strings(values, mask)
        if values.dtype.kind in "OT":
            return from_objects(values.astype(object, copy=False), mask=mask, from_pandas=is_pandas)
        return pa.array(values, mask=mask, from_pandas=is_pandas)
    if isinstance(column, list | range):
        return from_objects(column)
    if is_instance(column, "pandas", "DataFrame") or is_instance(column, "polars", "DataFrame"):
        raise TypeError("it is a table; use quipu.map")
    if is_instance(column, "polars", "Series") and is_instance(column.dtype, "polars", "Object"):
        # polars exports the addresses of the objects.
        raise TypeError("its dtype is Object")
    if hasattr(column, "__arrow_c_stream__"):
        return without_empty_chunks(pa.chunked_array(column))
    if hasattr(column, "__arrow_c_array__") or is_instance(column, "pandas.api.extensions", "ExtensionArray"):
        return pa.array(column)
    if callable(column):
        raise TypeError("it is a Python function, which a formula cannot call; use define=")
    raise TypeError(f"it is a {type(column).__name__}")


class Caveat(NamedTuple):
    """Why the stored values of a column mean something else to a formula."""

    message: str
    is_error: bool = False
    # Whether a copy of the column loses its meaning too, in a format without types such as CSV.
    applies_to_text: bool = True

    def refuse_if_error(self) -> None:
        if self.is_error:
            raise InputError(self.message, "unreadable_column")


def caveats_of(name: str, column_type: pa.DataType) -> list[Caveat]:
    is_dictionary = pa.types.is_dictionary(column_type)
    stored = column_type.value_type if is_dictionary else column_type
    if getattr(stored, "extension_name", "").startswith("pandas."):
        return [Caveat(f"{name} is a {stored.extension_name}; convert it, as with .astype(str)", is_error=True)]
    caveats = []
    if pa.types.is_duration(stored):
        problem = f"{name} is a duration, which is read as an int of its unit ({stored.unit})"
        caveats.append(Caveat(f"{problem}; convert it, as with .dt.total_seconds()"))
    if pa.types.is_time(stored):
        problem = f"{name} is a time of day, which is read as an int of its unit ({stored.unit})"
        caveats.append(Caveat(f"{problem}; convert it, as with .astype(str)"))
    if is_dictionary and column_type.ordered:
        problem = f"{name} is an ordered categorical, but is compared and sorted by its values"
        remedy = "use .cat.codes for its order, or .cat.as_unordered() for its values"
        caveats.append(Caveat(f"{problem}; {remedy}", applies_to_text=False))
    return caveats


def without_extension_dictionaries(table: pa.Table) -> pa.Table:
    """Decodes categoricals of an extension type, such as periods. An output would have only the stored values."""
    for index, field in enumerate(table.schema):
        if pa.types.is_dictionary(field.type) and isinstance(field.type.value_type, pa.BaseExtensionType):
            chunks = [chunk.dictionary.take(chunk.indices) for chunk in table.column(index).chunks]
            table = table.set_column(index, field.name, pa.chunked_array(chunks, field.type.value_type))
    return table


def _check_timestamps(name: str, column: pa.ChunkedArray, formula: str) -> None:
    """Gives the warnings that a job gives when it opens a table."""
    if not pa.types.is_timestamp(column.type):
        return
    if (zone := column.type.tz) not in (None, "UTC", "+00:00") and zone not in formula:
        warn(f'{name} has the time zone {zone}, but formulas use UTC; give the zone, as in month({name}, "{zone}")')
    if column.type.unit == "ns" and (column.drop_null().to_numpy().view("i8") % 1000).any():
        warn(nanoseconds_warning(name))


def aligned_series(columns: Iterable[object]) -> list[Any]:
    series: list[Any] = [column for column in columns if is_instance(column, "pandas", "Series")]
    if not all(own.index.equals(series[0].index) for own in series):
        raise InputError("the Series have different indexes; align them, or pass .to_numpy() to pair them by position")
    return series


def backend_of(dtypes: Iterable[object]) -> Backend:
    import pandas as pd

    nullable = [dtype for dtype in dtypes if getattr(dtype, "na_value", None) is pd.NA]
    if any(isinstance(dtype, pd.ArrowDtype) for dtype in nullable):
        return "arrow"
    return "nullable" if nullable else "numpy"


def to_pandas(column: pa.ChunkedArray, backend: Backend, index: object = None) -> Any:
    import pandas as pd

    nullable = {pa.int64(): pd.Int64Dtype(), pa.bool_(): pd.BooleanDtype()}
    if backend == "nullable":
        nullable |= {pa.float64(): pd.Float64Dtype(), pa.string(): pd.StringDtype()}
    elif not column.null_count:
        nullable = {}
    if column.null_count:
        nullable[pa.uint64()] = pd.UInt64Dtype()
    mapper = pd.ArrowDtype if backend == "arrow" else nullable.get
    # The conversion of a table, unlike that of a column, gives writable arrays.
    frame = pa.table({"": column}).to_pandas(types_mapper=mapper, integer_object_nulls=_floats_would_round(column))
    series = frame[""].rename(None)
    return series if index is None else series.set_axis(index)


def _floats_would_round(column: pa.ChunkedArray, is_nested: bool = False) -> bool:
    """Whether lists or structs have large ints beside nulls, which pyarrow converts to floats for pandas."""
    kind = column.type
    if not (is_nested or kind.num_fields):
        return False
    import pyarrow.compute as pc

    if pa.types.is_struct(kind):
        return any(_floats_would_round(child, True) for child in column.flatten())
    if isinstance(kind, pa.ListType | pa.LargeListType | pa.FixedSizeListType) and not pa.types.is_map(kind):
        return _floats_would_round(pc.list_flatten(column), True)
    if not (pa.types.is_integer(kind) and column.null_count):
        return False
    return any(abs(end or 0) > 2**53 for end in pc.min_max(column).as_py().values())


def _to_numpy(column: pa.ChunkedArray, is_masked: bool) -> Any:
    filled = column
    if column.null_count and column.type in (pa.int64(), pa.bool_()):
        filled = column.fill_null(pa.scalar(0).cast(column.type))
    values = np.require(filled.to_numpy(), requirements="W")
    return np.ma.array(values, mask=column.is_null().to_numpy()) if is_masked or column.null_count else values


class Columns:
    """The columns of one call of a formula."""

    def __init__(self, columns: dict[str, Any], formula: str) -> None:
        self.given = list(columns.values())
        if all(isinstance(column, np.ndarray) for column in self.given):
            columns = _broadcast(columns)
        arrays = {name: to_arrow(name, column) for name, column in columns.items()}
        shapes = {name: getattr(columns[name], "shape", (len(array),)) for name, array in arrays.items()}
        if len(set(shapes.values())) > 1:
            raise _unequal(shapes)
        self.series = aligned_series(self.given)
        for name, array in arrays.items():
            for caveat in caveats_of(name, array.type):
                caveat.refuse_if_error()
                warn(caveat.message)
            _check_timestamps(name, array, formula)
        self.shape = next(iter(shapes.values()))
        self.table = pa.table(arrays)

    def result(self, stream: object, out: object) -> object:
        """Converts a result to the first of these kinds that an input has: pandas, polars, Arrow, NumPy, list."""
        column = pa.table(stream).column(0)

        def has(module: str, *classes: str) -> bool:
            return any(is_instance(given, module, *classes) for given in self.given)

        if out is not None:
            return self._write(_to_numpy(column, False).reshape(self.shape), out)
        if self.series:
            return to_pandas(column, backend_of(series.dtype for series in self.series), self.series[0].index)
        if has("polars", "Series"):
            import polars as pl

            return pl.from_arrow(column, rechunk=False)
        if has("pyarrow", "ChunkedArray"):
            return column
        if has("pyarrow", "Array"):
            return column.combine_chunks()
        if all(isinstance(given, list | range) for given in self.given):
            return column.to_pylist()
        return _to_numpy(column, has("numpy.ma", "MaskedArray")).reshape(self.shape)

    def _write(self, values: Any, out: object) -> object:
        if not isinstance(out, np.ndarray) or out.shape != self.shape or not out.flags.writeable:
            raise InputError(f"out must be a writable NumPy array of shape {self.shape}")
        are_ints = values.dtype.kind == "i" and out.dtype.kind in "iu"
        if not are_ints and not np.can_cast(values.dtype, out.dtype, "same_kind" if out.dtype.kind == "f" else "safe"):
            raise InputError(f"out is {out.dtype}, which cannot hold a result of {values.dtype}")
        if isinstance(values, np.ma.MaskedArray) and not isinstance(out, np.ma.MaskedArray):
            raise InputError("the result has nulls, so out must be a masked array; or use coalesce(..)")
        if are_ints and len(rows := np.flatnonzero(np.asarray(values).astype(out.dtype) != np.asarray(values))):
            message = f"row {rows[0] + 1}: the result {values.flat[rows[0]]} does not fit in {out.dtype.name}"
            raise EvaluationError(message, "int_overflow", row=int(rows[0]))
        out[...] = values
        return out


def _unequal(shapes: dict[str, tuple[int, ...]]) -> InputError:
    return InputError("the columns differ in shape: " + ", ".join(f"{name} is {own}" for name, own in shapes.items()))


def _broadcast(arrays: dict[str, Any]) -> dict[str, Any]:
    shapes = {name: array.shape for name, array in arrays.items()}
    try:
        shape = np.broadcast_shapes(*shapes.values())
    except ValueError:
        raise _unequal(shapes) from None

    def stretched(array: Any) -> Any:
        values = np.broadcast_to(array, shape)
        if isinstance(array, np.ma.MaskedArray):
            return np.ma.array(values, mask=np.broadcast_to(np.ma.getmaskarray(array), shape))
        return values

    return {name: stretched(array) for name, array in arrays.items()}
