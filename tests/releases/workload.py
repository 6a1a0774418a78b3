"""The contents of a recorded cluster: how they are created, and how they are read back."""

import json
import shlex

from .cluster import Master, Node
from .compare import Json, Observations, comparable, without_messages
from .sandbox import ScenarioError, wait_until

FINAL_STATES = ("succeeded", "failed", "cancelled")
# Each job that reads a table has its own, so that no upload is kept alive by another job.
TABLES = ("finished", "cancelled", "queued", "team", "scheduled")

FINISHED = {
    "eval": "eval '6 * 7' '7 / 2.0' --label team=blue --priority 5",
    "inline rows": "sweep 'x * y' --over x=1,2 --over y=0.5,1.5",
    "spooled rows": "sweep 'x % 7' --over x=0:2000:1 --rows-as ndjson",
    "reduction": "sweep 'math::sin(x)' --over x=0:2000:1 --reduce sum,mean,argmax",
    "map": "map 'a * b' finished.csv",
    "failed": "sweep '1 / x' --over x=0,1",
    "failed rows": "sweep '1 / x' --over x=0,1 --on-error null",
}
# The worker of jobs that are to be interrupted runs for less than one shard takes at a time.
TIME_SLICE_S = 0.002
# Text keeps the formula off the fast tiers.
SLOW = "sweep 'len(str::from(x)) + y' --over x=0:300:1 --over y=0:200:1"
INTERRUPTED = {
    "interrupted rows": f"{SLOW} --rows-as plain",
    "interrupted reduction": f"{SLOW} --reduce 'sum,mean,variance,argmax,histogram(0,200,4),quantile(0.5)'",
}
QUEUED = {
    "queued map": "map 'a * b' queued.csv",
    "queued map of a namespace": "map 'a * b' team.csv --namespace team",
    "queued sample": "sample 'x + n' -n 5 --seed 3 --draw 'x=uniform(0,1)' --draw 'n=integer(1,6)' --retries 2",
    "waiting": "eval '1 + 1' --after-job last",
}
DELAYED = "eval 1 --at 2200-01-01T00:00:00Z"
# A result above 4 MiB in few, long keys, which needs feature levels 3 and 4 of the replicated log.
LARGE_GROUPS = f"sweep x --over x=0:1100:1 --over 'padding=\"{'k' * 4000}\"' --reduce sum --by x,padding"
KEYED_JOBS = {
    namespace: json.dumps({"kind": {"eval": {"formulas": ["2 + 2"]}}, "queue": {"namespace": namespace}})
    for namespace in ("default", "team")
}

# Fields of a job that neither a restart nor the passing of time changes.
JOB_FIELDS = ("id", "kind", "namespace", "format", "submitted_at_ms", "labels", "priority", "after", "not_before_ms")
OUTCOME_FIELDS = ("state", "rows_total", "rows_done", "rows_failed", "row_errors", "error")


def populate(master: Master) -> Json:
    """Creates jobs in every state, uploads, a schedule and tokens. Returns what a client must remember."""
    for number, table in enumerate(TABLES):
        master.box.write(f"{table}.csv", f"a,b\n{number},2.5\n3,4.0\n")
    client = {
        "tokens": {
            "team": master.output("token", "new", "team", "--role", "submit", "--in", "team"),
            "revoked": master.output("token", "new", "revoked", "--role", "read"),
        },
        "upload": json.loads(_upload(master, "a,b\n5,6\n"))["digest"],
    }
    master.output("token", "revoke", "2")
    finished = dict(FINISHED)
    if master.box.has_command("function"):
        master.output("function", "add", "twice(x) = 2 * x")
        finished["large groups"] = LARGE_GROUPS

    master.output("job", "cancel", _submit(master, "cancelled", "map 'a * b' cancelled.csv"))
    worker = master.start_worker()
    for name, command in finished.items():
        _wait_for_end(master, _submit(master, name, command))
    _kill(master, worker)

    _interrupt(master)
    for name, command in QUEUED.items():
        _submit(master, name, command)
    _submit(master, "delayed", DELAYED)
    _submit_keyed(master)
    _add_schedule(master)
    return client


