"""What the Helm chart renders, and what it refuses. `scripts/helm-check` runs this."""

import base64
import json
import shutil
import tempfile
import unittest
from pathlib import Path

from chart import CHART, ROOT, RefusedError, helm, render

MASTERS = "StatefulSet/quipu-master"
WORKERS = "Deployment/quipu-worker"
MONITORED = {"readerSecret": "reader", "monitoring": {"serviceMonitor": True, "alerts": True}}
IDS = ("runAsUser", "runAsGroup", "fsGroup")


def pods(objects):
    templates = {"master": objects[MASTERS], "worker": objects[WORKERS]}
    return {name: item["spec"]["template"] for name, item in templates.items()} | {"test": objects["Pod/quipu-test"]}


def container(pod):
    return pod["spec"]["containers"][0]


def args(pod):
    return container(pod)["args"]


def env(pod, name):
    return [entry["value"] for entry in container(pod)["env"] if entry["name"] == name]


class Case(unittest.TestCase):
    def directory(self):
        return Path(self.enterContext(tempfile.TemporaryDirectory()))

    def parent(self):
        """Returns a chart that has this one as a conditional dependency."""
        parent = self.directory()
        shutil.copytree(CHART, parent / "charts/quipu")
        dependency = {"name": "quipu", "version": "*", "condition": "quipu.enabled"}
        about = {"apiVersion": "v2", "name": "parent", "version": "1.0.0", "dependencies": [dependency]}
        (parent / "Chart.yaml").write_text(json.dumps(about))
        return parent

    def assert_refused(self, message, values, **options):
        with self.assertRaisesRegex(RefusedError, message):
            render(values, **options)


class Options(Case):
    def test_each_option_is_rendered(self):
        for values, text in [
            ({"masters": {"replicas": 5}}, "--expect=5"),
            ({"existingSecret": "own"}, '"secretName": "own"'),
            ({"masters": {"tlsSecret": "own"}}, "--http-cert"),
            ({"autoscaling": {"mode": "cpu"}}, '"averageUtilization": 70'),
            ({"autoscaling": {"mode": "backlog"}}, "quipu_workers_wanted"),
            ({"autoscaling": {"mode": "keda", "min": 0}, "readerSecret": "reader"}, "v1/scale?min=0&max=8"),
            ({"autoscaling": {"mode": "keda", "max": 10**6}, "readerSecret": "reader"}, "&max=1000000"),
            ({"workers": {"terminationGracePeriodSeconds": 10**6}}, '"terminationGracePeriodSeconds": 1000000,'),
            ({"image": {"repository": "host:5000/quipu", "tag": "1@sha256:ab"}}, '"host:5000/quipu:1@sha256:ab"'),
            ({"podSecurityContext": {"runAsUser": 0, "runAsNonRoot": False}}, '"runAsUser": 0'),
        ]:
            with self.subTest(values):
                self.assertIn(text, json.dumps(render(values)))

    def test_invalid_values_are_refused(self):
        for values, message in [
            ({"autoscaling": {"mode": "cpu", "min": 0}}, "cannot scale to zero"),
            ({"autoscaling": {"mode": "keda"}}, "readerSecret must name"),
            ({"masters": {"replica": 3}}, "replica"),
            ({"masters": {"replicas": 9}}, "replicas"),
            ({"ipFamily": "6"}, "ipFamily"),
            ({"workers": {"podLabels": {"team": "a b"}}}, "podLabels"),
            ({"serviceAccount": {"name": "My_SA"}}, "serviceAccount"),
            ({"workers": {"podLabels": {"enabled": True}}}, "podLabels"),
            ({"masters": {"podLabels": {"app.kubernetes.io/name": "other"}}}, "must not set app.kubernetes.io/name"),
            ({"serviceAccount": {"annotations": {"role": "a"}}}, "needs serviceAccount.create"),
            ({"monitoring": {"labels": {"scrape": True}}}, "scrape"),
            ({"service": {"annotations": {"timeout": 3600}}}, "timeout"),
            ({"autoscaling": {"metricLabels": {"release": 1}}}, "metricLabels"),
            ({"workers": {"nodeSelector": {"spot": True}}}, "spot"),
            ({"workers": {"tolerations": [{"key": "spot", "value": True}]}}, "tolerations"),
            ({"masters": {"env": [{"name": "A", "value": 1}]}}, "env"),
            ({"podSecurityContext": {"runAsUser": "1000"}}, "runAsUser"),
            ({"podSecurityContext": {"runAsUser": 0}}, "needs podSecurityContext.runAsNonRoot"),
            ({"masters": {"storage": {"size": "20GB"}}}, "size"),
            ({"clusterDomain": "cluster.local."}, "clusterDomain"),
            ({"workers": {"slots": None}}, "slots"),
            ({"image": {"repository": "quipu:1"}}, "not a valid image"),
            ({"image": {"tag": "sha256:ab"}}, "not a valid image"),
            ({"masters": {"volumes": [{"name": "data"}]}}, "must not use the name data"),
            ({"workers": {"volumes": [{"name": "config"}]}}, "must not use the name config"),
            ({"masters": {"volumeMounts": [{"name": "own", "mountPath": "/data/"}]}}, "must not use the path /data"),
        ]:
            with self.subTest(values):
                self.assert_refused(message, values)

    def test_null_is_empty(self):
        values = {"existingSecret": "own"}
        self.assertEqual(render(values | {"config": None, "masters": {"hostNames": None}}), render(values))

    def test_ipv6_pods_bind_no_ipv4_address(self):
        objects = render({"ipFamily": "IPv6"})
        self.assertNotIn("0.0.0.0", json.dumps(objects))
        listeners = {"--http=[::]", "--rpc=[::]", "--gossip=[::]", "--peers=[::]"}
        self.assertLessEqual(listeners, set(args(pods(objects)["master"])))
        self.assertIn("--gossip=[::]:7400", args(pods(objects)["worker"]))


