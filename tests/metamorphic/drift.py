"""Tables whose files differ in their types or partitions, or whose keys differ in digits that formulas do not read."""

import io
import tempfile
from decimal import Decimal
from pathlib import Path
from random import Random
from urllib.parse import quote

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq

from .commands import Command
from .running import Trial, require

# The types that a file may have for each column. The last holds the values of all, and is that of the single file.
TYPES = {
    "n": [pa.int8(), pa.uint16(), pa.int32(), pa.int64()],
    "g": [pa.dictionary(pa.int8(), pa.string()), pa.large_string(), pa.string()],
    "m": [pa.int16(), pa.decimal128(5, 1), pa.decimal128(20, 2)],
    "at": [pa.timestamp(unit, "UTC") for unit in ("s", "ms", "us", "ns")],
    "wide": [pa.int64(), pa.decimal128(30, 1), pa.decimal256(45, 0), pa.decimal256(60, 2)],
    "big": [pa.uint8(), pa.uint32(), pa.uint64()],
}
CLOSE_KEYS = ["at", "wide", "big"]
TICKS_PER_SECOND = {"s": 1, "ms": 10**3, "us": 10**6, "ns": 10**9}
QUERIES = [
    "--where=n>1",
    '--where=g=="b"||m>=1000.1',
    "--where=second(at)>0",
    "--sort={key}:desc,g --limit=7 --select=id",
    "--order-by={key} --set=before=lag(id)",
    "--unique={key},g",
    "--by=g,n --reduce=count(*),sum(m),max(at)",
    "--by={key} --types=big=decimal --reduce=count(*)",
    # A declared float is also the type in which files with different decimals are copied, so the query copies none.
    "--types=m=float,wide=float --where=m>1 --set=x=m+wide --select=id,x",
]
COPYING_QUERIES = ["--set=next=id+1", "--set=before=lag(id,1,g) --drop=n", "--set=r=floor_div(1,id) --on-error=null"]
# Partition values that need escapes, or that look like another type.
PARTITION_KEYS = ["a/b=c", "50%", "%41", " ", "Zürich", "01", "1", "true", "2025-01-31"]
PARTITION_QUERIES = [
    "--set=missing=is_null(k) --sort=id",
    '--where=k=="" --sort=id',
    '--where=k!="a" --sort=id',
    "--where=is_null(k) --sort=id",
    '--where=k<"a"||id<9 --sort=k:desc,id',
    "--by=k --reduce=count(k),sum(id)",
    '--null-as=k="a" --where=k=="a" --sort=id',
]
# Queries over a column `e` that the kept partition lacks, and over a duration and a timestamp whose units differ.
PRUNED_QUERIES = [
    "--reduce=count(e),sum(id)",
    "--set=y=coalesce(e,1.5)*id --select=y",
    "--select=id,d",
    "--set=y=d+id --select=y",
    "--by=d --reduce=count(*)",
    "--types=t=int --set=y=t --select=y",
    "--set=y=year(t) --select=y",
]


def random_value(rng: Random, ty: pa.DataType) -> object:
    """Returns one of a few values, some of which differ only in the last digit of the type."""
    step = rng.randrange(3)
    if pa.types.is_timestamp(ty):
        return rng.choice([-60, 1_700_000_040]) * TICKS_PER_SECOND[ty.unit] + step
    if pa.types.is_decimal(ty):
        return Decimal(f"{rng.choice([0, 10 ** (ty.precision - 1)]) + step}e-{ty.scale}")
    if pa.types.is_integer(ty):
        return rng.choice([2, 2 ** (ty.bit_width - pa.types.is_signed_integer(ty)) - 1]) - step
    return "abc"[step]


def random_parts(rng: Random) -> list[pa.Table]:
    """Returns three tables. One has the widest types; each other has random types, and lacks a column."""
    parts: list[pa.Table] = []
    for is_widest in rng.sample([True, False, False], 3):
        start, rows = sum(map(len, parts)), rng.randint(1, 40)
        columns = {"id": pa.array(range(start, start + rows))}
        for name in rng.sample(list(TYPES), len(TYPES) - (not is_widest)):
            ty = TYPES[name][-1] if is_widest else rng.choice(TYPES[name])
            columns[name] = pa.array([random_value(rng, ty) if rng.random() < 0.9 else None for _ in range(rows)], ty)
        parts.append(pa.table(columns))
    return parts


def united(parts: list[pa.Table]) -> pa.Table:
    widest = {"id": pa.int64()} | {name: types[-1] for name, types in TYPES.items()}
    cast = [part.cast(pa.schema((name, widest[name]) for name in part.column_names)) for part in parts]
    return pa.concat_tables(cast, promote_options="default")


