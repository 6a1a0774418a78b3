"""Statuses, exit codes and JSON fields of a client's session with a new cluster, and then the master's metrics."""

import json
import re
import shlex
from collections.abc import Iterator
from http import HTTPStatus
from pathlib import Path

from ..cluster import Master
from ..compare import Json, Observations, includes
from ..sandbox import Sandbox, wait_until
from ..script import record_script
from ..source import Source

METRIC = "metric "
READY_LINES = "ready lines"


def record(box: Sandbox, _fixture: Path, _source: Source) -> Observations:
    """Runs session.txt."""
    master, found = _start(box)
    script = Path(__file__).with_name("session.txt")
    found |= record_script(script, lambda line: _run(master, line), _succeeded)
    return found | metrics(master)


def observe(box: Sandbox, _fixture: Path, recorded: Observations) -> Observations:
    """Runs the recorded steps in their order."""
    master, found = _start(box)
    found |= {line: _run(master, line) for line in recorded if not line.startswith((METRIC, READY_LINES))}
    return found | metrics(master)


def metrics(master: Master) -> Observations:
    """Returns the type and the label names of each metric."""
    text = master.request("GET", "/metrics", headers={"Accept": "text/plain"}).body.decode()
    found: Observations = {}
    for family in text.split("# TYPE ")[1:]:
        name, kind = family.split()[:2]
        labels = re.findall(r'[{,](\w+)="', family)
        found[METRIC + name] = includes([kind, *(f"label {label}" for label in labels)])
    return dict(sorted(found.items()))


def _start(box: Sandbox) -> tuple[Master, Observations]:
    box.write("table.csv", "a,b\n1,2\n")
    master = Master(box, "master")
    lines = {"master": master.ready(), "worker": master.start_worker().ready()}
    # Some metrics of a worker exist only after its first report.
    wait_until("the worker's first report", lambda: b"_available_bytes{" in master.request("GET", "/metrics").body)
    return master, {READY_LINES: includes(_fields("$", lines))}


def _succeeded(observed: Json) -> bool:
    return bool(observed.get("exit", 0) == 0 and observed.get("status", 0) < HTTPStatus.BAD_REQUEST)


def _run(master: Master, line: str) -> Json:
    first, *args = shlex.split(line)
    if first == "quipu":
        done = master.box.run(*args, *master.client_flags())
        return {"exit": done.returncode, "fields": _shape(done.stdout)}
    path, *rest = args
    body = "".join(arg for arg in rest if arg.startswith("{"))
    headers = dict(arg.split(": ", 1) for arg in rest if not arg.startswith("{"))
    response = master.request(first, path, body, headers)
    found = {"status": response.status, "media type": response.media_type, "fields": _shape(response.body)}
    if response.media_type == "application/problem+json":
        found["code"] = json.loads(response.body)["code"]
    return found


def _shape(output: bytes) -> Json:
    try:
        return includes(_fields("$", json.loads(output)))
    except ValueError:
        return includes([])


def _fields(path: str, value: Json) -> Iterator[str]:
    """Yields the path of each field, but no value: ids, times and rates differ from run to run."""
    if isinstance(value, dict):
        for key, member in value.items():
            yield f"{path}.{key}"
            yield from _fields(f"{path}.{key}", member)
    elif isinstance(value, list):
        for member in value:
            yield from _fields(f"{path}[]", member)
