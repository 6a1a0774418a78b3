"""Reads and builds pandas tables through their blocks. Each public method costs as much as a small job."""

from functools import lru_cache
from typing import Any

import numpy as np
import pyarrow as pa

# The last labels that were converted, which are immutable, and their strings, which keep their hashes.
_LAST_LABELS: list[tuple[object, list[str]]] = [(None, [])]


def column_array(frame: Any, number: int) -> Any:
    """Returns the NumPy or pandas array of a column, for reading."""
    return frame._get_column_array(number)


def block_arrays(frame: Any) -> list[Any]:
    """Returns arrays whose last axis has the rows, for reading. Each has one column, or several of one dtype."""
    return [block.values for block in frame._mgr.blocks]


def with_block_arrays(model: Any, arrays: list[Any], index: Any) -> Any:
    """Makes a DataFrame with the columns of `model`. `arrays` are like its `block_arrays`, and have no other user."""
    blocks = [block.make_block_same_class(array) for block, array in zip(model._mgr.blocks, arrays, strict=True)]
    return _frame_of_blocks(blocks, index, model.columns.view())


def with_chunks(model: Any, chunks: pa.Array | pa.ChunkedArray) -> Any:
    """Makes an array of large strings with the dtype of `model`, which pyarrow stores."""
    convert = getattr(model, "_from_pyarrow_array", None) or model.dtype.__from_arrow__
    return convert(chunks)


def label_list(frame: Any) -> tuple[list[Any], bool]:
    """Returns the labels of the columns, and whether all are strings."""
    texts = getattr(frame.columns._values, "_pa_array", None)
    last, names = _LAST_LABELS[0]
    if texts is None or (texts is not last and (texts.null_count or not pa.types.is_large_string(texts.type))):
        labels = list(frame.columns.tolist())
        return labels, set(map(type, labels)) == {str}
    if texts is not last:
        names = texts.to_pylist()
        _LAST_LABELS[0] = texts, names
    return names.copy(), True


def like(model: Any, frame: Any) -> Any:
    """Gives a new DataFrame the subclass, the metadata and the `attrs` of `model`."""
    return (frame if type(frame) is type(model) else model._constructor(frame)).__finalize__(model)


def text_dtype() -> Any:
    """Returns the dtype that pandas infers for strings."""
    import pandas as pd

    dtype = pd.api.types.pandas_dtype(str)
    return dtype if isinstance(dtype, pd.StringDtype) else np.dtype(object)


def text_array(column: pa.ChunkedArray, dtype: Any) -> Any:
    """Converts strings to an array of a `StringDtype`."""
    if dtype.storage != "pyarrow" or column.num_chunks != 1 or not len(column):
        return dtype.__from_arrow__(column)
    # pyarrow's cast takes longer to start than NumPy's takes for thousands of strings.
    array = column.chunk(0)
    valid, offsets, data = array.buffers()
    offsets = pa.py_buffer(np.frombuffer(offsets, "i4", array.offset + len(array) + 1).astype("i8"))
    large = pa.Array.from_buffers(pa.large_string(), len(array), [valid, offsets, data], -1, array.offset)
    return with_chunks(_label_array((), dtype), large)


def range_index(rows: int) -> Any:
    import pandas as pd

    private: Any = pd
    return private.RangeIndex._simple_new(range(rows))


def index_of(values: Any, title: object) -> Any:
    """Makes an Index of an array of numbers or strings."""
    import pandas as pd

    private: Any = pd
    return private.Index._simple_new(values, title)


def labels_of(names: list[str], dtype: Any, title: object = None) -> Any:
    return index_of(_label_array(tuple(names), dtype).copy(), title)


@lru_cache(maxsize=32)
def _label_array(names: tuple[str, ...], dtype: Any) -> Any:
    import pandas as pd

    return pd.array(names, dtype) if isinstance(dtype, pd.StringDtype) else np.array(names, object)


def frame_of_arrays(arrays: list[Any], index: Any, labels: Any, first: Any = None) -> Any:
    """Makes a DataFrame that shares the columns of `first`, and then has `arrays`, which have no other user."""
    import pandas as pd

    private: Any = pd
    internals = private.core.internals
    blocks = [] if first is None else [block.copy(deep=False) for block in first._mgr.blocks]
    for position, array in enumerate(arrays, len(labels) - len(arrays)):
        placement = private._libs.internals.BlockPlacement(position)
        blocks.append(internals.blocks.new_block_2d(internals.blocks.ensure_block_shape(array, 2), placement))
    return _frame_of_blocks(blocks, index, labels)


def _frame_of_blocks(blocks: list[Any], index: Any, labels: Any) -> Any:
    import pandas as pd

    private: Any = pd
    manager = private.core.internals.BlockManager(tuple(blocks), [labels, index], verify_integrity=False)
    return private.DataFrame._from_mgr(manager, manager.axes)


def insert(frame: Any, position: int, label: object, array: Any) -> None:
    """Inserts an array that has no other user, without copying it or hashing all labels."""
    frame._mgr.insert(position, label, array)
