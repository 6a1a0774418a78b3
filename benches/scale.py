"""What table jobs cost the masters of a cluster, and how they scale with workers.

    pip install tpchgen-cli
    scripts/bench scale cpu [--masters 3]    CPU time of the masters beside that of the workers and of an embedded run
    scripts/bench scale direct --baseline B  direct writes, beside those of the binary B; --url selects an object store
    scripts/bench scale speedup              2 and 16 workers with a tenth of a core each; needs root and cgroups
    scripts/bench scale groups               100 million groups: time and peak memory
    scripts/bench scale sort                 a sort of 100 million rows: time and peak memory
    scripts/bench scale windows              window functions over 100 million rows: time and peak memory
    scripts/bench scale fleet [--masters 3]  worker processes: joining, idling and a leader change; needs root

All nodes run on this machine, over loopback. Tables are read with --shared and written with --direct. With --upload
the input passes through the master, and with --download the output.
"""

import argparse
import json
import os
import resource
import shutil
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import publication

ROOT = Path(__file__).resolve().parents[1]
START_TIMEOUT_S = 120
# Below the ephemeral range, so that no other socket takes a port before its node binds it.
PORTS = iter(range(24_000, 32_000))
IS_CGROUP_V1 = Path("/sys/fs/cgroup/cpu").is_dir()

parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
parser.add_argument("suite", choices=["cpu", "direct", "speedup", "groups", "sort", "windows", "fleet"])
parser.add_argument("--quipu", type=Path, default=ROOT / "target/dist/quipu")
parser.add_argument("--baseline", type=Path, help="the binary that direct compares with")
parser.add_argument("--url", help="a prefix in the store of scripts/with-store, to which direct writes")
parser.add_argument("--overwrite", action="store_true", help="with --url, each job replaces the previous dataset")
parser.add_argument("--floor", action="store_true", help="with --url, also time the store alone, against the baseline")
parser.add_argument("--job", action="append", help="direct runs only this job; repeatable")
parser.add_argument("--data", type=Path, default=ROOT / "target/bench-data", help="keeps the generated tables")
parser.add_argument("--scale", type=int, default=1, help="the scale factor of TPC-H")
parser.add_argument("--masters", type=int, choices=[1, 3], default=1)
parser.add_argument("--turns", type=int, default=5)
parser.add_argument("--further", action="store_true", help="cpu also runs a sum over many files, a sort and a window")
parser.add_argument("--upload", action="store_true")
parser.add_argument("--download", action="store_true")
parser.add_argument("--workers", type=int, default=100, help="of the fleet; 1,000 keep two cores busy for minutes")
args = parser.parse_args()
if args.floor and not args.url:
    parser.error("--floor needs --url")
DATA = args.data.resolve()
OUT = DATA / "scale-out"


@dataclass
class Cluster:
    masters: list[int]
    workers: list[int]
    options: list[str]
    binary: Path


def quipu(*words: str, binary: Path = args.quipu) -> str:
    return subprocess.run([binary, *words], check=True, stdout=subprocess.PIPE, text=True).stdout


def free_address() -> str:
    for port in PORTS:
        with socket.socket() as probe, suppress(OSError):
            probe.bind(("127.0.0.1", port))
            return f"127.0.0.1:{port}"
    sys.exit("no port is free")


def cpu_seconds(pid: int) -> float:
    # The clock id of a process, as clock_getcpuclockid(3) makes it.
    return time.clock_gettime(~pid << 3 | 2)


def peak_mb(pid: int) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().split("VmHWM:")[1].split()[0]) * 1024 // 10**6


def new_cgroup(name: str, cleanup: ExitStack) -> Path:
    group = Path("/sys/fs/cgroup", "cpu" * IS_CGROUP_V1, f"quipu-bench-{name}")
    group.mkdir()
    cleanup.callback(group.rmdir)
    return group


def limit_to_a_tenth(pid: int, cleanup: ExitStack) -> None:
    group = new_cgroup(str(pid), cleanup)
    (group / ("cpu.cfs_quota_us" if IS_CGROUP_V1 else "cpu.max")).write_text("10000")
    (group / "cgroup.procs").write_text(str(pid))


