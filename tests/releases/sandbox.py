"""Runs a binary in a temporary directory, without the caller's configuration."""

import os
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

# For one command, request or condition; generous for an unoptimised binary on a busy machine.
TIMEOUT_S = 60
POLL_S = 0.02
# Every sandbox has this in its path, so a fixture that contains such a path is recognised.
PREFIX = "quipu-releases-"


class ScenarioError(Exception):
    """A step failed on which the rest of a suite depends."""


@dataclass(frozen=True)
class Sandbox:
    """The working and home directory of a binary."""

    binary: Path
    directory: Path
    # Ends the processes before the directory is removed.
    cleanup: ExitStack

    def environment(self) -> dict[str, str]:
        """Returns the whole environment of a child process."""
        kept = {name: os.environ[name] for name in ("PATH", "LD_LIBRARY_PATH") if name in os.environ}
        return kept | {"HOME": str(self.directory), "TMPDIR": str(self.directory), "TZ": "UTC"}

    def run(self, *args: str) -> subprocess.CompletedProcess[bytes]:
        """Runs a command to its end."""
        return subprocess.run(
            [self.binary, *args],
            cwd=self.directory,
            env=self.environment(),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=TIMEOUT_S,
            check=False,
        )

    def output(self, *args: str) -> str:
        """Returns the standard output of a command that must succeed."""
        done = self.run(*args)
        if done.returncode != 0:
            raise ScenarioError(f"quipu {' '.join(args)}: exit code {done.returncode}: {done.stderr.decode().strip()}")
        return done.stdout.decode()

    def has_command(self, *path: str) -> bool:
        """Returns whether the binary has a subcommand."""
        return self.run("help", *path).returncode == 0

    def write(self, name: str, content: str | bytes) -> None:
        """Writes a file that only its owner can read, as secrets and tokens require."""
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        path.chmod(0o600)


@contextmanager
def sandbox(binary: Path) -> Iterator[Sandbox]:
    """Provides an empty sandbox."""
    with tempfile.TemporaryDirectory(prefix=PREFIX) as directory, ExitStack() as cleanup:
        yield Sandbox(binary, Path(directory).resolve(), cleanup)


def wait_until(what: str, condition: Callable[[], object]) -> None:
    """Polls until the condition is true."""
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise ScenarioError(f"waited {TIMEOUT_S} s for {what}")
        time.sleep(POLL_S)
