"""The accepted differences from a release, from exceptions.toml."""

import tomllib
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class Exemption:
    """Accepts the differences at a path and below it."""

    path: str

    def covers(self, path: str) -> bool:
        """Returns whether a difference at this path is accepted."""
        return path == self.path or path.startswith(f"{self.path} / ")


def exemptions(release: str) -> list[Exemption]:
    """Returns the exemptions of a release."""
    entries = tomllib.loads(Path(__file__).with_suffix(".toml").read_text()).get("exception", [])
    for entry in entries:
        if not entry.get("reason"):
            raise ValueError(f"exceptions.toml: no reason is given for {entry['paths']}")
    return [Exemption(path) for entry in entries if entry["release"] == release for path in entry["paths"]]
