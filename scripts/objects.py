"""The trials of scripts/objects."""

import base64
import email.utils
import hmac
import http.client
import http.server
import json
import os
import random
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

QUIPU = os.environ["QUIPU_BIN"]
PATIENCE_S = 300
SECRET = "secret-of-the-trial"
# None of the caller's credentials, endpoints and settings.
ENV = {"PATH": os.environ["PATH"]}
WEB = urllib.request.build_opener(urllib.request.ProxyHandler({}))
started = []


def start(words, **options):
    options = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL, **options}
    started.append(subprocess.Popen([str(word) for word in words], env=ENV, text=True, **options))
    return started[-1]


def kill(process):
    process.kill()
    process.wait()


def begin(line):
    return start([QUIPU, *shlex.split(line)], stdout=subprocess.PIPE, stderr=subprocess.PIPE)


def finish(process, code=0):
    out, err = process.communicate(timeout=PATIENCE_S)
    assert process.returncode == code and SECRET not in out + err, (process.args, process.returncode, err)
    return err if code else out


def quipu(line, code=0):
    return finish(begin(line), code)


def free_ports(count):
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [one.getsockname()[1] for one in sockets]
    for one in sockets:
        one.close()
    return ports


def ask(url, method="GET", body=None, headers=None):
    """Asks until the server is there."""
    deadline = time.monotonic() + PATIENCE_S
    while True:
        try:
            with WEB.open(urllib.request.Request(url, body, headers or {}, method=method), timeout=30) as answer:
                return answer.read()
        except OSError as error:
            if getattr(error, "code", 500) < 500 or time.monotonic() > deadline:
                raise
            time.sleep(0.1)


def use_s3(port, key="trial", secret=SECRET):
    endpoint = f"http://127.0.0.1:{port}"
    ask(f"{endpoint}/lake", "PUT")
    ENV.update(AWS_ENDPOINT=endpoint, AWS_ALLOW_HTTP="true", AWS_ACCESS_KEY_ID=key, AWS_SECRET_ACCESS_KEY=secret)
    return f"{endpoint}/lake"


class Cluster:
    def __init__(self, prefix, outputs):
        Path("secret").touch(0o600)
        Path("secret").write_text(quipu("secret new"))
        ENV.update(QUIPU_SECRET_FILE="secret", QUIPU_CLUSTER__SHARED_URLS=prefix, QUIPU_CLUSTER__OUTPUT_URLS=outputs)
        _, self.master = self.node("master --http 127.0.0.1:0 --rpc 127.0.0.1:0 --data-dir data")
        self.option = f"--cluster {self.master['http']}"

    def node(self, line):
        with open("nodes.log", "a") as log:
            words = [QUIPU, *line.split(), "--gossip", "127.0.0.1:0", "--log-format", "json"]
            process = start(words, stdout=subprocess.PIPE, stderr=log)
        return process, json.loads(process.stdout.readline())

    def worker(self):
        return self.node(f"worker --seed {self.master['gossip']} --slots 1")[0]


def ids(table, options=""):
    return sorted(map(int, quipu(f"map id {table} --as seen -O plain {options}").split()))


def numbers(rows):
    return f"sweep 'id % 3' --as k --over id=0:{rows}"