class Pods(Case):
    def test_service_account_is_created(self):
        objects = render({"serviceAccount": {"create": True, "annotations": {"role": "a"}}})
        self.assertEqual(objects["ServiceAccount/quipu"]["metadata"]["annotations"], {"role": "a"})
        self.assertEqual({pod["spec"]["serviceAccountName"] for pod in pods(objects).values()}, {"quipu"})

    def test_existing_service_account_is_used(self):
        objects = render({"serviceAccount": {"name": "123"}})
        self.assertNotIn("ServiceAccount/123", objects)
        self.assertEqual({pod["spec"]["serviceAccountName"] for pod in pods(objects).values()}, {"123"})

    def test_each_component_has_its_own_settings(self):
        def settings(word):
            strings = {"team": word, "flag": "true", "empty": ""}
            affinity = {"nodeAffinity": {"for": word}, "podAntiAffinity": {"for": word}}
            return {"podLabels": strings, "podAnnotations": strings, "priorityClassName": word, "affinity": affinity}

        given = {"master": settings("a"), "worker": settings("b"), "test": settings("b")}
        del given["test"]["affinity"]["podAntiAffinity"]
        for name, pod in pods(render({"masters": given["master"], "workers": given["worker"]})).items():
            with self.subTest(name):
                self.assertLessEqual(given[name]["podLabels"].items(), pod["metadata"]["labels"].items())
                self.assertLessEqual(given[name]["podAnnotations"].items(), pod["metadata"]["annotations"].items())
                self.assertEqual(pod["spec"]["priorityClassName"], given[name]["priorityClassName"])
                self.assertEqual(pod["spec"]["affinity"], given[name]["affinity"])

    def test_own_volume_replaces_tmp(self):
        for name in ["tmp", "scratch"]:
            volume, mount = {"name": name, "emptyDir": {"sizeLimit": "1Gi"}}, {"name": name, "mountPath": "/tmp"}
            pod = pods(render({"workers": {"volumes": [volume], "volumeMounts": [mount]}}))["worker"]
            self.assertEqual([item for item in pod["spec"]["volumes"] if item["name"] == name], [volume])
            self.assertEqual([item for item in container(pod)["volumeMounts"] if item["mountPath"] == "/tmp"], [mount])

    def test_own_probe_has_one_handler(self):
        own = {"livenessProbe": {"tcpSocket": {"port": 7401}}}
        rendered = pods(render({"masters": own, "workers": own}))
        for name in ["master", "worker"]:
            probe = container(rendered[name])["livenessProbe"]
            self.assertEqual(probe.keys(), {"tcpSocket", "timeoutSeconds", "failureThreshold"})

    def test_each_pod_has_the_requests_that_a_quota_needs(self):
        for pod in pods(render()).values():
            self.assertEqual(container(pod)["resources"]["requests"].keys(), {"cpu", "memory"})

    def test_user_and_groups(self):
        for values, ids in [
            ({}, [65532, 65532, 65532]),
            ({"podSecurityContext": {"runAsUser": 1000680000, "runAsGroup": 0}}, [1000680000, 0, 65532]),
            ({"platformAssignsIds": True}, [None, None, None]),
        ]:
            for name, pod in pods(render(values)).items():
                with self.subTest(values, pod=name):
                    context = pod["spec"]["securityContext"]
                    self.assertEqual([context.get(key) for key in IDS], ids)
                    self.assertIs(context["runAsNonRoot"], True)