def files_of(rng: Random, parts: list[pa.Table]) -> dict[str, bytes]:
    extension, files = rng.choice(["parquet", "parquet", "arrow"]), {}
    for number, part in enumerate(parts):
        out = io.BytesIO()
        if extension == "parquet":
            pq.write_table(part, out, row_group_size=rng.choice([5, 1000]), use_dictionary=rng.random() < 0.5)
        else:
            with pa.ipc.new_file(out, part.schema) as writer:
                writer.write_table(part)
        files[f"t/{number}.{extension}"] = out.getvalue()
    return files


def run(trial: Trial, files: dict[str, bytes], query: str) -> tuple[list[str], list[str]]:
    """Returns the lines of a query's output, and its warnings."""
    outcome = trial.execute(Command(["map", "t" if len(files) > 1 else min(files), "-O", "csv", *query.split()], files))
    require(outcome.exit == 0, f"exit code {outcome.exit}: {outcome.stderr.strip()}")
    return outcome.stdout.splitlines(), outcome.warnings


def drifting_types(trial: Trial, seed: str) -> None:
    """Files whose types, column order and columns differ give the output of one file with their common types."""
    rng = Random(seed)
    parts = random_parts(rng)
    query = QUERIES[int(seed.rsplit("/", 1)[1]) % len(QUERIES)].format(key=rng.choice(CLOSE_KEYS))
    expected, _ = run(trial, files_of(rng, [united(parts)]), query)
    lines, _ = run(trial, files_of(rng, parts), query)
    require(len(lines) == len(expected), f"{len(lines)} lines in place of {len(expected)}")
    for wanted, line in zip(expected, lines, strict=True):
        require(line == wanted, f"{line} in place of {wanted}")


