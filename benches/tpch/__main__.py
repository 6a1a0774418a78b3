"""Table jobs beside DuckDB and polars.

    pip install duckdb numpy polars pyarrow tpchgen-cli
    python3 benches/tpch tpch        twelve jobs on TPC-H data
    python3 benches/tpch h2o         the group-by questions of h2o.ai's db-benchmark, on 10^7 rows
    python3 benches/tpch filters     filtered rows and a conditional sum, on the same data as tpch
    python3 benches/tpch floats      a sum and one more column, on 4 million rows of floats
    python3 benches/tpch trips       eleven jobs on 6 million trips in monthly files, with nulls and timestamps
    python3 benches/tpch files       two jobs on those trips in 1, 12 and 1,000 files
    python3 benches/tpch variations  fourteen jobs on 4 million orders, with other writers, codecs and keys
    python3 benches/tpch texts       six jobs on those orders whose keys, aggregates or output are text
    python3 benches/tpch keys        six jobs on the trips and the orders with many groups in random order
    python3 benches/tpch windows     ten jobs on the orders with window functions
    python3 benches/tpch lookups     six jobs on the orders with a lookup
    python3 benches/tpch dialects    one job on CSV with NA for nulls, no header or gzip, and on a JSON array
    python3 benches/tpch wide        five jobs on wide decimals, unsigned ints and INT96 timestamps
    python3 benches/tpch layouts     seven jobs on the orders with nested columns, other encodings, and in 200 files
    python3 benches/tpch columns     seven jobs on tables of 200 and 300 columns
    python3 benches/tpch exports     seven conversions of a million orders to CSV and JSON lines
    python3 benches/tpch cleaning    nine functions that parse, format or split the strings of 2 million orders

All three read the same file and write the result to a file, groups in key order. The results are compared. Quipu's
time includes its start; the peers run in this process. Each time is the best of several turns.
"""

import argparse
import filecmp
import importlib
import math
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import cleaning
import columns
import dialects
import exports
import jobs
import keys
import layouts
import lookups
import pyarrow.parquet as pq
import texts
import trips
import variations
import wide
import windows
from floor import floor_seconds

ROOT = Path(__file__).resolve().parents[2]
# The peers add floats in an order that depends on their threads.
TOLERANCE = 1e-9


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    suites = ["tpch", "filters", "h2o", "floats", "trips", "files"]
    suites += ["variations", "texts", "keys", "windows", "lookups", "dialects", "wide", "layouts", "columns"]
    suites += ["exports", "cleaning"]
    parser.add_argument("suite", choices=suites)
    parser.add_argument("only", nargs="*", help="names of jobs")
    parser.add_argument("--quipu", type=Path, default=ROOT / "target/dist/quipu")
    parser.add_argument(
        "--same-as", type=Path, help="another quipu, which must give the same CSV bytes and Parquet values"
    )
    parser.add_argument("--alone", action="store_true", help="run no peers")
    parser.add_argument("--data", type=Path, default=ROOT / "target/bench-data", help="keeps the generated tables")
    parser.add_argument("--out", type=Path, help="the directory for results, such as /dev/shm [default: --data]")
    parser.add_argument("--sync", action="store_true", help="time each result until it is on the disk, as Quipu's is")
    parser.add_argument("--scale", type=int, default=1, help="multiplies the rows, except in h2o and floats")
    parser.add_argument("--threads", type=int, default=2)
    parser.add_argument("--turns", type=int, default=3)
    return parser.parse_args()


args = parse_arguments()
os.environ["POLARS_MAX_THREADS"] = str(args.threads)
duckdb, polars = importlib.import_module("duckdb"), importlib.import_module("polars")


def generated(name: str, write: Callable[[Path], None]) -> Path:
    """Returns a directory of tables, which `write` fills on first use."""
    data: Path = args.data / f"{name}-{args.scale}"
    if not data.exists():
        with tempfile.TemporaryDirectory(dir=args.data) as unfinished:
            write(Path(unfinished))
            Path(unfinished).rename(data)
    return data


def trip_tables() -> Path:
    return generated("trips", lambda data: trips.write_trips(data, args.scale))


def order_tables() -> Path:
    return generated("orders", lambda data: variations.write_orders(data, args.scale, polars))


