"""The floor of a write to an S3 store: the time to upload and publish files that are already computed.

`scale.py direct --url` uses this module. The store is the one at AWS_ENDPOINT, as `scripts/with-store` sets it.
"""

import hashlib
import hmac
import json
import os
import shutil
import sys
import time
import urllib.request
import uuid
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote, urlsplit
from xml.etree import ElementTree

# The floor is the best time among these numbers of concurrent requests.
CONCURRENCIES = [4, 32]
# The largest job writes about 0.8 GB, which the store holds twice.
FREE_BYTES_MIN = 2 << 30
WEB = urllib.request.build_opener(urllib.request.ProxyHandler({}))

# Uploads a body for a path `/BUCKET/KEY`, and returns the call that makes it visible there.
Upload = Callable[[str, memoryview], Callable[[], object]]


def signed(method: str, path: str, query: str, headers: dict[str, str]) -> dict[str, str]:
    """Adds an AWS Signature Version 4 to the headers. It omits the body, which neither side then has to hash."""
    now, payload = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()), "UNSIGNED-PAYLOAD"
    host = urlsplit(os.environ["AWS_ENDPOINT"]).netloc
    headers = dict(sorted({**headers, "host": host, "x-amz-date": now, "x-amz-content-sha256": payload}.items()))
    names, scope = ";".join(headers), f"{now[:8]}/us-east-1/s3/aws4_request"
    request = "\n".join([method, path, query, *map(":".join, headers.items()), "", names, payload])
    message = "\n".join(["AWS4-HMAC-SHA256", now, scope, hashlib.sha256(request.encode()).hexdigest()])
    digest = f"AWS4{os.environ['AWS_SECRET_ACCESS_KEY']}".encode()
    for part in [*scope.split("/"), message]:
        digest = hmac.digest(digest, part.encode(), "sha256")
    fields = f"Credential={os.environ['AWS_ACCESS_KEY_ID']}/{scope}, SignedHeaders={names}, Signature={digest.hex()}"
    return {**headers, "authorization": f"AWS4-HMAC-SHA256 {fields}"}


def send(
    method: str, path: str, query: str = "", body: bytes | memoryview = b"", source: str = ""
) -> tuple[bytes, str]:
    """Returns the body and the ETag of the response. `source` is the path of an object to copy."""
    headers = {"content-type": "application/octet-stream"} | ({"x-amz-copy-source": source} if source else {})
    url = f"{os.environ['AWS_ENDPOINT']}{path}?{query}".removesuffix("?")
    request = urllib.request.Request(url, body, signed(method, path, query, headers), method=method)
    with WEB.open(request, timeout=60) as response:
        return response.read(), response.headers.get("ETag", "")


def visible(path: str, body: memoryview) -> Callable[[], object]:
    send("PUT", path, body=body)
    return lambda: None


def copy(path: str, body: memoryview) -> Callable[[], object]:
    send("PUT", f"{path}.staged", body=body)
    return lambda: send("PUT", path, source=f"{path}.staged")


def multipart(path: str, body: memoryview) -> Callable[[], object]:
    created, _ = send("POST", path, "uploads=")
    upload = "uploadId=" + quote(ElementTree.fromstring(created).findtext("{*}UploadId", ""), safe="")
    _, etag = send("PUT", path, f"partNumber=1&{upload}", body)
    part = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
    return lambda: send("POST", path, upload, f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>".encode())


UPLOADS: list[Upload] = [visible, copy, multipart]


def seconds(upload: Upload, prefix: str, bodies: list[memoryview], concurrency: int) -> float:
    paths = [f"{prefix}{uuid.uuid4()}" for _ in bodies]
    with ThreadPoolExecutor(concurrency) as pool:
        begun = time.perf_counter()
        publications = list(pool.map(upload, paths, bodies))
        list(pool.map(lambda publish: publish(), publications))
        elapsed = time.perf_counter() - begun
    delete(paths + [f"{path}.staged" for path in paths if upload is copy])
    return elapsed


def files_of(dataset: str) -> dict[str, int]:
    """Returns the path and the size of each file of the dataset at this URL."""
    root = dataset.removeprefix("s3:/")
    manifest = json.loads(send("GET", f"{root}_quipu/manifest.json")[0])
    return {root + quote(file["path"]): file["bytes"] for run in manifest["runs"] for file in run["files"]}


def delete(paths: Iterable[str]) -> None:
    for path in paths:
        send("DELETE", path)


def check_space() -> None:
    """Exits if the store is nearly full, because the benchmark would then time retries."""
    directory = os.environ.get("STORE_DIRECTORY")
    if directory and shutil.disk_usage(directory).free < FREE_BYTES_MIN:
        sys.exit("the store is nearly full, as SeaweedFS frees deleted objects late; use --job or fewer --turns")


def floors(files: dict[str, int]) -> list[float]:
    """Returns the floor of each of `UPLOADS` in seconds, for files of these sizes."""
    content, bucket = memoryview(os.urandom(max(files.values()))), next(iter(files)).split("/")[1]
    bodies = [content[:size] for size in files.values()]
    return [min(seconds(upload, f"/{bucket}/floor/", bodies, count) for count in CONCURRENCIES) for upload in UPLOADS]
