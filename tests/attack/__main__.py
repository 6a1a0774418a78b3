"""Attacks a cluster of its own, and says what that cost it and those who only wanted to work. See scripts/attack."""

import argparse
import json
import os
import platform
import subprocess
import sys
import threading
import time
import traceback
from pathlib import Path

import features  # noqa: F401 (it declares its attacks)
from attacks import ATTACKS, Failed, raise_files
from cluster import Cluster, forget_peak, resident, wait_for
from wire import Client

ROOT = Path(__file__).resolve().parents[2]
# What an attack may cost, unless it says so itself: docs/TESTING.md promises it. The master's memory is beside that of an idle one.
LIMITS = {"master_mb": 1000, "worker_mb": 512, "eval_ms": 50, "job_ms": 2000}
# The short form judges no times: the machine may be busy with something else.
SHORT_LIMITS = {"eval_ms": float("inf"), "job_ms": float("inf")}
SETTINGS = """
[namespaces.kept]
functions = "none"
result_bytes_max = 150000
"""


class Target:
    """What an attack has to do with."""

    def __init__(self, cluster, seconds):
        self.cluster, self.address, self.seconds = cluster, cluster.address, seconds
        self.operator = Client(self.address, cluster.operator, source=None)
        self.token = cluster.new_token("hostile", "submit", "hostile")
        self.tenant = Client(self.address, self.token)
        self.reader = Client(self.address, cluster.new_token("reader", "read", "hostile"))
        self.victim_token = cluster.new_token("bystander", "submit", "bystander")
        self.kept_token = cluster.new_token("kept", "submit", "kept")
        self.owner = Client(self.address, cluster.new_token("owner", "operate", "hostile"))
        self.any_token = cluster.new_token("any", "submit")
        self.end = 0

    def begin(self):
        # The attack before may have cost them their connections.
        for client in (self.tenant, self.reader, self.owner, self.operator):
            client.close()
        self.end = time.monotonic() + self.seconds

    def rest(self):
        """Waits for the end of the attack's time."""
        time.sleep(max(0, self.end - time.monotonic()))

    def submit(self, spec):
        status, job = self.tenant.ask("POST", "/v1/jobs", spec)
        if status != 202:
            raise Failed(f"a job is refused: {status} {job}")
        return job["id"]

    def settled(self, job):
        """The tenant's job, when it has ended."""

        def ended():
            status, view = self.tenant.ask("GET", f"/v1/jobs/{job}")
            return status == 200 and view["state"] in ("succeeded", "failed", "cancelled") and view

        return wait_for(f"the end of job {job}", ended, 60)

    def clean(self):
        """Ends what is left of an attack."""
        quipu, operator = self.cluster.run, self.cluster.operator
        quipu("schedule", "remove", "all", token=operator, is_allowed_to_fail=True)
        quipu("job", "cancel", "all", token=operator, is_allowed_to_fail=True)
        wait_for("an idle cluster", lambda: self.operator.ask("GET", "/v1/jobs?state=running,queued&limit=1")[1].get("jobs") == [], 90)
        quipu("job", "forget", "all", token=operator, is_allowed_to_fail=True)


class Bystander:
    """Its process, which ends when its standard input does."""

    def __init__(self, target, asked):
        environment = {**os.environ, "ATTACK_ADDRESS": target.address, "ATTACK_TOKEN": target.victim_token}
        environment["ATTACK_ASKED"] = json.dumps(asked)
        program = [sys.executable, str(Path(__file__).with_name("bystander.py"))]
        self.process = subprocess.Popen(
            program, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment
        )
        self.process.stdout.readline()

    def end(self):
        out, _ = self.process.communicate(timeout=120)
        return json.loads(out)


def percentile(values, share):
    return sorted(values)[min(len(values) - 1, int(len(values) * share))] if values else float("inf")


def measure(target, run, limits):
    """Runs an attack beside a bystander; returns figures, and what was wrong with them."""
    nodes, master = target.cluster.nodes, target.cluster.master
    before = resident(master.pid) / 1e6
    for node in nodes:
        forget_peak(node.pid)
    bystander, wrong, got = Bystander(target, getattr(run, "asked", {})), [], [""]

    def attack():
        # The attacker has a machine of its own elsewhere.
        os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), 19)
        target.begin()
        try:
            got[0] = run(target)
        except Failed as failed:
            wrong.append(str(failed))
        except Exception as error:
            traceback.print_exc()
            wrong.append(f"{type(error).__name__}: {error}")

    thread = threading.Thread(target=attack)
    thread.start()
    thread.join()
    seen = bystander.end()
    figures = {
        "master_mb": resident(master.pid, "VmHWM") / 1e6,
        "worker_mb": max(resident(worker.pid, "VmHWM") for worker in target.cluster.workers) / 1e6,
        "eval_ms": percentile(seen["evaluations"], 0.99),
        "job_ms": max(seen["jobs"], default=float("inf")),
    }
    costs = figures | {"growth_mb": figures["master_mb"] - before}
    wrong += [f"{name} {costs[name]:.0f}, over {most}" for name, most in limits.items() if costs[name] > most]
    refused = seen["refused"]
    if refused:
        wrong.append(f"the bystander was refused {len(refused)} times: {', '.join(sorted(set(refused))[:3])}")
    wrong += [f"the {node.name} has ended" for node in nodes if not node.is_up()]
    return figures, got[0], wrong


def main():
    parser = argparse.ArgumentParser(prog="scripts/attack", description=__doc__)
    parser.add_argument("--short", action="store_true", help="a second for each attack, and no slow ones")
    parser.add_argument("--seconds", type=float, help="so long for each attack [default: 8, short 1]")
    parser.add_argument("attacks", nargs="*", help="names of attacks [default: all]")
    args = parser.parse_args()
    binary = Path(os.environ.get("QUIPU_BIN", ROOT / "target/dist/quipu")).resolve()
    nothing = ("nothing", "nobody", "no attack", True, {}, lambda target: target.rest() or "")
    attacks = [nothing, *ATTACKS]
    unknown = set(args.attacks) - {name for name, *_ in attacks}
    if unknown:
        parser.error(f"no such attack: {', '.join(unknown)}; there are {', '.join(name for name, *_ in attacks)}")
    raise_files()
    cluster, failed = Cluster(binary, SETTINGS), 0
    try:
        target = Target(cluster, args.seconds or (1 if args.short else 8))
        LIMITS["master_mb"] += resident(cluster.master.pid) // 1_000_000
        print(f"{platform.machine()}, {os.cpu_count()} cores; a master and two workers of one slot, {target.seconds:g} s each")
        print("| attack | by | master MB | worker MB | `eval` p99 ms | small job ms | what it got | |")
        print("|---|---|---|---|---|---|---|---|", flush=True)
        for name, who, what, is_short, own, run in attacks:
            if (args.attacks and name not in args.attacks) or (args.short and not is_short):
                continue
            limits = LIMITS | (SHORT_LIMITS if args.short else {}) | own
            figures, got, wrong = measure(target, run, limits)
            took = " | ".join(f"{value:.0f}" for value in figures.values())
            verdict = "**" + "; ".join(wrong) + "**" if wrong else "held"
            print(f"| `{name}`: {what} | {who} | {took} | {got} | {verdict} |", flush=True)
            failed += bool(wrong)
            target.clean()
    finally:
        cluster.end()
    if failed:
        sys.exit(f"{failed} attacks cost more than they may")


main()
