"""Plays seeded rounds of concurrent writes and faults. See scripts/dataset-history, which provides the namespaces."""

import argparse
import math
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path

from tests.releases.sandbox import Sandbox, ScenarioError

from .bucket import Bucket
from .client import label_of, write_input
from .cluster import Cluster
from .directory import Directory, mount_tmpfs
from .plan import SERIES_ROUNDS, Fault, Plan, Series
from .readers import Violation
from .report import Tally, history_of
from .rounds import Player
from .storage import Storage
from .swaps import SWAPS, check_swap

STORAGES = ("directory", "s3")


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/dataset-history", description="History test of datasets.")
    parser.add_argument("--seed", type=int, default=1, help="(default: 1)")
    parser.add_argument("--rounds", type=int, default=15, help=f"rounded up to series of {SERIES_ROUNDS} (default: 15)")
    parser.add_argument("--first", type=int, default=0, help="begin with the series that has this round")
    parser.add_argument("--times", type=int, default=1, help="play these rounds again, since timing is not seeded")
    parser.add_argument("--fault", action="append", choices=list(map(str, Fault)), help="only this one; repeatable")
    parser.add_argument("--storage", choices=STORAGES, help="only this one")
    parser.add_argument("--keep-going", action="store_true", help="after a failure, go on with the next series")
    parser.add_argument("--verbose", action="store_true", help="print the history of every round")
    return parser.parse_args()


@contextmanager
def memory_sandbox(binary: Path) -> Iterator[Sandbox]:
    """Provides a sandbox on a tmpfs, so that a busy disk delays no election."""
    with tempfile.TemporaryDirectory(prefix="quipu-datasets-") as name, ExitStack() as cleanup:
        directory = Path(name).resolve()
        mount_tmpfs(directory, "2g")
        cleanup.callback(subprocess.run, ["umount", "--lazy", directory], check=True)
        yield Sandbox(binary, directory, cleanup)


def save_evidence(box: Sandbox, storage: Storage, series: Series) -> Path:
    """Copies the nodes' logs and the dataset out of the sandbox."""
    directory = Path(tempfile.mkdtemp(prefix="quipu-dataset-history-"))
    for log in box.directory.glob("[mw]*.log"):
        shutil.copy(log, directory)
    if (dataset := storage.as_directory(series.name)).exists():
        shutil.copytree(dataset, directory / series.name)
    return directory


def repeating_command(args: argparse.Namespace, series: Series) -> str:
    words = [f"QUIPU_BIN={os.environ['QUIPU_BIN']} scripts/dataset-history --seed {args.seed}"]
    words += [f"--first {series.rounds[0].number} --rounds {SERIES_ROUNDS} --times 10"]
    words += [f"--fault {fault}" for fault in args.fault or []]
    return " ".join(words + ([f"--storage {args.storage}"] if args.storage else []))


def passes(
    args: argparse.Namespace, box: Sandbox, cluster: Cluster, storage: Storage, series: Series, tally: Tally
) -> bool:
    player = Player(box, cluster, storage, series)
    try:
        for planned in series.rounds:
            player.play(planned)
            tally.add(series.storage, player.history[-1])
            if args.verbose:
                print(history_of(player.history[-1], with_commands=False), flush=True)
    except (Violation, ScenarioError, subprocess.SubprocessError) as error:
        *earlier, last = player.history
        print(f"FAILED: seed {args.seed}, round {last.planned.number}, {series.storage}, {last.planned.fault}: {error}")
        for played in earlier:
            print(history_of(played, with_commands=False))
        print(history_of(last, with_commands=True))
        print(f"logs and files: {save_evidence(box, storage, series)}")
        print(f"to repeat: {repeating_command(args, series)}\n", flush=True)
        cluster.cancel(label_of(series))
        return False
    finally:
        storage.remove(series.name)
    return True


def survives_swaps(box: Sandbox, cluster: Cluster, bucket: Bucket) -> bool:
    failed = 0
    for swap in SWAPS:
        try:
            check_swap(box, cluster, bucket, swap)
        except (Violation, ScenarioError) as error:
            print(f"FAILED: exchanged bucket, {swap.name}: {error}", flush=True)
            failed += 1
    return failed == 0


def main() -> int:
    args, start_s = parse_arguments(), time.monotonic()
    with memory_sandbox(Path(os.environ["QUIPU_BIN"])) as box:
        faults = tuple(map(Fault, args.fault or Fault))
        has_partition_overwrite = "--overwrite-partitions" in box.output("map", "--help")
        plan = Plan(args.seed, faults, (args.storage,) if args.storage else STORAGES, has_partition_overwrite)
        write_input(box)
        bucket = Bucket(box)
        storages = {"directory": Directory(box.directory / "lake"), "s3": bucket}
        cluster = Cluster(box)
        # A run that selects rounds or faults has only those.
        has_swaps = "s3" in plan.storages and not args.fault and args.first == 0
        has_failed_swaps = has_swaps and not survives_swaps(box, cluster, bucket)
        if has_failed_swaps and not args.keep_going:
            return 1

        first, length = args.first // SERIES_ROUNDS, math.ceil(args.rounds / SERIES_ROUNDS)
        planned = [plan.series(first + index, take) for take in range(args.times) for index in range(length)]
        tally, passed, failed = Tally(planned), 0, 0
        for index in count():
            # On a slow machine a fault can miss its jobs. Further rounds make up for that.
            if index >= len(planned) and (failed or not tally.shortfalls() or index >= 2 * len(planned)):
                break
            series = planned[index] if index < len(planned) else plan.series(first + index, args.times)
            if passes(args, box, cluster, storages[series.storage], series, tally):
                passed += 1
            else:
                failed += 1
                if not args.keep_going:
                    return 1

    print(tally.table())
    if not has_partition_overwrite:
        print("this binary has no --overwrite-partitions")
    if shortfalls := tally.shortfalls():
        print(f"below the minimum: {'; '.join(shortfalls)}")
    elapsed_s = time.monotonic() - start_s
    print(f"seed {args.seed}: {passed * SERIES_ROUNDS} rounds passed and {failed} series failed in {elapsed_s:.0f} s")
    return 1 if failed or shortfalls or has_failed_swaps else 0


sys.exit(main())
