"""The CPU time that an S3 server spends on each way of writing a dataset's file.

    python3 benches/publication.py http://127.0.0.1:9000/lake PID FILE

The server runs on this machine as the process PID, and accepts anonymous requests. The objects hold the beginning of
FILE, a table of at least 16 MiB.
"""

import statistics
import sys
import time
import urllib.request
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import quote, urlsplit
from xml.etree import ElementTree

BUCKET, PID, FILE = sys.argv[1:]
SIZES_MIB = [1, 5, 16]
FILES = 4
TURNS = 5
WEB = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def send(method: str, target: str, body: bytes = b"", headers: dict[str, str] | None = None) -> tuple[bytes, str]:
    """Returns the body and the ETag of the response."""
    headers = {"Content-Type": "application/octet-stream", **(headers or {})}
    with WEB.open(urllib.request.Request(BUCKET + target, body, headers, method=method), timeout=30) as response:
        return response.read(), response.headers.get("ETag", "")


def delete(keys: list[str]) -> None:
    objects = "".join(f"<Object><Key>{key}</Key></Object>" for key in keys)
    send("POST", "?delete", f"<Delete>{objects}</Delete>".encode())


def put(key: str, body: bytes) -> None:
    send("PUT", f"/{key}", body)


def copy(key: str, body: bytes) -> None:
    put(f"{key}.staged", body)
    send("PUT", f"/{key}", headers={"x-amz-copy-source": f"{urlsplit(BUCKET).path}/{key}.staged"})


def multipart(key: str, body: bytes) -> None:
    created, _ = send("POST", f"/{key}?uploads")
    upload = f"/{key}?uploadId=" + quote(ElementTree.fromstring(created).findtext("{*}UploadId", ""))
    _, etag = send("PUT", f"{upload}&partNumber=1", body)
    part = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
    send("POST", upload, f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>".encode())


def server_ms() -> float:
    # The clock id of a process, as clock_getcpuclockid(3) makes it.
    return 1000 * time.clock_gettime(~int(PID) << 3 | 2)


def turn(body: bytes) -> list[float]:
    """Returns the server's time per file for each way of writing."""
    times = []
    for write in [put, copy, multipart]:
        keys, before = [f"publication/{uuid.uuid4()}" for _ in range(FILES)], server_ms()
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(write, keys, [body] * FILES))
        if write is copy:
            delete([f"{key}.staged" for key in keys])
        times.append((server_ms() - before) / FILES)
        delete(keys)
    return times


print("| file | put | put, copy, delete | create, part, complete |\n|---|---|---|---|")
for size in SIZES_MIB:
    with Path(FILE).open("rb") as table:
        head = table.read(size << 20)
    medians = map(statistics.median, zip(*(turn(head) for _ in range(TURNS)), strict=True))
    print(f"| {size} MiB |", *(f"{median:.0f} ms |" for median in medians), flush=True)
