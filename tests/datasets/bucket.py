"""Datasets in moto, behind a proxy that reports each request and injects faults."""

import http.client
import re
import shutil
import subprocess
import threading
from collections.abc import Callable
from contextlib import closing, suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote, unquote, urlsplit
from xml.etree import ElementTree

from tests.releases.sandbox import TIMEOUT_S, Sandbox, ScenarioError, wait_until

from .cluster import PROXY_PORT, Node
from .plan import Fault
from .storage import BOOKKEEPING, Step, Storage

MOTO_PORT = 9001
SHARED = "lake"
# What a worker with the wrong endpoint sees under the name of the shared bucket.
PRIVATE = "private"
# Moto checks no signature, but refuses a request that has none.
SIGNED = {"Authorization": "AWS4-HMAC-SHA256 Credential=test/20260101/us-east-1/s3/aws4_request, Signature=0"}


class Reply(NamedTuple):
    status: int
    headers: list[tuple[str, str]]
    body: bytes


def refusal(status: int, code: str) -> Reply:
    return Reply(status, [], f"<Error><Code>{code}</Code></Error>".encode())


def send(method: str, target: str, headers: dict[str, str], body: bytes) -> Reply:
    with closing(http.client.HTTPConnection("127.0.0.1", MOTO_PORT, timeout=TIMEOUT_S)) as connection:
        connection.request(method, target, body, headers)
        response = connection.getresponse()
        return Reply(response.status, response.getheaders(), response.read())


