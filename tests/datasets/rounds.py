"""Plays the rounds of one series on the cluster, and checks each."""

import time
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from tests.releases.sandbox import TIMEOUT_S, Sandbox, wait_until

from .client import Client, arguments, label_of
from .cluster import FINAL_STATES, Cluster
from .faults import Injector
from .model import Event, Kind, Outcome, Row, State, explaining, is_part_of_any, serial_results
from .plan import Fault, Job, Round, Series
from .readers import Violation, quipu, read_with_duckdb, read_with_quipu
from .storage import BOOKKEEPING, Storage

POLL_S = 0.01
# Time for a process that was stopped to do harm. Later harm shows in the next round.
WAKE_S = 0.3
# For the files of failed jobs and superseded attempts to disappear.
RECLAIM_S = 20


@dataclass
class Played:
    """What happened in a round."""

    planned: Round
    injector: Injector
    before: set[State]
    start_s: float = field(default_factory=time.monotonic)
    # The master's jobs on this dataset, and one event for each client.
    jobs: list[dict[str, Any]] = field(default_factory=list)
    events: list[Event] = field(default_factory=list)

    @property
    def clients(self) -> list[Client]:
        return self.injector.clients


class Player:
    def __init__(self, box: Sandbox, cluster: Cluster, storage: Storage, series: Series) -> None:
        self._box, self._cluster, self._storage, self._series = box, cluster, storage, series
        self._location = storage.location(series.name)
        # Several states can have the same rows, if the outcome of an overwritten job with a key is unknown.
        self._states = {State()}
        self.history: list[Played] = []

    def play(self, planned: Round) -> None:
        """Adds a round to the history. Raises `Violation` if its result is wrong."""
        played = Played(planned, Injector(self._cluster, self._storage, self._series, planned), self._states)
        self.history.append(played)
        try:
            self._run(played)
        finally:
            played.injector.repair()
            for client in played.clients:
                client.process.kill()
                client.process.wait()
        self._check_rows(played)
        self._check_outcomes(played)
        self._check_space(played)

    def _run(self, played: Played) -> None:
        injector = played.injector
        self._cluster.wait_until_healthy()
        injector.arm()
        for wave in played.planned.waves:
            self._run_wave(played, wave)
            injector.hurry()
        injector.repair()
        if injector.fault in (Fault.STOP_CLIENT, Fault.STOP_WORKER, Fault.STOP_LEADER):
            time.sleep(WAKE_S)
        wait_until("the clients to end", lambda: not [client for client in played.clients if client.is_running()])
        self._cluster.wait_until_healthy()
        wait_until("the master's jobs to end", lambda: self._have_jobs_ended(played))

    def _run_wave(self, played: Played, wave: Iterable[Job]) -> None:
        """Returns when the jobs have ended, or when the fault has held them up for long enough."""
        start_s, injector = time.monotonic(), played.injector
        for job in sorted(wave, key=lambda job: job.delay_s):
            time.sleep(max(0, start_s + job.delay_s - time.monotonic()))
            args = arguments(job, self._series, self._location, self._cluster.url)
            name = f"client-{played.planned.number}-{len(played.clients) + 1}"
            played.clients.append(Client(self._box, name, job, args))
        while [client for client in played.clients if client.is_running() and not client.is_stopped]:
            struck_s = injector.struck_s
            if time.monotonic() > (max(start_s, struck_s) + injector.hold_s if struck_s else start_s + TIMEOUT_S):
                return
            time.sleep(POLL_S)

    def _have_jobs_ended(self, played: Played) -> bool:
        played.jobs = self._cluster.jobs(label_of(self._series))
        return all(job["state"] in FINAL_STATES for job in played.jobs)

    def _read_with_duckdb(self) -> list[Row]:
        return read_with_duckdb(self._storage.as_directory(self._series.name))

    def _check_rows(self, played: Played) -> None:
        while True:
            jobs = played.jobs
            # DuckDB is first, because Quipu's reader completes a commit that was interrupted.
            by_duckdb = self._read_with_duckdb()
            by_quipu = read_with_quipu(self._box, self._location)
            # The submission of a killed client can reach the master late.
            wait_until("the master's jobs to end", lambda: self._have_jobs_ended(played))
            if len(played.jobs) == len(jobs):
                break
        played.events = [client.event(played.jobs) for client in played.clients]
        results = serial_results(played.before, played.events)
        self._states = explaining(results, by_quipu)
        if not self._states:
            allowed = "".join(sorted({f"\n  allowed: {describe(state.rows)}" for state in results})[:8])
            raise Violation(f"Quipu reads rows that no serial order gives\n  Quipu:   {describe(by_quipu)}{allowed}")
        if any(client.may_have_left_files() for client in played.clients) and is_part_of_any(results, by_duckdb):
            by_duckdb = self._read_with_duckdb()
        if Counter(by_duckdb) != Counter(by_quipu):
            rows = f"\n  Quipu:  {describe(by_quipu)}\n  DuckDB: {describe(by_duckdb)}"
            raise Violation(f"DuckDB reads other rows than Quipu{rows}")

    def _check_outcomes(self, played: Played) -> None:
        for client, event in zip(played.clients, played.events, strict=True):
            job, states = client.job, client.states(played.jobs)
            if job.has_bad_row and event.outcome != Outcome.FAILED:
                raise Violation(f"{client.name} has succeeded with a bad row")
            if client.process.returncode == 0 and states and "succeeded" not in states:
                raise Violation(f"{client.name} has exited with 0, but its job is {states[-1]}")
            if event.outcome == Outcome.FAILED and not self._may_fail(client, played.planned.fault):
                raise Violation(f"{client.name} has failed without a reason")

    def _may_fail(self, client: Client, fault: Fault) -> bool:
        """Returns whether a job has a reason to fail. The loss of one worker or master is none."""
        write = client.job.write
        # The key can belong to a job that has failed, or that has another spec.
        shares_key = sum(other.job.write == write for played in self.history for other in played.clients) > 1
        can_conflict = write.is_rewrite or write.kind == Kind.CREATE or shares_key
        return can_conflict or client.job.has_bad_row or client.is_victim or fault == Fault.FULL_DISK

    def _check_space(self, played: Played) -> None:
        """Only the files of a client that could not finish its own commit or abort need `quipu dataset clean`."""
        if any(client.may_have_left_files() for client in played.clients):
            quipu(self._box, "dataset", "clean", self._location, "--older-than=1ms", "--without-manifest")
            self._check_rows(played)
        deadline = time.monotonic() + RECLAIM_S
        while left := [path for path in self._storage.files(self._series.name) if not is_kept(path)]:
            if time.monotonic() > deadline:
                raise Violation(f"{len(left)} files are not reclaimed after {RECLAIM_S} s, such as {left[0]}")
            time.sleep(10 * POLL_S)


def is_kept(path: str) -> bool:
    """The readers have agreed, so each visible file is committed."""
    return path in BOOKKEEPING or path.endswith(".parquet")


def describe(rows: Iterable[Row]) -> str:
    """Returns rows as `TAG.N@PART`, followed by the rewrites."""
    return " ".join(f"{row.tag}.{row.n}@{row.part}{row.trail.rstrip('-')}" for row in sorted(rows)) or "no rows"
