"""Runs a shell command against an S3 mock on loopback that loses the first writes of a manifest.

lossy_store.py response|request COUNT COMMAND

With `response`, COUNT writes are stored and the connection is reset; with `request`, they are dropped.
"""

import os
import socket
import struct
import subprocess
import sys
import threading
from hashlib import sha256
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, unquote, urlsplit

LOST, COUNT, COMMAND = sys.argv[1:]
objects: dict[str, bytes] = {}
losses = iter(range(int(COUNT)))


def etag(key: str) -> str | None:
    return f'"{sha256(objects[key]).hexdigest()}"' if key in objects else None


class Store(BaseHTTPRequestHandler):
    def log_message(self, *_: object) -> None:
        pass

    def key(self) -> str:
        return unquote(urlsplit(self.path).path).removeprefix("/lake").removeprefix("/")

    def body(self) -> bytes:
        return self.rfile.read(int(self.headers.get("Content-Length", 0)))

    def answer(self, status: int, body: bytes = b"", content_range: str | None = None) -> None:
        self.send_response(status)
        headers = {"Content-Length": str(len(body)), "ETag": etag(self.key()), "Content-Range": content_range}
        for name, value in (headers | {"Last-Modified": "Thu, 01 Jan 2026 00:00:00 GMT"}).items():
            if value:
                self.send_header(name, value)
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)

    def do_PUT(self) -> None:
        key, body = self.key(), self.body()
        if ("If-None-Match" in self.headers and key in objects) or self.headers.get("If-Match", etag(key)) != etag(key):
            return self.answer(412)
        is_lost = key.endswith("manifest.json") and next(losses, None) is not None
        if not is_lost or LOST == "response":
            objects[key] = body
        if not is_lost:
            return self.answer(200)
        self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.rfile.close()
        self.connection.close()
        return None

    def do_GET(self) -> None:
        key, query = self.key(), parse_qs(urlsplit(self.path).query)
        if "list-type" in query:
            entries = "".join(
                f"<Contents><Key>{name}</Key><Size>{len(objects[name])}</Size><ETag>{etag(name)}</ETag>"
                "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
                for name in sorted(objects)
                if name.startswith(query["prefix"][0])
            )
            self.answer(200, f"<ListBucketResult>{entries}</ListBucketResult>".encode())
        elif key not in objects:
            self.answer(404)
        elif "Range" in self.headers:
            first, last = map(int, self.headers["Range"].removeprefix("bytes=").split("-"))
            self.answer(206, objects[key][first : last + 1], f"bytes {first}-{last}/{len(objects[key])}")
        else:
            self.answer(200, objects[key])

    def do_HEAD(self) -> None:
        self.do_GET()

    def do_POST(self) -> None:
        """Deletes one object, as a batch."""
        key = self.body().decode().split("<Key>")[1].split("</Key>")[0]
        objects.pop(key, None)
        self.answer(200, f"<DeleteResult><Deleted><Key>{key}</Key></Deleted></DeleteResult>".encode())


if __name__ == "__main__":
    server = ThreadingHTTPServer(("127.0.0.1", 0), Store)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    settings = {"ENDPOINT": f"http://127.0.0.1:{server.server_port}", "ALLOW_HTTP": "true", "REGION": "us-east-1"}
    settings |= {"ACCESS_KEY_ID": "dummy", "SECRET_ACCESS_KEY": "dummy"}
    environment = os.environ | {f"AWS_{name}": value for name, value in settings.items()}
    sys.exit(subprocess.run(["bash", "-ec", COMMAND], env=environment, check=False).returncode)
