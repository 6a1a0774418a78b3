"""The sum of a product of two columns of Parquet in DuckDB or polars; prints the best seconds of three.

usage: parquet_sums.py write plain|dictionary|snappy GROUP_ROWS FILE, then parquet_sums.py duckdb|polars THREADS FILE
"""
import os
import sys
import timeit

what, how, path = sys.argv[1], sys.argv[2], sys.argv[-1]
if what == "write":
    import numpy as np
    import pyarrow as pa
    import pyarrow.parquet as pq
    random, distinct = np.random.default_rng(1), 1000 if how == "dictionary" else 10**7
    table = pa.table({name: random.integers(distinct, size=20_000_000) / 100 for name in "xy"})
    codec = "snappy" if how == "snappy" else "none"
    run = lambda: pq.write_table(table, path, row_group_size=int(sys.argv[3]), use_dictionary=how == "dictionary", compression=codec)
elif what == "duckdb":
    import duckdb
    # Like the others, it reads the file each time.
    connection = duckdb.connect(config={"threads": int(how), "enable_external_file_cache": False})
    run = lambda: connection.execute(f"SELECT sum(x * y) FROM '{path}'").fetchall()
else:
    os.environ["POLARS_MAX_THREADS"] = how
    import polars as pl
    run = lambda: pl.scan_parquet(path).select((pl.col("x") * pl.col("y")).sum()).collect(engine="streaming")
print(min(timeit.repeat(run, number=1, repeat=1 if what == "write" else 3)))
