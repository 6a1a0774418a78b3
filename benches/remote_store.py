"""A model of an S3 server on other machines: requests take time, but almost none of this machine's CPU.

    python3 benches/remote_store.py PORT [LATENCY_MS]

Every request takes LATENCY_MS (20). An upload also takes its size at 90 MB/s, which is the rate per connection in AWS's
performance guidelines, and a copy takes as long as the upload did. Connections do not slow each other down. Only the
size of a large object is kept, so the store suits benchmarks that write and do not read.
"""

import sys
import threading
import time
import uuid
from dataclasses import dataclass, field
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, unquote, urlsplit
from xml.etree import ElementTree
from xml.sax.saxutils import escape

PORT, LATENCY_MS = [*map(int, sys.argv[1:]), 20][:2]
BYTES_PER_SECOND = 90e6
KEPT_BYTES_MAX = 1 << 20


@dataclass(frozen=True)
class Object:
    size: int
    content: bytes
    etag: str = field(default_factory=lambda: f'"{uuid.uuid4().hex}"')


objects: dict[str, Object] = {}
# The sizes of the parts of each multipart upload, by key.
parts: dict[str, list[int]] = {}
lock = threading.Lock()


class Store(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_: object) -> None:
        pass

    def serve(self) -> None:
        url, begun = urlsplit(self.path), time.monotonic()
        key, query = "/".join(unquote(url.path).split("/")[2:]), parse_qs(url.query, keep_blank_values=True)
        size = int(self.headers.get("Content-Length", 0))
        sent = Object(size, self.rfile.read(min(size, KEPT_BYTES_MAX)))
        for left in range(size - len(sent.content), 0, -KEPT_BYTES_MAX):
            self.rfile.read(min(left, KEPT_BYTES_MAX))
        if source := self.headers.get("x-amz-copy-source"):
            sent = objects[unquote(source).partition("/")[2]]
        time.sleep(max(0.0, begun + LATENCY_MS / 1000 + sent.size / BYTES_PER_SECOND - time.monotonic()))
        with lock:
            status, body = self.execute(key, query, sent)
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", objects.get(key, sent).etag)
        self.send_header("Last-Modified", self.date_time_string())
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)

    def execute(self, key: str, query: dict[str, list[str]], sent: Object) -> tuple[HTTPStatus, bytes]:
        old, result = objects.get(key), ""
        if "list-type" in query:
            now = time.strftime("%FT%TZ", time.gmtime())
            for name in sorted(name for name in objects if name.startswith(query["prefix"][0])):
                result += f"<Contents><Key>{escape(name)}</Key><Size>{objects[name].size}</Size>"
                result += f"<ETag>{objects[name].etag}</ETag><LastModified>{now}</LastModified></Contents>"
        elif "delete" in query:
            for element in ElementTree.fromstring(sent.content).iterfind("*/{*}Key"):
                objects.pop(element.text or "", None)
                result += f"<Deleted><Key>{escape(element.text or '')}</Key></Deleted>"
        elif "uploads" in query:
            parts[key], result = [], "<UploadId>1</UploadId>"
        elif "partNumber" in query:
            parts[key].append(sent.size)
        elif self.command == "POST":
            objects[key] = Object(sum(parts.pop(key)), b"")
            result = f"<ETag>{objects[key].etag}</ETag>"
        elif self.command == "PUT":
            etag = old.etag if old else None
            if (old and "If-None-Match" in self.headers) or self.headers.get("If-Match", etag) != etag:
                return HTTPStatus.PRECONDITION_FAILED, b""
            objects[key] = sent
        elif self.command == "DELETE":
            objects.pop(key, None)
        else:
            return (HTTPStatus.OK, old.content) if old else (HTTPStatus.NOT_FOUND, b"")
        return HTTPStatus.OK, f"<Result>{result}</Result>".encode()

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = serve  # noqa: N815


ThreadingHTTPServer.request_queue_size = 128
ThreadingHTTPServer(("127.0.0.1", PORT), Store).serve_forever()
