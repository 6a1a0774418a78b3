"""Results that a notebook shows as tables and charts."""

import json
from collections.abc import Iterable
from datetime import datetime
from html import escape
from typing import Any

import numpy as np
import pyarrow as pa

from ._blocks import text_array, text_dtype
from ._columns import Backend, to_pandas
from ._scalars import decode

_ROWS_SHOWN = 20
_NUMPY_TYPES = {pa.int64().id: "i8", pa.float64().id: "f8", pa.bool_().id: "?"}


def _html(header: Iterable[str], rows: Iterable[Iterable[object]]) -> str:
    def line(tag: str, cells: Iterable[object]) -> str:
        return "<tr>" + "".join(f"<{tag}>{escape(str(cell))}</{tag}>" for cell in cells) + "</tr>"

    return (
        f"<table><thead>{line('th', header)}</thead><tbody>{''.join(line('td', row) for row in rows)}</tbody></table>"
    )


class _Writable:
    """Lends NumPy the values of an array that has no other user."""

    def __init__(self, array: pa.Array, dtype: np.dtype[Any]) -> None:
        self._buffer = array.buffers()[1]
        data = (self._buffer.address + array.offset * dtype.itemsize, False)
        self.__array_interface__ = {"version": 3, "shape": (len(array),), "typestr": dtype.str, "data": data}


def table_of(stream: object) -> pa.Table:
    return pa.RecordBatchReader.from_stream(stream).read_all()


def into_numpy(array: pa.Array, dtype: Any) -> Any:
    """Turns an array that has no other user into a writable one of the same width, without its nulls or a copy."""
    return np.asarray(_Writable(array, np.dtype(dtype))) if len(array) else np.empty(0, dtype)


def into_pandas(column: pa.ChunkedArray, backend: Backend, is_collected: bool = False) -> Any:
    """Returns a NumPy or pandas array with the values of `to_pandas`. For `is_collected`, see `Layout`."""
    import pandas as pd

    kind = column.type
    if backend == "arrow":
        return pd.arrays.ArrowExtensionArray(column)
    if backend == "numpy" and column.num_chunks == 1:
        array = column.chunk(0)
        if kind.id in _NUMPY_TYPES and (not array.null_count or pa.types.is_float64(kind)):
            if is_collected and kind.bit_width == 64:
                return into_numpy(array, _NUMPY_TYPES[kind.id])
            return array.to_numpy(zero_copy_only=False, writable=True)
        if pa.types.is_string(kind) and isinstance(dtype := text_dtype(), pd.StringDtype):
            return text_array(column, dtype)
    if is_collected and kind.id in _NUMPY_TYPES and kind.bit_width == 64:
        values = into_numpy(column.chunk(0), _NUMPY_TYPES[kind.id])
        if pa.types.is_int64(kind):
            nulls = column.is_null().to_numpy() if column.null_count else np.zeros(len(values), bool)
            return pd.arrays.IntegerArray(values, nulls)
        # Whether a NaN that is not null counts as missing depends on the version of pandas.
        if np.count_nonzero(nulls := np.isnan(values)) == column.null_count:
            return pd.arrays.FloatingArray(values, nulls)
    return to_pandas(column, backend)._values


def without_zones(table: pa.Table) -> pa.Table:
    """Makes the timestamps in UTC naive."""
    for index, field in enumerate(table.schema):
        if pa.types.is_timestamp(field.type) and field.type.tz == "UTC":
            table = table.set_column(index, field.name, table.column(index).cast(pa.timestamp(field.type.unit)))
    return table


def pandas_frame(table: pa.Table, backend: Backend) -> Any:
    import pandas as pd

    return pd.DataFrame({name: to_pandas(table[name], backend) for name in table.column_names}, copy=False)


def polars_frame(stream: Any, names: list[str]) -> Any:
    import polars as pl

    frame = pl.DataFrame(stream)
    # polars may number columns that have no name.
    if "" in names:
        frame.columns = names
    return frame


class Table:
    """Rows from a file, sweep, sample or workbook. Any library that reads Arrow accepts it."""

    def __init__(self, table: pa.Table) -> None:
        self._table = table

    @property
    def columns(self) -> list[str]:
        return list(self._table.column_names)

    @property
    def shape(self) -> tuple[int, int]:
        return self._table.num_rows, self._table.num_columns

    def to_arrow(self) -> pa.Table:
        return self._table

    def to_pandas(self) -> Any:
        return pandas_frame(self._table, "numpy")

    def to_polars(self) -> Any:
        import polars as pl

        return pl.from_arrow(self._table, rechunk=False)

    def to_pydict(self) -> dict[str, list[Any]]:
        return dict(self._table.to_pydict())

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return self._table.__arrow_c_stream__(requested_schema)

    def __getitem__(self, name: str) -> pa.ChunkedArray:
        return self._table[name]

    def __len__(self) -> int:
        return len(self._table)

    def _head(self) -> list[list[object]]:
        return [list(row.values()) for row in self._table.slice(0, _ROWS_SHOWN).to_pylist()]

    def __repr__(self) -> str:
        lines = [[repr(str(cell))[1:-1] for cell in row] for row in [self._table.column_names, *self._head()]]
        widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
        rest = [f"({len(self):,} rows)"] * (len(self) > _ROWS_SHOWN)
        return "\n".join(["  ".join(map(str.rjust, line, widths)) for line in lines] + rest)

    def _repr_html_(self) -> str:
        return _html(self._table.column_names, self._head()) + f"<p>{len(self):,} rows</p>"


class Aggregates(dict[str, Any]):
    """The results of `reduce` without `by`, by name."""

    def _repr_html_(self) -> str:
        return _html(["aggregate", "value"], self.items())


def aggregates(document: bytes, columns: list[tuple[str, str]], naive_timestamps: bool) -> Aggregates:
    """JSON has strings for decimals, dates and floats that are not finite. The first type of each name applies."""
    types = dict(reversed(columns))

    def decoded(name: str, own: object) -> object:
        value = decode(types.get(name, ""), own) if isinstance(own, str) else own
        return value.replace(tzinfo=None) if naive_timestamps and isinstance(value, datetime) else value

    return Aggregates((name, decoded(name, own)) for name, own in json.loads(document)["result"].items())


class Chart(str):
    """An SVG document."""

    def _repr_svg_(self) -> str:
        return str(self)
