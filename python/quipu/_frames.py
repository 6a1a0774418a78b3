"""Adapts the tables of each library: to Arrow, and from a job's result back to the same kind of table."""

from collections import Counter
from collections.abc import Callable, Mapping
from functools import cached_property
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa

from ._blocks import column_array, frame_of_arrays, insert, label_list, labels_of, like, range_index, text_dtype
from ._columns import Backend, aligned_series, backend_of, to_arrow, without_empty_chunks
from ._errors import InputError
from ._native import ArrowStream, KeptRows
from ._results import Table, into_pandas, polars_frame
from ._scalars import is_instance
from ._take import indexes_of, take_pandas, take_polars
from ._take_arrow import take_arrow

# polars shares categories between columns, so a column may use few of them.
_SHARED_CATEGORIES_MAX = 30_000
_SHARED_CATEGORIES_ROWS_MIN = 100_000
# The dtypes that the extension reads from NumPy arrays.
_NUMBERS = {np.dtype(code) for code in ("i4", "i8", "f4", "f8")}
# A position in the output, a name, and an array that the table's library accepts.
_Computed = list[tuple[int, str, Any]]


class Layout(NamedTuple):
    """How the output is made of the input and the columns of a job's result."""

    # The indexes of the input columns that the output has, in its order.
    indexes: list[int]
    # The position in the output of each column of the result.
    positions: list[int]
    # The new names of input columns, by their indexes.
    new_names: dict[int, str]
    # None if the job keeps all rows in their order.
    rows: KeptRows | None
    # The names of formulas in the order that new columns get, each with its name in the output.
    order: dict[str, str]
    # Whether each computed column is one chunk, whose numbers have no other user, and whose null floats are NaN.
    is_collected: bool


def _refuse_repeated(names: list[str]) -> None:
    if len(set(names)) < len(names):
        [(name, count)] = Counter(names).most_common(1)
        raise InputError(f"the table has {count} columns named {name!r}; rename them", "repeated_variable")


class Frame:
    """An Arrow table, whose results `wrap` converts. Subclasses hold other tables."""

    # Whether NaN stands for null in the table's NumPy arrays.
    nan_is_null = False

    def __init__(self, data: Any, names: list[str], wrap: Callable[[pa.Table], object] = Table) -> None:
        self.data = data
        self.names = names
        self._wrap = wrap
        self._converted: dict[int, pa.ChunkedArray] = {}
        if not names:
            raise InputError("the table has no columns")
        _refuse_repeated(names)

    def column(self, index: int) -> pa.ChunkedArray:
        """Converts a column, once."""
        if index not in self._converted:
            self._converted[index] = self._column(index)
        return self._converted[index]

    def column_type(self, name: str) -> pa.DataType:
        index = self.names.index(name)
        return self.column(index).type if (own := self.numbers(index)) is None else pa.from_numpy_dtype(own.dtype)

    def numbers(self, index: int) -> Any:
        """Returns a column as a contiguous NumPy array of one of `_NUMBERS`, or None if it must be converted."""
        return None

    def to_arrow(self) -> pa.Table:
        return pa.table({name: self.column(index) for index, name in enumerate(self.names)})

    def wrap(self, table: pa.Table) -> object:
        return self._wrap(table)

    def result(self, table: pa.Table, layout: Layout | None) -> object:
        if layout is None:
            return self.wrap(table)
        if layout.order:
            table = table.select(self._ordered(table.column_names, layout.order))
        if not layout.indexes and not isinstance(self, PandasFrame):
            return self.wrap(table)
        arrays = [self._array(column, layout.is_collected) for column in table.columns]
        return self._insert(self._kept(layout), list(zip(layout.positions, table.column_names, arrays, strict=True)))

    def numeric_result(self, stream: ArrowStream, layout: Layout) -> object:
        """Like `result`, without pyarrow. Returns None unless NumPy arrays can hold the computed columns."""
        if not (layout.is_collected and layout.indexes and self._takes_numpy()):
            return None
        if (numbers := stream.numbers(self.nan_is_null)) is None:
            return None
        arrays = {name: np.frombuffer(memory, dtype) for name, dtype, memory in numbers}
        names = self._ordered(list(arrays), layout.order) if layout.order else arrays
        computed = [(position, name, arrays[name]) for position, name in zip(layout.positions, names, strict=True)]
        return self._insert(self._kept(layout), computed)

    def _ordered(self, names: list[str], order: dict[str, str]) -> list[str]:
        added = [new for old, new in order.items() if old not in self.names and new in names]
        return [name for name in names if name not in added] + added

    def _kept(self, layout: Layout) -> Any:
        """Returns the part of the input that the output has."""
        indexes, new_names, rows = layout.indexes, layout.new_names, layout.rows
        kept = self.data if indexes == list(range(len(self.names))) else self._select(indexes)
        if new_names:
            kept = self._rename(kept, [new_names.get(index) for index in indexes])
        if rows is not None and (len(rows) < len(self.data) or not rows.ascend):
            kept = self._take(kept, rows)
        return kept

    def _takes_numpy(self) -> bool:
        return False

    def _array(self, column: pa.ChunkedArray, is_collected: bool) -> Any:
        return column

    def _column(self, index: int) -> pa.ChunkedArray:
        return self.data.column(index)

    def _select(self, indexes: list[int]) -> Any:
        return self.data.select(indexes)

    def _rename(self, kept: Any, names: list[str | None]) -> Any:
        """A column keeps its name where `names` has None."""
        return kept.rename_columns([new or old for old, new in zip(kept.column_names, names, strict=True)])

    def _take(self, kept: Any, rows: KeptRows) -> Any:
        return take_arrow(kept, indexes_of(rows))

    def _insert(self, kept: Any, computed: _Computed) -> object:
        for position, name, column in computed:
            kept = kept.add_column(position, name, column)
        # The dtypes that pandas has recorded there would be applied to replaced columns.
        is_replacing = any(name in self.names for _, name, _ in computed)
        return self.wrap(kept.replace_schema_metadata() if is_replacing else kept)