def suite() -> list[jobs.Job]:
    args.data.mkdir(parents=True, exist_ok=True)
    if args.suite in {"tpch", "filters"}:
        data = args.data / f"tpch-{args.scale}"
        every = (jobs.tpch if args.suite == "tpch" else jobs.filters)(data, polars)
    elif args.suite == "trips":
        every = trips.trips(trip_tables(), polars)
    elif args.suite == "files":
        months = trip_tables() / "months"
        every = trips.files(generated("layouts", lambda data: trips.write_files(data, months)), months, polars)
    elif args.suite in {"variations", "texts"}:
        every = (texts.texts if args.suite == "texts" else variations.variations)(order_tables(), polars)
    elif args.suite == "keys":
        every = keys.keys(trip_tables() / "months", order_tables() / "duckdb.parquet", polars)
    elif args.suite == "windows":
        every = windows.windows(order_tables() / "duckdb.parquet", polars)
    elif args.suite == "lookups":
        orders = order_tables() / "duckdb.parquet"
        every = lookups.lookups(generated("lookups", lambda data: lookups.write_tables(data, orders)), orders, polars)
    elif args.suite == "dialects":
        orders = order_tables() / "duckdb.parquet"
        data = generated("converted", lambda data: dialects.write_tables(data, orders))
        every = dialects.dialects(data, orders, polars)
    elif args.suite == "wide":
        orders = order_tables() / "duckdb.parquet"
        every = wide.wide(generated("wide", lambda data: wide.write_table(data, orders)), polars)
    elif args.suite == "layouts":
        orders = order_tables() / "duckdb.parquet"
        every = layouts.layouts(generated("nested-layouts", lambda data: layouts.write_tables(data, orders)), polars)
    elif args.suite == "columns":
        every = columns.columns(generated("columns", lambda data: columns.write_tables(data, polars)), polars)
    elif args.suite == "exports":
        orders = order_tables() / "duckdb.parquet"
        every = exports.exports(generated("exports", lambda data: exports.write_tables(data, orders)), polars)
    elif args.suite == "cleaning":
        orders = order_tables() / "duckdb.parquet"
        every = cleaning.cleaning(generated("cleaning", lambda data: cleaning.write_table(data, orders)), polars)
    else:
        table = args.data / f"{args.suite}.parquet"
        if not table.exists():
            query = jobs.h2o_table(10_000_000) if args.suite == "h2o" else jobs.floats_table(4_000_000)
            duckdb.sql(f"copy ({query}) to '{table}'")
        every = (jobs.h2o if args.suite == "h2o" else jobs.floats)(table, polars)
    if unknown := set(args.only) - {job.name for job in every}:
        sys.exit(f"no job {min(unknown)!r}; there are {', '.join(repr(job.name) for job in every)}")
    chosen = [job for job in every if job.name in args.only or not args.only]
    for path in {path for job in chosen for path in [job.table, *job.others] if not path.exists()}:
        generator = Path(sys.executable).with_name("tpchgen-cli")
        options = ["-s", str(args.scale), "--tables", path.stem, "--output-dir", str(path.parent)]
        subprocess.run([generator if generator.exists() else generator.name, path.suffix[1:], *options], check=True)
    return chosen


def timed(work: Callable[[], object], out: Path) -> float:
    out.unlink(missing_ok=True)
    begun = time.perf_counter()
    work()
    if args.sync:
        with out.open("rb") as file:
            os.fsync(file.fileno())
    return time.perf_counter() - begun


def quipu_command(binary: Path, job: jobs.Job, out: Path) -> list[str]:
    return [str(binary), "map", str(job.table), *job.arguments, "-o", str(out), "-q", "--slots", str(args.threads)]


def run_quipu(job: jobs.Job, out: Path) -> float:
    return timed(lambda: subprocess.run(quipu_command(args.quipu, job, out), check=True), out)


def peak_megabytes(job: jobs.Job, out: Path) -> float:
    """A child inherits the peak of its parent, so a small Python process starts Quipu."""
    measure = "import os, subprocess, sys; print(os.wait4(subprocess.Popen(sys.argv[1:]).pid, 0)[2].ru_maxrss)"
    command = [sys.executable, "-S", "-c", measure, *quipu_command(args.quipu, job, out)]
    return int(subprocess.check_output(command)) * 1024 / 1e6


def run_duckdb(job: jobs.Job, out: Path) -> float:
    # A new connection has no cached pages.
    with duckdb.connect(config={"threads": args.threads}) as connection:
        connection.sql("set enable_progress_bar to false")
        return timed(lambda: connection.sql(f"copy ({job.sql}) to '{out}'"), out)