def inspect(master: Master, client: Json) -> Observations:
    """Reads everything that `populate` created, and lets a worker finish the jobs."""
    jobs = {job["name"]: job for job in master.get("/v1/jobs?limit=1000")["jobs"] if job["name"]}
    found: Observations = {
        f"job {name}": _select(job, JOB_FIELDS) | {"rows done before": job["rows_done"]} for name, job in jobs.items()
    }
    found["idempotency keys"] = _submit_keyed(master)
    found["tokens"] = master.get("/v1/tokens")
    for name, token in client["tokens"].items():
        response = master.request("GET", "/v1/jobs?limit=1", headers={"Authorization": f"Bearer {token}"})
        found[f"token {name}"] = {"status": response.status}
    found["schedule"] = master.get("/v1/schedules/1")
    if master.box.has_command("function"):
        found["functions"] = json.loads(master.request("GET", "/v1/library").body)

    master.start_worker()
    for name, job in jobs.items():
        found[f"job {name}"] |= {"state": job["state"]} if name == "delayed" else _outcome(master, job["id"])
    found["retry of a cancelled map"] = _outcome(master, master.output("job", "retry", str(jobs["cancelled"]["id"])))
    found["map of an unused upload"] = _map_upload(master, found["schedule"]["spec"]["job"], client["upload"])
    found["run of the schedule"] = _run_schedule(master, found["schedule"]["spec"]["job"])
    return found


def _submit(master: Master, name: str, command: str) -> str:
    return master.output("submit", *shlex.split(command), "--name", name)


def _upload(master: Master, table: str) -> bytes:
    return master.request("PUT", "/v1/uploads", table, {"Content-Type": "application/octet-stream"}).body


def _submit_keyed(master: Master) -> Json:
    """Returns the job id for each namespace; a repeated request must get the same one."""
    key = {"Idempotency-Key": "once"}
    responses = {namespace: master.request("POST", "/v1/jobs", spec, key) for namespace, spec in KEYED_JOBS.items()}
    return {namespace: json.loads(response.body).get("id") for namespace, response in responses.items()}


def _kill(master: Master, worker: Node) -> None:
    def is_gone() -> bool:
        return not any(node["role"] == "worker" and node["state"] == "up" for node in master.get("/v1/nodes")["nodes"])

    worker.kill()
    wait_until("the loss of the worker", is_gone)


def _interrupt(master: Master) -> None:
    """Leaves jobs with some completed shards, and no worker."""
    worker = master.start_worker()
    worker.suspend()
    paths = [f"/v1/jobs/{_submit(master, name, command)}" for name, command in INTERRUPTED.items()]

    def each_has_a_shard() -> bool:
        worker.run_for(TIME_SLICE_S)
        return all(master.get(path)["shards"]["done"] for path in paths)

    wait_until("a shard of each job", each_has_a_shard)
    _kill(master, worker)
    if any(job["rows_done"] == job["rows_total"] for job in map(master.get, paths)):
        raise ScenarioError("a job ended before it was interrupted; record again")


def _add_schedule(master: Master) -> None:
    """Adds a schedule and pauses it, so that the date of a check changes nothing."""
    frozen = ["--frozen"] if "--frozen" in master.box.output("submit", "map", "--help") else []
    master.output("submit", "map", "a * b", "scheduled.csv", "--cron", "30 6 29 2 *", "--tz", "Europe/Paris", *frozen)
    master.output("schedule", "pause", "1")


def _run_schedule(master: Master, job: Json) -> Json:
    """Runs the schedule now. A release that cannot do so submits the schedule's job."""
    if master.box.has_command("schedule", "run-now"):
        return _outcome(master, master.output("schedule", "run-now", "1"))
    return _outcome(master, json.loads(master.request("POST", "/v1/jobs", json.dumps(job)).body)["id"])


def _map_upload(master: Master, like: Json, digest: str) -> Json:
    kind = {"map": like["kind"]["map"] | {"input": {"uploaded": {"digest": digest}}}}
    answer = json.loads(master.request("POST", "/v1/jobs", json.dumps({"kind": kind})).body)
    return _outcome(master, answer["id"]) if "id" in answer else answer["code"]


def _wait_for_end(master: Master, job: int | str) -> None:
    wait_until(f"the end of job {job}", lambda: master.get(f"/v1/jobs/{job}")["state"] in FINAL_STATES)


def _outcome(master: Master, job: int | str) -> Json:
    _wait_for_end(master, job)
    outcome = _select(master.get(f"/v1/jobs/{job}"), OUTCOME_FIELDS)
    if outcome["state"] == "succeeded":
        outcome["results"] = comparable(master.request("GET", f"/v1/jobs/{job}/results").body)
    return outcome


def _select(job: Json, fields: tuple[str, ...]) -> Json:
    return without_messages({field: job[field] for field in fields if field in job})
