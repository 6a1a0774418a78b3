"""Jobs on orders from several writers. They check that optimisations are general. Do not tune on them."""

from decimal import Decimal
from pathlib import Path

import duckdb
import pyarrow.parquet as pq
from jobs import Job, Polars, Source, sorted_shape

ROWS = 4_000_000


def orders_table(rows: int) -> str:
    def uniform(salt: int) -> str:
        return f"(hash(hash(i + {salt * rows})) / 2^64)"

    def drawn(salt: int, count: int, skew: int = 1) -> str:
        return f"floor({uniform(salt)} ^ {skew} * {count})::int"

    columns = {
        "id": "i",
        "placed": f"date '2022-01-01' + (i * 1000 // {rows})::int",
        "customer": f"{drawn(1, 200_000)}::bigint * 104729",
        "shop": drawn(2, 2000, skew=4),
        "region": f"'r' || {drawn(3, 8)}",
        "city": f"if({uniform(4)} < 0.3, null, 'City of ' || hex(hash({drawn(5, 900, skew=2)}) >> 36))",
        "units": f"if({uniform(6)} < 0.5, null, 1 + {drawn(7, 20)})",
        "rebate": f"if({uniform(8)} < 0.9, null, {drawn(9, 300)} / 10)",
        "weight": f"{uniform(10)} * 40",
        "price": f"({drawn(11, 100_000, skew=2)} / 100)::decimal(12, 2)",
        "email": f"hex({drawn(12, 2**30)}) || '@mail' || {drawn(13, 300, skew=3)} || '.example'",
    }
    return f"select {', '.join(f'{value} as {name}' for name, value in columns.items())} from range({rows}) rows(i)"


def write_orders(data: Path, scale: int, pl: Polars) -> None:
    first, rows = data / "duckdb.parquet", scale * ROWS
    duckdb.sql(f"copy ({orders_table(rows)}) to '{first}'")
    duckdb.sql(f"copy (from '{first}') to '{data}/regions' (format parquet, partition_by region, compression lz4)")
    duckdb.sql(
        f"copy (from '{first}' where id < {rows // 4}) to '{data}/quoted.csv' (force_quote *, new_line '\\r\\n')"
    )
    pl.scan_parquet(first).sink_parquet(data / "polars.parquet")
    table = pq.read_table(first)
    pq.write_table(table, data / "v2.parquet", compression="zstd", data_page_version="2.0", row_group_size=20_000)
    pq.write_table(table, data / "indexed.parquet", compression="none", write_page_index=True, row_group_size=rows)
    pq.write_table(table[: rows // 4], data / "gzip.parquet", compression="gzip", compression_level=1)


def variations(data: Path, pl: Polars) -> list[Job]:
    names = ["duckdb", "polars", "v2", "indexed", "gzip"]
    by_duckdb, by_polars, v2, indexed, gzip = (Source(data / f"{name}.parquet", pl) for name in names)
    c, regions, quoted = pl.col, Source(data / "regions", pl), Source(data / "quoted.csv", pl)
    host, row_hash = "@([a-z0-9]+)[.]", "hash(id, placed, customer, shop, region, city, units, rebate, weight, price)"
    return [
        by_polars.groups("many nulls", "city", "mean(units),max(rebate)", [c.units.mean(), c.rebate.max()]),
        v2.groups("small row groups, v2 pages", "shop", "sum(weight),count(units)", [c.weight.sum(), c.units.count()]),
        gzip.groups("sorted keys, gzip", "placed", "min(weight),mean(units)", [c.weight.min(), c.units.mean()]),
        quoted.groups("quoted CSV with CRLF", "region", "sum(price),max(shop)", [c.price.sum(), c.shop.max()]),
        Job(
            "a range, with page indexes",
            indexed.path,
            ["--where", "id >= 1500000 && id < 1520000", "--select", "id,city,price"],
            f"select id, city, price from {indexed.sql} where id >= 1500000 and id < 1520000",
            indexed.frame.filter(c.id >= 1_500_000, c.id < 1_520_000).select("id", "city", "price"),
            "id",
        ),
        Job(
            "two of eight partitions, LZ4",
            regions.path,
            ["--where", 'region >= "r6"', "--by", "region,shop", "--reduce", "mean(weight)"],
            f"select region, shop, mean(weight) from {regions.sql} where region >= 'r6' group by all order by all",
            regions.frame.filter(c.region >= "r6")
            .group_by("region", "shop")
            .agg(c.weight.mean())
            .sort("region", "shop"),
            "shop,weight",
            files="region=r[67]/*",
        ),
        Job(
            "decimals",
            v2.path,
            ["--where", "price > 250.50", "--by", "region", "--reduce", "sum(price * units),min(price)"],
            f"select region, sum(price * units), min(price) from {v2.sql} where price > 250.50 group by 1 order by 1",
            v2.frame.filter(c.price > Decimal("250.50"))
            .group_by("region")
            .agg(total=(c.price * c.units).sum(), least=c.price.min())
            .sort("region"),
            "region,price,units",
        ),
        by_duckdb.groups("200,000 groups", "customer", "mean(weight),min(shop)", [c.weight.mean(), c.shop.min()]),
        indexed.groups(
            "distinct texts", "region", "distinct(city)", [c.city.drop_nulls().n_unique()], "count(distinct city)"
        ),
        Job(
            "the 20 largest groups",
            by_polars.path,
            ["--by", "customer", "--reduce", "total=sum(weight)", "--sort", "total:desc", "--limit", "20"],
            f"select customer, sum(weight) from {by_polars.sql} group by 1 order by 2 desc limit 20",
            by_polars.frame.group_by("customer").agg(c.weight.sum()).sort("weight", descending=True).head(20),
            "customer,weight",
        ),
        Job(
            "a pattern with a capture",
            by_duckdb.path,
            ["--by", f'regex_extract(email, "{host}", 1)', "--reduce", "count"],
            f"select regexp_extract(email, '{host}', 1), count(*) from {by_duckdb.sql} group by 1 order by 1",
            by_duckdb.frame.group_by(c.email.str.extract(host)).len().sort("email"),
            "email",
        ),
        Job(
            "top rows, all columns",
            by_duckdb.path,
            ["--sort", "weight:desc", "--limit", "100"],
            f"from {by_duckdb.sql} order by weight desc limit 100",
            by_duckdb.frame.sort("weight", descending=True).head(100),
            "weight",
        ),
        Job(
            "lag, to Parquet",
            by_polars.path,
            ["--set", "earlier=lag(weight, 1, shop)", "--select", "id,earlier"],
            f"select id, lag(weight) over (partition by shop order by id) as earlier from {by_polars.sql}",
            by_polars.frame.select("id", earlier=c.weight.shift().over("shop")),
            "id,shop,weight",
        ).to_parquet("select count(*), sum(hash(id, earlier))::varchar from {}"),
        Job(
            "sort by text, to Parquet",
            gzip.path,
            ["--sort", "email"],
            f"from {gzip.sql} order by email",
            gzip.frame.sort("email", maintain_order=True),
        ).to_parquet(sorted_shape("email", row_hash)),
    ]
