#!/usr/bin/env python3
"""Runs a command beside a mock of S3, Google, Azure, STS and a web server, in a network namespace with only loopback.

  mock.py COMMAND [ARGUMENT ..]

Every bucket holds the files below ./lake, and a row for each key listed in ./keys. A key's first directory can select a
fault. Each request is logged to ./requests as `IDENTITY REGION METHOD TARGET`.
"""

import fcntl
import gzip
import hashlib
import json
import os
import re
import socket
import struct
import subprocess
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, unquote
from xml.sax.saxutils import escape

PORT = 9100
URL = f"http://127.0.0.1:{PORT}"
ROW = b"a\n1\n"
DATE = "Thu, 01 Jan 2026 00:00:00 GMT"
NEVER = "2999-01-01T00:00:00Z"
PAGE_KEYS = 3
# Longer than a server may be silent.
SLOW_UPLOAD_SECONDS = 33
FAULTS = {
    "expired": (400, "<Code>ExpiredToken</Code><Token-0>secret</Token-0>"),
    "forbidden": (403, "<Code>AccessDenied</Code>"),
    "moved": (301, "<Code>PermanentRedirect</Code>"),
    "missigned": (400, "<Code>AuthorizationHeaderMalformed</Code><Region>eu-north-1</Region>"),
}
seen: set[str] = set()


def is_first(event: str) -> bool:
    first = event not in seen
    seen.add(event)
    return first


def objects() -> dict[str, bytes]:
    files = {str(path.relative_to("lake")): path.read_bytes() for path in Path("lake").rglob("*") if path.is_file()}
    return files | dict.fromkeys(Path("keys").read_text().splitlines() if Path("keys").exists() else [], ROW)


def etag(data: bytes) -> str:
    return f'"{hashlib.sha256(data).hexdigest()[:16]}"'