@contextmanager
def cluster(workers: int, is_limited: bool = False, binary: Path = args.quipu) -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory(dir=DATA) as name, ExitStack() as groups, ExitStack() as nodes:
        folder = Path(name)
        (folder / "secret").touch(0o600)
        (folder / "secret").write_text(quipu("secret", "new"))
        shared = ["--secret-file", str(folder / "secret")]
        tables = ",".join(str(path) for path in DATA.glob("tpch-*"))
        settings = {"QUIPU_CLUSTER__SHARED_PATHS": tables, "QUIPU_CLUSTER__OUTPUT_PATHS": str(OUT)}
        settings |= {"QUIPU_CLUSTER__OUTPUT_URLS": args.url} if args.url else {}
        gossip, http = ([free_address() for _ in range(args.masters)] for _ in range(2))

        def start(*words: str) -> int:
            command = [str(binary), *words, *shared, *(f"--seed={seed}" for seed in gossip), "--log-level=error"]
            node = nodes.enter_context(subprocess.Popen(command, env=os.environ | settings, stdout=subprocess.DEVNULL))
            nodes.callback(node.kill)
            return node.pid

        masters = []
        for number in range(args.masters):
            addresses = [f"--http={http[number]}", f"--gossip={gossip[number]}", f"--rpc={free_address()}"]
            peers = ["--expect=3", f"--peers={free_address()}"] if args.masters > 1 else []
            masters.append(start("master", *addresses, *peers, f"--data-dir={folder}/{number}"))
        # In one cgroup, a fleet competes for the CPU as one process does. Otherwise it would starve the masters.
        together, pids = new_cgroup(folder.name, groups) if args.suite == "fleet" else None, []
        for _ in range(workers):
            pids.append(start("worker", "--slots=1", "--gossip=127.0.0.1:0"))
            if together:
                (together / "cgroup.procs").write_text(str(pids[-1]))
        options = [*shared, "--cluster", ",".join(f"http://{address}" for address in http)]
        wait_for_workers(options, workers)
        for pid in pids if is_limited else []:
            limit_to_a_tenth(pid, groups)
        yield Cluster(masters, pids, options, binary)


def linked_workers(options: list[str]) -> int:
    listed = subprocess.run([args.quipu, "node", "list", "-O", "ndjson", *options], capture_output=True, check=False)
    nodes = map(json.loads, listed.stdout.splitlines())
    return sum(node["role"] == "worker" and node["state"] == "up" for node in nodes)


def wait_for_workers(options: list[str], workers: int) -> None:
    deadline = time.monotonic() + START_TIMEOUT_S
    while (linked := linked_workers(options)) < workers:
        if time.monotonic() > deadline:
            sys.exit(f"only {linked} of {workers} workers joined")
        time.sleep(0.5)


def table_jobs() -> dict[str, list[str]]:
    text, columns = (DATA / f"tpch-{args.scale}/lineitem.{extension}" for extension in ["csv", "parquet"])
    for path in [path for path in [text, columns] if not path.exists()]:
        generator = Path(sys.executable).with_name("tpchgen-cli")
        options = ["-s", str(args.scale), "--tables", "lineitem", "--output-dir", str(path.parent)]
        subprocess.run([generator if generator.exists() else generator.name, path.suffix[1:], *options], check=True)
    revenue, output = "l_extendedprice * (1 - l_discount)", ["-o", f"{OUT}/job/", "-O", "parquet"]
    return {
        "sum over CSV": ["map", revenue, str(text), "--reduce", "sum"],
        "rows to Parquet": ["map", revenue, str(columns), *output],
        "groups": ["map", str(columns), "--by", "l_orderkey", "--reduce", "sum(l_quantity)", *output],
    }


def run(job: list[str], on: Cluster | None, clocks: list[Callable[[], float]]) -> list[float]:
    """Returns the elapsed time of a job, and its time on each clock."""
    shutil.rmtree(OUT / "job", ignore_errors=True)
    # A changed file is indexed again.
    for table in DATA.glob("tpch-*/**/*.csv"):
        table.touch()
    options = ["--slots=2"] if on is None else on.options
    if on is not None and job[0] == "map" and not args.upload:
        options = [*options, "--shared"]
    if on is not None and "-o" in job and not args.download:
        options = [*options, "--direct"]
    clocks = [time.perf_counter, *clocks]
    before = [clock() for clock in clocks]
    quipu(*job, "-q", *options, binary=on.binary if on else args.quipu)
    return [clock() - start for clock, start in zip(clocks, before, strict=True)]


def command_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def clock_of(pids: list[int]) -> Callable[[], float]:
    return lambda: sum(map(cpu_seconds, pids))


