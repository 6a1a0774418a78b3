"""Jobs on the orders of `variations.py` with nested columns, in the encodings of version 2, and in many files."""

from datetime import date
from itertools import pairwise
from pathlib import Path

import duckdb
import pyarrow.parquet as pq
from jobs import Job, Polars, Source

FILES = 200


def write_tables(data: Path, orders: Path) -> None:
    columns = "id, {'city': city, 'shop': shop} as seller, {'weight': weight, 'units': units, 'placed': placed} as item"
    duckdb.sql(f"copy (select {columns}, [region, email] as tags from '{orders}') to '{data}/nested.parquet'")
    duckdb.sql(f"copy (from '{orders}') to '{data}/v2.parquet' (parquet_version v2)")
    table = pq.read_table(orders)
    (data / "days").mkdir()
    for number, (start, end) in enumerate(pairwise(len(table) * part // FILES for part in range(FILES + 1))):
        pq.write_table(table[start:end], data / f"days/{number:03}.parquet")


def layouts(data: Path, pl: Polars) -> list[Job]:
    c = pl.col
    nested, v2, days = (Source(data / name, pl) for name in ["nested.parquet", "v2.parquet", "days"])
    weight = c.item.struct["weight"]
    return [
        Job(
            "groups of struct fields",
            nested.path,
            ["--by", "seller.city", "--reduce", "mean(item.weight)"],
            f"select seller.city, mean(item.weight) from {nested.sql} group by 1 order by 1",
            nested.frame.group_by(c.seller.struct["city"]).agg(weight.mean()).sort("city", nulls_last=True),
            "seller.city,item.weight",
        ),
        Job(
            "a range of a struct field",
            nested.path,
            ["--where", 'item.placed >= "2024-09-01"', "--by", "seller.city", "--reduce", "mean(item.weight)"],
            f"select seller.city, mean(item.weight) from {nested.sql} where item.placed >= '2024-09-01' "
            "group by 1 order by 1",
            nested.frame.filter(c.item.struct["placed"] >= date(2024, 9, 1))
            .group_by(c.seller.struct["city"])
            .agg(weight.mean())
            .sort("city", nulls_last=True),
            "seller.city,item.weight,item.placed",
        ),
        Job(
            "a few rows with structs and lists",
            nested.path,
            ["--where", "item.weight < 0.0001"],
            f"from {nested.sql} where item.weight < 0.0001",
            nested.frame.filter(weight < 0.0001),
            "item.weight",
        ).to_parquet("select id, seller.city, item.units, tags[2] from {} order by id"),
        v2.groups("delta and split encodings", "region", "sum(weight),max(id)", [c.weight.sum(), c.id.max()]),
        Job(
            "a prefix of delta-length strings",
            v2.path,
            ["--where", 'like(email, "AB%")', "--by", "region", "--reduce", "count"],
            f"select region, count(*) from {v2.sql} where email like 'AB%' group by 1 order by 1",
            v2.frame.filter(c.email.str.starts_with("AB")).group_by("region").len().sort("region"),
            "email,region",
        ),
        Job(
            f"top 20 rows of {FILES} files",
            days.path,
            ["--sort", "weight:desc", "--limit", "20"],
            f"from {days.sql} order by weight desc limit 20",
            days.frame.sort("weight", descending=True).head(20),
            "weight",
        ),
        Job(
            f"two string keys in {FILES} files",
            days.path,
            ["--by", "city,region", "--reduce", "sum(weight)"],
            f"select city, region, sum(weight) from {days.sql} group by all order by all",
            days.frame.group_by("city", "region").agg(c.weight.sum()).sort("city", "region", nulls_last=True),
            "city,region,weight",
        ),
    ]
