"""Formulas over a Spark DataFrame."""

from collections.abc import Iterable, Iterator
from typing import Any

import pyarrow as pa
from pyspark.sql import DataFrame
from pyspark.sql.pandas.types import from_arrow_schema, to_arrow_schema

from ._errors import InputError
from ._partitions import PartitionedJob

# Spark sends 10,000 rows at a time, which is too few to pay for starting a job.
_TABLE_BYTES = 64 << 20


def _tables(batches: Iterable[pa.RecordBatch]) -> Iterator[pa.Table]:
    pending, size = [], 0
    for batch in batches:
        pending.append(batch)
        size += batch.nbytes
        if size >= _TABLE_BYTES:
            yield pa.Table.from_batches(pending)
            pending, size = [], 0
    if pending:
        yield pa.Table.from_batches(pending)


def map(frame: Any, formula: str = "", **options: Any) -> Any:
    """Like `quipu.map`. Returns a lazy DataFrame; `reduce` without `by` runs immediately and returns `Aggregates`."""
    if not isinstance(frame, DataFrame):
        raise InputError(f"the table must be a Spark DataFrame, not {type(frame).__name__}")
    job = PartitionedJob(to_arrow_schema(frame.schema, timezone="UTC").empty_table(), formula, options)
    step = job.partial_table if job.reduces else job.rows

    def apply(batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        for table in _tables(batches):
            yield from step(table).to_batches()

    def merge(batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        yield from job.merge(partial for batch in batches for partial in batch["partial"].to_pylist()).to_batches()

    if not job.has_rows:
        return job.merge(row.partial for row in frame.mapInArrow(apply, "partial binary").collect())
    schema = from_arrow_schema(job.empty_result.schema, prefer_timestamp_ntz=True)
    if not job.reduces:
        return frame.mapInArrow(apply, schema)
    return frame.mapInArrow(apply, "partial binary").repartition(1).mapInArrow(merge, schema)