class Commands(Case):
    def test_commands_in_a_master_bypass_the_service(self):
        master = pods(render())["master"]
        self.assertEqual(env(master, "QUIPU_CLUSTER"), ["https://localhost:7402"])
        self.assertIn("--host-name=localhost", args(master))

    def test_unready_masters_have_a_name(self):
        objects = render()
        self.assertIs(objects["Service/quipu-masters"]["spec"]["publishNotReadyAddresses"], True)
        self.assertIn("--host-name=quipu-masters.default.svc", args(pods(objects)["master"]))

    def test_own_certificate_is_trusted_under_its_name(self):
        for tls, name, ca in [
            ({}, "quipu.default.svc", "/tls/ca.crt"),
            ({"tlsName": "quipu.example.org", "tlsCaFile": "/roots.pem"}, "quipu.example.org", "/roots.pem"),
        ]:
            with self.subTest(tls):
                objects = render(MONITORED | {"masters": {"tlsSecret": "own"} | tls})
                master = pods(objects)["master"]
                self.assertEqual(env(master, "QUIPU_CLUSTER"), [f"https://{name}:7402"])
                self.assertEqual(master["spec"]["hostAliases"], [{"ip": "127.0.0.1", "hostnames": [name]}])
                self.assertIn(f"--host-name={name}", args(master))
                self.assertEqual(env(master, "QUIPU_CA_FILE"), [ca])
                self.assertEqual(env(pods(objects)["test"], "QUIPU_CA_FILE"), [ca])
                endpoint = objects["ServiceMonitor/quipu"]["spec"]["endpoints"][0]
                self.assertEqual(endpoint["tlsConfig"]["serverName"], name)

    def test_own_variable_replaces_the_charts(self):
        for name in ["QUIPU_CA_FILE", "QUIPU_SECRET_FILE", "POD_IP"]:
            values = {"masters": {"tlsSecret": "own", "env": [{"name": name, "value": "own"}]}}
            self.assertEqual(env(pods(render(values))["master"], name), ["own"])

    def test_helm_test_mounts_the_volume_of_the_ca(self):
        volumes = [{"name": name, "configMap": {"name": name}} for name in ["ca", "c"]]
        mounts = [{"name": name, "mountPath": f"/{name}"} for name in ["ca", "c"]]
        masters = {"tlsSecret": "own", "tlsCaFile": "/ca/root.pem", "volumes": volumes, "volumeMounts": mounts}
        pod = pods(render({"masters": masters}))["test"]
        self.assertEqual([item for item in volumes if item in pod["spec"]["volumes"]], volumes[:1])
        self.assertEqual([item for item in mounts if item in container(pod)["volumeMounts"]], mounts[:1])


