"""Draws the jobs and the fault of each round from a seed. It does no I/O."""

from dataclasses import dataclass, replace
from enum import StrEnum
from random import Random

from .model import Kind, Write

# Rounds that write one dataset. The first finds no dataset.
SERIES_ROUNDS = 3
PARTITIONS = 3
# Each is in a shard of its own.
ROWS_PER_JOB = 3


class Route(StrEnum):
    EMBEDDED = "embedded"
    EMBEDDED_DIRECT = "embedded-direct"
    # Workers compute the rows, and the client writes them.
    CLUSTER = "cluster"
    # Workers write the rows, and the client follows the job.
    DIRECT = "direct"
    SUBMIT = "submit"

    @property
    def is_embedded(self) -> bool:
        return self in (Route.EMBEDDED, Route.EMBEDDED_DIRECT)

    @property
    def is_direct(self) -> bool:
        return self not in (Route.EMBEDDED, Route.CLUSTER)

    @property
    def workers_write(self) -> bool:
        """Returns whether the cluster's workers write, so that the master knows the outcome."""
        return self in (Route.DIRECT, Route.SUBMIT)


class Fault(StrEnum):
    NONE = "none"
    BAD_ROW = "bad-row"
    CANCEL = "cancel"
    KILL_CLIENT = "kill-client"
    STOP_CLIENT = "stop-client"
    KILL_WORKER = "kill-worker"
    STOP_WORKER = "stop-worker"
    KILL_LEADER = "kill-leader"
    STOP_LEADER = "stop-leader"
    TRANSFER_LEADER = "transfer-leader"
    MISSING_MOUNT = "missing-mount"
    STALE_MOUNT = "stale-mount"
    READ_ONLY_MOUNT = "read-only-mount"
    FULL_DISK = "full-disk"


MOUNT_FAULTS = (Fault.MISSING_MOUNT, Fault.STALE_MOUNT, Fault.READ_ONLY_MOUNT)
# These can hit a job on any route. The others need one whose workers write.
CLIENT_FAULTS = (Fault.NONE, Fault.BAD_ROW, Fault.CANCEL, Fault.KILL_CLIENT, Fault.STOP_CLIENT, Fault.FULL_DISK)


@dataclass(frozen=True)
class Job:
    write: Write
    route: Route
    # From the start of its wave.
    delay_s: float = 0
    is_shared: bool = False
    is_sorted: bool = False
    is_repeat: bool = False
    has_bad_row: bool = False


@dataclass(frozen=True)
class Moment:
    """A fault strikes after this many steps on the storage. At 0, it is there before the first job."""

    steps: int
    # Counts only the steps on the manifest, its lock and visible files.
    in_commit: bool = False


@dataclass(frozen=True)
class Round:
    number: int
    fault: Fault
    moment: Moment
    # The jobs of a wave are concurrent. The second wave follows the first while the fault lasts.
    waves: tuple[tuple[Job, ...], ...]
    # For the choices that depend on what is running, such as a victim.
    seed: str


@dataclass(frozen=True)
class Series:
    name: str
    storage: str
    is_partitioned: bool
    rounds: tuple[Round, ...]


