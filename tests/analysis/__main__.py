"""Runs each case in Quipu and in DuckDB, over one table with nulls and ties, and compares the rows in their order."""

import argparse
import json
import math
import os
import shlex
import sys
from datetime import date, timedelta
from decimal import Decimal
from pathlib import Path
from random import Random

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq

from tests.metamorphic.commands import Command
from tests.metamorphic.running import Trial, product

AGGREGATES = {
    "sum(qty)": "coalesce(sum(qty), 0)",
    "sum(amount)": "coalesce(sum(amount), 0)",
    "mean(price)": "avg(price)",
    "count(qty)": "count(qty)",
    "count(*)": "count(*)",
    "min(day)": "min(day)",
    "max(item)": "max(item)",
    "stddev(price)": "stddev(price)",
    "variance(qty)": "variance(qty)",
    "median(price)": "median(price)",
    "quantile(qty, 0.9)": "quantile_cont(qty, 0.9)",
    "distinct(price)": "count(DISTINCT price)",
    "first(price)": "arg_min(price, id)",
    "last(item)": "arg_max(item, id)",
    "corr(price, qty)": "corr(price, qty)",
}
BY_DAY = "PARTITION BY region ORDER BY day, id"

# The options of `quipu map` and the same query in SQL. `id` ascends, so it breaks ties as the input order does.
CASES = {
    "having": (
        "--by region,item --reduce 'total=sum(qty)' --having 'mean(price) > 50 && total > 0' "
        "--sort total:desc --limit 9",
        "SELECT region, item, sum(qty) AS total FROM t GROUP BY ALL HAVING avg(price) > 50 AND total > 0 "
        "ORDER BY total DESC, region, item LIMIT 9",
    ),
    "share of a group": (
        "--set 'percent=100.0 * qty / over(sum(qty), region)'",
        "SELECT *, 100.0 * qty / sum(qty) OVER (PARTITION BY region) AS percent FROM t ORDER BY id",
    ),
    "running total": (
        "--set 'total=cumsum(qty, region)' --set 'u=lead(price, 2, region)' --set 'v=cumsum(amount)' --order-by day",
        f"SELECT *, sum(qty) OVER ({BY_DAY}) AS total, lead(price, 2) OVER ({BY_DAY}) AS u, "
        "sum(amount) OVER (ORDER BY day, id) AS v FROM t ORDER BY day, id",
    ),
    "top rows of a group": (
        "--where 'row_number(region) <= 3' --order-by price:desc,item",
        "FROM t QUALIFY row_number() OVER (PARTITION BY region ORDER BY price DESC, item, id) <= 3 "
        "ORDER BY price DESC, item, id",
    ),
    "latest row of a key": (
        "--where 'qty > 2' --unique region,item --order-by day:desc --sort id",
        "FROM t WHERE qty > 2 QUALIFY row_number() OVER (PARTITION BY region, item ORDER BY day DESC, id) = 1 "
        "ORDER BY id",
    ),
    "distinct rows": (
        "--drop id,day,price,amount --unique",
        "SELECT region, item, qty FROM t GROUP BY ALL ORDER BY min(id)",
    ),
    "totals of distinct rows": (
        "--unique price --set 'a=qty - max(qty)' --set 'b=over(count(*), region)' --select id,a,b",
        "SELECT id, qty - max(qty) OVER () AS a, count(*) OVER (PARTITION BY region) AS b "
        "FROM (FROM t QUALIFY row_number() OVER (PARTITION BY price ORDER BY id) = 1) ORDER BY id",
    ),
    "rank": (
        "--set 'a=rank(price:desc, region)' --set 'b=dense_rank(item)' --set 'c=rank((qty * 2):desc, region, item)'",
        "SELECT *, rank() OVER (PARTITION BY region ORDER BY price DESC) AS a, dense_rank() OVER (ORDER BY item) AS b, "
        "rank() OVER (PARTITION BY region, item ORDER BY qty DESC) AS c FROM t ORDER BY id",
    ),
    "drop and rename": (
        "--drop day,amount --rename 'qty=pieces sold' --rename region=item,item=region",
        'SELECT id, region AS item, item AS region, qty AS "pieces sold", price FROM t ORDER BY id',
    ),
    "fill forward": (
        "--set 'price=fill_forward(price, region)' --order-by day --sort id",
        f"SELECT * REPLACE (last_value(price IGNORE NULLS) OVER ({BY_DAY}) AS price) FROM t ORDER BY id",
    ),
    "aggregates of a group": (
        " ".join(f"--set 'a{number:02}=over({call}, region)'" for number, call in enumerate(AGGREGATES)),
        "SELECT t.*, g.* EXCLUDE (region) FROM t JOIN (SELECT region, "
        + ", ".join(f"{sql} AS a{number:02}" for number, sql in enumerate(AGGREGATES.values()))
        + " FROM t GROUP BY region) g ON t.region IS NOT DISTINCT FROM g.region ORDER BY id",
    ),
    "first value in order": (
        "--set 'a=over(first(price), region)' --order-by day --sort id --select id,a",
        f"SELECT id, first_value(price IGNORE NULLS) OVER ({BY_DAY} ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED "
        "FOLLOWING) AS a FROM t ORDER BY id",
    ),
    "named keys": (
        "--by 'm=month(day),big=qty == 7' --reduce 'n=count(*)' --sort 'sum(qty) * 2:desc'",
        "SELECT month(day) AS m, qty = 7 AS big, count(*) AS n FROM t GROUP BY ALL "
        "ORDER BY coalesce(sum(qty), 0) DESC, m, big",
    ),
    "sort by a formula": (
        "--select id,item --sort 'region:desc,price * qty'",
        "SELECT id, item FROM t ORDER BY region DESC, price * qty, id",
    ),
}
DESCRIBED = ["qty", "price", "amount"]