def further_jobs() -> dict[str, list[str]]:
    table, parts = DATA / f"tpch-{args.scale}/lineitem.parquet", DATA / f"tpch-{args.scale}/parts"
    if not parts.exists():
        quipu("map", str(table), "--where=true", "--file-rows=100000", "-q", "-O", "csv", "-o", f"{parts}/")
    return {
        "sum over CSV files": ["map", "l_extendedprice * (1 - l_discount)", f"{parts}/", "--reduce", "sum"],
        "sort": ["map", str(table), "--sort=l_shipdate", "-o", f"{OUT}/job/", "-O", "parquet"],
        "window": ["map", "cumsum(l_quantity, l_suppkey)", str(table), "-o", f"{OUT}/job/", "-O", "parquet"],
    }


def cpu() -> None:
    jobs = table_jobs() | (further_jobs() if args.further else {})
    print("| job | workers | leader | all masters | client | embedded | all / embedded |\n" + "|---" * 7 + "|")
    with cluster(2) as own:
        for name, job in jobs.items():
            clocks = [command_seconds, clock_of(own.workers), *(clock_of([pid]) for pid in own.masters)]
            # In turns, so that a change of the machine's speed affects both.
            turns = [run(job, None, clocks[:1]) + run(job, own, clocks) for _ in range(args.turns)]
            _, embedded, _, client, workers, *masters = map(statistics.median, zip(*turns, strict=True))
            shares = " | ".join(f"{100 * seconds / workers:.1f} %" for seconds in [max(masters), sum(masters)])
            ratio = (client + workers + sum(masters)) / embedded
            print(f"| {name} | {workers:.2f} s | {shares} | {client:.2f} s | {embedded:.2f} s | {ratio:.2f} |")


def direct() -> None:
    table = table_jobs()["groups"][1]
    text = table_jobs()["sum over CSV"][2]
    jobs = {
        "rows": ["map", "l_extendedprice * (1 - l_discount)", table, "-O", "parquet"],
        "rows as CSV": ["map", "l_extendedprice * (1 - l_discount)", table, "-O", "csv"],
        "rows from CSV": ["map", "l_extendedprice * (1 - l_discount)", text, "-O", "parquet"],
        "partitions": ["map", table, "--where=true", "--partition-by=l_returnflag", "-O", "parquet"],
        "groups": ["map", table, "--by", "l_orderkey", "--reduce", "sum(l_quantity)", "-O", "parquet"],
    }

    def turn(job: list[str], sides: dict[str, Cluster]) -> list[float]:
        times = []
        for side, own in sides.items():
            publication.check_space()
            # `run` empties the directory. In an object store, each binary has its own datasets.
            dataset = f"{args.url}{side}{'' if args.overwrite else time.time_ns()}/" if args.url else f"{OUT}/job/"
            times += run([*job, "-o", dataset, "--overwrite"], own, [])
            files = publication.files_of(dataset) if args.url else {}
            # The store keeps its objects in memory, so it would otherwise grow with every turn.
            publication.delete([] if args.overwrite else files)
        return times + (publication.floors(files) if args.floor else [])

    columns = ["job", "baseline", "this binary", "median ratio"]
    columns += [f"floor, {upload.__name__}" for upload in publication.UPLOADS if args.floor]
    print(f"| {' | '.join(columns)} |\n{'|---' * len(columns)}|")
    with cluster(2, binary=args.baseline) as old, cluster(2) as new:
        for name in args.job or jobs:
            _, *turns = [turn(jobs[name], {"old": old, "new": new}) for _ in range(args.turns + 1)]
            before, after, *_ = map(statistics.median, zip(*turns, strict=True))
            ratios = zip(*([other / first for other in others] for first, *others in turns), strict=True)
            cells = " | ".join(f"{statistics.median(ratio):.2f}" for ratio in ratios)
            print(f"| {name} | {before:.2f} s | {after:.2f} s | {cells} |", flush=True)


def speedup() -> None:
    jobs = table_jobs()
    print("| job | 2 workers | 16 workers | speed-up |\n|---|---|---|---|")
    # The clusters take turns, so that a change of the machine's speed affects both.
    with cluster(2, is_limited=True) as small, cluster(16, is_limited=True) as large:
        for name, job in jobs.items():
            turns = [[run(job, own, [])[0] for own in [small, large]] for _ in range(args.turns)]
            few, many = map(statistics.median, zip(*turns, strict=True))
            print(f"| {name} | {few:.2f} s | {many:.2f} s | {few / many:.1f} |")


