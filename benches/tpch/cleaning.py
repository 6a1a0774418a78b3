"""Jobs that parse, format or split strings with hardly any repeats. The rows are some orders of `variations.py`."""

from pathlib import Path

import duckdb
from jobs import ONE_ROW, Job, Polars, Source

ROWS = 2_000_000
LOG_TIME = "%d/%b/%Y:%H:%M:%S"


def write_table(data: Path, orders: Path) -> None:
    columns = {
        "seen": "placed + to_seconds(customer % 86400)",
        "iso": "strftime(seen, '%Y-%m-%dT%H:%M:%S')",
        "logged": f"strftime(seen, '{LOG_TIME}')",
        "amount": "format('${:,.2f}', weight * 1000)",
        "code": "if(units = 1, 'n/a', id::varchar)",
        "document": "to_json({'email': email, 'item': {'id': id, 'units': units}})::varchar",
    }
    listed = ", ".join(f"{value} as {name}" for name, value in columns.items())
    duckdb.sql(f"copy (select email, {listed} from '{orders}' limit {ROWS}) to '{data}/strings.parquet'")


def cleaning(data: Path, pl: Polars) -> list[Job]:
    c, table = pl.col, Source(data / "strings.parquet", pl)

    def greatest(name: str, column: str, formula: str, in_sql: str, in_polars: Polars) -> Job:
        arguments, sql = ["--set", f"v={formula}", "--reduce", "max(v)"], f"select max({in_sql}) from {table.sql}"
        return Job(name, table.path, arguments, sql, table.frame.select(in_polars.max()), column, own_shape=ONE_ROW)

    amount = c.amount.str.strip_prefix("$").str.replace_all(",", "", literal=True).cast(float)
    item = c.document.str.json_path_match("$.item.id").cast(int)
    logged, iso = c.logged.str.to_datetime(LOG_TIME).dt.epoch("s"), c.iso.str.to_datetime().dt.epoch("s")
    return [
        greatest("amounts of money", "amount", "number(amount)", "replace(amount[2:], ',', '')::double", amount),
        greatest(
            "ints among other text",
            "code",
            "try(int(code), 0)",
            "coalesce(try_cast(code as bigint), 0)",
            c.code.cast(int, strict=False).fill_null(0),
        ),
        greatest("ISO 8601 times", "iso", "unix_time(timestamp(iso))", "epoch(iso::timestamp)", iso),
        greatest(
            "times in a pattern",
            "logged",
            f'unix_time(timestamp_parse(logged, "{LOG_TIME}"))',
            f"epoch(strptime(logged, '{LOG_TIME}'))",
            logged,
        ),
        greatest(
            "formatted times",
            "seen",
            f'date_format(seen, "{LOG_TIME}")',
            f"strftime(seen, '{LOG_TIME}')",
            c.seen.dt.strftime(LOG_TIME),
        ),
        greatest(
            "padding", "code", 'str::pad_left(code, 9, "x")', "lpad(code, 9, 'x')", c.code.str.pad_start(9, "x")
        ),
        greatest("lowercase", "email", "str::to_lowercase(email)", "lower(email)", c.email.str.to_lowercase()),
        greatest(
            "the number of parts",
            "email",
            'len(str::split(email, "."))',
            "len(string_split(email, '.'))",
            c.email.str.split(".").list.len(),
        ),
        greatest("a value in JSON", "document", 'json(document, "item.id")', "(document->>'$.item.id')::bigint", item),
    ]
