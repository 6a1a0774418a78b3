"""Runs commands, each in a directory of its own, with a cluster on loopback for those that need one."""

import shlex
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from tests.releases.cluster import Master
from tests.releases.sandbox import TIMEOUT_S, Sandbox, sandbox

from .commands import Command, command_of
from .options import Job
from .outputs import read
from .tables import Row

EXIT_ROW_FAILED = 1
EXIT_USAGE = 2
EXIT_DATA = 65


class Violation(Exception):  # noqa: N818
    """A property does not hold."""


def require(holds: object, message: str) -> None:
    if not holds:
        raise Violation(message)


@dataclass(frozen=True)
class Outcome:
    exit: int
    stderr: str
    # The output by path, without a dataset's manifest.
    files: dict[str, bytes]
    rejects: bytes | None
    # The dataset's manifest and other hidden files, by path.
    hidden: dict[str, bytes]

    @property
    def stdout(self) -> str:
        return self.files["-"].decode()

    @property
    def warnings(self) -> list[str]:
        return [line.removeprefix("warning: ") for line in self.stderr.splitlines() if line.startswith("warning: ")]


@dataclass(frozen=True)
class Product:
    """The binary under test, and its cluster."""

    box: Sandbox
    master: Master


@contextmanager
def product(binary: Path) -> Iterator[Product]:
    with sandbox(binary) as box:
        paths = f'["{box.directory}/runs"]'
        (box.directory / "runs").mkdir()
        box.write("quipu.toml", f"[cluster]\nshared_paths = {paths}\noutput_paths = {paths}\n")
        master = Master(box, "master")
        master.start_worker()
        yield Product(box, master)


@dataclass
class Trial:
    """The runs of one test case."""

    product: Product
    # Each distinct command that was asked for since the list was cleared.
    log: list[Command] = field(default_factory=list)
    _known: dict[Job, tuple[Command, Outcome]] = field(default_factory=dict)
    _rows: dict[Job, list[Row]] = field(default_factory=dict)

    def execute(self, command: Command, on_cluster: bool = False) -> Outcome:
        box, master = self.product.box, self.product.master
        self.log.append(command)
        directory = Path(tempfile.mkdtemp(dir=box.directory / "runs"))
        write_files(command, directory)
        cluster = ["--cluster", master.ready()["http"], "--secret-file", str(box.directory / "master.secret")]
        done = subprocess.run(
            [box.binary, *command.args, *(cluster if on_cluster else [])],
            cwd=directory,
            env=box.environment(),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=TIMEOUT_S,
            check=False,
        )
        paths = [*directory.glob("out.*"), *directory.glob("out/**/*")]
        files = {str(p.relative_to(directory)): p.read_bytes() for p in paths if p.is_file()}
        hidden = {name: files.pop(name) for name in list(files) if "/_quipu/" in name}
        rejects = directory / "rejects.csv"
        outcome = Outcome(
            done.returncode,
            done.stderr.decode(),
            files if command.output else {"-": done.stdout},
            rejects.read_bytes() if rejects.exists() else None,
            hidden,
        )
        shutil.rmtree(directory)
        return outcome

    def run(self, job: Job) -> Outcome:
        if job not in self._known:
            command = command_of(job)
            self._known[job] = (command, self.execute(command, "--cluster" in job))
        command, outcome = self._known[job]
        if command not in self.log:
            self.log.append(command)
        return outcome

    def succeeded(self, job: Job) -> Outcome:
        outcome = self.run(job)
        allowed = (0, EXIT_ROW_FAILED) if "--strict-exit" in job else (0,)
        require(outcome.exit in allowed, f"exit code {outcome.exit}: {outcome.stderr.strip()}")
        return outcome

    def rows(self, job: Job) -> list[Row]:
        files = self.succeeded(job).files
        if job not in self._rows:
            try:
                self._rows[job] = read(job, files)
            except Exception as error:
                raise Violation(f"the output is malformed: {error!r}") from error
        return list(self._rows[job])

    def save(self, directory: Path) -> None:
        """Writes the files and the command of each logged run."""
        for number, command in enumerate(self.log, 1):
            write_files(command, directory / str(number))
            (directory / str(number) / "command").write_text(f"quipu {shlex.join(command.args)}\n")


def write_files(command: Command, directory: Path) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    for name, content in command.files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(content)
