"""The calls of functions.txt in DuckDB or polars, on one thread, over the columns that benches/functions.rs has.

usage: functions.py PEER; prints a line for each call: nanoseconds a row, or nothing where the peer has no such function
"""
import os
import sys
import time
from pathlib import Path

os.environ["POLARS_MAX_THREADS"] = "1"
import duckdb

ROWS = 500_000
connection = duckdb.connect(config={"threads": 1})
connection.execute(f"""CREATE TABLE numbers AS SELECT (i + 1) / 100004 AS x, 1.5 + i / 1000 AS y, i, 1 + i % 12 AS k,
    if(i % 10 = 0, NULL, i::double) AS n, date '1970-01-01' + (i // 5)::int AS d, make_timestamp(i * 17000000123) AS t,
    (i / 100)::decimal(38, 2) AS m FROM (SELECT range * range * 7919 % 100003 AS i FROM range({ROWS}))""")
if sys.argv[1] == "duckdb":
    # The least of them is the cheapest use of all values that the optimiser does not see through.
    connection.execute("SET disabled_optimizers = 'statistics_propagation'")
    place, run = 1, lambda call: connection.execute(f"SELECT min({call}) FROM numbers").fetchall()
else:
    import polars as pl
    frame = connection.table("numbers").pl().rechunk()
    names = {"pl": pl} | {name: pl.col(name) for name in frame.columns}
    place, run = 2, lambda call: frame.select(eval(call, names))


def seconds(call):
    start = time.perf_counter()
    run(call)
    return time.perf_counter() - start


for line in Path(__file__).with_suffix(".txt").read_text().splitlines():
    call = line.split(";")[place].strip()
    print(min(seconds(call) for _ in range(3)) / ROWS * 1e9 if call else "")
