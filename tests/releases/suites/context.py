"""A context that the release saved and selected."""

import json
from pathlib import Path

from .. import archive
from ..compare import Observations
from ..sandbox import Sandbox
from ..source import Source

ARCHIVE = "context.tar.xz"


def record(box: Sandbox, fixture: Path, _source: Source) -> Observations:
    """Archives the user's configuration directory."""
    if not box.has_command("context"):
        return {}
    box.output("context", "add", "prod", "--cluster", "https://127.0.0.1:7402", "--namespace", "team")
    box.output("context", "use", "prod")
    archive.pack(fixture / ARCHIVE, box.directory, [".config"])
    return _read(box)


def observe(box: Sandbox, fixture: Path, _recorded: Observations) -> Observations:
    """Lists the contexts, and the settings that the selected one gives."""
    archive.unpack(fixture / ARCHIVE, box.directory)
    return _read(box)


def _read(box: Sandbox) -> Observations:
    settings = {row["key"]: row["value"] for row in json.loads(box.output("config", "show", "-O", "json"))}
    return {
        "list": json.loads(box.output("context", "list", "-O", "json")),
        "settings": {key: settings[key] for key in ("client.cluster", "client.namespace")},
    }
