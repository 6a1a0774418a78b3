"""Configuration keys."""

import json
from pathlib import Path

from ..compare import Observations
from ..sandbox import Sandbox
from ..source import Source

# Keys of a namespace are listed only once one is configured.
NAMESPACE = "[namespaces.team]\n"


def record(box: Sandbox, _fixture: Path, _source: Source) -> Observations:
    """Lists every key with its default as TOML, which is empty if it has none."""
    return {key: {"accepts": value} for key, value in _listed(box).items()}


def observe(box: Sandbox, _fixture: Path, recorded: Observations) -> Observations:
    """Sets each key to its recorded default. A key without a default must still be listed."""
    listed = _listed(box)
    unset = {key: entry for key, entry in recorded.items() if not entry["accepts"] and key in listed}
    valued = {key: entry for key, entry in recorded.items() if entry["accepts"]}
    if not _accepts(box, valued):
        valued = {key: entry for key, entry in valued.items() if _accepts(box, {key: entry})}
    return unset | valued


def _listed(box: Sandbox) -> dict[str, str]:
    box.write("listed.toml", NAMESPACE)
    rows = json.loads(box.output("config", "show", "--config", "listed.toml", "-O", "json"))
    return {row["key"]: row["value"] for row in rows}


def _accepts(box: Sandbox, keys: Observations) -> bool:
    box.write("recorded.toml", "".join(f"{key} = {entry['accepts']}\n" for key, entry in keys.items()))
    return box.run("config", "show", "--config", "recorded.toml").returncode == 0