def datasets(root):
    for form in ["parquet", "csv", "ndjson"]:
        write = f"{numbers(9000)} -o {root}/{form}/ -O {form} --partition-by k --file-rows 5000"
        quipu(write)
        assert ids(f"{root}/{form}") == list(range(9000))
        assert ids(f"'{root}/{form}/k=*/*.{form}'", "--where 'k == 1'") == list(range(1, 9000, 3))
        assert "--overwrite" in quipu(write, 65)
    for depth in [0, 3, 4, 9]:
        refusal = quipu(f"{numbers(5)} -o {root}/csv/k=1/{'below/' * depth}", 65)
        assert f"is a partition of the dataset in {root}/csv/" in refusal
    for writer in [begin(f"{numbers(10)} -o {root}/race/ --append") for _ in range(4)]:
        finish(writer)
    assert ids(f"{root}/race/") == sorted(4 * list(range(10))), "no run that appends is lost"
    quipu(f"{numbers(5)} -o {root}/race/ --overwrite")
    left = f"{root}/race/quipu-{7:032}-0.parquet"
    quipu(f"{numbers(5)} -o {left}")
    assert ids(f"{root}/race/") == list(range(5))
    assert quipu(f"dataset clean {root}/race --older-than 1ms").split() == [left]
    # Of several parts.
    quipu(f"sweep id --over id=0:700000 -o {root}/large.arrow")
    quipu(f"sweep '1 / (699999 - id)' --over id=0:700000 -o {root}/large.arrow", 1)
    assert str(sum(range(700000))) in quipu(f"map {root}/large.arrow --reduce 'sum(result)'")
    quipu(f"map id {root}/missing.csv", 66)

    cluster = Cluster(f"{root}/parquet, {root}/one.csv, {root}/text", f"{root}/direct")
    quipu(f"{numbers(5)} -o {root}/one.csv")
    job = quipu(f"submit map id {root}/one.csv {cluster.option}").strip()
    quipu(f"{numbers(6)} -o {root}/one.csv")
    cluster.worker()
    assert "one.csv: the file was written to" in quipu(f"job wait {job} {cluster.option}", 65)
    assert ids(f"{root}/parquet", cluster.option) == list(range(9000))
    assert "shared_urls" in quipu(f"map id {root}/csv {cluster.option}", 77)
    written_by_workers(root, cluster)
    assert SECRET not in Path("nodes.log").read_text()


def written_by_workers(root, cluster):
    cluster.worker()
    for form, parts in [("parquet", ""), ("parquet", "--partition-by k"), ("csv", "--partition-by k"), ("ndjson", "")]:
        folder = f"{root}/direct/{form}/"
        quipu(f"{numbers(130_000)} -o {folder} -O {form} {parts} --file-rows 50000 --direct --overwrite {cluster.option}")
        found = quipu(f"map id {folder} --as seen -O plain").split()
        assert (sorted(map(int, found)) if parts else list(map(int, found))) == list(range(130_000))
        assert quipu(f"dataset clean {folder} --older-than 1ms") == ""
    direct = f"-O csv --file-rows 4096 --direct {cluster.option}"
    for name, condition, expected in [("late", "id >= 8000", range(8000, 9000)), ("none", "id < 0", [])]:
        quipu(f"map {root}/parquet --select id --where '{condition}' -o {root}/direct/{name}/ {direct}")
        assert ids(f"{root}/direct/{name}/", "--types id=int") == list(expected)
    # Large enough for workers to index it.
    quipu(f"""sweep '"{'x' * 300}"' --over id=0:15000 -o {root}/text/ -O csv --file-rows 9000""")
    quipu(f"map {root}/text --select id --sort id:desc -o {root}/direct/sorted/ {direct}")
    assert quipu(f"map id {root}/direct/sorted/ -O plain").split() == [str(id) for id in reversed(range(15_000))]
    Path("empty.csv").write_text("id\n")
    quipu(f"map 1 empty.csv -o {root}/direct/none/ --overwrite {direct}")
    assert ids(f"{root}/direct/none/", "--types id=int") == []
    quipu(f"{numbers(7)} -o {root}/direct/twice/ --name first {direct}")
    quipu(f"{numbers(5)} -o {root}/direct/twice/ --overwrite {direct}")
    quipu(f"job verify first {cluster.option}")
    quipu(f"job retry first {cluster.option}")
    assert "holds a dataset already" in quipu(f"job wait last {cluster.option}", 65)
    for count, mode, expected in [(2, "append", [0, 0, 1, 1, 2, 3, 4]), (3, "overwrite", [0, 1, 2])]:
        quipu(f"submit {numbers(count)} -o {root}/direct/twice/ --direct --{mode} --wait {cluster.option}")
        assert ids(f"{root}/direct/twice/") == expected
    assert quipu(f"dataset clean {root}/direct/twice/ --older-than 1ms") == ""
    quipu(f"sweep '1 / (20000 - id)' --over id=0:20001 -o {root}/direct/failed/ {direct}", 1)
    assert "has no manifest" in quipu(f"dataset clean {root}/direct/failed/", 66)
    assert "no column q" in quipu(f"{numbers(5)} -o {root}/direct/failed/ --partition-by q {direct}", 2)
    for refused in ["elsewhere/", "directly/", "parquet/ --append --partition-by k -O parquet"]:
        assert "output_urls" in quipu(f"{numbers(5)} -o {root}/{refused} --direct {cluster.option}", 77)