def copied_files(trial: Trial, seed: str) -> None:
    """Large files whose types and codecs differ give the Parquet rows of one file, and the same bytes on a cluster."""
    rng, number = Random(seed), int(seed.rsplit("/", 1)[1])
    parts = [pa.concat_tables([part] * (rng.randint(40_000, 70_000) // len(part))) for part in random_parts(rng)]
    parts = [part.combine_chunks() for part in parts]

    def parquet(table: pa.Table, codec: str) -> bytes:
        out = io.BytesIO()
        pq.write_table(table, out, row_group_size=rng.choice([33_001, 70_000]), compression=codec)
        return out.getvalue()

    def output(files: dict[str, bytes], on_cluster: bool = False) -> bytes:
        query = COPYING_QUERIES[number % len(COPYING_QUERIES)].split()
        outcome = trial.execute(Command(["map", "t", *query, "-o", "out.parquet"], files, "out.parquet"), on_cluster)
        require(outcome.exit == 0, f"exit code {outcome.exit}: {outcome.stderr.strip()}")
        return outcome.files["out.parquet"]

    files = {f"t/{index}.parquet": parquet(part, rng.choice(["snappy", "zstd"])) for index, part in enumerate(parts)}
    # Uncompressed chunks are never copied.
    copied, encoded = output(files), output({"t/all.parquet": parquet(united(parts), "none")})
    require(output(files, on_cluster=True) == copied, "a cluster writes other bytes")
    own, expected = (pq.ParquetFile(io.BytesIO(file)) for file in (copied, encoded))
    require(own.num_row_groups >= len(parts), "the row groups of the files are not kept")
    rows = expected.read()
    require(own.read().select(rows.column_names).cast(rows.schema).equals(rows), "the rows differ")


def copied_floats(trial: Trial, seed: str) -> None:
    """Floats that are copied from several files have no bounds that omit their NaN, and ints keep their bounds."""
    out, rows = io.BytesIO(), range(Random(seed).randint(17_000, 30_000))
    pq.write_table(pa.table({"id": rows, "x": [float("nan") if row == 5 else 1.0 for row in rows]}), out)
    files = {f"t/{number}.parquet": out.getvalue() for number in range(2)}
    outcome = trial.execute(Command(["map", "t", "-o", "out.parquet"], files, "out.parquet"))
    require(outcome.exit == 0, f"exit code {outcome.exit}: {outcome.stderr.strip()}")
    group = pq.read_metadata(io.BytesIO(outcome.files["out.parquet"])).row_group(1)
    has_bounds = [group.column(index).statistics.has_min_max for index in range(2)]
    require(has_bounds == [True, False], f"the columns have bounds: {has_bounds}")


def copied_intervals(trial: Trial, seed: str) -> None:
    """Intervals lose their months in all files, whether or not the other columns of a file are copied."""
    rows = "select range as id, to_months(range::int + 1) as span from range(20000)"
    with tempfile.TemporaryDirectory() as directory, duckdb.connect() as database:
        path, files = Path(directory, "rows.parquet"), {}
        for number, codec in enumerate(Random(seed).sample(["snappy", "snappy", "zstd", "gzip"], 4)):
            database.sql(f"copy ({rows}) to '{path}' (compression {codec})")
            files[f"t/{number}.parquet"] = path.read_bytes()
        outcome = trial.execute(Command(["map", "t", "-o", "out.parquet"], files, "out.parquet"))
        require(outcome.exit == 0, f"exit code {outcome.exit}: {outcome.stderr.strip()}")
        path.write_bytes(outcome.files["out.parquet"])
        require(pq.read_metadata(path).num_row_groups == len(files), "the row groups of the files are not kept")
        spans = database.sql(f"select count(distinct span) from '{path}'").fetchall()
    require(spans == [(1,)], f"there are {spans} different intervals")


def close_keys(trial: Trial, seed: str) -> None:
    """In one file and in several, --unique and --sort tell close keys apart, and --by does so or warns."""
    rng, key = Random(seed), CLOSE_KEYS[int(seed.rsplit("/", 1)[1]) % len(CLOSE_KEYS)]
    parts = random_parts(rng)
    whole = united(parts)
    values = (whole[key].cast(pa.int64()) if key == "at" else whole[key]).to_pylist()
    ordered = sorted(set(values), key=lambda value: (value is None, value))
    expected = [str(values.index(value)) for value in ordered]
    for files in (files_of(rng, [whole]), files_of(rng, parts)):
        lines, _ = run(trial, files, f"--unique={key} --sort={key} --select=id")
        require(lines[1:] == expected, f"the ids are {lines[1:]} in place of {expected}")
        lines, warnings = run(trial, files, f"--by={key} --types=big=decimal --reduce=count(*)")
        warns = any("has nanoseconds" in text or "merges different keys" in text for text in warnings)
        require(len(lines[1:]) == len(expected) or warns, "keys are merged without a warning")


def partition_values(trial: Trial, seed: str) -> None:
    """A string column in partition directories gives the output that it gives in one file."""
    rng, query = Random(seed), PARTITION_QUERIES[int(seed.rsplit("/", 1)[1]) % len(PARTITION_QUERIES)]
    keys = [rng.choice(["", None, "a", *PARTITION_KEYS]) for _ in range(60)]
    whole, files = pa.table({"id": range(len(keys)), "k": keys}), {}
    for key in dict.fromkeys(keys):
        directory = "__HIVE_DEFAULT_PARTITION__" if key is None else quote(key, safe="")
        part = pa.table({"id": [n for n, own in enumerate(keys) if own == key]})
        files |= {name.replace("t/", f"t/k={directory}/"): own for name, own in files_of(Random(seed), [part]).items()}
    expected, _ = run(trial, files_of(rng, [whole]), query)
    lines, _ = run(trial, files, query)
    require(lines == expected, f"{lines} in place of {expected}")


def pruned_schemas(trial: Trial, seed: str) -> None:
    """A filter that excludes files gives the output of one that cannot, or warns about them."""
    rng, query = Random(seed), PRUNED_QUERIES[int(seed.rsplit("/", 1)[1]) % len(PRUNED_QUERIES)]
    count, files = rng.randint(2, 5), {}
    kept = rng.randrange(count)
    other = rng.choice([p for p in range(count) if p != kept])
    for p in range(count):
        unit, ticks = "us" if p == other else "ms", rng.sample(range(1, 99), 3)
        columns = {"id": ticks, "d": pa.array(ticks, pa.duration(unit)), "t": pa.array(ticks, pa.timestamp(unit))}
        part = pa.table(columns | ({"e": [0.5] * 3} if p == other else {}))
        files |= {name.replace("t/", f"t/p={p}/"): own for name, own in files_of(Random(seed), [part]).items()}
    expected, _ = run(trial, files, f"--where=p=={kept}||id<0 {query}")
    lines, warnings = run(trial, files, f"--where=p=={kept} {query}")
    warns = any("--where excludes" in text for text in warnings)
    require((lines == expected) != warns, f"{lines} with {warnings}, in place of {expected}")


CHECKS = {
    drifting_types: 3 * len(QUERIES),
    copied_files: len(COPYING_QUERIES),
    copied_floats: 1,
    copied_intervals: 1,
    close_keys: 2 * len(CLOSE_KEYS),
    partition_values: len(PARTITION_QUERIES),
    pruned_schemas: len(PRUNED_QUERIES),
}