def run_polars(job: jobs.Job, out: Path) -> float:
    if job.output == "parquet":
        return timed(lambda: job.frame.sink_parquet(out, compression="snappy"), out)
    sink = job.frame.sink_ndjson if job.output == "ndjson" else job.frame.sink_csv
    return timed(lambda: sink(out), out)


def differing_rows(own: str, peer: str) -> int:
    """Counts the rows in which two queries differ."""
    types = duckdb.sql(peer).types
    names = [f"c{place}" for place in range(len(types))]

    def same(name: str, kind: object) -> str:
        if str(kind) in {"VARCHAR", "BOOLEAN", "DATE"} or str(kind).endswith("]") or str(kind).startswith("STRUCT"):
            return f"a.{name}::varchar is not distinct from b.{name}::varchar"
        close = f"abs(a.{name}::double - b.{name}::double) <= {TOLERANCE} * abs(b.{name}::double) + 1e-15"
        return f"({close} or a.{name} is null and b.{name} is null)"

    both = f"({own}) a({', '.join(names)}) positional join ({peer}) b({', '.join(names)})"
    equal = " and ".join(map(same, names, types))
    return int(duckdb.sql(f"select count(*) from {both} where ({equal}) is not true").fetchall()[0][0])


def is_identical(own: Path, other: Path) -> bool:
    """Compares the bytes of CSV files, and the types, values and row order of Parquet files."""
    if filecmp.cmp(own, other, shallow=False):
        return True
    if own.suffix != ".parquet":
        return False
    a, b = pq.ParquetFile(own), pq.ParquetFile(other)
    return a.schema_arrow == b.schema_arrow and all(a.read([name]) == b.read([name]) for name in a.schema_arrow.names)


def compare(job: jobs.Job, own: Path, peers: list[Path]) -> None:
    def source(path: Path) -> str:
        return f"read_csv('{path}', header = true)" if job.output == "csv" else f"'{path}'"

    if peers:
        duckdb.sql(f"create or replace table own as {job.own_shape.format(source(own))}")
    for peer in peers:
        if rows := differing_rows("from own", job.peer_shape.format(source(peer))):
            sys.exit(f"{job.name}: {rows} rows differ from those of {peer.stem}")
    if args.same_as:
        other = own.with_stem("other")
        if subprocess.run(quipu_command(args.same_as, job, other), check=False).returncode != 0:
            print(f"{job.name}: {args.same_as} does not run it", file=sys.stderr)
        elif not is_identical(own, other):
            sys.exit(f"{job.name}: the result differs from that of {args.same_as}")


def main() -> None:
    duckdb.sql("set enable_progress_bar to false")
    runners = {"quipu": run_quipu} | ({} if args.alone else {"duckdb": run_duckdb, "polars": run_polars})
    peers, chosen, ratios = [] if args.alone else ["DuckDB", "polars", "ratio"], suite(), []
    header = ["job", "Quipu", *peers, "floor", "Quipu's memory"]
    print(f"| {' | '.join(header)} |\n{'|---' * len(header)}|")
    for job in chosen:
        with tempfile.TemporaryDirectory(dir=args.out or args.data) as directory:
            outs = {name: Path(directory, f"{name}.{job.output}") for name in runners}
            turns = [[run(job, outs[name]) for name, run in runners.items()] for _ in range(args.turns)]
            own, *others = map(min, zip(*turns, strict=True))
            compare(job, outs["quipu"], list(outs.values())[1:])
            memory = peak_megabytes(job, outs["quipu"])
        cells = [f"{seconds:.3f} s" for seconds in [own, *others]]
        if others:
            ratios.append(min(others) / own)
            cells.append(f"{ratios[-1]:.2f}")
        parts = job.table.glob(job.files) if job.table.is_dir() else [job.table]
        files = [*((part, job.columns) for part in parts), *job.others.items()]
        floor = min(sum(floor_seconds(*file) for file in files) for _ in range(args.turns)) / args.threads
        print(f"| {job.name} | {' | '.join(cells)} | {floor:.3f} s | {math.ceil(memory)} MB |", flush=True)
    if ratios:
        print(f"\nThe geometric mean of the ratios is {statistics.geometric_mean(ratios):.2f}.")


main()
