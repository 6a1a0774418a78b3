"""Runs a planned job as a command, and finds its outcome."""

import math
import signal
import subprocess
import time
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from tests.releases.sandbox import Sandbox

from .cluster import environment
from .model import Event, Kind, Outcome
from .plan import ROWS_PER_JOB, Job, Route, Series

INPUT = "in/rows.parquet"
# The smallest shard of a job that writes Parquet.
SHARD_ROWS = 122_880
# The two errors after which a client's rows can be in the dataset.
UNDECIDED = "the rows may be committed"
UNPUBLISHED = "the rows are committed"
MODES = {
    Kind.CREATE: [],
    Kind.APPEND: ["--append"],
    Kind.OVERWRITE: ["--overwrite"],
    Kind.OVERWRITE_PARTITIONS: ["--overwrite-partitions"],
    Kind.REWRITE: ["--overwrite"],
    Kind.REWRITE_PARTITION: ["--overwrite-partitions"],
}


def write_input(box: Sandbox) -> None:
    """Writes a table whose column `n` numbers the first row of each shard, and is -1 in the others."""
    numbers = [value for n in range(ROWS_PER_JOB) for value in [n] + [-1] * (SHARD_ROWS - 1)]
    (box.directory / INPUT).parent.mkdir()
    pq.write_table(pa.table({"n": numbers[: 1 - SHARD_ROWS]}), box.directory / INPUT, row_group_size=SHARD_ROWS)


def name_of(job: Job) -> str:
    """Returns the job's name on the master. A repeat on the same route shares it, as it must have the same spec."""
    return f"{job.write.tag}-{job.route}"


def label_of(series: Series) -> str:
    return f"dataset={series.name}"


def arguments(job: Job, series: Series, location: str, cluster_url: str) -> list[str]:
    write = job.write
    if write.is_rewrite:
        args = ["map", location, f'--set=trail=trail + "{write.tag}"']
        args += [f"--where=part == {part}" for part in write.parts]
    else:
        part = "".join(f"if(n == {n}, {part}, " for n, part in enumerate(write.parts)) + "0" + ")" * len(write.parts)
        # The last row divides by zero, while the earlier shards write their files.
        part += f" + 0 % ({ROWS_PER_JOB - 1} - n)" if job.has_bad_row else ""
        args = ["map", INPUT, "--where=n >= 0", f'--set=tag="{write.tag}"', f"--set=part={part}", '--set=trail="-"']
    args += [f"--output={location}", *MODES[write.kind], f"--file-rows={SHARD_ROWS if job.route.is_direct else 2}"]
    args += ["--direct"] if job.route.is_direct else []
    args += ["--partition-by=part"] if series.is_partitioned else []
    args += ["--sort=n"] if job.is_sorted else []
    args += [f"--idempotency-key={series.name}-{write.tag}"] if write.is_keyed else []
    if job.route.is_embedded:
        return [*args, "--format=parquet"]
    args += ["--shared"] if job.is_shared and not args[1].startswith("s3:") else []
    args += [f"--name={name_of(job)}", f"--label={label_of(series)}", f"--cluster={cluster_url}"]
    if job.route == Route.SUBMIT:
        return ["submit", *args, "--rows-as=parquet", "--wait"]
    return [*args, "--format=parquet"]


class Client:
    """The process of one job."""

    def __init__(self, box: Sandbox, name: str, job: Job, args: list[str]) -> None:
        self.name, self.job, self.args = name, job, args
        self.start_s, self.end_s = time.monotonic(), math.inf
        # Whether a fault was aimed at this client or its job.
        self.is_victim = False
        self.is_stopped = False
        self._log = box.directory / f"{name}.log"
        with self._log.open("wb") as log:
            self.process = subprocess.Popen(
                [box.binary, *args],
                cwd=box.directory,
                env=environment(box, name),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=log,
            )

    def is_running(self) -> bool:
        if self.process.poll() is not None:
            self.end_s = min(self.end_s, time.monotonic())
        return self.end_s == math.inf

    def may_have_left_files(self) -> bool:
        """Returns whether the process that would commit or abort this job has died, or has given up halfway."""
        is_cut_short = self.process.returncode < 0 or any(text in self.stderr() for text in (UNDECIDED, UNPUBLISHED))
        return is_cut_short and not self.job.route.workers_write

    def stderr(self) -> str:
        return self._log.read_text().strip()

    def hit(self, number: signal.Signals) -> None:
        self.process.send_signal(number)
        self.is_victim, self.is_stopped = True, number == signal.SIGSTOP

    def states(self, jobs: list[dict[str, Any]]) -> list[str]:
        """Returns the states of this client's jobs among those of the master."""
        return [job["state"] for job in jobs if job["name"] == name_of(self.job)]

    def event(self, jobs: list[dict[str, Any]]) -> Event:
        """Returns the job's place in the history, once the client and the master's jobs have ended."""
        write, code = self.job.write, self.process.returncode
        if code == 0:
            return Event(write, Outcome.SUCCEEDED, self.start_s, self.end_s)
        has_succeeded = "succeeded" in self.states(jobs)
        if self.job.route.workers_write:
            outcome = Outcome.SUCCEEDED if has_succeeded else Outcome.FAILED
        elif UNPUBLISHED in self.stderr():
            outcome = Outcome.SUCCEEDED
        else:
            # The client commits, so the master knows only whether it got its rows.
            is_undecided = code < 0 or UNDECIDED in self.stderr()
            has_rows = has_succeeded or self.job.route.is_embedded
            outcome = Outcome.UNKNOWN if is_undecided and has_rows else Outcome.FAILED
        return Event(write, outcome, self.start_s)
