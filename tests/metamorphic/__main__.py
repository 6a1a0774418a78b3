"""Runs the properties over generated cases. See scripts/metamorphic."""

import argparse
import os
import shlex
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial, update_wrapper
from itertools import count
from pathlib import Path

from . import appends, constants, detection, drift, groups, lookups, ordered, package, services, wide
from .fronts import FRONTS, fronts, unavailable
from .options import ALWAYS, COMMANDS, EXEMPT, Job, formats, jobs_of, options_in_help, options_of
from .properties import PROPERTIES, Property, strict
from .refusals import CASES, refusals
from .running import EXIT_DATA, EXIT_USAGE, Product, Trial, Violation, product, require
from .totals import TOTALS, failed_totals
from .uncertainty import SAMPLES, error_bars, error_fronts

REPORTS_MAX = 3
# The share of jobs that go through every front end, which takes about ten commands and requests.
FRONTS_SHARE = 0.2
# A job on the cluster mostly waits for the worker and for the master's disk.
THREADS = 2 * (os.cpu_count() or 1)


@dataclass(frozen=True)
class Verdict:
    name: str
    report: str | None = None


def attempt(trial: Trial, check: Callable[[Trial], None]) -> str | None:
    """Returns why a check fails. The log of the trial then has its commands."""
    trial.log.clear()
    try:
        check(trial)
    except Violation as violation:
        return str(violation)
    return None


def verdict(trial: Trial, name: str, case: str, problem: str | None) -> Verdict:
    """Skips a check that ran no command, since it does not apply to its case."""
    if problem is None:
        return Verdict(name if trial.log else "")
    directory = Path(tempfile.mkdtemp(prefix="quipu-metamorphic-"))
    trial.save(directory)
    commands = "".join(f"\n  {n}$ quipu {shlex.join(command.args)}" for n, command in enumerate(trial.log, 1))
    return Verdict(name, f"{name}, case {case}: {problem[:600]}{commands}\n  files: {directory}")


def shrunk(trial: Trial, check: Property, job: Job) -> Job:
    """Drops each option without which the check still fails."""
    for option in sorted(job.options - ALWAYS[job.command] - {"--over", "--from"}):
        smaller = job.without(option)
        is_valid = (smaller.input, smaller.output, smaller.target) in formats(smaller.options)
        if smaller != job and is_valid and attempt(trial, partial(check, job=smaller)):
            job = smaller
    return job


def properties_of(job: Job, only_fronts: list[str] | None) -> list[Property]:
    is_sampled = not job.may_be_refused and job.random("fronts").random() < FRONTS_SHARE
    if only_fronts:
        of_package = package.PROPERTIES if "python" in only_fronts else []
        return [update_wrapper(partial(fronts, names=only_fronts), fronts), *of_package] * is_sampled
    return [*PROPERTIES, *[strict] * ("--strict" in job), *[fronts] * (is_sampled and only_fronts is None)]


def check_job(tested: Product, job: Job, checks: list[Property], shrinks: bool) -> list[Verdict]:
    trial = Trial(tested)
    job = job.without("--strict")
    if "--direct" in job.options:
        job = job.given("has no tail", "")
    if {"--direct", "--exact"} <= job.options:
        # Workers cannot merge exact quantiles.
        job = job.given("has no quantile", "")
    if job.input in ("json", "ndjson") or job.options & {"--no-header", "--names"}:
        # Without a row, the file would have no columns.
        job = job.given("least rows", "1")
    if "--partition-by" in job:
        job = job.given("has no float key", "")
    if job.output == "plain":
        # It would have all columns, and cannot tell a line break in one from the end of a row.
        job = job.given("has formula", "")
    if job.may_be_refused:
        if trial.run(job).exit in (EXIT_USAGE, EXIT_DATA):
            return [Verdict("refusal")]
        checks = checks[:1]
    verdicts = []
    for check in checks:
        problem = attempt(trial, partial(check, job=job))
        if problem and shrinks:
            problem = attempt(trial, partial(check, job=shrunk(trial, check, job)))
        verdicts.append(verdict(trial, check.__name__, job.seed, problem))
    return verdicts


