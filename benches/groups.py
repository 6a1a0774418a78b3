#!/usr/bin/env python3
"""Groups beside DuckDB and polars (pip install duckdb polars), and the exact median.

    benches/groups.py groups    sum and mean of two expressions in 100, 10,000 and 5 million groups, by ints and by texts
    benches/groups.py median    the exact median of ten times as many generated values, with its memory
    benches/groups.py same      the SHA-256 of these, of h2o.ai's questions and of ten formulas: embedded, and on 1, 2 and 4 workers with a kill

Each reads the same Parquet file and writes its groups as CSV in the order of their keys; the start of Python is not counted,
that of Quipu is.
"""
import argparse
import hashlib
import json
import os
import pathlib
import subprocess
import tempfile
import time

parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
parser.add_argument("what", choices=["groups", "median", "same"])
parser.add_argument("only", nargs="*")
parser.add_argument("--quipu", default=pathlib.Path(__file__).resolve().parent.parent / "target/dist/quipu")
parser.add_argument("--rows", type=int, default=10_000_000)
parser.add_argument("--threads", default="2")
parser.add_argument("--turns", type=int, default=1)
args = parser.parse_args()
os.environ["POLARS_MAX_THREADS"] = args.threads


def quipu(*arguments):
    """Returns the peak of its memory in MB."""
    _, status, usage = os.wait4(subprocess.Popen([args.quipu, *arguments, "-q", "--slots", args.threads]).pid, 0)
    assert status == 0, arguments
    return usage.ru_maxrss * 1024 / 1e6


def timed(work):
    begun = time.perf_counter()
    result = work()
    return time.perf_counter() - begun, result


def drawn(salt, count):
    return f"(1 + hash(hash(i + {salt * args.rows})) % {count})::bigint"