class PandasFrame(Frame):
    nan_is_null = True

    def __init__(self, data: Any, backend: Backend | None = None) -> None:
        self._backend = backend
        self._labels, are_texts = label_list(data)
        super().__init__(data, self._labels if are_texts else list(map(str, self._labels)))

    @cached_property
    def backend(self) -> Backend:
        # A wide table has far fewer blocks than columns.
        blocks = getattr(getattr(self.data, "_mgr", None), "blocks", None)
        return self._backend or backend_of(self.data.dtypes if blocks is None else [own.dtype for own in blocks])

    def wrap(self, table: pa.Table) -> object:
        arrays = [into_pandas(column, self.backend) for column in table.columns]
        return frame_of_arrays(arrays, range_index(len(table)), labels_of(table.column_names, text_dtype()))

    def numbers(self, index: int) -> Any:
        # A subclass may convert its columns in another way.
        values = column_array(self.data, index) if type(self) is PandasFrame else None
        is_plain = type(values) is np.ndarray and values.dtype in _NUMBERS and values.flags.aligned and len(values)
        return np.ascontiguousarray(values) if is_plain else None

    def _takes_numpy(self) -> bool:
        return self.backend == "numpy"

    def _array(self, column: pa.ChunkedArray, is_collected: bool) -> Any:
        return into_pandas(column, self.backend, is_collected)

    def _column(self, index: int) -> pa.ChunkedArray:
        import pandas as pd

        values = column_array(self.data, index)
        if isinstance(values, pd.Categorical) and len(values) and values.categories.inferred_type == "string":
            return _coded_texts(self.names[index], values)
        # Other arrays have missing values that only a Series marks as such.
        is_plain = values.dtype.kind in "biu" or isinstance(values.dtype, pd.StringDtype)
        return to_arrow(self.names[index], values if is_plain else self.data.iloc[:, index])

    def _select(self, indexes: list[int]) -> Any:
        import pandas as pd

        # Indexing with a list would copy.
        omitted = len(self.names) - len(indexes)
        if indexes != sorted(indexes) or 4 * omitted > len(indexes):
            columns = {self._labels[index]: self.data.iloc[:, index] for index in indexes}
            return like(self.data, pd.DataFrame(columns, index=self.data.index, copy=False))
        kept = self.data.copy(deep=False)
        for index in set(range(len(self.names))).difference(indexes):
            del kept[self._labels[index]]
        return kept

    def _rename(self, kept: Any, names: list[str | None]) -> Any:
        # `set_axis` would copy the values in pandas 2.
        kept = kept.copy(deep=False)
        kept.columns = [new or old for old, new in zip(kept.columns, names, strict=True)]
        return kept

    def _take(self, kept: Any, rows: KeptRows) -> Any:
        return take_pandas(kept, rows)

    def _insert(self, kept: Any, computed: _Computed) -> object:
        import pandas as pd

        if kept is self.data and computed and computed[0][0] == len(self.names) and self._labels is self.names:
            dtype = kept.columns.dtype
            if isinstance(dtype, pd.StringDtype | np.dtype):
                labels = labels_of(self.names + [name for _, name, _ in computed], dtype, kept.columns.name)
                arrays = [array for _, _, array in computed]
                return like(kept, frame_of_arrays(arrays, kept.index.view(), labels, kept))
        kept = kept.copy(deep=False) if kept is self.data else kept
        # pandas miscounts when it inserts into the middle of a RangeIndex, which it infers for labels such as years.
        if isinstance(kept.columns, pd.RangeIndex) and len(kept.columns):
            kept.columns = pd.Index(kept.columns.to_numpy(), name=kept.columns.name)
        for position, name, column in computed:
            label = self._labels[self.names.index(name)] if name in self.names else name
            insert(kept, position, label, column)
        return kept