def check_case(tested: Product, check: Callable[..., None], seed: str) -> list[Verdict]:
    trial = Trial(tested)
    problem = attempt(trial, partial(check, seed=seed))
    return [verdict(trial, check.__name__, seed, problem) if problem else Verdict(check.__name__)]


def every_option(trial: Trial, seed: str) -> None:
    """The generator covers each option in the help of a command, or exempts it with a reason."""
    command = seed.rsplit("/", 1)[-1]
    listed = options_in_help(trial.product.box.output(command, "--help")) - EXEMPT.keys()
    covered = set(options_of(command))
    require(listed == covered, f"options.py lacks {sorted(listed - covered)}, and the help {sorted(covered - listed)}")


def cases(
    tested: Product, seed: int, shrinks: bool, only_fronts: list[str] | None
) -> Iterator[tuple[str, Callable[[], list[Verdict]]]]:
    if not only_fronts:
        for command in COMMANDS:
            yield f"{seed}/help/{command}", partial(check_case, tested, every_option, f"{seed}/help/{command}")
        modules = (appends, constants, detection, drift, groups, lookups, ordered, services, wide)
        counts = {check: cases for module in modules for check, cases in module.CHECKS.items()}
        counts |= {error_bars: SAMPLES}
        for check, number in counts.items():
            for name in (f"{seed}/{check.__name__}/{n}" for n in range(number)):
                yield name, partial(check_case, tested, check, name)
    if only_fronts != []:
        for compare, number in ((refusals, len(CASES)), (error_fronts, SAMPLES), (failed_totals, len(TOTALS))):
            compared = update_wrapper(partial(compare, names=only_fronts or FRONTS), compare)
            for name in (f"{seed}/{compare.__name__}/{n}" for n in range(number)):
                yield name, partial(check_case, tested, compared, name)
    for command in COMMANDS:
        for job in jobs_of(command, seed):
            if checks := properties_of(job, only_fronts):
                yield job.seed, partial(check_job, tested, job, checks, shrinks)


def main() -> int:
    lacking = unavailable()
    installed = [name for name in FRONTS if name not in lacking]
    parser = argparse.ArgumentParser(prog="scripts/metamorphic", description="Metamorphic tests of the binary.")
    parser.add_argument("--seed", type=int, default=1, help="the first seed (default: 1)")
    parser.add_argument("--minutes", type=float, default=0, help="go on with the next seeds for this long")
    part = parser.add_mutually_exclusive_group()
    part.add_argument("--front", action="append", choices=FRONTS, help="only compare this front end; repeatable")
    part.add_argument("--fronts", dest="front", action="store_const", const=installed, help="only compare front ends")
    part.add_argument("--no-fronts", dest="front", action="store_const", const=[], help="compare no front ends")
    parser.add_argument("case", nargs="?", help="only this case of a report, or those below it, such as 1/map")
    args = parser.parse_args()
    for name, reason in lacking.items():
        if name in (args.front or []):
            parser.error(reason)
        if args.front is None or args.front is installed:
            print(f"skipped {name}: {reason}", flush=True)
    passed, failed, end = Counter[str](), Counter[str](), time.monotonic() + 60 * args.minutes
    for seed in count(int(args.case.split("/")[0]) if args.case else args.seed):
        with product(Path(os.environ["QUIPU_BIN"])) as tested, ThreadPoolExecutor(THREADS) as pool:
            # A single case is reduced to the options that it needs to fail.
            named = cases(tested, seed, bool(args.case) and args.case.count("/") == 2, args.front)
            runs = (run for name, run in named if not args.case or f"{name}/".startswith(f"{args.case}/"))
            for result in (one for results in pool.map(lambda run: run(), runs) for one in results if one.name):
                (failed if result.report else passed)[result.name] += 1
                if result.report and failed[result.name] <= REPORTS_MAX:
                    print(result.report, flush=True)
        if args.case or time.monotonic() >= end:
            break
    print(f"seeds {args.seed} to {seed}" if seed > args.seed and not args.case else f"seed {seed}")
    for name in sorted(passed | failed):
        print(f"  {name}: {passed[name]} of {passed[name] + failed[name]}")
    print(f"{passed.total()} passed, {failed.total()} failed")
    return 0 if passed and not failed else 1


sys.exit(main())
