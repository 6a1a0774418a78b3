"""Renders the Helm chart for the tests beside this file."""

import json
import subprocess
from pathlib import Path
from typing import Any

import yaml

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "deploy/helm/quipu"

Manifest = dict[str, Any]


class RefusedError(Exception):
    """Helm has refused the chart or its values."""


def helm(*arguments: str | Path, stdin: str = "") -> str:
    done = subprocess.run(["helm", *arguments], input=stdin, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise RefusedError(done.stderr)
    return done.stdout


def render(values: Manifest | None = None, chart: Path = CHART, namespace: str = "default") -> dict[str, Manifest]:
    """Returns the objects of the release `quipu` by KIND/NAME."""
    flags = ["--kube-version=1.34.0", f"--namespace={namespace}", "--values=-"]
    text = helm("template", "quipu", chart, *flags, stdin=json.dumps(values or {}))
    objects = filter(None, yaml.load_all(text, getattr(yaml, "CSafeLoader", yaml.SafeLoader)))
    return {f"{item['kind']}/{item['metadata']['name']}": item for item in objects}
