"""Every alert that the chart installs can fire, and none does on a healthy cluster. `scripts/helm-check` runs this.

The series are a scrape of three real masters, with the target labels that the Prometheus Operator and the chart's
ServiceMonitor give them. A fault changes the values of series in that scrape. promtool evaluates the rendered rules.
"""

import json
import os
import re
import ssl
import subprocess
import tempfile
import time
import unittest
import urllib.request
from pathlib import Path

from chart import render

NAMESPACE = "prod"
# Faults last this long, which exceeds the longest `for`. Values are in promtool's notation, with one sample a minute.
MINUTES = 65
RISING = f"0+60x{MINUTES}"
DEADLINE_S = 60

# For each alert, the values of the leader's series whose text matches a pattern.
FAULTS = {
    "QuipuMasterDown": {"up": 0},
    "QuipuStoreStopped": {"quipu_store_stopped": 1},
    "QuipuDiskAlmostFull": {"quipu_disk_free_bytes": 1000},
    "QuipuNoWorkers": {'quipu_nodes{role="worker",state="up"}': 0, "quipu_workers_wanted": 1},
    "QuipuRivalMaster": {"quipu_rival_masters": 1},
    "QuipuNoLeader": {"quipu_leader_known": 0},
    "QuipuMasterUnwell": {'quipu_masters{state="away"}': 1},
    "QuipuCopiesMissing": {"quipu_copies_missing": 1},
    "QuipuLeaderChanges": {"quipu_leader_term": RISING},
    "QuipuWorkersLost": {"quipu_workers_lost_total": RISING},
    "QuipuAttemptsFail": {'quipu_attempts_ended_total{outcome="failed"}': RISING},
    "QuipuQueueAlmostFull": {"quipu_jobs_pending": 999_999},
    "QuipuJobsStuck": {'quipu_jobs{.*state="running"}': 1},
    "QuipuScheduleFails": {"quipu_schedule_failures_in_a_row{.*": 1},
    "QuipuScheduleMissed": {'quipu_schedule_runs_total{.*outcome="missed"}': RISING},
    "QuipuCommitsSlow": {r'quipu_store_commit_seconds_bucket{le="(10|\+Inf)"}': f"1000+60x{MINUTES}"},
    "QuipuHttpErrors": {'quipu_http_requests_total{.*status="503"}': RISING},
    "QuipuGossipRejected": {'quipu_gossip_rejected_total{reason="stale"}': RISING},
    "QuipuDispatcherRestarts": {"quipu_dispatcher_starts_total": RISING},
    "QuipuCertificateEndsSoon": {'quipu_certificate_left_seconds{certificate="http".*': 3600},
    "QuipuFileDescriptorsLow": {"process_open_fds": 10**10},
}


def wait_for(attempt):
    deadline = time.monotonic() + DEADLINE_S
    while True:
        try:
            return attempt()
        except (OSError, AssertionError):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)


