"""Adapts the tables of each library: to Arrow, and from a job's result back to the same kind of table."""

import re
from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any

import pyarrow as pa

from ._columns import Backend, aligned_series, backend_of, caveats_of, to_arrow, to_pandas
from ._errors import InputError
from ._results import Table, pandas_frame
from ._scalars import is_instance

# For each output column, its index in the input or None for a computed one; the new names of input columns, by their
# indexes; and whether the result has row numbers.
Layout = tuple[list[int | None], dict[int, str], bool]


class Frame:
    """An Arrow table, whose results `wrap` converts. Subclasses hold other tables."""

    def __init__(self, data: Any, names: list[str], wrap: Callable[[pa.Table], object] = Table) -> None:
        self.data = data
        self.names = names
        self.wrap = wrap
        if not names:
            raise InputError("the table has no columns")
        for name, count in Counter(names).most_common(1):
            if count > 1:
                raise InputError(f"the table has {count} columns named {name!r}; rename them", "repeated_variable")

    def to_arrow(self, text: str | None = None) -> pa.Table:
        """With the `text` of a job's arguments, other columns keep only their names, whatever their type."""
        if text is None:
            return pa.table({name: self._column(index) for index, name in enumerate(self.names)})
        # Names match in any letter case, and with or without blanks and underscores.
        words = " ".join(["", *re.findall(r"[^\W_]+", text.lower()), ""])
        columns = dict.fromkeys(self.names, pa.Array.from_buffers(pa.null(), len(self.data), [None]))
        for index, name in enumerate(self.names):
            if re.search(" " + " ?".join(re.findall(r"[^\W_]", name.lower())) + " ", words):
                columns[name] = self._column(index)
                for caveat in caveats_of(name, columns[name].type):
                    caveat.refuse_if_error()
            elif not re.fullmatch(r"[A-Za-z][\w ]{0,99}", name, re.ASCII):
                # Formulas know this column by another name too.
                try:
                    columns[name] = self._column(index)
                except InputError:
                    columns[name] = pa.nulls(len(self.data), pa.binary())
        return pa.table(columns)

    def result(self, table: pa.Table, layout: Layout | None) -> object:
        if layout is None:
            return self.wrap(table)
        columns, new_names, has_row_numbers = layout
        indexes = [index for index in columns if index is not None]
        kept = self._select(indexes)
        if new_names:
            kept = self._rename(kept, [new_names.get(index) for index in indexes])
        if has_row_numbers:
            kept = self._take(kept, table.columns[-1].to_numpy() - 1)
        positions = [position for position, index in enumerate(columns) if index is None]
        if len(positions) == len(columns) and not isinstance(self, PandasFrame):
            return self.wrap(table.select(positions))
        return self._insert(kept, list(zip(positions, table.column_names, table.columns, strict=False)))

    def _column(self, index: int) -> pa.ChunkedArray:
        return self.data.column(index)

    def _select(self, indexes: list[int]) -> Any:
        return self.data.select(indexes)

    def _rename(self, kept: Any, names: list[str | None]) -> Any:
        """A column keeps its name where `names` has None."""
        return kept.rename_columns([new or old for old, new in zip(kept.column_names, names, strict=True)])

    def _take(self, kept: Any, rows: Any) -> Any:
        # pyarrow cannot take from views.
        plain = {pa.string_view(): pa.large_string(), pa.binary_view(): pa.large_binary()}
        columns = [own.cast(plain.get(own.type, own.type)).take(rows).cast(own.type) for own in kept.columns]
        return pa.table(columns, schema=kept.schema)

    def _insert(self, kept: Any, computed: list[tuple[int, str, pa.ChunkedArray]]) -> object:
        for position, name, column in computed:
            kept = kept.add_column(position, name, column)
        # The dtypes that pandas has recorded there would be applied to replaced columns.
        is_replacing = any(name in self.names for _, name, _ in computed)
        return self.wrap(kept.replace_schema_metadata() if is_replacing else kept)


class PandasFrame(Frame):
    def __init__(self, data: Any, backend: Backend | None = None) -> None:
        self.backend = backend or backend_of(data.dtypes)
        super().__init__(data, [str(label) for label in data.columns], lambda table: pandas_frame(table, self.backend))

    def _column(self, index: int) -> pa.ChunkedArray:
        return to_arrow(self.names[index], self.data.iloc[:, index])

    def _select(self, indexes: list[int]) -> Any:
        import pandas as pd

        if indexes == list(range(len(self.names))):
            return self.data.copy(deep=False)
        # Indexing with a list would copy.
        columns = {self.data.columns[index]: self.data.iloc[:, index] for index in indexes}
        return pd.DataFrame(columns, index=self.data.index, copy=False)

    def _rename(self, kept: Any, names: list[str | None]) -> Any:
        return kept.set_axis([new or old for old, new in zip(kept.columns, names, strict=True)], axis=1)

    def _take(self, kept: Any, rows: Any) -> Any:
        return kept.take(rows)

    def _insert(self, kept: Any, computed: list[tuple[int, str, pa.ChunkedArray]]) -> object:
        import pandas as pd

        # pandas miscounts when it inserts into the middle of a RangeIndex, which it infers for labels such as years.
        if isinstance(kept.columns, pd.RangeIndex) and len(kept.columns):
            kept.columns = pd.Index(kept.columns.to_numpy(), name=kept.columns.name)
        labels = dict(zip(self.names, self.data.columns, strict=True))
        for position, name, column in computed:
            kept.insert(position, labels.get(name, name), to_pandas(column, self.backend, kept.index))
        return kept


class PolarsFrame(Frame):
    def __init__(self, data: Any) -> None:
        super().__init__(data, data.columns, lambda table: Table(table).to_polars())

    def _column(self, index: int) -> pa.ChunkedArray:
        return to_arrow(self.names[index], self.data.to_series(index))

    def _select(self, indexes: list[int]) -> Any:
        return [self.data.to_series(index) for index in indexes]

    def _rename(self, kept: Any, names: list[str | None]) -> Any:
        return [series.alias(new or series.name) for series, new in zip(kept, names, strict=True)]

    def _take(self, kept: Any, rows: Any) -> Any:
        # polars would take a name such as ^a$ for a pattern.
        return [series.alias("").gather(rows).alias(series.name) for series in kept]

    def _insert(self, kept: Any, computed: list[tuple[int, str, pa.ChunkedArray]]) -> object:
        for position, name, column in computed:
            kept.insert(position, Table(pa.table({name: column})).to_polars().to_series())
        return type(self.data)(kept)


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
        aligned_series(table.values())
        table = {str(name): to_arrow(name, column) for name, column in table.items()}
    elif not hasattr(table, "__arrow_c_stream__"):
        raise InputError(f"a table is a path, a DataFrame, a dict of columns or Arrow data, not {type(table).__name__}")
    try:
        data = pa.table(table)
    except (pa.ArrowException, OSError) as error:
        raise InputError(f"the table cannot be read: {error}", "unreadable_table") from None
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
