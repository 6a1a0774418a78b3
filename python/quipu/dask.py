"""Formulas over a Dask DataFrame."""

from typing import Any

import dask.dataframe as dd
import pyarrow as pa
from dask.delayed import delayed

from ._columns import backend_of
from ._errors import InputError
from ._frames import PandasFrame
from ._partitions import PartitionedJob
from ._results import pandas_frame


class _Partition(PandasFrame):
    """The dtypes of its results do not depend on its rows."""

    def __init__(self, data: Any) -> None:
        super().__init__(data, "arrow" if backend_of(data.dtypes) == "arrow" else "nullable")

    def _column(self, index: int) -> pa.ChunkedArray:
        if self.data.dtypes.iloc[index] == "object":
            message = (
                f"{self.names[index]} has the dtype object, so its type is unknown; cast it to a pandas.ArrowDtype"
            )
            raise InputError(message, "unreadable_column")
        return super()._column(index)


def map(frame: Any, formula: str = "", **options: Any) -> Any:
    """Like `quipu.map`, lazily. Returns a Dask DataFrame, or for `reduce` without `by` a `Delayed` of `Aggregates`."""
    if not isinstance(frame, dd.DataFrame):
        raise InputError(f"the table must be a Dask DataFrame, not {type(frame).__name__}")
    empty = _Partition(frame._meta)
    job = PartitionedJob(empty, formula, options)
    if not job.reduces:
        return frame.map_partitions(lambda partition: job.rows(_Partition(partition)), meta=job.empty_result)
    partial = delayed(lambda partition: job.partial(_Partition(partition)))
    merged = delayed(job.merge)([partial(partition) for partition in frame.to_delayed()])
    if not job.has_rows:
        return merged
    # Dask would turn the objects of dates and decimals into strings.
    return dd.from_delayed([delayed(pandas_frame)(merged, "arrow")], meta=pandas_frame(job.empty_result, "arrow"))
