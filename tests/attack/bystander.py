"""Somebody who only wants to work: evaluates a formula each few milliseconds, and runs a small job again and again.

Runs as a process of its own, until its standard input ends; then it prints how long things took, in milliseconds.
"""

import json
import os
import sys
import threading
import time

from wire import Client

EVALUATION_EACH_S = 0.005
JOB_EACH_S = 0.1
# Of so many evaluations, one comes over a new connection.
RECONNECT_EACH = 20
# An attack may say what is asked instead, such as a formula that goes to the threads for expensive ones.
ASKED = json.loads(os.environ.get("ATTACK_ASKED", "{}"))


def evaluate(address, token, stop, took, refused):
    client = Client(address, token, source=None)
    for number in range(10**9):
        if number and stop.wait(EVALUATION_EACH_S):
            return
        if number % RECONNECT_EACH == 0:
            client.close()
        start = time.perf_counter()
        status, answer = client.ask("POST", "/v1/eval", {"formula": "a * 2", "variables": {"a": number}} | ASKED)
        took.append(1000 * (time.perf_counter() - start))
        if status != 200:
            refused.append(f"eval: {status} {answer.get('code', '') if isinstance(answer, dict) else ''}")


def run_jobs(address, token, stop, took, refused):
    client = Client(address, token, timeout=60, source=None)
    spec = {"kind": {"eval": {"formulas": ["1 + 1"]}}}
    is_over = False
    while not is_over:
        start = time.perf_counter()
        status, job = client.ask("POST", "/v1/jobs", spec)
        if status == 202:
            # They end with the job.
            status, _ = client.ask("GET", f"/v1/jobs/{job['id']}/results", is_json=False)
        took.append(1000 * (time.perf_counter() - start))
        if status not in (200, 202):
            refused.append(f"job: {status} {job.get('code', '')}")
        is_over = stop.wait(JOB_EACH_S)


def main():
    address, token = os.environ["ATTACK_ADDRESS"], os.environ["ATTACK_TOKEN"]
    stop, refused = threading.Event(), []
    evaluations, jobs = [], []
    threads = [
        threading.Thread(target=evaluate, args=(address, token, stop, evaluations, refused)),
        threading.Thread(target=run_jobs, args=(address, token, stop, jobs, refused)),
    ]
    for thread in threads:
        thread.start()
    print("ready", flush=True)
    sys.stdin.read()
    stop.set()
    for thread in threads:
        thread.join()
    print(json.dumps({"evaluations": evaluations, "jobs": jobs, "refused": refused}))


if __name__ == "__main__":
    main()
