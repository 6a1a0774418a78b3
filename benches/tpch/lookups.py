"""Lookups on the orders of `variations.py`, with keys that are not dense ints."""

from pathlib import Path

import duckdb
from jobs import Job, Polars, Source

# The key columns of each table, and the query for its keys.
TABLES = {
    "customers": ("customer", "select distinct customer from orders"),
    "cities": ("city", "select distinct city from orders where city is not null"),
    "addresses": ("email", "select distinct email from orders"),
    "branches": ("shop, region", "select distinct shop, region from orders"),
    "bands": ("least", "select i / 2500 as least from range(100000) rows(i)"),
    "rates": (
        "shop, since",
        "select shop, date '2022-01-01' + days::int as since from (select distinct shop from orders), "
        "range(0, 1000, 7) rows(days)",
    ),
}


def write_tables(data: Path, order_file: Path) -> None:
    for name, (keys, query) in TABLES.items():
        rows = f"select *, (hash({keys}) % 50)::int as class from ({query}) order by {keys}"
        duckdb.sql(f"copy (with orders as (from '{order_file}') {rows}) to '{data}/{name}.parquet'")


def lookups(data: Path, order_file: Path, pl: Polars) -> list[Job]:
    orders = Source(order_file, pl)

    def job(name: str, table: str, keys: str, join: str, joined: Polars) -> Job:
        path = data / f"{table}.parquet"
        arguments = [
            "--lookup",
            f"t={path}:{keys}",
            "--on-missing",
            "null",
            "--by",
            "t.class",
            "--reduce",
            "sum(weight)",
        ]
        sql = f"select class, sum(weight) from {orders.sql} o {join.format(repr(str(path)))} group by 1 order by 1"
        frame = joined.group_by("class").agg(pl.col.weight.sum()).sort("class", nulls_last=True)
        columns = {"weight", *(key.rpartition("=")[2] for key in keys.split(","))}
        return Job(name, order_file, arguments, sql, frame, ",".join(sorted(columns)), {path: ""})

    def scan(table: str) -> Polars:
        return pl.scan_parquet(data / f"{table}.parquet")

    def equal(name: str, table: str, keys: str) -> Job:
        joined = orders.frame.join(scan(table), on=keys.split(","), how="left")
        return job(name, table, keys, f"left join {{}} using ({keys})", joined)

    # polars needs both sides sorted, and the orders are sorted by their date.
    bands = orders.frame.sort("weight").join_asof(scan("bands"), left_on="weight", right_on="least")
    rates = orders.frame.join_asof(scan("rates"), left_on="placed", right_on="since", by="shop", check_sortedness=False)
    by_date = "asof left join {} t on o.shop = t.shop and since <= placed"
    return [
        equal("200,000 sparse ints", "customers", "customer"),
        equal("900 texts, with nulls", "cities", "city"),
        equal("4 million texts", "addresses", "email"),
        equal("an int and a text", "branches", "shop,region"),
        job("100,000 bands", "bands", "least<=weight", "asof left join {} on least <= weight", bands),
        job("weekly rates of each shop", "rates", "shop,since<=placed", by_date, rates),
    ]
