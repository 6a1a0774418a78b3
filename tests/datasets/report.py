"""Prints histories, and counts what the rounds have exercised."""

import math
import shlex
from collections import Counter

from .model import Outcome
from .plan import Job, Route, Series
from .rounds import Played, describe


def history_of(played: Played, *, with_commands: bool) -> str:
    injector, planned = played.injector, played.planned
    at = f" at {injector.struck_s - played.start_s:.2f} s" if injector.struck_s else ""
    lines = [f"round {planned.number}: {planned.fault} {injector.description}{at}"]
    lines += [f"  before: {rows}" for rows in sorted({describe(state.rows) for state in played.before})]
    for index, client in enumerate(played.clients):
        job, write = client.job, client.job.write
        what = f"{write.kind} {write.tag} {list(write.parts)}{' with a key' * write.is_keyed}, {job.route}"
        times = f"{client.start_s - played.start_s:.2f} to {client.end_s - played.start_s:.2f} s"
        known = [f"exit code {client.process.returncode}", *(f"job {state}" for state in client.states(played.jobs))]
        outcome = played.events[index].outcome if played.events else "not checked"
        lines.append(f"  {client.name}: {what}, {times}: {outcome} ({', '.join(known)})")
        if with_commands:
            lines.append(f"    $ quipu {shlex.join(client.args)}")
        lines += [f"    {line}" for line in client.stderr().splitlines() if not line.startswith("note: ")]
    return "\n".join(lines)


def subjects_of(job: Job) -> list[str]:
    return [f"route {job.route}", f"kind {job.write.kind}", *["repeated key"] * job.is_repeat]


class Tally:
    """Counts by storage. The minimums keep a run from passing because jobs fail or faults miss."""

    def __init__(self, planned: list[Series]) -> None:
        self._storages = sorted({series.storage for series in planned})
        self._counts = Counter[tuple[str, str]]()
        faults, jobs = Counter[str](), Counter[str]()
        rounds = [one for series in planned for one in series.rounds]
        for one in rounds:
            faults[f"fault {one.fault}"] += 1
            jobs.update(subject for wave in one.waves for job in wave for subject in subjects_of(job))
        self._minimums = {name: math.ceil(count / 2) for name, count in faults.items()}
        self._minimums |= {f"succeeded, {name}": count // 4 for name, count in jobs.items()}
        self._minimums |= {f"jobs {Outcome.SUCCEEDED}": sum(jobs[f"route {route}"] for route in Route) // 2}

    def add(self, storage: str, played: Played) -> None:
        names = [f"jobs {event.outcome}" for event in played.events]
        names += [f"fault {played.planned.fault}"] if played.injector.struck_s else []
        for client, event in zip(played.clients, played.events, strict=True):
            if event.outcome == Outcome.SUCCEEDED:
                names += [f"succeeded, {subject}" for subject in subjects_of(client.job)]
        self._counts.update((name, storage) for name in names)

    def shortfalls(self) -> list[str]:
        totals = {name: sum(self._counts[name, storage] for storage in self._storages) for name in self._minimums}
        return sorted(name for name, minimum in self._minimums.items() if totals[name] < minimum)

    def table(self) -> str:
        rows = [("", *self._storages, "minimum")]
        for name in sorted({name for name, _ in self._counts} | self._minimums.keys()):
            counts = (str(self._counts[name, storage]) for storage in self._storages)
            rows.append((name, *counts, str(self._minimums.get(name, ""))))
        return "\n".join(f"  {name:<38}" + "".join(f"{cell:>10}" for cell in cells).rstrip() for name, *cells in rows)
