"""Datasets on a small tmpfs, whose changes inotify reports."""

import ctypes
import os
import shlex
import shutil
import struct
import subprocess
import threading
from collections.abc import Callable
from pathlib import Path

from .cluster import Node
from .plan import Fault
from .storage import BOOKKEEPING, Step, Storage

# From <sys/inotify.h>.
IN_CLOSE_WRITE, IN_CLOSE_NOWRITE, IN_MOVED_TO, IN_CREATE, IN_DELETE = 0x8, 0x10, 0x80, 0x100, 0x200
IN_ISDIR = 0x4000_0000
EVENT = struct.Struct("iIII")
LIBC = ctypes.CDLL(None, use_errno=True)


def mount_tmpfs(path: Path, size: str) -> None:
    path.mkdir(exist_ok=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size},mode=755", "tmpfs", path], check=True)


def has_bytes(path: Path) -> bool:
    try:
        return path.stat().st_size > 0
    except FileNotFoundError:
        return False


class Directory(Storage):
    """Must exist before the nodes start, or their mount namespaces lack it."""

    def __init__(self, root: Path) -> None:
        self._root = root
        mount_tmpfs(root, "8m")
        self._inotify = LIBC.inotify_init1(os.O_CLOEXEC)
        if self._inotify < 0:
            raise OSError(ctypes.get_errno(), "inotify_init1 failed")
        self._watched: dict[int, Path] = {}
        self._watch(root)
        threading.Thread(target=self._report_events, daemon=True).start()

    def _watch(self, top: Path) -> None:
        mask = IN_CLOSE_WRITE | IN_CLOSE_NOWRITE | IN_MOVED_TO | IN_CREATE | IN_DELETE
        self._watched[LIBC.inotify_add_watch(self._inotify, bytes(top), mask)] = top
        # Subdirectories can be older than the watch.
        for name in next(os.walk(top), ("", [], []))[1]:
            self._watch(top / name)

    def _report_events(self) -> None:
        while events := os.read(self._inotify, 1 << 16):
            while events:
                watch, mask, _, length = EVENT.unpack_from(events)
                name, events = events[EVENT.size : EVENT.size + length].rstrip(b"\0"), events[EVENT.size + length :]
                path = self._watched.get(watch, self._root) / name.decode()
                if mask & IN_ISDIR:
                    if mask & (IN_CREATE | IN_MOVED_TO):
                        self._watch(path)
                elif path.parent != self._root and (not mask & IN_CLOSE_NOWRITE or str(path).endswith(BOOKKEEPING)):
                    self.report(Step(str(path.relative_to(self._root))))

    def location(self, dataset: str) -> str:
        return f"{self._root / dataset}/"

    def files(self, dataset: str) -> list[str]:
        top = self._root / dataset
        paths = (Path(parent, name) for parent, _, names in os.walk(top) for name in names)
        return sorted(str(path.relative_to(top)) for path in paths if has_bytes(path))

    def as_directory(self, dataset: str) -> Path:
        return self._root / dataset

    def remove(self, dataset: str) -> None:
        shutil.rmtree(self._root / dataset, ignore_errors=True)

    def fill(self, spare_files: int) -> Callable[[], None]:
        ballast, space = self._root / "ballast", os.statvfs(self._root)
        with ballast.open("wb", buffering=0) as file:
            # The write is cut short when the disk is full.
            written = file.write(bytes(space.f_blocks * space.f_frsize))
            file.truncate(written - spare_files * space.f_frsize)
        return ballast.unlink

    def break_mount(self, worker: Node, fault: Fault, *, from_start: bool) -> Callable[[], None]:
        root = shlex.quote(str(self._root))
        command = {
            Fault.MISSING_MOUNT: f"mount -t tmpfs tmpfs {root}",
            # The shell's directory stays on the covered file system.
            Fault.STALE_MOUNT: f"(cd {root} && mount -t tmpfs tmpfs {root} && cp -a . {root})",
            Fault.READ_ONLY_MOUNT: f"mount --bind -o ro {root} {root}",
        }[fault]
        if from_start:
            worker.restart(command)
        else:
            worker.run_inside(command)
        return lambda: worker.run_inside(f"umount --lazy {root}")
