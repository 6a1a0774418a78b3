"""Jobs on the orders of `variations.py` whose keys, aggregates or output are text."""

from pathlib import Path

from jobs import Job, Polars, Source


def texts(data: Path, pl: Polars) -> list[Job]:
    c, orders = pl.col, Source(data / "duckdb.parquet", pl)
    return [
        orders.groups("least and greatest text", "customer", "min(email),max(city)", [c.email.min(), c.city.max()]),
        orders.groups("a group for each address", "email", "sum(shop)", [c.shop.sum()]),
        Job(
            "formatted months as keys",
            orders.path,
            ["--by", 'date_format(placed, "%Y-%m"),region', "--reduce", "sum(price)"],
            f"select strftime(placed, '%Y-%m'), region, sum(price) from {orders.sql} group by all order by all",
            orders.frame.group_by(c.placed.dt.strftime("%Y-%m"), "region").agg(c.price.sum()).sort("placed", "region"),
            "placed,region,price",
        ),
        Job(
            "distinct pairs of texts",
            orders.path,
            ["--select", "region,city", "--unique"],
            f"select distinct region, city from {orders.sql}",
            orders.frame.select("region", "city").unique(),
            "region,city",
        ).to_parquet("from {} order by all"),
        Job(
            "the latest row of each city",
            orders.path,
            ["--unique", "city", "--order-by", "id:desc", "--select", "id,city,price"],
            f"select distinct on (city) id, city, price from {orders.sql} order by id desc",
            orders.frame.filter(c.id == c.id.max().over("city")).select("id", "city", "price"),
            "id,city,price",
        ).to_parquet("from {} order by id"),
        Job("Parquet to CSV", orders.path, [], f"from {orders.sql}", orders.frame),
    ]
