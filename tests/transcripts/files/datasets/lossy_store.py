"""Runs a shell command against an S3 mock on loopback that has a fault COUNT times.

lossy_store.py FAULT COUNT COMMAND

response      a write of the manifest is stored, and the connection is reset
request       a write of the manifest is dropped
invalid       a write of the manifest gets 400
unsupported   a conditional write gets 501
mismatch      a write with If-Match gets 412
revoked       as response, and all later requests with the key `dummy` get 403
denied        a copy or an upload to the final key of a CSV file gets 403
no-copy       a copy gets 403
copy-404      a copy gets 404
delete-404    a batch deletion gets 404
locked        the deletion of a CSV file gets InvalidRequest, with status 200
no-delete     a deletion is denied for each object, with status 200
protected     as no-delete, outside _quipu/
empty         a copy is taken for the upload of an empty object
unsigned-N    an upload whose body is not signed gets the status N
together      uploads of staged files wait until COUNT of them have arrived; the later ones pass
one-denied    as together, but one of those uploads gets 403
slow-commit   the command in $MEANWHILE runs before a write of the manifest arrives
slow-copy     that command runs after a copy has read its source

The completion of a multipart upload always gets 400. The bucket is both s3://lake/ and gs://lake/.

The file $KEYS lists the objects, and $REQUESTS has a line for each request.
"""

import json
import os
import socket
import struct
import subprocess
import sys
import tempfile
import threading
from contextlib import suppress
from hashlib import sha256
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, unquote, urlsplit

FAULT, COUNT, COMMAND = sys.argv[1:]
objects: dict[str, bytes] = {}
faults = iter(range(int(COUNT)))
environment = dict(os.environ)
listing = threading.Lock()
arrivals = threading.Barrier(max(1, int(COUNT)), timeout=20)


def strikes(*names: str) -> bool:
    return FAULT in names and next(faults, None) is not None


def shell(command: str) -> int:
    return subprocess.run(["bash", "-ec", command], env=environment, check=False).returncode


def etag(key: str) -> str | None:
    body = objects.get(key)
    return None if body is None else f'"{sha256(body).hexdigest()}"'


