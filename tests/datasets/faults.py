"""Injects the fault of a round at its moment, and repairs it."""

import signal
import threading
import time
from collections.abc import Callable
from random import Random

from .client import Client, label_of, name_of
from .cluster import Cluster
from .plan import CLIENT_FAULTS, MOUNT_FAULTS, Fault, Moment, Round, Route, Series
from .storage import Step, Storage

Repair = Callable[[], object]

# The longest that a wave waits for jobs that a fault holds up. A worker stays stopped until its leases have expired.
HOLD_S = {Fault.STOP_WORKER: 4.5, Fault.STOP_CLIENT: 1.0, Fault.FULL_DISK: 1.5}
DEFAULT_HOLD_S = 3.0
CANCEL_HEAD_START_S = 0.1


class Injector:
    def __init__(self, cluster: Cluster, storage: Storage, series: Series, planned: Round) -> None:
        self.fault, self.moment = planned.fault, planned.moment
        self.hold_s = HOLD_S.get(self.fault, DEFAULT_HOLD_S)
        # The round adds each client that it starts.
        self.clients: list[Client] = []
        self.struck_s: float | None = None
        self.description = "did not strike"
        self._cluster, self._storage, self._series = cluster, storage, series
        self._rng = Random(f"{planned.seed}/victims")
        self._lock = threading.Lock()
        self._steps = 0
        self._repair: Repair = lambda: None

    def arm(self) -> None:
        if self.moment.steps == 0:
            self._strike(None)
        else:
            self._storage.on_step = self._count

    def hurry(self) -> None:
        """Makes the fault strike at the next step, since the jobs so far had too few."""
        self.moment = Moment(1)

    def repair(self) -> None:
        with self._lock:
            self._storage.on_step = None
            repair, self._repair = self._repair, lambda: None
        repair()

    def _count(self, step: Step) -> None:
        with self._lock:
            if self._storage.on_step != self._count or (self.moment.in_commit and not step.is_of_commit):
                return
            self._steps += 1
            if self._steps >= self.moment.steps:
                self._strike(step)

    def _strike(self, step: Step | None) -> None:
        """Does nothing if the step has no suitable victim. The next step is then tried."""
        running = [client for client in self.clients if client.is_running()]
        exposed = [client for client in running if self.fault in CLIENT_FAULTS or client.job.route.workers_write]
        if step and not exposed:
            return
        if victim := self._inject(step, exposed):
            self._storage.on_step = None
            self.struck_s = time.monotonic()
            self.description = f"hit {victim} " + (f"after a step on {step.path}" if step else "before the first job")

    def _inject(self, step: Step | None, exposed: list[Client]) -> str | None:
        """Returns the name of the victim. It is the step's author, where that is known and matters."""
        author = step.author if step else None
        match self.fault:
            case Fault.NONE:
                return "nothing"
            case Fault.BAD_ROW:
                return "the jobs that have one"
            case Fault.FULL_DISK:
                spare_files = self._rng.choice([0, 0, 1, 2, 4, 8])
                self._repair = self._storage.fill(spare_files)
                return f"the storage, with space for {spare_files} files,"
            case Fault.CANCEL | Fault.KILL_CLIENT | Fault.STOP_CLIENT:
                authors = [client for client in exposed if client.name == author]
                followers = [client for client in exposed if not author or client.job.route.workers_write]
                return self._hit_client(self._rng.choice(authors or followers or exposed))
            case Fault.KILL_LEADER | Fault.STOP_LEADER | Fault.TRANSFER_LEADER:
                return self._hit_leader()
            case _ if author and author not in self._cluster.workers:
                return None
            case _:
                return self._hit_worker(author or self._rng.choice(list(self._cluster.workers)), step is None)

    def _hit_client(self, client: Client) -> str:
        if self.fault == Fault.KILL_CLIENT:
            client.hit(signal.SIGKILL)
        elif self.fault == Fault.STOP_CLIENT:
            client.hit(signal.SIGSTOP)
            self._repair = lambda: client.hit(signal.SIGCONT)
        elif client.job.route == Route.SUBMIT or (client.job.route == Route.DIRECT and self._rng.random() < 0.5):
            client.is_victim = True
            # The answer can wait for the step's author, which waits for this function.
            canceller = threading.Thread(
                target=self._cluster.cancel, args=[label_of(self._series), name_of(client.job)]
            )
            canceller.start()
            canceller.join(CANCEL_HEAD_START_S)
            self._repair = canceller.join
            return f"the job of {client.name}"
        else:
            client.hit(signal.SIGINT)
        return client.name

    def _hit_leader(self) -> str | None:
        leader = self._cluster.masters[self._cluster.leader]
        if self.fault == Fault.KILL_LEADER:
            leader.kill()
            self._repair = leader.restart
        elif self.fault == Fault.STOP_LEADER:
            leader.stop()
            self._repair = leader.resume
        else:
            successor = self._rng.choice([name for name in self._cluster.masters if name != leader.name])
            if self._cluster.request("POST", f"/v1/masters/{successor}:lead") is None:
                return None
        return leader.name

    def _hit_worker(self, name: str, from_start: bool) -> str:
        worker = self._cluster.workers[name]
        if self.fault in MOUNT_FAULTS:
            self._repair = self._storage.break_mount(worker, self.fault, from_start=from_start)
        elif self.fault == Fault.KILL_WORKER:
            worker.kill()
            self._repair = worker.restart
        else:
            worker.stop()
            self._repair = worker.resume
        return name
