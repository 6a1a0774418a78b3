"""Takes the rows that a job has kept from a pandas or polars table."""

from collections.abc import Callable
from functools import cache
from typing import Any

import numpy as np
import pyarrow as pa

from ._blocks import block_arrays, index_of, like, with_block_arrays, with_chunks
from ._native import KeptRows
from ._results import polars_frame, table_of
from ._take_arrow import take_column

# With fewer rows, pandas takes from a RangeIndex, and keeps that class if the rows are evenly spaced.
_SHARED_INDEXES_ROWS_MIN = 10_000


def indexes_of(rows: KeptRows) -> Any:
    return np.ndarray(len(rows), "i8", rows.take([], None)[0][0])


@cache
def _shared_polars_types() -> set[type]:
    """Returns the types that polars exchanges with Arrow as they are."""
    import polars as pl

    ints = {pl.Int8, pl.Int16, pl.Int32, pl.Int64, pl.UInt8, pl.UInt16, pl.UInt32, pl.UInt64}
    return {*ints, pl.Float32, pl.Float64, pl.Boolean, pl.String, pl.Date, pl.Datetime, pl.Duration}


def take_polars(frame: Any, rows: KeptRows) -> Any:
    import polars as pl

    def taken(table: Any) -> Any:
        if mask := rows.mask():
            return table.filter(pl.Series(table_of(mask).column(0).chunk(0)))
        return table[pl.Series(indexes_of(rows)).cast(pl.get_index_type())]

    types = _shared_polars_types()
    others = [index for index, dtype in enumerate(frame.dtypes) if type(dtype) not in types]
    # The other columns are taken on one thread.
    if not len(rows) or 4 * len(others) > frame.width or max(frame.n_chunks("all")) > 1:
        return taken(frame)
    shared = frame.clone() if others else frame
    rest = [shared.drop_in_place(frame.to_series(index).name) for index in others]
    if (stream := rows.take_batch(shared)) is None:
        return taken(frame)
    result = polars_frame(stream, shared.columns)
    for index, series in zip(others, rest, strict=True):
        result.insert_column(index, taken(series))
    return result


def take_pandas(frame: Any, rows: KeptRows) -> Any:
    import pandas as pd

    take, index = _JointTake(rows), frame.index
    arrays = [take.add(array) for array in block_arrays(frame)]
    is_plain = type(index) is pd.Index or (type(index) is pd.DatetimeIndex and index.freq is None)
    labels = take.add(index.values if type(index) is pd.Index else index.array) if is_plain else None
    take.run()
    if labels:
        index = pd.Index(labels(), index.dtype, name=index.name, copy=False)
    elif isinstance(index, pd.RangeIndex) and len(rows) >= _SHARED_INDEXES_ROWS_MIN:
        is_default = (index.start, index.step) == (0, 1)
        numbers = take.indexes if is_default else take.indexes * index.step + index.start
        index = index_of(numbers, index.name)
    else:
        index = index.take(take.indexes)
    return like(frame, with_block_arrays(frame, [array() for array in arrays], index))


class _JointTake:
    """Takes rows from many arrays in one call of the extension."""

    def __init__(self, rows: KeptRows) -> None:
        self._rows = rows
        # The inputs, which `run` replaces by their kept rows.
        self._blocks: list[Any] = []
        self._texts: list[Any] = []

    def add(self, array: Any) -> Callable[[], Any]:
        """Returns a function that gives the kept rows (the last axis) of a NumPy or pandas array after `run`."""
        import pandas as pd

        dtype, blocks, texts = array.dtype, len(self._blocks), len(self._texts)
        if type(array) is np.ndarray:
            if dtype.kind in "biufmM" and array.strides[-1] == dtype.itemsize <= 8 and array.flags.aligned:
                numbers = array.view("i8") if dtype.kind in "mM" else array
                self._blocks.append([numbers] if array.ndim == 1 else [numbers[own] for own in range(len(array))])
                return lambda: np.ndarray((*array.shape[:-1], len(self._rows)), dtype, self._blocks[blocks])
            if array.flags.c_contiguous:
                return lambda: array.take(self.indexes, axis=-1)
            # `take` would first copy all of a strided array.
            return lambda: (array.T.take(self.indexes, axis=0) if array.flags.f_contiguous else array.T[self.indexes]).T
        if isinstance(dtype, pd.StringDtype) and dtype.storage == "pyarrow":
            chunks = array.__arrow_array__()
            self._texts.append(chunks if chunks.num_chunks == 1 or self._rows.ascend else chunks.combine_chunks())
            return lambda: with_chunks(array, self._texts[texts])
        if type(array) is pd.arrays.ArrowExtensionArray:
            return lambda: type(array)(take_column(array.__arrow_array__(), self.indexes))
        if type(array) in (pd.Categorical, pd.arrays.DatetimeArray, pd.arrays.TimedeltaArray):
            stored = self.add(array._ndarray)
            return lambda: array._from_backing_data(stored())
        if type(array) in (pd.arrays.IntegerArray, pd.arrays.FloatingArray, pd.arrays.BooleanArray):
            values, mask = self.add(array._data), self.add(array._mask)
            return lambda: type(array)(values(), mask())
        return lambda: array.take(self.indexes) if array.ndim == 1 else array.take(self.indexes, axis=1)

    def run(self) -> None:
        texts = pa.Table.from_arrays(self._texts, [""] * len(self._texts)) if self._texts else None
        self._blocks, stream = self._rows.take(self._blocks, texts)
        self._texts = table_of(stream).columns if self._texts else []
        self.indexes: Any = np.ndarray(len(self._rows), "i8", self._blocks.pop())
