"""Results that a notebook shows as tables and charts."""

import json
from collections.abc import Iterable
from html import escape
from typing import Any

import pyarrow as pa

from ._columns import Backend, to_pandas
from ._scalars import decode

_ROWS_SHOWN = 20


def _html(header: Iterable[str], rows: Iterable[Iterable[object]]) -> str:
    def line(tag: str, cells: Iterable[object]) -> str:
        return "<tr>" + "".join(f"<{tag}>{escape(str(cell))}</{tag}>" for cell in cells) + "</tr>"

    return (
        f"<table><thead>{line('th', header)}</thead><tbody>{''.join(line('td', row) for row in rows)}</tbody></table>"
    )


def pandas_frame(table: pa.Table, backend: Backend) -> Any:
    import pandas as pd

    return pd.DataFrame({name: to_pandas(table[name], backend) for name in table.column_names}, copy=False)


class Table:
    """Rows from a file, sweep, sample or workbook. Any library that reads Arrow accepts it."""

    def __init__(self, table: pa.Table) -> None:
        self._table = table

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


def aggregates(document: bytes, columns: list[tuple[str, str]]) -> Aggregates:
    """JSON has strings for decimals, dates and floats that are not finite. The first type of each name applies."""
    types = dict(reversed(columns))
    results = json.loads(document)["result"].items()
    return Aggregates(
        (name, decode(types.get(name, ""), own) if isinstance(own, str) else own) for name, own in results
    )


class Chart(str):
    """An SVG document."""

    def _repr_svg_(self) -> str:
        return str(self)