class Store(BaseHTTPRequestHandler):
    def log_message(self, *_: object) -> None:
        pass

    def key(self) -> str:
        return unquote(urlsplit(self.path).path).removeprefix("/lake").removeprefix("/")

    def body(self) -> bytes:
        return self.rfile.read(int(self.headers.get("Content-Length", 0)))

    def is_revoked(self) -> bool:
        is_dummy = "Credential=dummy/" in self.headers.get("Authorization", "")
        return FAULT == "revoked" and is_dummy and any(key.endswith("manifest.json") for key in list(objects))

    def body_check(self) -> str:
        if self.headers.get("x-amz-content-sha256") != "UNSIGNED-PAYLOAD":
            return "signed"
        return "crc" if "x-amz-checksum-crc64nvme" in self.headers else "unchecked"

    def answer(self, status: int, body: bytes = b"", content_range: str | None = None) -> None:
        with listing:
            # Replace the file atomically, because the command may read it while a node still sends requests.
            new_keys = Path(environment["KEYS"] + ".new")
            new_keys.write_text("".join(f"{key}\n" for key in sorted(objects)))
            new_keys.replace(environment["KEYS"])
            with Path(environment["REQUESTS"]).open("a") as requests:
                print(status, self.command, self.path, self.body_check(), file=requests)
        self.send_response(status)
        headers = {"Content-Length": str(len(body)), "ETag": etag(self.key()), "Content-Range": content_range}
        headers["x-goog-generation"] = headers["ETag"]
        for name, value in (headers | {"Last-Modified": "Thu, 01 Jan 2026 00:00:00 GMT"}).items():
            if value:
                self.send_header(name, value)
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)

    def translate_google_headers(self) -> None:
        if source := self.headers["x-goog-copy-source"]:
            self.headers["x-amz-copy-source"] = source
        if generation := self.headers["x-goog-if-generation-match"]:
            self.headers["If-None-Match" if generation == "0" else "If-Match"] = generation

    def do_PUT(self) -> None:
        self.translate_google_headers()
        key, body = self.key(), self.body()
        if self.is_revoked() or (key.endswith(".csv") and strikes("denied")):
            return self.answer(403)
        if "x-amz-copy-source" in self.headers and not strikes("empty"):
            return self.copy()
        if key.endswith(".staged") and strikes("together", "one-denied"):
            with suppress(threading.BrokenBarrierError):
                if arrivals.wait() > 0 or FAULT == "together":
                    objects[key] = body
                    return self.answer(200)
            return self.answer(403)
        if self.body_check() != "signed" and strikes("unsigned-400", "unsigned-403", "unsigned-501"):
            return self.answer(int(FAULT.removeprefix("unsigned-")))
        if ("If-None-Match" in self.headers or "If-Match" in self.headers) and strikes("unsupported"):
            return self.answer(501)
        if "If-Match" in self.headers and strikes("mismatch"):
            return self.answer(412)
        if key.endswith("manifest.json") and strikes("invalid"):
            return self.answer(400)
        if key.endswith("manifest.json") and strikes("slow-commit"):
            shell(environment["MEANWHILE"])
        if ("If-None-Match" in self.headers and key in objects) or self.headers.get("If-Match", etag(key)) != etag(key):
            return self.answer(412)
        is_lost = key.endswith("manifest.json") and strikes("response", "request", "revoked")
        if not is_lost or FAULT != "request":
            objects[key] = body
        if not is_lost:
            return self.answer(200)
        self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.rfile.close()
        self.connection.close()
        return None

    def copy(self) -> None:
        source = objects.get(unquote(self.headers["x-amz-copy-source"]).removeprefix("lake/"))
        if source is None or strikes("copy-404"):
            return self.answer(404)
        if strikes("no-copy"):
            return self.answer(403)
        if strikes("slow-copy"):
            shell(environment["MEANWHILE"])
        objects[self.key()] = source
        return self.answer(200, b"<CopyObjectResult/>")

    def do_DELETE(self) -> None:
        """Reports a missing object, as Google does."""
        self.answer(404 if objects.pop(self.key(), None) is None else 204)

    def do_GET(self) -> None:
        key, query = self.key(), parse_qs(urlsplit(self.path).query)
        if self.is_revoked():
            self.answer(403)
        elif "list-type" in query:
            entries = "".join(
                f'<Contents><Key>{name}</Key><Size>{len(body)}</Size><ETag>"{sha256(body).hexdigest()}"</ETag>'
                "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
                for name, body in sorted(objects.items())
                if name.startswith(query.get("prefix", [""])[0])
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
        if urlsplit(self.path).query.startswith("delete"):
            self.delete_batch()
        elif self.body():
            self.answer(400)
        else:
            self.answer(200, b"<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>")

    def delete_batch(self) -> None:
        keys = [part.split("</Key>")[0] for part in self.body().decode().split("<Key>")[1:]]
        if strikes("delete-404"):
            return self.answer(404)
        entry = "<Deleted><Key>{}</Key></Deleted>"
        if strikes("no-delete") or ("_quipu/" not in keys[0] and strikes("protected")):
            entry = "<Error><Key>{}</Key><Code>AccessDenied</Code><Message>Access Denied</Message></Error>"
        elif keys[0].endswith(".csv") and strikes("locked"):
            entry = "<Error><Key>{}</Key><Code>InvalidRequest</Code><Message>Protected</Message></Error>"
        else:
            for key in keys:
                objects.pop(key, None)
        deleted = "".join(map(entry.format, keys))
        return self.answer(200, f"<DeleteResult>{deleted}</DeleteResult>".encode())


if __name__ == "__main__":
    ThreadingHTTPServer.request_queue_size = 64
    server = ThreadingHTTPServer(("127.0.0.1", 0), Store)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    settings = {"ENDPOINT": f"http://127.0.0.1:{server.server_port}", "ALLOW_HTTP": "true", "REGION": "us-east-1"}
    settings |= {"ACCESS_KEY_ID": "dummy", "SECRET_ACCESS_KEY": "dummy"}
    account = {"client_email": "", "private_key": "", "private_key_id": "", "disable_oauth": True}
    environment |= {"GOOGLE_BASE_URL": settings["ENDPOINT"], "GOOGLE_ALLOW_HTTP": "true"}
    environment |= {"GOOGLE_SERVICE_ACCOUNT_KEY": json.dumps(account)}
    with tempfile.NamedTemporaryFile() as keys, tempfile.NamedTemporaryFile() as requests:
        environment |= {f"AWS_{name}": value for name, value in settings.items()}
        environment |= {"KEYS": keys.name, "REQUESTS": requests.name}
        # Nodes that the command starts in the background end with it.
        sys.exit(shell("trap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT\n" + COMMAND))
