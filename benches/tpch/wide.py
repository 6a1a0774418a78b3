"""Jobs on Parquet values that a signed 64-bit int may not hold. The rows are the orders of `variations.py`."""

from datetime import datetime
from pathlib import Path

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
from jobs import ONE_ROW, Job, Polars, Source


def write_table(data: Path, orders: Path) -> None:
    columns = "placed + to_seconds(id % 86400) as placed, customer::ubigint as customer, shop, region, units"
    columns += ", weight::decimal(38, 18) as weight, price::decimal(38, 4) as price, rebate::decimal(20, 2) as rebate"
    table = pa.table(duckdb.sql(f"select {columns} from '{orders}'").arrow())
    pq.write_table(table, data / "wide.parquet", use_deprecated_int96_timestamps=True, store_schema=False)


def wide(data: Path, pl: Polars) -> list[Job]:
    c, orders = pl.col, Source(data / "wide.parquet", pl)
    return [
        orders.groups("decimals of 38 digits", "region", "sum(price),max(rebate)", [c.price.sum(), c.rebate.max()]),
        orders.groups("decimals with 18 places", "region", "sum(weight)", [c.weight.sum()]),
        orders.groups("unsigned ints", "shop", "max(customer)", [c.customer.max()]),
        Job(
            "a filter on INT96 timestamps",
            orders.path,
            ["--where", 'placed >= timestamp("2023-06-03T00:00:00")', "--reduce", "sum(shop)"],
            f"select sum(shop) from {orders.sql} where placed >= '2023-06-03'",
            orders.frame.filter(c.placed >= datetime(2023, 6, 3)).select(c.shop.cast(pl.Int64).sum()),
            "placed,shop",
            own_shape=ONE_ROW,
        ),
        Job(
            "top rows by a decimal",
            orders.path,
            ["--drop", "placed", "--sort", "weight:desc", "--limit", "100"],
            f"select * exclude (placed) from {orders.sql} order by weight desc limit 100",
            orders.frame.drop("placed").sort("weight", descending=True).head(100),
            "weight",
        ),
    ]
