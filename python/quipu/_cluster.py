"""Jobs on a Quipu cluster."""

import json
import os
import shutil
import subprocess
import sysconfig
import tempfile
import weakref
from pathlib import Path
from typing import Any, Literal, Self

from . import _jobs
from ._command import Connection, execute
from ._errors import ClusterError, InputError
from ._options import keywords
from ._results import Table


class Job:
    """A job that a cluster has accepted. It keeps running if this process ends."""

    def __init__(self, cluster: Connection, id: int) -> None:
        self._cluster = cluster
        self.id = id

    def __repr__(self) -> str:
        return f"<quipu.Job {self.id}>"

    def _ask(self, command: str, timeout: float | None = None, **options: Any) -> Any:
        return execute(command, self.id, None, {"cluster": self._cluster, **options}, timeout=timeout)

    def status(self) -> dict[str, Any]:
        """Returns the job as the HTTP API shows it, with "state" and "rows_done" among its keys."""
        return dict(self._ask("show"))

    def wait(self, timeout: float | None = None) -> str:
        """Returns "succeeded", "failed" or "cancelled", or raises `WaitTimeoutError` after `timeout` seconds."""
        return str(self._ask("wait", timeout)["state"])

    def cancel(self) -> None:
        """Cancels the job, and waits until it has ended."""
        self._ask("cancel")

    def result(self, timeout: float | None = None, **options: Any) -> Any:
        """Waits for the result: a `pyarrow.Table`, or `Aggregates`. Raises the error of a job that failed."""
        result = self._ask("result", timeout, **options)
        return result.to_arrow() if isinstance(result, Table) else result


class Cluster(Connection):
    """A cluster from `connect`. Its functions take the arguments of those in the package."""

    def map(self, table: object, formula: str = "", **options: Any) -> Any:
        return _jobs.map(table, formula, cluster=self, **options)

    def sweep(self, formula: str | None = None, **options: Any) -> Any:
        return _jobs.sweep(formula, cluster=self, **options)

    def sample(self, formula: str | None = None, **options: Any) -> Any:
        return _jobs.sample(formula, cluster=self, **options)

    def run(self, workbook: str | os.PathLike[str], table: object = None, **options: Any) -> Any:
        return _jobs.run(workbook, table, cluster=self, **options)

    def submit(self, kind: Literal["map", "sweep", "sample"], *arguments: object, **options: Any) -> Job:
        """Submits a job without waiting. Takes the arguments of that function, and the flags of `quipu submit`."""
        formula = options.pop("formula", None)
        table: object = None
        match kind, arguments:
            case "map", (table, *rest) if len(rest) <= 1:
                formula = rest[0] if rest else formula or ""
            case "sweep" | "sample", (*rest,) if len(rest) <= 1:
                formula = rest[0] if rest else formula
            case _:
                raise InputError('write submit("map", table, ..), submit("sweep", formula, ..) or submit("sample", ..)')
        return self.job(
            execute(f"submit {kind}", formula, table, {"rows_as": "arrow", **options, "cluster": self})["id"]
        )

    def job(self, id: int) -> Job:
        """Returns the handle of a job that was submitted earlier."""
        return Job(self, id)


def connect(url: str | None = None, *, token: str | None = None, context: str | None = None, **options: Any) -> Cluster:
    """Returns a cluster by its URL or its context; with neither, the one that `quipu job list` would ask.

    Nothing is sent yet. `options` are global flags of the command, such as ca_file, token_file or namespace.
    """
    if not isinstance(token, str | None):
        raise InputError("the token must be a str")
    return Cluster(token and token.strip(), {"cluster": url, "context": context, **options})


class LocalCluster(Cluster):
    """A master and workers on this machine, on loopback and with a temporary data directory.

    It needs the `quipu` command. `options` are flags of `quipu up`. It stops with `close`, its `with` block or Python.
    """

    def __init__(self, workers: int | str = 2, **options: Any) -> None:
        binary = shutil.which("quipu", path=sysconfig.get_path("scripts")) or shutil.which("quipu")
        if binary is None:
            raise ClusterError("LocalCluster needs the quipu command: pip install ./python/cli in a clone", "not_found")
        arguments = _up_flags({"workers": workers, "http": "127.0.0.1:0", "stop_timeout": 2, **options})
        directory = Path(tempfile.mkdtemp(prefix="quipu-cluster-"))
        # The user's own cluster keeps its data, its secret and the context "local".
        environment = os.environ | dict.fromkeys(["XDG_STATE_HOME", "XDG_CONFIG_HOME"], str(directory))
        environment["QUIPU_CLUSTER__DATA_DIR"] = str(directory / "data")
        with (directory / "log").open("w") as log:
            # In its own session, so that Ctrl-C stops only a job.
            process = subprocess.Popen(
                [binary, "up", "--until-stdin-closes", *arguments],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                env=environment,
                start_new_session=True,
            )
        self._stop = weakref.finalize(self, _stop, process, directory, os.getpid())
        try:
            if not (line := process.stdout and process.stdout.readline()):
                raise ClusterError(
                    f"the cluster did not start:\n{(directory / 'log').read_text()[-2000:]}", "unreachable"
                )
        except BaseException:
            self.close()
            raise
        ready = json.loads(line)
        self.url: str = ready["http"]
        self.secret_file: str = ready["secret_file"]
        super().__init__(None, {"cluster": self.url, "secret_file": self.secret_file})

    def close(self) -> None:
        """Stops the nodes, and removes their jobs and results."""
        self._stop()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _up_flags(options: dict[str, Any]) -> list[str]:
    """Returns the arguments of the process `quipu up`."""
    words = []
    for keyword, values in keywords(options).items():
        flag = "--" + keyword.replace("_", "-")
        texts = (text if name is None else f"{name}={text}" for name, text in values or [])
        words += [f"{flag}={text}" for text in texts] if values else [flag]
    return words


def _stop(process: subprocess.Popen[bytes], directory: Path, owner: int) -> None:
    if os.getpid() == owner:
        process.terminate()
        process.wait()
        process.communicate()
        shutil.rmtree(directory, ignore_errors=True)