def moto():
    [port] = free_ports(1)
    start(["moto_server", "-H", "127.0.0.1", "-p", port])
    use_s3(port)
    datasets("s3://lake")


def google():
    """No emulator of Google's XML API lists a bucket. It is that of S3 but for credentials and conditions, which are translated."""
    [port] = free_ports(1)
    start(["moto_server", "-H", "127.0.0.1", "-p", port])
    ask(f"http://127.0.0.1:{port}/lake", "PUT")

    class Translator(http.server.BaseHTTPRequestHandler):
        def relay(self):
            headers = {name.lower(): value for name, value in self.headers.items()}
            headers["authorization"] = "AWS4-HMAC-SHA256 Credential=trial/20260101/us-east-1/s3/aws4_request"
            if generation := headers.get("x-goog-if-generation-match"):
                headers.update({"if-none-match": "*"} if generation == "0" else {"if-match": f'"{generation}"'})
            store = http.client.HTTPConnection("127.0.0.1", port)
            store.request(self.command, self.path, self.rfile.read(int(headers.get("content-length", 0))), headers)
            answer = store.getresponse()
            self.send_response_only(answer.status)
            for name, value in answer.getheaders():
                self.send_header(name, value)
            self.send_header("x-goog-generation", answer.getheader("etag", "").strip('"'))
            self.end_headers()
            self.wfile.write(answer.read())

        do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = relay

    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Translator)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    account = {"client_email": "", "private_key": "", "private_key_id": "", "disable_oauth": True}
    ENV.update(GOOGLE_SERVICE_ACCOUNT_KEY=json.dumps(account), GOOGLE_ALLOW_HTTP="true")
    ENV.update(GOOGLE_BASE_URL=f"http://127.0.0.1:{server.server_port}")
    datasets("gs://lake")


def azurite():
    [port], key = free_ports(1), base64.b64encode(SECRET.encode()).decode()
    endpoint = f"http://127.0.0.1:{port}/trial"
    ENV.update(AZURITE_ACCOUNTS=f"trial:{key}", AZURE_STORAGE_ACCOUNT_NAME="trial", AZURE_STORAGE_ACCOUNT_KEY=key)
    ENV.update(AZURE_STORAGE_ENDPOINT=endpoint, AZURE_ALLOW_HTTP="true")
    start(["azurite-blob", "--blobHost", "127.0.0.1", "--blobPort", port, "--inMemoryPersistence", "--disableTelemetry"])
    headers = {"x-ms-date": email.utils.formatdate(usegmt=True), "x-ms-version": "2021-08-06"}
    signed = "PUT" + 12 * "\n" + "".join(f"{name}:{value}\n" for name, value in headers.items())
    signature = hmac.digest(SECRET.encode(), f"{signed}/trial/trial/lake\nrestype:container".encode(), "sha256")
    headers["Authorization"] = f"SharedKey trial:{base64.b64encode(signature).decode()}"
    ask(f"{endpoint}/lake?restype=container", "PUT", headers=headers)
    datasets("az://lake")


def s3rver():
    [port] = free_ports(1)
    start(["s3rver", "--directory", ".", "--address", "127.0.0.1", "--port", port])
    use_s3(port, "S3RVER", "S3RVER")
    assert "--unsafe-commit" in quipu(f"{numbers(5)} -o s3://lake/out/", 65)
    quipu(f"{numbers(5)} -o s3://lake/out/ --unsafe-commit")
    assert ids("s3://lake/out/") == list(range(5))


