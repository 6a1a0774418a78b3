"""Sweeps and samples beside Numba, JAX, a C loop and SALib.

    pip install jax numba numpy SALib
    python3 -m benches.compute sweeps   test functions on grids; needs `cc` with OpenMP
    python3 -m benches.compute samples  draws with literal parameters, some of them correlated
    python3 -m benches.compute drawn    draws whose parameters are drawn
    python3 -m benches.compute models   loops, roots and sensitivity indices
    python3 -m benches.compute all

Each time is in nanoseconds per row, and the best of several turns. Quipu's includes its start and its compilation; the
peers are compiled beforehand. The ratio is the time of the fastest peer, other than C, over Quipu's. The results are
compared.
"""

import argparse
import csv
import math
import os
import re
import statistics
import subprocess
import sys
from pathlib import Path

from .jobs import SUITES, Job, Sensitivity, Sweep, scaled
from .subject import Subject

ROOT = Path(__file__).resolve().parents[2]
PEERS = {"sweeps": ["Numba", "JAX", "C"], "models": ["Numba", "SALib"]}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("suite", choices=[*SUITES, "all"])
    parser.add_argument("only", nargs="?", default="", help="a regular expression for the names of jobs")
    parser.add_argument("--quipu", type=Path, default=ROOT / "target/dist/quipu")
    parser.add_argument("--same-as", type=Path, help="a baseline quipu, which must give bit-identical results")
    parser.add_argument("--alone", action="store_true", help="run no peers")
    parser.add_argument("--scale", type=float, default=1, help="multiplies the rows")
    parser.add_argument("--threads", type=int, default=2)
    parser.add_argument("--turns", type=int, default=3)
    return parser.parse_args()


args = parse_arguments()


def quipu(binary: Path, job: Job) -> Subject:
    command = [str(binary), *job.arguments(), "-q", f"--slots={args.threads}"]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("QUIPU_")}

    def run() -> list[float]:
        output = subprocess.check_output(command, env=environment, text=True)
        if isinstance(job, Sensitivity):
            rows = list(csv.DictReader(output.splitlines()))
            return [float(row[index]) for index in ["first_order", "total_order"] for row in rows]
        return [float(output)]

    return Subject(job.count, run)


def measure(job: Job) -> dict[str, Subject]:
    subjects = {"Quipu": quipu(args.quipu, job)} | ({"baseline": quipu(args.same_as, job)} if args.same_as else {})
    if not args.alone:
        # The peers read their settings on import.
        from . import peers

        subjects |= peers.subjects(job)
    for _ in range(args.turns):
        for subject in subjects.values():
            subject.take_turn()
    return subjects


def agrees(job: Job, own: Subject, peer: Subject) -> bool:
    if isinstance(job, Sweep):
        # A loop may amplify differences in rounding.
        return math.isclose(own.values[0], peer.values[0], rel_tol=1e-3 if job.loop else 1e-9)
    # This is at least five standard errors, since no job's standard deviation exceeds 1.5 times its mean.
    error = 11 / math.sqrt(min(own.rows, peer.rows))
    absolute = error / 5 if isinstance(job, Sensitivity) else 0
    pairs = zip(own.values, peer.values, strict=True)
    return all(math.isclose(a, b, rel_tol=error, abs_tol=absolute) for a, b in pairs)


def run_suite(suite: str, jobs: list[Job]) -> list[str]:
    """Prints the table of a suite, and returns its errors."""
    peers = [] if args.alone else PEERS.get(suite, ["Numba", "JAX"])
    header = ["Quipu", *(["baseline", "speed-up"] if args.same_as else []), *peers, *(["ratio"] if peers else [])]
    print(f"| job | {' | '.join(header)} |\n|---{'|---' * len(header)}|")
    errors, ratios = [], []
    for job in jobs:
        try:
            subjects = measure(job)
        except subprocess.CalledProcessError as error:
            errors.append(f"{job.name}: {error.cmd[0]} does not run it")
            continue
        cells = {name: subject.nanoseconds for name, subject in subjects.items()}
        own = subjects.pop("Quipu")
        for name, other in subjects.items():
            if not (repr(own.values) == repr(other.values) if name == "baseline" else agrees(job, own, other)):
                errors.append(f"{job.name}: Quipu gives {own.values}, and {name} {other.values}")
        if args.same_as:
            cells["speed-up"] = cells["baseline"] / own.nanoseconds
        if peers:
            cells["ratio"] = min(cells.get(name, math.inf) for name in peers if name != "C") / own.nanoseconds
            ratios.append(cells["ratio"])
        texts = {name: f"{value:,.{2 if value < 10 else 1 if value < 100 else 0}f}" for name, value in cells.items()}
        print(f"| {job.name} | {' | '.join(texts.get(name, '') for name in header)} |", flush=True)
    if ratios:
        mean = statistics.geometric_mean(ratios)
        print(f"\nThe geometric mean of the ratios is {mean:.2f}, and the lowest is {min(ratios):.2f}.\n")
    return errors


def main() -> None:
    # JAX has no setting for its threads, and uses every core that it may run on.
    os.sched_setaffinity(0, sorted(os.sched_getaffinity(0))[: args.threads])
    os.environ.update(NUMBA_NUM_THREADS=str(args.threads), OMP_NUM_THREADS=str(args.threads))
    # Idle OpenMP threads would otherwise spin during the next program's turn.
    os.environ.update(OMP_WAIT_POLICY="passive", JAX_PLATFORMS="cpu", JAX_ENABLE_X64="1")
    chosen = {
        suite: [scaled(job, args.scale) for job in jobs if re.search(args.only, job.name)]
        for suite, jobs in SUITES.items()
        if args.suite in {suite, "all"}
    }
    if not any(chosen.values()):
        sys.exit(f"no job matches {args.only!r}")
    if errors := [error for suite, jobs in chosen.items() if jobs for error in run_suite(suite, jobs)]:
        sys.exit("\n".join(errors))


main()
