"""Takes rows from Arrow data of any type, including the types for which pyarrow has no kernel."""

import json
from functools import lru_cache
from itertools import pairwise
from typing import Any

import numpy as np
import pyarrow as pa

_PLAIN_TYPES = {pa.string_view().id: pa.large_string(), pa.binary_view().id: pa.large_binary()}
_UNSUPPORTED = (pa.ArrowNotImplementedError, pa.ArrowInvalid, pa.ArrowCapacityError)


def take_arrow(table: pa.Table, indexes: Any) -> pa.Table:
    schema, metadata = table.schema, table.schema.metadata
    if metadata and b"pandas" in metadata and (edited := _without_range_index(metadata[b"pandas"])):
        schema = schema.with_metadata(metadata | {b"pandas": edited})
    return pa.table([take_column(column, indexes) for column in table.columns], schema=schema)


@lru_cache(maxsize=8)
def _without_range_index(metadata: bytes) -> str | None:
    """Removes a RangeIndex, whose labels go by position, from the metadata of pandas. Returns None if it has none."""
    try:
        parsed = json.loads(metadata)
        stored = [level for level in parsed["index_columns"] if isinstance(level, str)]
    except (ValueError, KeyError, TypeError):
        return None
    return None if stored == parsed["index_columns"] else json.dumps(parsed | {"index_columns": stored})


def take_column(column: pa.ChunkedArray, indexes: Any) -> pa.Array | pa.ChunkedArray:
    """Takes the rows at a NumPy array of indexes. The result has the type of the column."""
    if column.type.id in _PLAIN_TYPES:
        return _take_views(column, indexes)
    try:
        return column.take(indexes)
    except _UNSUPPORTED:
        if not len(indexes):
            return column[:0]
    if column.num_chunks == 1:
        return _take_array(column.chunk(0), indexes)
    try:
        whole = pa.concat_arrays(column.chunks)
    except _UNSUPPORTED:
        return _take_by_chunk(column, indexes)
    return _take_array(whole, indexes)


def _take_views(column: pa.ChunkedArray, indexes: Any) -> pa.Array:
    plain = _PLAIN_TYPES[column.type.id]
    # pyarrow 18 crashes on exporting cast views, unless one is not inline.
    long = pa.array(["x" * 13], plain)
    return pa.concat_arrays([*column.cast(plain).take(indexes).chunks, long]).cast(column.type)[:-1]


def _take_by_chunk(column: pa.ChunkedArray, indexes: Any) -> pa.ChunkedArray:
    """For chunks that cannot be concatenated. Each run of rows from one chunk becomes a chunk of the result."""
    starts = np.cumsum([0, *map(len, column.chunks)])
    owners = np.searchsorted(starts, indexes, "right") - 1
    groups = np.split((indexes - starts[owners])[owners.argsort(kind="stable")], np.bincount(owners).cumsum()[:-1])
    remaining = [_take_array(column.chunk(owner), group) for owner, group in enumerate(groups)]
    chunks = []
    for start, end in pairwise([0, *_run_ends(owners).tolist()]):
        owner = owners[start]
        chunks.append(remaining[owner].slice(0, end - start))
        remaining[owner] = remaining[owner].slice(end - start)
    return pa.chunked_array(chunks, column.type)


def _run_ends(values: Any) -> Any:
    return np.append(np.flatnonzero(np.diff(values)) + 1, len(values))


def _take_array(array: pa.Array, indexes: Any) -> pa.Array:
    """Rebuilds a nested array from the rows of its children."""
    kind = array.type
    if kind.id in _PLAIN_TYPES:
        return _take_views(pa.chunked_array([array]), indexes)
    try:
        return array.take(indexes)
    except pa.ArrowNotImplementedError:
        if not len(indexes):
            return array[:0]
    if isinstance(array, pa.ExtensionArray):
        # pyarrow 18 exports an extension of views without their data buffers, and would crash on reading them.
        array.storage.validate(full=True)
        return kind.wrap_array(_take_array(array.storage, indexes))
    if isinstance(array, pa.StructArray):
        children = [_take_array(array.field(field), indexes) for field in range(kind.num_fields)]
        # pyarrow 18 aborts if the entries of a map have a mask.
        mask = array.is_null().take(indexes) if array.null_count else None
        return pa.StructArray.from_arrays(children, fields=list(kind), mask=mask)
    if isinstance(array, pa.ListArray | pa.LargeListArray | pa.FixedSizeListArray):
        return _take_lists(array, indexes)
    if isinstance(array, pa.RunEndEncodedArray):
        runs = np.searchsorted(array.run_ends.to_numpy(), indexes + array.offset, "right")
        ends = _run_ends(runs)
        children = [pa.array(ends, kind.run_end_type), _take_array(array.values, runs[ends - 1])]
        return pa.Array.from_buffers(kind, len(indexes), [None], children=children)
    # This works for every type, but is slow, and repeats the data buffers of views for each row.
    return pa.concat_arrays([array.slice(index, 1) for index in indexes])


def _take_lists(array: pa.Array, indexes: Any) -> pa.Array:
    """Takes from lists or maps, through lists of the same shape that hold the positions of the elements."""
    kind, count = array.type, array.type.num_buffers
    is_large = pa.types.is_large_list(kind)
    shape = pa.large_list(pa.int64()) if is_large else pa.list_(pa.int64(), getattr(kind, "list_size", -1))
    positions = pa.array(np.arange(len(array.values)))
    lists = pa.Array.from_buffers(shape, len(array), array.buffers()[:count], offset=array.offset, children=[positions])
    taken = lists.take(indexes)
    elements = _take_array(array.values, taken.values.fill_null(0).to_numpy())
    return pa.Array.from_buffers(kind, len(taken), taken.buffers()[:count], children=[elements])
