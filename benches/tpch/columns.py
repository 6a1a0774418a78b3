"""Jobs that output whole rows of tables with hundreds of columns."""

from pathlib import Path

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from jobs import Job, Polars, Source, sorted_shape

ROWS = 200_000


def write_tables(data: Path, pl: Polars) -> None:
    rng = np.random.default_rng(1)
    keys = {"id": np.arange(ROWS), "score": rng.random(ROWS)}
    # The pages of polars hold 100,000 rows of each column, which is many shards.
    pl.DataFrame(keys | {f"c{n}": rng.random(ROWS).round(3) for n in range(300)}).write_parquet(data / "floats.parquet")
    duckdb.sql(f"copy (from '{data}/floats.parquet') to '{data}/duckdb.parquet'")
    words = np.array([f"answer {n}" for n in range(12)])
    texts = {f"t{n}": words[rng.integers(0, len(words), ROWS)] for n in range(100)}
    ints = {f"c{n}": pa.array(rng.integers(0, 100, ROWS, np.int8), mask=rng.random(ROWS) < 0.3) for n in range(100)}
    pq.write_table(pa.table(keys | texts | ints), data / "survey.parquet")


def columns(data: Path, pl: Polars) -> list[Job]:
    floats, by_duckdb, survey = (Source(data / f"{name}.parquet", pl) for name in ["floats", "duckdb", "survey"])

    def few(name: str, table: Source) -> Job:
        sql, frame = f"from {table.sql} where score < 0.01", table.frame.filter(pl.col.score < 0.01)
        return Job(name, table.path, ["--where", "score < 0.01"], sql, frame).to_parquet("from {} order by id")

    def top(name: str, table: Source) -> Job:
        sql, frame = f"from {table.sql} order by score limit 10", table.frame.sort("score").head(10)
        return Job(name, table.path, ["--sort", "score", "--limit", "10"], sql, frame)

    def every(name: str, table: Source) -> Job:
        job = Job(name, table.path, ["--sort", "score"], f"from {table.sql} order by score", table.frame.sort("score"))
        return job.to_parquet(sorted_shape("score", "hash(id, c0, c99)"))

    return [
        few("1 % of the rows of 300 floats", floats),
        few("the same, written by DuckDB", by_duckdb),
        top("top 10 rows of 300 floats", floats),
        every("a sort of 300 floats", floats),
        few("1 % of the rows of a survey", survey),
        top("top 10 rows of a survey", survey),
        every("a sort of a survey", survey),
    ]