def groups() -> None:
    count = 100_000_000
    # The multiplier is coprime to the count, so every row has its own key, in no order.
    job = ["sweep", f"--over=i=0:{count}", f"--set=k=i * 61803399 % {count}", "--by=k", "--reduce=sum(i)"]
    with cluster(2) as own:
        [seconds] = run([*job, "-o", f"{OUT}/job/", "-O", "parquet"], own, [])
        manifest = json.loads((OUT / "job/_quipu/manifest.json").read_text())
        written = sum(file["rows"] for file in manifest["runs"][0]["files"])
        master, worker = (max(map(peak_mb, pids)) for pids in [own.masters, own.workers])
        print(f"{written:,} groups in {seconds:.0f} s; peak memory: master {master} MB, worker {worker} MB")


def sort() -> None:
    count, output = 100_000_000, f"{OUT}/job/"
    job = ["sweep", f"--over=i=0:{count}", f"--set=k=i * 61803399 % {count}", "--sort=k", "-o", output, "-O", "csv"]
    with cluster(2) as own:
        [seconds] = run(job, own, [])
        client = resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss * 1024 // 10**6
        master, worker = (max(map(peak_mb, pids)) for pids in [own.masters, own.workers])
    # The keys are a permutation of the row numbers.
    compare = 'tail -q -n +2 "$0"*.csv | cut -d, -f2 | cmp - <(seq 0 "$1")'
    subprocess.run(["bash", "-c", compare, output, str(count - 1)], check=True)
    print(f"{count:,} rows sorted in {seconds:.0f} s; peak MB: client {client}, master {master}, worker {worker}")


def windows() -> None:
    count, keys = 100_000_000, 1_000_003
    holds = f"2 * cumsum(i) == i * (i + 1) && coalesce(lag(i, 1, i % {keys}), -1) == max(i - {keys}, -1)"
    with cluster(2) as own:
        begun = time.perf_counter()
        result = quipu("sweep", holds, f"--over=i=0:{count}", "--reduce=all,count", "-O", "plain", *own.options)
        seconds = time.perf_counter() - begun
        master, worker = (max(map(peak_mb, pids)) for pids in [own.masters, own.workers])
    if result.split() != ["true", str(count)]:
        sys.exit(f"wrong result: {result}")
    print(f"two windows of {count:,} rows in {seconds:.0f} s; peak memory: master {master} MB, worker {worker} MB")


def udp_datagrams() -> int:
    names, values = (line.split() for line in Path("/proc/net/snmp").read_text().splitlines() if line[:4] == "Udp:")
    return int(values[names.index("OutDatagrams")])


def fleet() -> None:
    begun, idle_s = time.monotonic(), 20
    with cluster(args.workers) as own:
        print(f"{args.workers} workers started and linked in {time.monotonic() - begun:.1f} s")
        time.sleep(10)
        clocks = [udp_datagrams, clock_of(own.workers), *(clock_of([pid]) for pid in own.masters)]
        before = [clock() for clock in clocks]
        time.sleep(idle_s)
        datagrams, workers, *masters = ((clock() - start) / idle_s for clock, start in zip(clocks, before, strict=True))
        leader = own.masters[masters.index(max(masters))]
        print(f"idle: leader {max(masters):.3f} cores, all workers {workers:.2f} cores, {datagrams:.0f} datagrams/s")
        job = ["sweep", "i % 7", "--over=i=0:1000000000", "--reduce=sum"]
        seconds, busy = run(job, own, [clock_of([leader])])
        print(f"a sweep of 10^9 points: {seconds:.1f} s, leader {busy:.1f} CPU s; its peak: {peak_mb(leader)} MB")
        if args.masters > 1:
            os.kill(leader, signal.SIGKILL)
            begun = time.monotonic()
            wait_for_workers(own.options, args.workers)
            print(f"all linked to a new leader after {time.monotonic() - begun:.1f} s")


os.environ["QUIPU_LIMITS__FORMULA__GROUPS_MAX"] = "100000000"
OUT.mkdir(parents=True, exist_ok=True)
{suite.__name__: suite for suite in [cpu, direct, speedup, groups, sort, windows, fleet]}[args.suite]()
shutil.rmtree(OUT)