def _coded_texts(name: str, values: Any) -> pa.ChunkedArray:
    """Converts a Categorical of strings. pyarrow's own checks of the codes take longer than grouping by them."""
    codes, texts = np.ascontiguousarray(values.codes), to_arrow(name, values.categories).combine_chunks()
    valid = pa.py_buffer(np.packbits(codes >= 0, bitorder="little")) if codes.min() < 0 else None
    keys = pa.Array.from_buffers(pa.from_numpy_dtype(codes.dtype), len(codes), [valid, pa.py_buffer(codes)])
    is_suspect = bool(codes.max() >= len(texts))
    return pa.chunked_array([pa.DictionaryArray.from_arrays(keys, texts, ordered=values.ordered, safe=is_suspect)])


class PolarsFrame(Frame):
    def __init__(self, data: Any) -> None:
        super().__init__(data, data.columns)

    def wrap(self, table: pa.Table) -> object:
        return polars_frame(Table(table), table.column_names) if len(table) else Table(table).to_polars()

    def numbers(self, index: int) -> Any:
        import polars as pl

        series = self.data.to_series(index)
        is_number = type(series.dtype) in (pl.Float64, pl.Int64, pl.Float32, pl.Int32)
        is_plain = is_number and len(series) and series.n_chunks() == 1 and not series.null_count()
        return series.to_numpy() if is_plain else None

    def _takes_numpy(self) -> bool:
        return True

    def _column(self, index: int) -> pa.ChunkedArray:
        import polars as pl

        name, series = self.names[index], self.data.to_series(index)
        if len(series) >= _SHARED_CATEGORIES_ROWS_MIN and type(dtype := series.dtype) is pl.Categorical:
            # Its own export numbers the categories anew, which takes longer than grouping by them.
            texts = dtype.categories.to_series() if hasattr(dtype, "categories") else None
            if texts is not None and 0 < len(texts) <= _SHARED_CATEGORIES_MAX and not texts.null_count():
                values, codes = to_arrow(name, texts.rechunk()).chunk(0), to_arrow(name, series.to_physical()).chunks
                return pa.chunked_array([pa.DictionaryArray.from_arrays(own, values, safe=False) for own in codes])
        return to_arrow(name, series)

    def _select(self, indexes: list[int]) -> Any:
        return type(self.data)([self.data.to_series(index) for index in indexes])

    def _rename(self, kept: Any, names: list[str | None]) -> Any:
        kept = kept.clone()
        kept.columns = [new or old for old, new in zip(kept.columns, names, strict=True)]
        return kept

    def _take(self, kept: Any, rows: KeptRows) -> Any:
        if any(name == "*" or name.startswith("^") for name in kept.columns):
            # polars would take such a name for a pattern.
            numbered = self._rename(kept, [str(index) for index in range(kept.width)])
            taken = self._take(numbered, rows)
            taken.columns = kept.columns
            return taken
        return take_polars(kept, rows)

    def _insert(self, kept: Any, computed: _Computed) -> object:
        import polars as pl

        kept = kept.clone() if type(kept) is type(self.data) else type(self.data)(kept)
        for position, name, column in computed:
            kept.insert_column(position, pl.Series(name, column))
        return kept


def frame_of(table: Any) -> Frame:
    if isinstance(table, Frame):
        return table
    if is_instance(table, "pandas", "DataFrame"):
        return PandasFrame(table)
    if is_instance(table, "polars", "DataFrame"):
        return PolarsFrame(table)
    if is_instance(table, "polars", "LazyFrame"):
        raise InputError("a LazyFrame has no rows yet; call .collect(), or use .map_batches()")
    if (engine := type(table).__module__.partition(".")[0].removeprefix("py")) in ("dask", "ray", "spark"):
        raise InputError(f"for a distributed table, use quipu.{engine}.map")
    if isinstance(table, Mapping):
        _refuse_repeated(list(map(str, table)))
        aligned_series(table.values())
        table = {str(name): to_arrow(name, column) for name, column in table.items()}
    elif not hasattr(table, "__arrow_c_stream__"):
        raise InputError(f"a table is a path, a DataFrame, a dict of columns or Arrow data, not {type(table).__name__}")
    try:
        data = pa.table(table)
    except (pa.ArrowException, OSError) as error:
        raise InputError(f"the table cannot be read: {error}", "unreadable_table") from None
    if data.num_columns and not all(map(len, data.column(0).chunks)):
        data = pa.table(list(map(without_empty_chunks, data.columns)), schema=data.schema)
    return Frame(data, data.column_names, _wrapper(table))


def _wrapper(table: object) -> Callable[[pa.Table], object]:
    if is_instance(table, "duckdb", "DuckDBPyRelation"):
        import duckdb

        return lambda result: duckdb.from_arrow(result)
    if isinstance(table, pa.RecordBatch):
        return lambda result: pa.record_batch([own.combine_chunks() for own in result.columns], schema=result.schema)
    if isinstance(table, pa.RecordBatchReader):
        return lambda result: result.to_reader()
    return (lambda result: result) if isinstance(table, pa.Table) else Table
