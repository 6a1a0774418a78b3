"""Formulas over a Ray Dataset."""

from typing import Any

import pyarrow as pa
import ray.data

from ._errors import InputError
from ._partitions import PartitionedJob


def _job(dataset: Any, formula: str, options: dict[str, Any]) -> tuple[pa.Schema, PartitionedJob]:
    if not isinstance(dataset, ray.data.Dataset):
        raise InputError(f"the table must be a Ray Dataset, not {type(dataset).__name__}")
    types = getattr(dataset.schema(), "base_schema", None)
    if not isinstance(types, pa.Schema):
        raise InputError(
            'the Dataset has no Arrow schema; convert it with map_batches(lambda t: t, batch_format="pyarrow")'
        )
    return types, PartitionedJob(types.empty_table(), formula, options)


def schema(dataset: Any, formula: str = "", **options: Any) -> pa.Schema:
    """Returns the schema of the rows or groups of `map`, without running it."""
    _, job = _job(dataset, formula, options)
    if not job.has_rows:
        raise InputError("reduce without by gives a dict, which has no schema")
    return job.empty_result.schema


def map(dataset: Any, formula: str = "", **options: Any) -> Any:
    """Like `quipu.map`. Returns a lazy Dataset; `reduce` without `by` runs immediately and returns `Aggregates`."""
    types, job = _job(dataset, formula, options)
    blocks = {"batch_format": "pyarrow", "batch_size": None, "zero_copy_batch": True}
    step = job.partial_table if job.reduces else job.rows
    mapped = dataset.map_batches(lambda block: step(block.cast(types)), **blocks)
    if not job.reduces:
        return mapped
    if not job.has_rows:
        return job.merge(row["partial"] for row in mapped.iter_rows())
    return mapped.repartition(1).map_batches(lambda block: job.merge(block["partial"].to_pylist()), **blocks)
