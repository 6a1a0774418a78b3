"""The checker: which contents can a history of writes leave in a dataset? It does no I/O."""

import math
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import NamedTuple


class Row(NamedTuple):
    """A row that names the write that made it and, in `trail`, the rewrites that it has been through."""

    tag: str
    n: int
    part: int
    trail: str = "-"


class Kind(StrEnum):
    # Neither `--append` nor `--overwrite`: the dataset must not exist.
    CREATE = "create"
    APPEND = "append"
    OVERWRITE = "overwrite"
    OVERWRITE_PARTITIONS = "overwrite-partitions"
    # Reads the dataset and overwrites it.
    REWRITE = "rewrite"
    # The same for one partition.
    REWRITE_PARTITION = "rewrite-partition"


@dataclass(frozen=True)
class Write:
    """What a job does to a dataset."""

    tag: str
    kind: Kind
    # The partition of each new row, or the one partition that is rewritten.
    parts: tuple[int, ...] = ()
    # With an idempotency key, the write takes effect once, however many jobs carry it.
    is_keyed: bool = False

    @property
    def is_rewrite(self) -> bool:
        return self.kind in (Kind.REWRITE, Kind.REWRITE_PARTITION)


class Outcome(StrEnum):
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    # Neither the client nor the master can tell. The job counts wholly or not at all.
    UNKNOWN = "unknown"


@dataclass(frozen=True)
class Event:
    """One job of a history, with the times between which it can have taken effect."""

    write: Write
    outcome: Outcome
    start_s: float = 0
    end_s: float = math.inf


@dataclass(frozen=True)
class State:
    """A dataset's sorted rows, and the tags of the keyed writes that it has seen."""

    rows: tuple[Row, ...] = ()
    keyed: frozenset[str] = frozenset()


def apply(state: State, write: Write) -> State | None:
    """Returns the state after a write, or `None` if the write cannot succeed in this state."""
    if write.tag in state.keyed:
        return state
    new = [Row(write.tag, n, part) for n, part in enumerate(write.parts)]
    match write.kind:
        case Kind.CREATE if state.rows:
            return None
        case Kind.CREATE | Kind.OVERWRITE:
            rows = new
        case Kind.APPEND:
            rows = [*state.rows, *new]
        case Kind.OVERWRITE_PARTITIONS:
            rows = [*(row for row in state.rows if row.part not in write.parts), *new]
        case _ if not state.rows:
            return None
        case _:
            parts = write.parts or [row.part for row in state.rows]
            rows = [row._replace(trail=row.trail + write.tag) if row.part in parts else row for row in state.rows]
    return State(tuple(sorted(rows)), state.keyed | {write.tag} if write.is_keyed else state.keyed)


def serial_results(before: Iterable[State], history: Sequence[Event]) -> set[State]:
    """Returns the result of every serial order of the succeeded jobs and any of the unknown ones.

    A job that succeeded before another started precedes it.
    """
    events = [event for event in history if event.outcome != Outcome.FAILED]
    pending = [(state, frozenset(range(len(events)))) for state in before]
    seen, results = set(pending), set()
    while pending:
        state, left = pending.pop()
        required = [events[index] for index in left if events[index].outcome == Outcome.SUCCEEDED]
        if not required:
            results.add(state)
        for index in left:
            event = events[index]
            if any(other.end_s < event.start_s for other in required):
                continue
            after = apply(state, event.write)
            if after is not None and (step := (after, left - {index})) not in seen:
                seen.add(step)
                pending.append(step)
    return results


def is_part_of_any(results: Iterable[State], rows: Iterable[Row]) -> bool:
    """Returns whether one result has all these rows, as while files are renamed or removed after a commit."""
    read = Counter(rows)
    return any(read <= Counter(state.rows) for state in results)


def explaining(results: Iterable[State], rows: Iterable[Row]) -> set[State]:
    """Returns the results that have exactly these rows, duplicates included."""
    read = tuple(sorted(rows))
    return {state for state in results if state.rows == read}
