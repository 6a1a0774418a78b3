"""The source tree of a released commit."""

import subprocess
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent.parent


@dataclass(frozen=True)
class Source:
    """A checkout in a temporary directory."""

    commit: str
    root: Path

    @classmethod
    def export(cls, commit: str, root: Path) -> "Source":
        """Writes the files of a commit to an empty directory."""
        tar = subprocess.run(["git", "-C", ROOT, "archive", commit], stdout=subprocess.PIPE, check=True).stdout
        subprocess.run(["tar", "-x", "-C", root], input=tar, check=True)
        return cls(commit, root)

    def build(self) -> Path:
        """Builds the binary and returns its path."""
        target = self.root / "target"
        command = ["cargo", "build", "--locked", "--bin", "quipu", "--target-dir", str(target)]
        subprocess.run(command, cwd=self.root, check=True)
        return target / "debug/quipu"
