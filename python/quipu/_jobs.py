"""Jobs over tables, grids and samples, and workbooks."""

import os
from collections.abc import Mapping, Sequence
from typing import Any

from ._command import Connection, execute
from ._errors import InputError

# One flag, several, or NAME=VALUE for each entry.
Repeated = str | Sequence[str] | Mapping[str, Any] | None


def map(
    table: object,
    formula: str = "",
    *,
    set: Repeated = None,
    where: str | None = None,
    by: Repeated = None,
    reduce: Repeated = None,
    lookup: Repeated = None,
    sort: str | Sequence[str] | None = None,
    limit: int | None = None,
    cluster: Connection | str | None = None,
    **options: Any,
) -> Any:
    """Computes, filters, joins and aggregates the rows of a table, like `quipu map`.

    Args:
        table: A pandas or polars DataFrame, Arrow data, a DuckDB relation, a dict of columns, or paths and URLs.
        formula: Computes one column, named by `as_` or else "result".
        set: Computed columns by name.
        where: Keeps the rows for which it is true.
        by: Group keys: columns or formulas, or a dict of them by name.
        reduce: Aggregates, such as "n=count,sum(price)".
        lookup: Small tables to join, as {name: (table, keys)}.
        sort: Columns or formulas, such as "total:desc".
        limit: The most rows or groups.
        cluster: Runs the job there instead of in this process.
        options: Any other flag of the command, such as var={"vat": 0.2}, having="n > 1" or unique=True.

    Returns:
        The same kind of table, a `Table` for paths and dicts, or `Aggregates` for `reduce` without `by`.

    >>> map({"k": ["a", "b", "a"], "v": [1, 2, 3]}, by="k", reduce="s=sum(v)")
    k  s
    a  4
    b  2
    """
    if table is None or (isinstance(table, list | tuple) and not table):
        raise InputError("a table is required")
    options.update(set=set, where=where, by=by, reduce=reduce, lookup=lookup, sort=sort, limit=limit, cluster=cluster)
    return execute("map", "" if formula is None else formula, table, options)


def sweep(formula: str | None = None, *, over: Repeated = None, **options: Any) -> Any:
    """Computes formulas for each point of a grid, like `quipu sweep`. An axis is text, a range or a list.

    >>> sweep("x * y", over={"x": range(1, 4), "y": [0.5, 1.5]}, reduce="sum,max")
    {'sum': 12.0, 'max': 4.5}
    """
    return execute("sweep", formula, None, {"over": over, **options})


def sample(formula: str | None = None, *, n: int | None = None, draw: Repeated = None, **options: Any) -> Any:
    """Computes formulas for `n` random draws, like `quipu sample`. The seed fixes every draw.

    >>> sample("load > 35", n=100_000, seed=1, draw={"load": "lognormal(3,0.25)"}, reduce="mean")
    {'mean': 0.0136}
    """
    return execute("sample", formula, None, {"n": n, "draw": draw, **options})


def run(workbook: str | os.PathLike[str], table: object = None, *, show: str | None = None, **options: Any) -> Any:
    """Runs a workbook on its own input or on `table`, like `quipu run`.

    Returns the result that `show` names. Without it, writes the files of the workbook's `[output]`, or else returns its
    first result.
    """
    return execute("run", workbook, table, {"show": show, **options})