class Packaging(Case):
    def test_any_version_gives_valid_labels(self):
        for version in ["0.2.0+5220a4cf", f"0.2.0-{'a' * 50}+{'b' * 40}"]:
            directory = self.directory()
            helm("package", CHART, "--version", version, "--destination", directory)
            for name, item in render(MONITORED, next(directory.iterdir())).items():
                with self.subTest(version, object=name):
                    label = item["metadata"]["labels"]["helm.sh/chart"]
                    self.assertRegex(label, r"^[A-Za-z0-9][\w.-]{0,61}[A-Za-z0-9]$")

    def test_condition_of_a_parent_chart(self):
        parent = self.parent()
        self.assertIn("PrometheusRule/quipu", render({"quipu": MONITORED | {"enabled": True}}, parent))
        self.assertEqual(render({"quipu": {"enabled": False}}, parent), {})

    def test_chart_has_no_links(self):
        self.assertEqual([path for path in CHART.rglob("*") if path.is_symlink()], [])

    def test_rules_are_current_copies(self):
        for name in ["alerts.yml", "recording.yml"]:
            is_current = (CHART / name).read_bytes() == (ROOT / "deploy/prometheus" / name).read_bytes()
            self.assertTrue(is_current, f"run: cp deploy/prometheus/{name} deploy/helm/quipu/")


class ReleasedCharts(Case):
    def test_reused_values_give_the_defaults(self):
        """`--reuse-values` renders the new templates with only the old values."""
        values = MONITORED | {"existingSecret": "own"}
        for released in [*(ROOT / "tests/kube/released").iterdir()] or self.fail("no released values"):
            chart = shutil.copytree(CHART, self.directory() / "quipu")
            shutil.copy(released, chart / "values.yaml")
            self.assertEqual(render(values, chart), render(values))

    def test_immutable_fields_are_unchanged(self):
        labelled = {"podLabels": {"team": "a"}}
        objects = render({"masters": labelled, "workers": labelled})
        for name, component in [(MASTERS, "master"), (WORKERS, "worker")]:
            selector = {"name": "quipu", "instance": "quipu", "component": component}
            labels = {f"app.kubernetes.io/{key}": value for key, value in selector.items()}
            self.assertEqual(objects[name]["spec"]["selector"], {"matchLabels": labels})
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "20Gi"}}}
        fixed = {
            "serviceName": "quipu-masters",
            "podManagementPolicy": "Parallel",
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
        }
        spec = objects[MASTERS]["spec"]
        self.assertEqual({key: spec[key] for key in spec.keys() - {"replicas", "selector", "template"}}, fixed)