class Proxy(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    bucket: "Bucket"

    def log_message(self, *_args: object) -> None:
        pass

    def handle(self) -> None:
        # Clients are killed at any time.
        with suppress(ConnectionError):
            super().handle()

    def forward(self) -> None:
        length = int(self.headers.get("Content-Length", 0))
        body = self.rfile.read(length)
        if len(body) < length:
            raise ConnectionResetError
        headers = {name.lower(): value for name, value in self.headers.items()}
        reply = self.bucket.answer(self.command, self.path, headers, body)
        self.send_response_only(reply.status)
        for name, value in reply.headers:
            if name.lower() not in ("connection", "transfer-encoding", "content-length"):
                self.send_header(name, value)
        stated = {name.lower(): value for name, value in reply.headers}.get("content-length", "0")
        self.send_header("Content-Length", stated if self.command == "HEAD" else str(len(reply.body)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(reply.body)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = forward  # noqa: N815


class Bucket(Storage):
    # Given the author and the body of a request, says whether it goes to an empty bucket of the same name.
    is_diverted: Callable[[str, bytes], bool] | None = None

    def __init__(self, box: Sandbox) -> None:
        self._mirror = box.directory / "mirror"
        # Moto's conditional writes are atomic only if it gets one request at a time.
        self._lock = threading.Lock()
        self._spare_files: int | None = None
        self._broken: dict[str, Fault] = {}
        with (box.directory / "moto.log").open("wb") as log:
            command = ["moto_server", "-H", "127.0.0.1", "-p", str(MOTO_PORT)]
            moto = subprocess.Popen(command, env=box.environment(), stdout=log, stderr=log)
        box.cleanup.enter_context(moto)
        box.cleanup.callback(moto.kill)
        server = ThreadingHTTPServer(("127.0.0.1", PROXY_PORT), type("BucketProxy", (Proxy,), {"bucket": self}), False)
        server.request_queue_size = 128
        server.server_bind()
        server.server_activate()
        threading.Thread(target=server.serve_forever, daemon=True).start()

        def has_buckets() -> bool:
            with suppress(ConnectionError):
                return all(self._request("PUT", f"/{name}") is not None for name in (SHARED, PRIVATE))
            return False

        wait_until("moto", has_buckets)

    def answer(self, method: str, target: str, headers: dict[str, str], body: bytes) -> Reply:
        """Answers a request of Quipu. A fault strikes after a request took effect and before its author learns that."""
        author = re.split("Credential=|/", headers["authorization"])[1]
        path, is_change = unquote(urlsplit(target).path).removeprefix(f"/{SHARED}/"), method not in ("GET", "HEAD")
        is_diverted = self.is_diverted
        fault = Fault.MISSING_MOUNT if is_diverted and is_diverted(author, body) else self._broken.get(author)
        if fault == Fault.READ_ONLY_MOUNT and is_change:
            return refusal(HTTPStatus.FORBIDDEN, "AccessDenied")
        if fault in (Fault.MISSING_MOUNT, Fault.STALE_MOUNT):
            target = target.replace(SHARED, PRIVATE, 1)
            if source := headers.get("x-amz-copy-source"):
                headers["x-amz-copy-source"] = source.replace(SHARED, PRIVATE, 1)
        with self._lock:
            if method == "PUT" and self._spare_files is not None:
                if self._spare_files == 0:
                    return refusal(HTTPStatus.INSUFFICIENT_STORAGE, "StorageFull")
                self._spare_files -= 1
            reply = send(method, target, headers, body)
        if is_change or path.endswith(BOOKKEEPING):
            self.report(Step(path, author))
        return reply

    def _request(self, method: str, target: str, body: bytes = b"") -> bytes:
        reply = send(method, target, SIGNED | {"Content-Type": "application/octet-stream"}, body)
        if reply.status >= HTTPStatus.MULTIPLE_CHOICES:
            raise ScenarioError(f"moto: {method} {target}: {reply.status} {reply.body.decode()}")
        return reply.body

    def _sizes(self, bucket: str, prefix: str = "", listing: str = "list-type=2") -> dict[str, int]:
        """Returns the size of each object by key, or 0 for each unfinished upload."""
        page = ElementTree.fromstring(self._request("GET", f"/{bucket}?{listing}&prefix={quote(prefix)}"))
        if page.findtext("{*}IsTruncated", "").lower() == "true":
            raise ScenarioError(f"s3://{bucket}/{prefix} has more than a page of objects")
        return {one.findtext("{*}Key", ""): int(one.findtext("{*}Size", "0")) for one in page.iterfind("*[{*}Key]")}

    def _delete(self, bucket: str, prefix: str = "") -> None:
        with self._lock:
            for key in self._sizes(bucket, prefix):
                self._request("DELETE", f"/{bucket}/{quote(key)}")

    def location(self, dataset: str) -> str:
        return f"s3://{SHARED}/{dataset}/"

    def files(self, dataset: str) -> list[str]:
        with self._lock:
            objects, uploads = self._sizes(SHARED, f"{dataset}/"), self._sizes(SHARED, f"{dataset}/", "uploads")
        keys = [key for key, size in objects.items() if size] + [f"{key} (unfinished upload)" for key in uploads]
        return sorted(key.removeprefix(f"{dataset}/") for key in keys)

    def as_directory(self, dataset: str) -> Path:
        """Copies every listed object, since DuckDB's extension for S3 would have to be downloaded."""
        shutil.rmtree(self._mirror, ignore_errors=True)
        with self._lock:
            for key in self._sizes(SHARED, f"{dataset}/"):
                (self._mirror / key).parent.mkdir(parents=True, exist_ok=True)
                (self._mirror / key).write_bytes(self._request("GET", f"/{SHARED}/{quote(key)}"))
        return self._mirror / dataset

    def remove(self, dataset: str) -> None:
        self._delete(SHARED, f"{dataset}/")

    def fill(self, spare_files: int) -> Callable[[], None]:
        def free() -> None:
            with self._lock:
                self._spare_files = None

        self._spare_files = spare_files
        return free

    def break_mount(self, worker: Node, fault: Fault, *, from_start: bool) -> Callable[[], None]:
        self._delete(PRIVATE)
        with self._lock:
            for key in map(quote, self._sizes(SHARED) if fault == Fault.STALE_MOUNT else []):
                self._request("PUT", f"/{PRIVATE}/{key}", self._request("GET", f"/{SHARED}/{key}"))
        self._broken[worker.name] = fault
        if from_start:
            worker.restart()
        return self._broken.clear
