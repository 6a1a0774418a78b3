"""Jobs on taxi trips in monthly files, with zstd, nulls, timestamps and URLs."""

from datetime import datetime
from itertools import pairwise
from pathlib import Path

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
from jobs import Job, Polars, Source, sorted_shape

MONTH_ROWS = 500_000
# The types of integers and timestamps depend on the writer.
ROW_HASH = 'hash(epoch_us(start), epoch_us(stop), "user", zone::bigint, people, miles, fare, tip, pay, url)'


def month_of_trips(month: int, rows: int, rng: np.random.Generator) -> pa.Table:
    def with_nulls(values: object, share: float) -> pa.Array:
        return pa.array(values, mask=rng.random(rows) < share)

    start = np.datetime64(f"2024-{month:02}-01", "s") + np.sort(rng.integers(0, 28 * 86400, rows))
    miles = rng.lognormal(0.7, 0.8, rows).round(2)
    site = pa.array(rng.zipf(1.4, rows) % 5000).cast("string")
    page = pa.array(rng.integers(0, 10**6, rows)).cast("string")
    columns = {
        "start": start.astype("datetime64[us]"),
        "stop": (start + (miles * 200 + 60).astype(int)).astype("datetime64[us]"),
        "user": rng.zipf(1.1, rows) % 800_000 * 7919 + 10**11,
        "zone": rng.integers(1, 266, rows).astype("int32"),
        "people": with_nulls(rng.integers(1, 7, rows), 0.05),
        "miles": miles,
        "fare": (3 + miles * 2.9 + rng.random(rows)).round(2),
        "tip": with_nulls((rng.random(rows) * 8).round(2), 0.2),
        "pay": pc.take(
            ["card", "cash", "app", "none"], with_nulls(rng.choice(4, rows, p=[0.6, 0.25, 0.1, 0.05]), 0.02)
        ),
        "url": pc.binary_join_element_wise("https://www.site", site, ".example/p/", page, "?ref=home", ""),
    }
    return pa.table(columns)


def write_part(table: pa.Table, path: Path, group_rows: int = 131_072) -> None:
    path.parent.mkdir(exist_ok=True)
    pq.write_table(table, path, compression="zstd", row_group_size=group_rows)


def write_trips(data: Path, scale: int) -> None:
    rng = np.random.default_rng(7)
    for month in range(1, 13):
        write_part(month_of_trips(month, scale * MONTH_ROWS, rng), data / f"months/{month:02}.parquet")
    duckdb.sql(f"copy (from '{data}/months/*.parquet') to '{data}/all.parquet' (compression zstd)")
    for name in ["some.csv", "some.ndjson"]:
        duckdb.sql(f"copy (from '{data}/months/0[1-4].parquet') to '{data / name}'")


def write_files(data: Path, months: Path) -> None:
    """Writes the twelve months again: as one file, as 1,000 files, and as one file with their row groups."""
    table = pq.read_table(months)
    write_part(table, data / "one.parquet")
    write_part(table, data / "small-groups.parquet", len(table) // 1000)
    for number, (start, end) in enumerate(pairwise(len(table) * part // 1000 for part in range(1001))):
        write_part(table[start:end], data / f"thousand/{number:03}.parquet")


def tips(name: str, path: Path, pl: Polars) -> Job:
    return Source(path, pl).groups(name, "pay", "mean(tip),sum(fare)", [pl.col.tip.mean(), pl.col.fare.sum()])


def with_total(name: str, path: Path, pl: Polars) -> Job:
    table = Source(path, pl)
    sql = f"select *, fare + tip as total from {table.sql}"
    frame = table.frame.with_columns(total=pl.col.fare + pl.col.tip)
    return Job(name, path, ["--set", "total=fare + tip"], sql, frame).to_parquet(sorted_shape("total", ROW_HASH))


def files(data: Path, months: Path, pl: Polars) -> list[Job]:
    tables = {
        "one file": data / "one.parquet",
        "12 files": months,
        "1,000 files": data / "thousand",
        "one file with 1,000 row groups": data / "small-groups.parquet",
    }
    extended = [with_total(f"a new column, {name}", tables[name], pl) for name in ["one file", "12 files"]]
    return [*(tips(name, path, pl) for name, path in tables.items()), *extended]


def trips(data: Path, pl: Polars) -> list[Job]:
    c, text = pl.col, data / "some.csv"
    months, whole = Source(data / "months", pl), Source(data / "all.parquet", pl)
    week = 'start >= timestamp("2024-06-03T00:00:00") && start < timestamp("2024-06-10T00:00:00")'
    return [
        tips("groups, 12 files", months.path, pl),
        tips("groups, one file", whole.path, pl),
        tips("groups, CSV", text, pl),
        tips("groups, JSON lines", data / "some.ndjson", pl),
        Job(
            "one week",
            months.path,
            ["--where", week, "--by", "zone", "--reduce", "sum(fare)"],
            f"select zone, sum(fare) from {months.sql} "
            "where start >= '2024-06-03' and start < '2024-06-10' group by 1 order by 1",
            months.frame.filter(c.start.is_between(datetime(2024, 6, 3), datetime(2024, 6, 10), closed="left"))
            .group_by("zone")
            .agg(c.fare.sum())
            .sort("zone"),
            "start,zone,fare",
            files="06.parquet",
        ),
        months.groups("distinct users", "zone", "distinct(user)", [c.user.n_unique()], 'count(distinct "user")'),
        months.groups("medians", "zone", "median(fare)", [c.fare.median()]),
        Job(
            "ten longest trips",
            months.path,
            ["--select", "miles,fare", "--sort", "miles:desc,fare", "--limit", "10"],
            f"select miles, fare from {months.sql} order by 1 desc, 2 limit 10",
            months.frame.select("miles", "fare").sort("miles", "fare", descending=[True, False]).head(10),
            "miles,fare",
        ),
        Job(
            "sort, to Parquet",
            months.path,
            ["--sort", "fare"],
            f"from {months.sql} order by fare",
            months.frame.sort("fare", maintain_order=True),
        ).to_parquet(sorted_shape("fare", ROW_HASH)),
        Job(
            "running sum, to Parquet",
            whole.path,
            ["--set", "run=cumsum(fare, zone)", "--select", "zone,run"],
            "select zone, sum(fare) over (partition by zone order by file_row_number) as run "
            f"from read_parquet({whole.sql}, file_row_number = true)",
            whole.frame.select("zone", run=c.fare.cum_sum().over("zone")),
            "zone,fare",
        ).to_parquet("select zone, count(*), sum(run), max(run) from {} group by 1 order by 1"),
        Job("CSV to Parquet", text, [], f"from '{text}'", pl.scan_csv(text, try_parse_dates=True)).to_parquet(
            sorted_shape("epoch_us(start)", ROW_HASH)
        ),
    ]
