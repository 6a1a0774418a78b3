"""Exchanges a worker's bucket at a chosen request of a job, after the worker has passed the check of its storage."""

import json
import threading
from dataclasses import dataclass

from tests.releases.sandbox import Sandbox, wait_until

from .bucket import Bucket
from .client import Client, arguments
from .cluster import WORKERS, Cluster
from .model import Kind, Row, Write
from .plan import Job, Route, Series
from .readers import Violation, quipu, read_with_duckdb, read_with_quipu
from .rounds import describe

PARTS = (0, 1, 2)
# How the bodies of these two kinds of files begin.
ROWS, MANIFEST = b"PAR1", b"{"


@dataclass(frozen=True)
class Swap:
    name: str
    # The first worker that sends such a body loses the shared bucket just before.
    trigger: bytes
    # Whether the worker has the shared bucket again after that one request, and the dataset is new.
    is_brief: bool = False
    is_sorted: bool = False


SWAPS = (
    Swap("shard", ROWS),
    Swap("shard-brief", ROWS, is_brief=True),
    Swap("merge", ROWS, is_sorted=True),
    Swap("merge-brief", ROWS, is_brief=True, is_sorted=True),
    Swap("commit", MANIFEST),
    Swap("commit-brief", MANIFEST, is_brief=True),
)


class Diversion:
    def __init__(self, swap: Swap) -> None:
        self._swap, self._lock = swap, threading.Lock()
        self.victim: str | None = None

    def applies(self, author: str, body: bytes) -> bool:
        with self._lock:
            if self.victim is None and author in WORKERS and body.startswith(self._swap.trigger):
                self.victim = author
                return True
            return author == self.victim and not self._swap.is_brief


def check_swap(box: Sandbox, cluster: Cluster, bucket: Bucket, swap: Swap) -> None:
    """Raises `Violation` unless the rows reach the shared bucket. The status must show a lasting exchange."""
    series, diversion = Series(f"swap-{swap.name}", "s3", is_partitioned=False, rounds=()), Diversion(swap)
    location = bucket.location(series.name)

    def append(tag: str, route: Route) -> list[Row]:
        job = Job(Write(tag, Kind.APPEND, PARTS), route, is_sorted=swap.is_sorted)
        client = Client(box, f"{series.name}-{tag}", job, arguments(job, series, location, cluster.url))
        wait_until(f"{client.name} to end", lambda: not client.is_running())
        if client.process.returncode != 0:
            raise Violation(f"{client.name} has failed: {client.stderr()}")
        return [Row(tag, n, part) for n, part in enumerate(PARTS)]

    def is_victim_named() -> bool:
        status = json.loads(quipu(box, "status", "--format=json", f"--cluster={cluster.url}").stdout)
        faults = [fault["node_id"] for fault in status["storage_faults"] if fault["path"] == location]
        return faults == [diversion.victim]

    cluster.wait_until_healthy()
    expected = [] if swap.is_brief else append("a", Route.EMBEDDED)
    bucket.is_diverted = diversion.applies
    try:
        expected += append("b", Route.SUBMIT)
        if diversion.victim is None:
            raise Violation("no worker's bucket was exchanged")
        for rows in (read_with_duckdb(bucket.as_directory(series.name)), read_with_quipu(box, location)):
            if sorted(rows) != expected:
                raise Violation(f"the job has succeeded, but the dataset has {describe(rows)}")
        if not swap.is_brief:
            wait_until(f"the status to name {diversion.victim}", is_victim_named)
    finally:
        bucket.is_diverted = None
        bucket.remove(series.name)