class Alerts(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.directory = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        values = {"readerSecret": "reader", "monitoring": {"serviceMonitor": True, "alerts": True}}
        cls.objects = render(values, namespace=NAMESPACE)
        rules = cls.objects["PrometheusRule/quipu"]["spec"]
        (cls.directory / "rules.yml").write_text(json.dumps(rules))
        cls.alerts = {rule["alert"] for group in rules["groups"] for rule in group["rules"] if "alert" in rule}
        # promtool is slow with the series that no rule reads.
        names = set(re.findall(r"\w+", json.dumps(rules)))
        cls.scrapes = [
            {"up": "1"} | {series: value for series, value in scrape.items() if series.partition("{")[0] in names}
            for scrape in cls.scrape_cluster()
        ]

    @classmethod
    def scrape_cluster(cls):
        """Scrapes the leader and its followers, while they have a worker, a schedule and a delayed job."""
        binary = os.environ["QUIPU_BIN"]
        options = {
            "cwd": cls.directory,
            "env": {"HOME": cls.directory, "QUIPU_SCALE__DOWN_AFTER_MS": "1"},
            "text": True,
        }
        nodes = []

        def quipu(*arguments):
            return subprocess.run([binary, *arguments], stdout=subprocess.PIPE, check=True, **options).stdout

        def start(*arguments):
            command = [binary, *arguments, "--until-stdin-closes", "--log-level=error"]
            nodes.append(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, **options))

        (cls.directory / "secret").touch(0o600)
        (cls.directory / "secret").write_text(quipu("secret", "new"))
        options["env"]["QUIPU_SECRET_FILE"] = "secret"
        context = ssl.create_default_context(cadata=quipu("secret", "ca"))
        opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
        )

        def get(number, path, token=""):
            headers = {"Authorization": f"Bearer {token}", "Accept": "text/plain"}
            with opener.open(urllib.request.Request(f"https://127.0.0.1:7{number}02{path}", headers=headers)) as answer:
                return answer.read().decode()

        def start_master(number):
            ports = [f"--{name}=0.0.0.0:7{number}0{n}" for n, name in enumerate(["gossip", "rpc", "http", "peers"])]
            start(
                "master", "--expect=3", *ports, "--advertise=127.0.0.1", "--seed=127.0.0.1:7100", f"--data-dir={number}"
            )

        try:
            for number in (1, 2, 3):
                start_master(number)
            start("worker", "--seed=127.0.0.1:7100", "--slots=1")
            for number in (1, 2, 3):
                wait_for(lambda number=number: get(number, "/readyz"))
            options["env"]["QUIPU_CLUSTER"] = "https://127.0.0.1:7102"
            quipu("submit", "eval", "1", "--after=1h")
            quipu("submit", "eval", "1", "--cron=0 0 29 2 *")
            token = quipu("token", "new", "monitoring", "--role=read").strip()

            def scrape_all():
                texts = [get(number, "/metrics", token) for number in (1, 2, 3)]
                scrapes = [dict(re.findall(r"^(\w.*) (\S+)$", text, re.MULTILINE)) for text in texts]
                scrapes.sort(key=lambda scrape: "quipu_workers_wanted" not in scrape)
                assert scrapes[0]['quipu_nodes{role="worker",state="up"}'] == "1"
                assert all(scrape["quipu_jobs_pending"] == "1" for scrape in scrapes)
                assert any(series.startswith("quipu_schedule_") for series in scrapes[0])
                assert scrapes[0].get("quipu_workers_wanted") == "0"
                assert all(float(scrape['quipu_masters{state="well"}']) == 3 for scrape in scrapes)
                return scrapes

            return wait_for(scrape_all)
        finally:
            for node in nodes:
                node.kill()
                node.communicate()

    def target_labels(self, namespace, address):
        """The labels of a target of the ServiceMonitor."""
        monitor = self.objects["ServiceMonitor/quipu"]["spec"]
        (service,) = [
            item
            for item in self.objects.values()
            if item["kind"] == "Service"
            and monitor["selector"]["matchLabels"].items() <= item["metadata"]["labels"].items()
        ]
        (endpoint,) = monitor["endpoints"]
        (port,) = [port["port"] for port in service["spec"]["ports"] if port["name"] == endpoint["port"]]
        # A master without a quorum is not ready.
        self.assertTrue(service["spec"]["publishNotReadyAddresses"])
        name = service["metadata"]["name"]
        labels = {
            "job": name,
            "service": name,
            "namespace": namespace,
            "endpoint": endpoint["port"],
            "container": "quipu",
        }
        labels |= {"instance": f"10.0.0.{address}:{port}", "pod": f"quipu-master-{address}"}
        return labels | {step["targetLabel"]: step["replacement"] for step in endpoint["relabelings"]}

    def series(self, scrape, target):
        for text, value in scrape.items():
            own = re.findall(r'(\w+)="([^"]*)"', text)
            labels = {f"exported_{key}" if key in target else key: label for key, label in own} | target
            selector = ",".join(f'{key}="{label}"' for key, label in labels.items())
            values = value if "x" in str(value) else f"{value}x{MINUTES}"
            yield {"series": f"{text.partition('{')[0]}{{{selector}}}", "values": values}

    def assert_firing(self, series, expected):
        """Checks the names and namespaces of the alerts after the last sample. Alerts are routed by `cluster` too."""
        query = 'group by (alertname, namespace, cluster) (ALERTS{alertstate="firing"})'
        samples = [
            {"labels": f'{{alertname="{alert}", namespace="{namespace}", cluster="quipu"}}', "value": 1}
            for alert, namespace in expected
        ]
        check = {"expr": query, "eval_time": f"{MINUTES}m", "exp_samples": samples}
        test = {"interval": "1m", "input_series": series, "promql_expr_test": [check]}
        file = self.directory / "test.yml"
        file.write_text(json.dumps({"rule_files": ["rules.yml"], "evaluation_interval": "1m", "tests": [test]}))
        done = subprocess.run(["promtool", "test", "rules", file], capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def test_every_alert_has_a_fault(self):
        self.assertEqual(self.alerts, {*FAULTS, "QuipuMastersAbsent"})

    def test_healthy_cluster_has_no_alert(self):
        targets = [self.series(scrape, self.target_labels(NAMESPACE, n)) for n, scrape in enumerate(self.scrapes)]
        self.assert_firing([series for target in targets for series in target], [])

    def test_delayed_job_needs_no_worker(self):
        leader = self.scrapes[0] | {'quipu_nodes{role="worker",state="up"}': 0}
        self.assert_firing(list(self.series(leader, self.target_labels(NAMESPACE, 0))), [])

    def test_each_fault_fires_its_alert(self):
        """Each fault is in a release of its own. The rendered release has no target, which those must not hide."""
        series = []
        for address, (alert, fault) in enumerate(FAULTS.items()):
            scrape = dict(self.scrapes[0])
            if alert == "QuipuHttpErrors":
                # The series of a status exists from its first response.
                served = next(text for text in scrape if text.startswith("quipu_http_requests_total"))
                scrape[re.sub(r'status="\d+"', 'status="503"', served)] = 0
            for pattern, values in fault.items():
                matches = [text for text in scrape if re.fullmatch(pattern, text)]
                self.assertTrue(matches, f"the leader does not export {pattern}")
                scrape |= dict.fromkeys(matches, values)
            series += self.series(scrape, self.target_labels(alert.lower(), address))
        self.assert_firing(series, [*((alert, alert.lower()) for alert in FAULTS), ("QuipuMastersAbsent", NAMESPACE)])