def table(rows: int) -> pa.Table:
    rng = Random(1)
    cells = {
        "region": lambda: rng.choices(["north", "south", "a name that is longer than a prefix"], [8, 2, 1])[0],
        "item": lambda: f"an item of the catalogue, number {rng.randrange(12)}",
        "day": lambda: date(2025, 1, 1) + timedelta(days=rng.randrange(400)),
        "qty": lambda: rng.randint(-2, 12),
        "price": lambda: rng.randint(-8, 2 * rows) * 50 / rows,
        "amount": lambda: Decimal(rng.randint(-500, 99_999)).scaleb(-2),
    }
    columns = {name: [None if rng.random() < 0.1 else cell() for _ in range(rows)] for name, cell in cells.items()}
    return pa.table({"id": range(rows)} | columns)


def is_close(ours: object, theirs: object) -> bool:
    if isinstance(ours, float) and theirs is not None:
        return math.isclose(ours, float(theirs), rel_tol=1e-9)
    return ours == theirs


def difference(ours: pa.Table, theirs: pa.Table) -> str | None:
    if (ours.column_names, len(ours)) != (theirs.column_names, len(theirs)) or not len(ours):
        return f"{len(ours)} rows of {ours.column_names} in place of {len(theirs)} of {theirs.column_names}"
    for name in ours.column_names:
        for number, pair in enumerate(zip(ours[name].to_pylist(), theirs[name].to_pylist(), strict=True), 1):
            if not is_close(*pair):
                return f"row {number}: {name} is {pair[0]!r} in place of {pair[1]!r}"
    return None


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=9_000)
    parser.add_argument("--cluster", action="store_true", help="run the jobs on a master and a worker")
    arguments = parser.parse_args()
    rows, stored = table(arguments.rows), pa.BufferOutputStream()
    pq.write_table(rows, stored, row_group_size=4_096)
    files, database = {"t.parquet": stored.getvalue().to_pybytes()}, duckdb.connect()
    database.register("t", rows)
    failures = {}
    with product(Path(os.environ["QUIPU_BIN"])) as running:
        trial = Trial(running)
        for name, (options, sql) in CASES.items():
            command = Command(["map", "t.parquet", *shlex.split(options), "--strict", "-O", "arrow"], files)
            outcome = trial.execute(command, arguments.cluster)
            if outcome.exit:
                failures[name] = outcome.stderr
                continue
            failures[name] = difference(pa.ipc.open_file(outcome.files["-"]).read_all(), pa.table(database.sql(sql)))
        columns = json.loads(trial.execute(Command(["describe", "t.parquet", "-O", "json"], files)).stdout)["columns"]
    for column in (column for column in columns if column["name"] in DESCRIBED):
        name = column["name"]
        quartiles = [
            f"quantile_cont({name}::DOUBLE, {number / 4}) AS {key}"
            for number, key in enumerate(["q1", "median", "q3"], 1)
        ]
        distinct = [] if column["distinct_estimated"] else [f'count(DISTINCT {name}) AS "distinct"']
        theirs = pa.table(database.sql(f"SELECT {', '.join([f'avg({name}) AS mean', *quartiles, *distinct])} FROM t"))
        failures[f"describe {name}"] = difference(pa.table({key: [column[key]] for key in theirs.column_names}), theirs)
    reports = [f"{name}: {failure}" for name, failure in failures.items() if failure]
    print(*reports, f"{len(failures)} comparisons with DuckDB, {len(reports)} failed", sep="\n", file=sys.stderr)
    return int(bool(reports))


sys.exit(main())