class RunningCluster(Case):
    """A parent chart replaces the template that looks objects up, and answers from its values."""

    def setUp(self):
        self.chart = self.parent()
        (self.chart / "templates").mkdir()
        lookup = '{{ dig (printf "%s/%s" .kind .name) dict .root.Values.global.live | toJson }}'
        (self.chart / "templates/_live.tpl").write_text('{{ define "quipu.live" }}' + lookup + "{{ end }}")

    def upgrade(self, states, masters=None):
        """Takes a letter for each master: Ready, Unready, Terminating or Missing."""
        installed = {"replicas": len(states)}
        live = {MASTERS: render({"masters": installed})[MASTERS]}
        for number, state in enumerate(states):
            metadata = live[MASTERS]["spec"]["template"]["metadata"] | {"deletionTimestamp": "now" * (state == "T")}
            conditions = [{"type": "Ready", "status": str(state != "U")}, {"type": "PodScheduled", "status": "True"}]
            if state != "M":
                live[f"Pod/quipu-master-{number}"] = {"metadata": metadata, "status": {"conditions": conditions}}
        changed = {"podLabels": {"new": "label"}} if masters is None else masters
        return render({"global": {"live": live}, "quipu": {"masters": installed | changed}}, self.chart)

    def test_upgrade_that_loses_the_quorum_is_refused(self):
        for states in ["URR", "RUR", "MRR", "TRR", "URURR"]:
            with self.subTest(states), self.assertRaisesRegex(RefusedError, "could lose the quorum.*quipu-master-[01]"):
                self.upgrade(states)

    def test_more_masters_wait_for_the_quorum(self):
        with self.assertRaisesRegex(RefusedError, "could lose the quorum"):
            self.upgrade("URR", {"replicas": 5})

    def test_harmless_upgrade_is_allowed(self):
        # The highest master is replaced first, and a quorum that is lost already may need the upgrade.
        for states in ["RRR", "RRU", "UUR", "R", "RR", "URRRR", "URRRU"]:
            with self.subTest(states):
                self.assertIn(MASTERS, self.upgrade(states))

    def test_upgrade_that_restarts_no_master_is_allowed(self):
        self.assertIn(MASTERS, self.upgrade("URR", {}))

    def test_quorum_can_be_ignored(self):
        self.assertIn(MASTERS, self.upgrade("URR", {"podLabels": {"new": "label"}, "ignoreQuorum": True}))

    def test_new_volume_size_names_the_procedure(self):
        for size in ["40Gi", "1Ti", "20G", "20.5Gi"]:
            with self.subTest(size), self.assertRaisesRegex(RefusedError, f'from 20Gi to {size} .*"Full disk"'):
                self.upgrade("RRR", {"storage": {"size": size}})

    def test_new_storage_class_names_the_procedure(self):
        with self.assertRaisesRegex(RefusedError, 'className cannot change from null to "fast" .*"Full disk"'):
            self.upgrade("RRR", {"storage": {"className": "fast"}})

    def test_storage_that_the_api_server_has_normalized_is_allowed(self):
        for size, stored in [("1.5Gi", "1536Mi"), ("1.1Gi", "1181116006400m"), ("1000G", "1T"), ("2e10", "20e9")]:
            claim = {"storageClassName": "fast", "resources": {"requests": {"storage": stored}}}
            live = {MASTERS: {"spec": {"volumeClaimTemplates": [{"spec": claim}]}}}
            values = {"masters": {"storage": {"size": size, "className": "fast"}}}
            self.assertIn(MASTERS, render({"global": {"live": live}, "quipu": values}, self.chart))

    def test_same_volume_size_in_another_unit_is_allowed(self):
        self.assertIn(MASTERS, self.upgrade("RRR", {"storage": {"size": "20480Mi"}}))

    def notes(self, values, live):
        # `helm template` omits the notes, so they become the text of an object.
        shutil.copy(CHART / "templates/NOTES.txt", self.chart / "charts/quipu/notes")
        notes = '{kind: Notes, metadata: {name: quipu}, text: {{ tpl (.Files.Get "notes") . | toJson }}}'
        (self.chart / "charts/quipu/templates/notes.yaml").write_text(notes)
        return render({"global": {"live": live}, "quipu": values}, self.chart)["Notes/quipu"]["text"]

    def test_ignored_quorum_gives_a_warning(self):
        for ignored in [True, False]:
            self.assertEqual("WARNING" in self.notes({"masters": {"ignoreQuorum": ignored}}, {}), ignored)

    def test_token_with_a_newline_gives_a_warning(self):
        for token, warns in [(b"token\n", True), (b"token", False)]:
            live = {"Secret/reader": {"data": {"token": base64.b64encode(token).decode()}}}
            self.assertEqual("contains a newline" in self.notes({"readerSecret": "reader"}, live), warns)