def listing(query: dict[str, str]) -> str:
    prefix = query.get("prefix", "")
    entries: dict[str, str] = {}
    for key, data in sorted(objects().items()):
        name, slash, _ = key.removeprefix(prefix).partition("/")
        if key.startswith(prefix) and slash and "delimiter" in query:
            entries[name + slash] = f"<CommonPrefixes><Prefix>{escape(prefix + name)}/</Prefix></CommonPrefixes>"
        elif key.startswith(prefix):
            facts = f"<Size>{len(data)}</Size><ETag>{etag(data)}</ETag><LastModified>{NEVER}</LastModified>"
            entries[key] = f"<Contents><Key>{escape(key)}</Key>{facts}</Contents>"
    end = int(query.get("continuation-token", 0)) + PAGE_KEYS
    page = sorted(list(entries.values())[end - PAGE_KEYS : end])
    more = f"<NextContinuationToken>{end}</NextContinuationToken>" if end < len(entries) else ""
    return f"<ListBucketResult>{''.join(page)}{more}</ListBucketResult>"


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def log_message(self, *_args: object) -> None:
        pass

    def reply(self, status: int, body: bytes, headers: dict[str, str] | None = None, *, cut: bool = False) -> None:
        headers = {"Last-Modified": DATE, "Connection": "close", **(headers or {})}
        if "Transfer-Encoding" in headers:
            body = b"%x\r\n%s\r\n0\r\n\r\n" % (len(body), body)
        else:
            headers["Content-Length"] = str(len(body))
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body[: len(body) // 2] if cut else body)

    def refuse(self, status: int, reason: str) -> None:
        self.reply(status, f"<Error>{reason}</Error>".encode(), {"x-amz-bucket-region": "eu-north-1"})

    def send_object(self, data: bytes, headers: dict[str, str]) -> None:
        headers["ETag"] = etag(data)
        if wanted := re.fullmatch(r"bytes=(\d+)-(\d+)", self.headers.get("Range", "")):
            headers["Content-Range"] = f"bytes {wanted[1]}-{wanted[2]}/{len(data)}"
            self.reply(206, data[int(wanted[1]) : int(wanted[2]) + 1], headers)
        else:
            self.reply(200, data, headers)

    def web(self, name: str) -> None:
        if name == "no-head.csv" and self.command == "HEAD":
            self.reply(405, b"")
        elif name == "chunked.csv":
            self.reply(200, ROW, {"Transfer-Encoding": "chunked", "ETag": etag(ROW)})
        elif name == "empty-head.csv" and self.command == "HEAD":
            self.reply(200, b"", {"ETag": etag(ROW)})
        elif name in ("a%2Fb.csv", "export/", "a//b.csv", "a%2Bb.csv", "no-head.csv", "empty-head.csv", "named.csv"):
            self.send_object(ROW, {"Content-Disposition": 'filename="größe.csv"'} if name == "named.csv" else {})
        else:
            self.reply(404, b"")

    def assume_role(self, form: dict[str, str]) -> None:
        role = form["RoleArn"].rpartition("/")[2]
        if role == "forbidden":
            self.refuse(*FAULTS["forbidden"])
            return
        keys = f"<AccessKeyId>{role}{form.get('ExternalId', '')}</AccessKeyId><SecretAccessKey>secret</SecretAccessKey>"
        self.reply(200, f"<R>{keys}<SessionToken>t</SessionToken><Expiration>{NEVER}</Expiration></R>".encode())

    def bucket(self, key: str, query: dict[str, str], body: bytes) -> None:
        fault = (key or query.get("prefix", "")).partition("/")[0]
        data = objects().get(key)
        if fault in FAULTS:
            self.refuse(*FAULTS[fault])
        elif fault == "timeout" and self.command != "HEAD" and is_first(self.command):
            self.refuse(400, "<Code>RequestTimeout</Code>")
        elif "list-type" in query:
            self.reply(200, listing(query).encode(), cut=fault == "cut" and is_first("listing"))
        elif self.command == "PUT":
            time.sleep(SLOW_UPLOAD_SECONDS if fault == "slow" else 0)
            Path("lake", key).parent.mkdir(parents=True, exist_ok=True)
            Path("lake", key).write_bytes(body)
            self.reply(200, b"", {"ETag": etag(body)})
        elif data is None:
            self.refuse(404, "<Code>NoSuchKey</Code>")
        elif fault == "archived" and self.command == "GET":
            self.refuse(403, "<Code>InvalidObjectState</Code>")
        elif fault == "transcoded" and "gzip" not in self.headers.get("Accept-Encoding", ""):
            self.reply(200, gzip.decompress(data), {"Transfer-Encoding": "chunked", "ETag": etag(data)})
        else:
            self.send_object(data, {"x-amz-meta-owner": "Jürgen"})

    def answer(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        authorization = self.headers.get("Authorization", "")
        signed = re.search(r"Credential=([^/]*)/\d+/([^/]*)/", authorization)
        with Path("requests").open("a") as log:
            print(*(signed.groups() if signed else ("-", "-")), self.command, self.path, file=log)
        path, _, query = self.path.partition("?")
        _, first, rest = [*path.split("/", 2), ""][:3]
        if first == "web":
            self.web(rest)
        elif first == "sts":
            self.assume_role(dict(parse_qsl(body.decode())))
        elif path in ("/latest/api/token", "/latest/meta-data/iam/security-credentials/"):
            self.reply(200, b"machine")
        elif first in ("latest", "container"):
            keys = {"AccessKeyId": authorization or "machine", "SecretAccessKey": "secret", "Token": "t"}
            self.reply(200, json.dumps({**keys, "Expiration": NEVER}).encode())
        else:
            self.bucket(unquote(rest), dict(parse_qsl(query)), body)

    do_GET = do_HEAD = do_PUT = do_POST = answer  # noqa: N815


def main() -> int:
    if sys.argv[1] != "--inside":
        unshare = ["unshare", "--map-root-user", "--net", sys.executable, __file__, "--inside"]
        os.execvp(unshare[0], [*unshare, *sys.argv[1:]])
    set_interface_flags, up = 0x8914, 1
    with socket.socket() as control:
        fcntl.ioctl(control, set_interface_flags, struct.pack("16sH22x", b"lo", up))
    Path("requests").write_text("")
    server = ThreadingHTTPServer(("127.0.0.1", PORT), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    endpoints = {
        "AWS_ALLOW_HTTP": "true",
        "AWS_ENDPOINT": URL,
        "AWS_ENDPOINT_URL_STS": f"{URL}/sts",
        "AWS_METADATA_ENDPOINT": URL,
        "AZURE_ALLOW_HTTP": "true",
        "AZURE_ENDPOINT": URL,
        "AZURE_SKIP_SIGNATURE": "true",
        "GOOGLE_ALLOW_HTTP": "true",
        "GOOGLE_BASE_URL": URL,
        "GOOGLE_SKIP_SIGNATURE": "true",
    }
    return subprocess.run(sys.argv[2:], env=endpoints | dict(os.environ), check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
