"""What the test needs of the storage that holds the datasets."""

from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from .cluster import Node
from .plan import Fault

# The files of a dataset that hold no rows and are meant to stay.
BOOKKEEPING = ("_quipu/manifest.json", "_quipu/lock")


@dataclass(frozen=True)
class Step:
    """A change to a file, or a read of the manifest."""

    path: str
    # The name of the process, if the storage can tell.
    author: str | None = None

    @property
    def is_of_commit(self) -> bool:
        return self.path.endswith((*BOOKKEEPING, ".parquet"))


class Storage(ABC):
    # Called on another thread after each step.
    on_step: Callable[[Step], None] | None = None

    def report(self, step: Step) -> None:
        if on_step := self.on_step:
            on_step(step)

    @abstractmethod
    def location(self, dataset: str) -> str:
        """Returns the path or URL of a dataset, with a trailing slash."""

    @abstractmethod
    def files(self, dataset: str) -> list[str]:
        """Returns the paths within a dataset of everything that takes space. Empty files do not."""

    @abstractmethod
    def as_directory(self, dataset: str) -> Path:
        """Returns a directory that has the dataset's files as they are now."""

    @abstractmethod
    def remove(self, dataset: str) -> None: ...

    @abstractmethod
    def fill(self, spare_files: int) -> Callable[[], None]:
        """Leaves space for this many small files. Returns a function that frees the rest."""

    @abstractmethod
    def break_mount(self, worker: Node, fault: Fault, *, from_start: bool) -> Callable[[], None]:
        """Gives a worker an empty, stale or read-only view, and restarts it if `from_start`. Returns the repair."""
