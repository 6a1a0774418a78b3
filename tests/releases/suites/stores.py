"""A data directory, a backup, and the data directories of three masters."""

import json
import socket
from pathlib import Path

from .. import archive, workload
from ..cluster import ANY_PORT, Master
from ..compare import Observations
from ..sandbox import Sandbox, sandbox, wait_until
from ..source import Source
from .session import metrics

MASTERS = ("m1", "m2", "m3")
# What a client of the recorded cluster knows: tokens and an upload's digest.
CLIENT = "client.json"
BACKUP = "backup.tar"


def record_directory(box: Sandbox, fixture: Path, _source: Source) -> Observations:
    """Archives the directory of a master that was killed."""
    master = Master(box, "data")
    _populate(master)
    master.kill()
    archive.pack(fixture / "store.tar.xz", box.directory, ["data", CLIENT])
    with sandbox(box.binary) as other:
        return observe_directory(other, fixture, {})


def observe_directory(box: Sandbox, fixture: Path, _recorded: Observations) -> Observations:
    """Starts a master on the directory, and verifies what it leaves."""
    archive.unpack(fixture / "store.tar.xz", box.directory)
    master = Master(box, "data")
    found = _inspect(master)
    master.kill()
    return found | _verify(box, "data")


def record_backup(box: Sandbox, fixture: Path, _source: Source) -> Observations:
    """Archives a backup: of the running master where the release can make one, or else of its directory."""
    master = Master(box, "data")
    _populate(master)
    if box.has_command("master", "backup"):
        master.output("master", "backup", BACKUP)
    else:
        master.kill()
        box.output("store", "export", BACKUP, "--data-dir", "data")
    archive.pack(fixture / "backup.tar.xz", box.directory, [BACKUP, CLIENT])
    with sandbox(box.binary) as other:
        return observe_backup(other, fixture, {})


def observe_backup(box: Sandbox, fixture: Path, _recorded: Observations) -> Observations:
    """Imports and verifies the backup, and starts a master on it."""
    archive.unpack(fixture / "backup.tar.xz", box.directory)
    box.output("store", "import", BACKUP, "--data-dir", "data")
    return _verify(box, "data") | _inspect(Master(box, "data"))


def record_masters(box: Sandbox, fixture: Path, _source: Source) -> Observations:
    """Archives the directories of three masters that were killed together."""
    if not box.has_command("master", "status"):
        return {}
    masters = _start_masters(box)
    _populate(masters[0])
    for master in masters:
        master.kill()
    archive.pack(fixture / "masters.tar.xz", box.directory, [*MASTERS, CLIENT])
    with sandbox(box.binary) as other:
        return observe_masters(other, fixture, {})


def observe_masters(box: Sandbox, fixture: Path, _recorded: Observations) -> Observations:
    """Starts all three on new ports."""
    archive.unpack(fixture / "masters.tar.xz", box.directory)
    master = _start_masters(box)[0]
    members = {view["id"]: view["votes"] for view in master.get("/v1/masters")["masters"]}
    return {"voters": members} | _inspect(master) | {"metrics": dict.fromkeys(metrics(master), True)}


def _start_masters(box: Sandbox) -> list[Master]:
    # No master is ready without a quorum, so the seed's port must be known before it starts.
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        probe.bind(("127.0.0.1", 0))
        seed = f"127.0.0.1:{probe.getsockname()[1]}"
    masters = [Master(box, MASTERS[0], "--peers", ANY_PORT, gossip=seed)]
    masters += [Master(box, name, "--peers", ANY_PORT, "--join", "--seed", seed) for name in MASTERS[1:]]
    for master in masters:
        master.ready()
    wait_until("healthy masters", lambda: box.run("master", "status", *masters[0].client_flags()).returncode == 0)
    return masters


def _populate(master: Master) -> None:
    master.box.write(CLIENT, json.dumps(workload.populate(master)))


def _inspect(master: Master) -> Observations:
    return workload.inspect(master, json.loads((master.box.directory / CLIENT).read_text()))


def _verify(box: Sandbox, directory: str) -> Observations:
    return {"store verify": {"exit": box.run("store", "verify", "--data-dir", directory).returncode}}
