"""Jobs on text files that Quipu converts to a temporary copy. The rows are some orders of `variations.py`."""

from dataclasses import replace
from pathlib import Path

import duckdb
from jobs import Job, Polars, Source


def write_tables(data: Path, orders: Path) -> None:
    rows = f"from '{orders}' where id < (select count(*) // 2 from '{orders}')"
    files = {"na.csv": "(nullstr 'NA')", "bare.csv": "(header false)", "packed.csv.gz": "", "array.json": "(array)"}
    for name, options in files.items():
        duckdb.sql(f"copy ({rows}) to '{data / name}' {options}")


def dialects(data: Path, orders: Path, pl: Polars) -> list[Job]:
    c, names = pl.col, duckdb.sql(f"from '{orders}'").columns

    def groups(name: str, file: str, options: list[str], in_sql: str, frame: Polars) -> Job:
        source = Source(data / file, pl)
        reader = "read_json" if file.endswith(".json") else "read_csv"
        source.sql, source.frame = f"{reader}('{source.path}'{in_sql})", frame
        job = source.groups(name, "region", "sum(weight),mean(units)", [c.weight.sum(), c.units.mean()])
        return replace(job, arguments=[*job.arguments, *options])

    na, bare = pl.scan_csv(data / "na.csv", null_values="NA"), pl.scan_csv(data / "bare.csv", has_header=False)
    bare = bare.rename(dict(zip(bare.collect_schema().names(), names, strict=True)))
    # polars reads a JSON array only eagerly, so this defers the reading until the job is timed.
    schema = pl.scan_csv(data / "packed.csv.gz", infer_schema_length=1000).collect_schema()
    array = pl.defer(lambda: pl.read_json(data / "array.json", schema=schema), schema=schema)
    return [
        groups("nulls as NA", "na.csv", ["--null", "NA"], ", nullstr = 'NA'", na),
        groups("no header", "bare.csv", ["--names", ",".join(names)], f", header = false, names = {names}", bare),
        groups("gzip", "packed.csv.gz", [], "", pl.scan_csv(data / "packed.csv.gz")),
        groups("a JSON array", "array.json", [], "", array),
    ]
