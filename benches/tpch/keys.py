"""Jobs with hundreds of thousands of groups in random order, on the tables of `trips.py` and `variations.py`."""

from pathlib import Path

from jobs import Job, Polars, Source


def keys(months: Path, order_file: Path, pl: Polars) -> list[Job]:
    c, trips, orders = pl.col, Source(months, pl), Source(order_file, pl)
    return [
        Job(
            "the ten largest of skewed groups",
            months,
            ["--by", "user", "--reduce", "total=sum(fare)", "--sort", "total:desc", "--limit", "10"],
            f"select user, sum(fare) from {trips.sql} group by 1 order by 2 desc limit 10",
            trips.frame.group_by("user").agg(c.fare.sum()).sort("fare", descending=True).head(10),
            "user,fare",
        ),
        Job(
            "frequent pairs of keys",
            months,
            ["--by", "user,zone", "--reduce", "n=count", "--having", "n > 100"],
            f"select user, zone, count(*) as n from {trips.sql} group by all having n > 100 order by all",
            trips.frame.group_by("user", "zone").len().filter(c.len > 100).sort("user", "zone"),
            "user,zone",
        ),
        trips.groups("standard deviations", "user", "stddev(fare)", [c.fare.std()]),
        orders.groups("medians", "customer", "median(weight)", [c.weight.median()]),
        trips.groups("distinct values", "user", "distinct(zone)", [c.zone.n_unique()], "count(distinct zone)"),
        orders.groups(
            "six aggregates",
            "customer",
            "mean(weight),stddev(weight),min(weight),max(weight),sum(price),mean(shop)",
            [
                *(getattr(c.weight, name)().alias(name) for name in ["mean", "std", "min", "max"]),
                c.price.sum(),
                c.shop.mean(),
            ],
        ),
    ]