@dataclass(frozen=True)
class Plan:
    seed: int
    faults: tuple[Fault, ...]
    storages: tuple[str, ...]
    overwrites_partitions: bool

    def series(self, index: int, take: int) -> Series:
        """Returns a series, which does not depend on the earlier ones. Each take of it has a dataset of its own."""
        rng = Random(f"{self.seed}/series/{index}")
        is_partitioned = rng.random() < 0.7
        kinds = [Kind.APPEND] * 4 + [Kind.OVERWRITE] * 2 + [Kind.REWRITE] * 3
        if is_partitioned and self.overwrites_partitions:
            kinds += [Kind.OVERWRITE_PARTITIONS] * 3 + [Kind.REWRITE_PARTITION] * 2
        keyed: list[Job] = []
        numbers = range(index * SERIES_ROUNDS, (index + 1) * SERIES_ROUNDS)
        rounds = tuple(self._round(number, kinds, keyed) for number in numbers)
        return Series(f"d{index}-{take}", self.storages[index % len(self.storages)], is_partitioned, rounds)

    def _fault(self, number: int) -> Fault:
        """Deals the faults like a deck of cards, so that a short run has each of them."""
        deck, position = divmod(number, len(self.faults))
        return Random(f"{self.seed}/deck/{deck}").sample(self.faults, len(self.faults))[position]

    def _round(self, number: int, kinds: list[Kind], keyed: list[Job]) -> Round:
        """Draws a round, and adds its jobs with an idempotency key to `keyed`."""
        seed = f"{self.seed}/round/{number}"
        rng, fault = Random(seed), self._fault(number)
        tags = (f"{letter}{number}" for letter in "abcdefgh")
        exposed = list(Route) if fault in CLIENT_FAULTS else [Route.DIRECT, Route.SUBMIT]
        blind = [kind for kind in kinds if kind not in (Kind.REWRITE, Kind.REWRITE_PARTITION)]
        revealing = [kind for kind in kinds if kind not in (Kind.OVERWRITE, Kind.OVERWRITE_PARTITIONS)]
        if number % SERIES_ROUNDS == 0:
            kinds = blind + [Kind.CREATE] * 3

        def draw(kinds: list[Kind], routes: list[Route]) -> Job:
            job = draw_job(rng, next(tags), rng.choice(kinds), rng.choice(routes))
            if job.write.is_keyed:
                keyed.append(job)
            return job

        def repeat() -> Job:
            job = rng.choice(keyed[-2:])
            route = job.route if rng.random() < 0.7 else rng.choice(list(Route))
            return replace(job, route=route, delay_s=rng.uniform(0, 0.1), is_repeat=True)

        first = [draw(kinds, exposed), *(draw(kinds, exposed + list(Route)) for _ in range(rng.randint(1, 2)))]
        if fault == Fault.BAD_ROW:
            for routes in ([Route.EMBEDDED, Route.EMBEDDED_DIRECT, Route.CLUSTER], [Route.DIRECT], [Route.SUBMIT]):
                job = draw_job(rng, next(tags), rng.choice(blind), rng.choice(routes))
                first.append(replace(job, write=replace(job.write, is_keyed=False), has_bad_row=True))
        if keyed and rng.random() < 0.3:
            first.append(repeat())
        # An overwrite here would hide what the first wave did. It is likely only if a stopped writer wakes up after it.
        wakes = fault in (Fault.STOP_CLIENT, Fault.STOP_WORKER, Fault.STOP_LEADER)
        second = [repeat()] if keyed and rng.random() < 0.4 else []
        second.append(draw(blind if wakes else revealing, exposed))
        return Round(number, fault, draw_moment(rng, fault), (tuple(first), tuple(second)), seed)


def draw_job(rng: Random, tag: str, kind: Kind, route: Route) -> Job:
    count = {Kind.REWRITE: 0, Kind.REWRITE_PARTITION: 1}.get(kind, ROWS_PER_JOB)
    parts = tuple(rng.randrange(PARTITIONS) for _ in range(count))
    is_keyed = count == ROWS_PER_JOB and rng.random() < 0.35
    return Job(
        Write(tag, kind, parts, is_keyed),
        route,
        delay_s=rng.choice([0, 0, rng.uniform(0, 0.15)]),
        is_shared=rng.random() < 0.6,
        is_sorted=rng.random() < 0.15,
    )


def draw_moment(rng: Random, fault: Fault) -> Moment:
    is_early = fault in (*MOUNT_FAULTS, Fault.FULL_DISK) and rng.random() < 0.5
    if is_early or fault in (Fault.NONE, Fault.BAD_ROW, Fault.STALE_MOUNT):
        return Moment(0)
    return Moment(rng.randint(1, 16), in_commit=rng.random() < 0.6)