def weed():
    """Starts SeaweedFS; gives its process and the URL of its bucket."""
    names = [f"{part}.port{kind}" for part in ["s3", "master", "volume", "filer"] for kind in ["", ".grpc"]]
    ports = free_ports(len(names))
    options = "-dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -s3 -master.volumeSizeLimitMB=256 -volume.max=32 -master.telemetry=false"
    options += " -s3.port.iceberg=0 -s3.config=s3.json"
    # Quipu signs its requests; those of this script are anonymous.
    keys = [{"accessKey": "trial", "secretKey": SECRET}]
    users = [{"name": "trial", "credentials": keys, "actions": ["Admin"]}, {"name": "anonymous", "actions": ["Admin"]}]
    Path("s3.json").write_text(json.dumps({"identities": users}))
    store = start(["weed", "server", *options.split(), *(f"-{name}={port}" for name, port in zip(names, ports))])
    bucket = use_s3(ports[0])
    ask(f"{bucket}/ready", "PUT", b"1", {"Content-Type": "text/plain"})
    return store, bucket


def seaweedfs(rounds=100):
    (store, _), rows, chance = weed(), 300_000, random.Random(1)
    # Nothing is read from a cache.
    ENV["QUIPU_LIMITS__OBJECT_CACHE_BYTES_MAX"] = "1"
    quipu(f"{numbers(rows)} -o s3://lake/in/ -O csv --file-rows 10000")
    cluster = Cluster("s3://lake/in", "s3://lake/out")
    workers = [cluster.worker(), cluster.worker()]
    copy = f"s3://lake/in -o s3://lake/out/ -O csv --file-rows 30000 --overwrite {cluster.option}"
    calm, hit = seconds(lambda: quipu(f"map 0 {copy}")), 0
    for number in range(1, rounds + 1):
        job = begin(f"map {number} {copy} {'--direct' * (number % 4 < 2)}")
        time.sleep(chance.uniform(0.1, 0.9) * calm)
        hit += job.poll() is None
        kill(workers.pop(0))
        if number % 2 == 0:
            kill(store)
            store = start(store.args)
        workers.append(cluster.worker())
        finish(job)
        found = quipu("map s3://lake/out --set one=1 --select id,result").split()[1:]
        assert found == [f"{row},{number}" for row in range(rows)], f"round {number}: {len(found)} of {rows} rows"
    print(f"{rounds} rounds, {hit} with the fault within the job: no row is missing, none is there twice")


def seconds(work):
    begun = time.monotonic()
    work()
    return time.monotonic() - begun


def speed(count=1000):
    _, bucket = weed()
    quipu("sample 'x * 2.0' -n 61440 --seed 1 --draw 'x=uniform(0,1)' -o one.parquet")
    urls, body = [f"{bucket}/in/{number}.parquet" for number in range(count)], Path("one.parquet").read_bytes()
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda url: ask(url, "PUT", body, {"Content-Type": "application/octet-stream"}), urls))
        plain = min(seconds(lambda: sum(pool.map(lambda url: len(ask(url)), urls))) for _ in range(2))
    plan = seconds(lambda: quipu("map s3://lake/in --reduce count"))
    scan = seconds(lambda: quipu("map s3://lake/in --reduce 'sum(x),sum(result)'"))
    print(f"{count} objects of {len(body)} bytes: listed and counted in {plan:.2f} s, summed in {scan:.2f} s with that")
    print(f"plain GETs, 8 at once, take {plain:.2f} s: the sum has {plain / scan:.0%} of their throughput")


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    trials = {trial.__name__: trial for trial in [moto, google, azurite, s3rver, seaweedfs, speed]}
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        ENV["HOME"] = folder
        try:
            trials[sys.argv[1]](*map(int, sys.argv[2:]))
        finally:
            for process in started:
                kill(process)
    print(f"{sys.argv[1]}: ok")
