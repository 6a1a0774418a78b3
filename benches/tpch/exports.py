"""Jobs that convert the orders of `variations.py` to CSV or JSON lines."""

from pathlib import Path

import duckdb
from jobs import Job, Polars, Source

ROWS = 1_000_000


def write_tables(data: Path, orders: Path) -> None:
    more = "placed + to_microseconds(customer) as seen, weight::float as load, units > 9 as bulk"
    rows = f"select *, {more} from '{orders}' limit {ROWS}"
    for suffix in ["parquet", "csv", "ndjson"]:
        duckdb.sql(f"copy ({rows}) to '{data}/orders.{suffix}'")
    nested = "id, {'city': city, 'shop': shop} as seller, [region, email] as tags"
    duckdb.sql(f"copy (select {nested} from ({rows})) to '{data}/nested.parquet'")


def exports(data: Path, pl: Polars) -> list[Job]:
    def export(name: str, file: str, columns: str, output: str) -> Job:
        table = Source(data / file, pl)
        sql, frame = f"select {columns} from {table.sql}", table.frame.select(columns.split(","))
        # The programs write different numbers of digits for the same times and 32-bit floats.
        times = "select * replace (epoch_us(seen::timestamp)::varchar as seen, load::float as load) from {}"
        shape = times if "seen" in columns else "from {}"
        return Job(name, table.path, ["--select", columns], sql, frame, columns, {}, output, shape, shape)

    mixed = "id,placed,city,units,weight,email,bulk"
    return [
        export("numbers to CSV", "orders.parquet", "id,customer,units,rebate,weight,price", "csv"),
        export("texts to CSV", "orders.parquet", "region,city,email", "csv"),
        export("times, flags and 32-bit floats to CSV", "orders.parquet", "placed,seen,load,bulk", "csv"),
        export("Parquet to JSON lines", "orders.parquet", mixed, "ndjson"),
        export("nested columns to JSON lines", "nested.parquet", "id,seller,tags", "ndjson"),
        export("CSV to JSON lines", "orders.csv", mixed, "ndjson"),
        export("JSON lines to CSV", "orders.ndjson", mixed, "csv"),
    ]
