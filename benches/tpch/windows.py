"""Window functions on the orders of `variations.py`: without keys, with many groups, and in another order."""

from dataclasses import replace
from pathlib import Path

from jobs import ONE_ROW, Job, Polars, Source

# Sums for ranges of rows. The peers may write the rows in any order.
RANGE_SUMS = "select id // 100000, count(*), count(value), sum(value) from {} group by 1 order by 1"


def windows(order_file: Path, pl: Polars) -> list[Job]:
    c, orders = pl.col, Source(order_file, pl)

    def column(name: str, formula: str, in_sql: str, in_polars: Polars, columns: str) -> Job:
        arguments = ["--set", f"value={formula}", "--select", "id,value"]
        sql, frame = f"select id, {in_sql} as value from {orders.sql}", orders.frame.select("id", value=in_polars)
        return Job(name, order_file, arguments, sql, frame, f"id,{columns}").to_parquet(RANGE_SUMS)

    def total(name: str, formula: str, in_sql: str, in_polars: Polars, columns: str) -> Job:
        sql = f"select max(value) from (select {in_sql} as value from {orders.sql})"
        arguments, frame = ["--set", f"v={formula}", "--reduce", "max(v)"], orders.frame.select(in_polars.max())
        return Job(name, order_file, arguments, sql, frame, columns, own_shape=ONE_ROW)

    running, last_week = "rows unbounded preceding", "rows 6 preceding"
    in_order = column(
        "running sum in another order",
        "cumsum(weight)",
        f"sum(weight) over (order by customer, id {running})",
        c.weight.cum_sum().over(order_by=["customer", "id"]),
        "weight,customer",
    )
    by_date = column(
        "running sum in the stored order",
        "cumsum(weight, region)",
        f"sum(weight) over (partition by region order by placed, id {running})",
        c.weight.cum_sum().over("region", order_by=["placed", "id"]),
        "weight,region,placed",
    )
    return [
        column("differences", "weight - lag(weight)", "weight - lag(weight) over ()", c.weight.diff(), "weight"),
        total("largest difference", "weight - lag(weight)", "weight - lag(weight) over ()", c.weight.diff(), "weight"),
        column("running sum", "cumsum(weight)", f"sum(weight) over ({running})", c.weight.cum_sum(), "weight"),
        column(
            "moving mean",
            "moving_mean(weight, 7)",
            f"avg(weight) over ({last_week})",
            c.weight.rolling_mean(7, min_samples=1),
            "weight",
        ),
        column(
            "filled nulls",
            "fill_forward(units)",
            f"last_value(units ignore nulls) over ({running})",
            c.units.forward_fill(),
            "units",
        ),
        column("rank", "rank(weight)", "rank() over (order by weight)", c.weight.rank("min"), "weight"),
        column(
            "share of its group",
            "weight / over(sum(weight), customer)",
            "weight / sum(weight) over (partition by customer)",
            c.weight / c.weight.sum().over("customer"),
            "weight,customer",
        ),
        column(
            "rank in its group",
            "rank(weight, shop)",
            "rank() over (partition by shop order by weight)",
            c.weight.rank("min").over("shop"),
            "weight,shop",
        ),
        replace(
            in_order,
            arguments=[*in_order.arguments, "--order-by", "customer"],
            frame=orders.frame.sort("customer", maintain_order=True).select("id", value=c.weight.cum_sum()),
        ),
        replace(
            by_date,
            arguments=[*by_date.arguments, "--order-by", "placed"],
            frame=orders.frame.sort("placed", maintain_order=True).select(
                "id", value=c.weight.cum_sum().over("region")
            ),
        ),
    ]
