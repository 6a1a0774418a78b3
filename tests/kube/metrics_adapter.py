"""Serves `GET /v1/scale` as an external metric of Kubernetes, in place of a Prometheus adapter.

Usage: metrics_adapter.py PORT CERTIFICATE KEY SCALE_URL CA_FILE TOKEN_FILE
"""

import json
import ssl
import sys
import urllib.request
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

API = "external.metrics.k8s.io/v1beta1"
METRIC = "quipu_workers_wanted"
PORT, CERTIFICATE, KEY, SCALE_URL, CA_FILE, TOKEN_FILE = sys.argv[1:]


def wanted() -> int:
    """Asks the cluster for the number of workers."""
    headers = {"Authorization": f"Bearer {Path(TOKEN_FILE).read_text().strip()}"}
    request = urllib.request.Request(SCALE_URL, headers=headers)
    with urllib.request.urlopen(request, timeout=5, context=ssl.create_default_context(cafile=CA_FILE)) as response:
        return int(json.load(response)["wanted"])


class Handler(BaseHTTPRequestHandler):
    """Answers the metric's path with its value, and any other with the API's discovery document."""

    def do_GET(self) -> None:
        body: dict[str, object]
        if METRIC in self.path:
            now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
            item = {"metricName": METRIC, "metricLabels": {}, "timestamp": now, "value": str(wanted())}
            body = {"kind": "ExternalMetricValueList", "apiVersion": API, "metadata": {}, "items": [item]}
        else:
            resource = {"name": METRIC, "namespaced": True, "kind": "ExternalMetricValueList", "verbs": ["get"]}
            body = {"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": API, "resources": [resource]}
        data = json.dumps(body).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)


if __name__ == "__main__":
    server = ThreadingHTTPServer(("127.0.0.1", int(PORT)), Handler)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(CERTIFICATE, KEY)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    server.serve_forever()