def groups(col):
    columns = [f"{drawn(1, 2**53)} / {2**53} as a", f"1 + {drawn(2, 2**53)} / {2**53} as b"]
    questions = {}
    for count in [100, 10_000, args.rows // 2]:
        key = f"i * 2654435761 % {count}" if count > 10_000 else drawn(3, count)
        columns += [f"{key} as int{count}", f"'key' || ({key}) as text{count}"]
        for name in [f"int{count}", f"text{count}"]:
            own = [(col.a + col.b).sum(), (col.b * col.a).mean()]
            questions[name] = (name, "sum(a + b),mean(a * b)", own)
    return columns, questions


def h2o(col, polars):
    many = args.rows // 100
    columns = [f"printf('id%03d', {drawn(n, 100)}) as id{n}" for n in [1, 2]] + [f"printf('id%010d', {drawn(3, many)}) as id3"]
    counts = {"id4": 100, "id5": 100, "id6": many, "v1": 5, "v2": 15}
    columns += [f"{drawn(salt, count)} as {name}" for salt, (name, count) in enumerate(counts.items(), 4)]
    return columns + [f"{drawn(9, 10**8)} / 1e6 as v3"], {
        "q1": ("id1", "sum(v1)", [col.v1.sum()]),
        "q2": ("id1,id2", "sum(v1)", [col.v1.sum()]),
        "q3": ("id3", "sum(v1),mean(v3)", [col.v1.sum(), col.v3.mean()]),
        "q4": ("id4", "mean(v1),mean(v2),mean(v3)", [col("v1", "v2", "v3").mean()]),
        "q5": ("id6", "sum(v1),sum(v2),sum(v3)", [col("v1", "v2", "v3").sum()]),
        "q6": ("id4,id5", "median(v3),stddev(v3)", [col.v3.median(), col.v3.std().alias("sd")]),
        "q7": ("id3", "max(v1),min(v2)", [col.v1.max(), col.v2.min()]),
        "q8": ("id6", "top(2,v3)", [col.v3.top_k(2)]),
        "q9": ("id2,id4", "corr(v1,v2)", [polars.corr("v1", "v2")]),
        "q10": ("id1,id2,id3,id4,id5,id6", "sum(v3),count(v3)", [col.v3.sum(), polars.len()]),
    }


def compare(table):
    import duckdb
    import polars

    duckdb.sql(f"set threads to {args.threads}; set enable_progress_bar to false")
    columns, questions = groups(polars.col)
    duckdb.sql(f"copy (select {', '.join(columns)} from range({args.rows}) rows(i)) to '{table}'")
    for name in args.only or questions:
        by, reductions, expressions = questions[name]
        sql = f"select {by}, {reductions} from '{table}' group by {by} order by {by}"
        frame = polars.scan_parquet(table).group_by(by.split(",")).agg(expressions).sort(by.split(","))
        out = f"{table}.csv"
        runs = [
            lambda: quipu("map", table, "--reduce", reductions, "--by", by, "-o", out),
            lambda: duckdb.sql(f"copy ({sql}) to '{out}'"),
            lambda: frame.collect().write_csv(out),
        ]
        own, duck, polar = map(min, zip(*([timed(run)[0] for run in runs] for _ in range(args.turns))))
        print(f"{name:<12} {own:6.2f} s  DuckDB {duck / own:5.2f}  polars {polar / own:5.2f} times as long", flush=True)


def same(folder):
    import duckdb
    import polars

    jobs = {"median": MEDIAN}
    for table, (columns, questions) in {"groups": groups(polars.col), "h2o": h2o(polars.col, polars)}.items():
        path = f"{folder}/tables/{table}.parquet"
        duckdb.sql(f"copy (select {', '.join(columns)} from range({args.rows}) rows(i)) to '{path}'")
        jobs |= {name: ["map", path, "--shared", "--reduce", of, "--by", by] for name, (by, of, _) in questions.items()}
    ten = ",".join(f"sum(math::sqrt(a * b) * {n}.5 + a)" for n in range(10))
    jobs["ten formulas"] = ["map", f"{folder}/tables/groups.parquet", "--shared", "--reduce", ten]
    secret = pathlib.Path(folder, "secret")
    secret.touch(0o600)
    secret.write_bytes(subprocess.check_output([args.quipu, "secret", "new"]))
    os.environ.update(QUIPU_SECRET_FILE=str(secret), QUIPU_CLUSTER__SHARED_PATHS=f"{folder}/tables")
    nodes, digests = [], {name: set() for name in jobs}

    def node(*words):
        words = [args.quipu, *words, "--gossip", "127.0.0.1:0", "--log-format", "json"]
        nodes.append(subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL))
        return json.loads(nodes[-1].stdout.readline())

    def run_all(options, meanwhile=lambda: None):
        for name, job in jobs.items():
            running = subprocess.Popen([args.quipu, *job, *options, "-q", "-O", "csv", "-o", f"{folder}/out"])
            meanwhile()
            assert running.wait() == 0, name
            digests[name].add(hashlib.sha256(pathlib.Path(folder, "out").read_bytes()).hexdigest())

    def replace_a_worker():
        time.sleep(0.2)
        nodes.pop(1).kill()
        node("worker", "--seed", master["gossip"], "--slots", "1")

    run_all([])
    for workers, shard_ms in [(1, 200), (2, 20), (4, 60)]:
        os.environ["QUIPU_SCHEDULER__SHARD_TARGET_MS"] = str(shard_ms)
        try:
            master = node("master", "--http", "127.0.0.1:0", "--rpc", "127.0.0.1:0", "--data-dir", f"{folder}/data{workers}")
            for _ in range(workers):
                node("worker", "--seed", master["gossip"], "--slots", "1")
            run_all(["--cluster", master["http"]], *[replace_a_worker] * (workers == 4))
        finally:
            while nodes:
                nodes.pop().kill()
    for name, found in digests.items():
        print(f"{name:<12} {min(found) if len(found) == 1 else 'DIFFERENT'}")


MEDIAN = ["sample", "x", "-n", str(10 * args.rows), "--draw", "x=uniform(0,1)", "--seed", "1", "--reduce", "median(exact)"]
with tempfile.TemporaryDirectory() as folder:
    if args.what == "median":
        seconds, memory = timed(lambda: quipu(*MEDIAN))
        print(f"{seconds:.2f} s, {memory:.0f} MB")
    elif args.what == "same":
        os.mkdir(f"{folder}/tables")
        same(folder)
    else:
        compare(f"{folder}/table.parquet")
