"""Masters and workers on loopback ports."""

import http.client
import json
import select
import signal
import subprocess
import time
from dataclasses import dataclass
from urllib.parse import urlsplit

from .compare import Json
from .sandbox import TIMEOUT_S, Sandbox, ScenarioError

# The secret of every fixture: 32 zero bytes.
SECRET = "A" * 43
ANY_PORT = "127.0.0.1:0"
CENTURY_MS = 100 * 365 * 86_400_000
SETTINGS = {
    # The finished jobs of a fixture must outlive the default retention of seven days.
    "QUIPU_LIMITS__RETENTION_MS": str(CENTURY_MS),
    # Small jobs get several shards, so that they can be interrupted.
    "QUIPU_SCHEDULER__SHARD_TARGET_MS": "10",
}


class Node:
    """A master or worker process, killed with its sandbox."""

    def __init__(self, box: Sandbox, name: str, *args: str) -> None:
        box.write(f"{name}.secret", SECRET)
        self.box = box
        self.name = name
        self._log = box.directory / f"{name}.log"
        self._ready: dict[str, str] = {}
        with self._log.open("wb") as log:
            # The default node id contains the host name.
            self._process = subprocess.Popen(
                [box.binary, *args, "--node-id", name, "--secret-file", f"{name}.secret", "--until-stdin-closes"],
                cwd=box.directory,
                env=box.environment() | SETTINGS,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
            )
        box.cleanup.enter_context(self._process)
        box.cleanup.callback(self.kill)

    def ready(self) -> dict[str, str]:
        """Waits for the node's ready line and returns its fields."""
        if not self._ready:
            stdout = self._process.stdout
            line = stdout.readline() if stdout and select.select([stdout], [], [], TIMEOUT_S)[0] else b""
            if not line:
                raise ScenarioError(f"{self.name} did not start: {self._log.read_text()[-1000:].strip()}")
            self._ready = json.loads(line)
        return self._ready

    def suspend(self) -> None:
        """Stops the process without ending it."""
        self._process.send_signal(signal.SIGSTOP)

    def run_for(self, seconds: float) -> None:
        """Lets a suspended process run for a while."""
        self._process.send_signal(signal.SIGCONT)
        time.sleep(seconds)
        self.suspend()

    def kill(self) -> None:
        """Ends the process as a crash would."""
        self._process.kill()
        self._process.wait()


@dataclass(frozen=True)
class Response:
    """An HTTP response."""

    status: int
    media_type: str
    body: bytes


class Master(Node):
    """A master with a client that holds the cluster's own token."""

    def __init__(self, box: Sandbox, name: str, *args: str, gossip: str = ANY_PORT) -> None:
        addresses = ["--http", ANY_PORT, "--rpc", ANY_PORT, "--gossip", gossip]
        super().__init__(box, name, "master", *addresses, "--data-dir", name, *args)
        self.token = box.output("secret", "token", "--secret-file", f"{name}.secret").strip()

    def start_worker(self) -> Node:
        """Starts a worker and waits until the master has accepted it."""
        worker = Node(self.box, "worker", "worker", "--seed", self.ready()["gossip"], "--slots", "1")
        worker.ready()
        return worker

    def client_flags(self) -> list[str]:
        """Returns the flags that send a command to this master."""
        return ["--cluster", self.ready()["http"], "--secret-file", f"{self.name}.secret"]

    def output(self, *args: str) -> str:
        """Returns the trimmed output of a client command that must succeed."""
        return self.box.output(*args, *self.client_flags()).strip()

    def request(self, method: str, path: str, body: str = "", headers: dict[str, str] | None = None) -> Response:
        """Sends an HTTP request. `headers` override the token and the JSON content type."""
        defaults = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"}
        connection = http.client.HTTPConnection(urlsplit(self.ready()["http"]).netloc, timeout=TIMEOUT_S)
        try:
            connection.request(method, path, body.encode(), defaults | (headers or {}))
            response = connection.getresponse()
            return Response(response.status, response.headers.get_content_type(), response.read())
        finally:
            connection.close()

    def get(self, path: str) -> Json:
        """Returns the JSON of a GET request that must succeed."""
        response = self.request("GET", path)
        if response.status != http.HTTPStatus.OK:
            raise ScenarioError(f"GET {path}: {response.status} {response.body.decode()}")
        return json.loads(response.body)
