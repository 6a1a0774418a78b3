"""Three masters and two workers, on fixed ports of the test's network namespace."""

import http.client
import json
import select
import signal
import subprocess
from typing import Any
from urllib.parse import quote

from tests.releases.cluster import SECRET
from tests.releases.sandbox import Sandbox, ScenarioError, wait_until

MASTER_PORTS = {"master-1": 7410, "master-2": 7420, "master-3": 7430}
WORKERS = ("worker-1", "worker-2")
# Added to a master's first port, as in the defaults.
GOSSIP, RPC, HTTP, PEERS = range(4)
PROXY_PORT = 9000
REQUEST_TIMEOUT_S = 5
FINAL_STATES = ("succeeded", "failed", "cancelled")
# The election timeout keeps its default: with a shorter one, masters that are short of CPU never keep a leader.
CONFIG = """
[cluster]
secret_file = "secret"
shared_paths = ["{root}/in", "{root}/lake"]
output_paths = ["{root}/lake"]
shared_urls = ["s3://lake"]
output_urls = ["s3://lake"]

[gossip]
seeds = {seeds}

[limits]
object_retry_ms = 500
disk_free_min_bytes = 16777216

[scheduler]
lease_ttl_ms = 3000
shard_target_ms = 1
# Every worker gets shards, also a broken one.
placement = "round-robin"
# The machine's load must not decide which worker gets a shard.
cpu_pressure_max = 100
# A quarantine ends with its round.
breaker_open_ms = 500
breaker_open_max_ms = 1000
"""


def address(master: str, offset: int) -> str:
    return f"127.0.0.1:{MASTER_PORTS[master] + offset}"


def environment(box: Sandbox, name: str) -> dict[str, str]:
    """Returns the environment of a process. Its name is its access key, by which the S3 proxy knows it."""
    return box.environment() | {
        "AWS_ENDPOINT": f"http://127.0.0.1:{PROXY_PORT}",
        "AWS_ALLOW_HTTP": "true",
        "AWS_ACCESS_KEY_ID": name,
        "AWS_SECRET_ACCESS_KEY": "dummy",
        "AWS_EC2_METADATA_DISABLED": "true",
    }


class Node:
    """A master or a worker, in a mount namespace of its own."""

    def __init__(self, box: Sandbox, name: str, *args: str) -> None:
        self.box, self.name, self._args = box, name, args
        self._start("true")
        box.cleanup.callback(self.kill)

    def _start(self, prelude: str) -> None:
        quipu = [self.box.binary, *self._args, "--node-id", self.name]
        with (self.box.directory / f"{self.name}.log").open("ab") as log:
            self.process = subprocess.Popen(
                ["unshare", "--mount", "sh", "-c", f'{prelude} && exec "$@"', "sh", *quipu],
                cwd=self.box.directory,
                env=environment(self.box, self.name),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=log,
            )

    def wait_until_ready(self) -> None:
        """Waits for the line that a node prints once. A worker prints it when a master has accepted it."""
        stdout = self.process.stdout
        wait_until(f"the start of {self.name}", lambda: select.select([stdout], [], [], 0)[0])
        if not (stdout and stdout.readline()):
            raise ScenarioError(f"{self.name} did not start")

    def restart(self, prelude: str = "true") -> None:
        """Starts a new process, after a shell command has run in its mount namespace."""
        self.kill()
        self._start(prelude)
        self.wait_until_ready()

    def kill(self) -> None:
        with self.process:
            self.process.kill()

    def stop(self) -> None:
        self.process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        self.process.send_signal(signal.SIGCONT)

    def run_inside(self, command: str) -> None:
        """Runs a shell command in the node's mount namespace."""
        subprocess.run(["nsenter", "--mount", f"--target={self.process.pid}", "sh", "-c", command], check=True)


class Cluster:
    def __init__(self, box: Sandbox) -> None:
        seeds = [address(name, GOSSIP) for name in MASTER_PORTS]
        box.write("secret", SECRET)
        box.write("quipu.toml", CONFIG.format(root=box.directory, seeds=json.dumps(seeds)))
        self._token = box.output("secret", "token").strip()
        self.url = ",".join(f"http://{address(name, HTTP)}" for name in MASTER_PORTS)
        self.masters: dict[str, Node] = {}
        for name in MASTER_PORTS:
            ports = {"--gossip": GOSSIP, "--rpc": RPC, "--http": HTTP, "--peers": PEERS}
            flags = [f"{flag}={address(name, offset)}" for flag, offset in ports.items()]
            self.masters[name] = Node(box, name, "master", "--expect=3", f"--data-dir={name}", *flags)
        self.workers = {name: Node(box, name, "worker", "--slots=2") for name in WORKERS}
        # As of the last call of `wait_until_healthy`.
        self.leader = next(iter(MASTER_PORTS))

    def request(self, method: str, path: str) -> Any:  # noqa: ANN401
        """Returns the JSON of the first master that accepts a request, or `None`."""
        for name in sorted(self.masters, key=lambda name: name != self.leader):
            connection = http.client.HTTPConnection(address(name, HTTP), timeout=REQUEST_TIMEOUT_S)
            try:
                connection.request(method, path, headers={"Authorization": f"Bearer {self._token}"})
                response = connection.getresponse()
                if response.status < http.HTTPStatus.MULTIPLE_CHOICES:
                    return json.loads(response.read() or "{}")
            except (OSError, http.client.HTTPException):
                continue
            finally:
                connection.close()
        return None

    def jobs(self, label: str) -> list[dict[str, Any]]:
        """Returns the jobs that have a label, given as `KEY=VALUE`."""
        page = None

        def is_answered() -> bool:
            nonlocal page
            page = self.request("GET", f"/v1/jobs?limit=1000&label={quote(label)}")
            return page is not None

        wait_until("the list of jobs", is_answered)
        return page["jobs"]

    def cancel(self, label: str, name: str | None = None) -> None:
        """Cancels the unfinished jobs that have a label, or those of them that have a name."""
        for job in self.jobs(label):
            if job["state"] not in FINAL_STATES and name in (None, job["name"]):
                self.request("POST", f"/v1/jobs/{job['id']}:cancel")

    def wait_until_healthy(self) -> None:
        """Waits until all masters vote and all workers are linked to the leader. No node may have ended."""

        def is_healthy() -> bool:
            for node in (self.masters | self.workers).values():
                if node.process.poll() is not None:
                    raise ScenarioError(f"{node.name} has ended with exit code {node.process.returncode}")
            masters = (self.request("GET", "/v1/masters") or {}).get("masters", [])
            self.leader = next((master["id"] for master in masters if master["leader"]), self.leader)
            if sum(master["up"] and master["votes"] for master in masters) < len(self.masters):
                return False
            nodes = (self.request("GET", "/v1/nodes") or {}).get("nodes", [])
            return {node["id"] for node in nodes if node["state"] == "up"} >= self.workers.keys()

        wait_until("a healthy cluster", is_healthy)
