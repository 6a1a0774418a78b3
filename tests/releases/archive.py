"""Compressed archives without owners, times or traces of the recording machine."""

import io
import os
import socket
import tarfile
from collections.abc import Iterable
from pathlib import Path

from .sandbox import PREFIX, ScenarioError

# The store preallocates 64 MiB for its journal. Blocks of zeros are unpacked as holes.
BLOCK_BYTES = 1 << 16
# A shorter name occurs in binary data by chance.
HOST_NAME_CHARS_MIN = 6


def refuse_local_traces(name: str, content: bytes) -> None:
    """Fails if a part of a fixture names a path or the host name of this machine."""
    traces = [PREFIX, str(Path(__file__).parent.parent.parent) + "/"]
    if len(socket.gethostname()) >= HOST_NAME_CHARS_MIN:
        traces.append(socket.gethostname())
    for trace in traces:
        if trace.encode() in content:
            raise ScenarioError(f"{name} contains {trace!r}, which is specific to this machine")


def pack(archive: Path, root: Path, names: Iterable[str]) -> None:
    """Writes these files and directories below `root` to a tar.xz file."""
    paths = sorted(path for name in names for path in (root / name, *(root / name).rglob("*")))
    with tarfile.open(archive, "w:xz") as tar:
        for path in paths:
            member = tarfile.TarInfo(str(path.relative_to(root)))
            if path.is_dir():
                member.type = tarfile.DIRTYPE
                tar.addfile(member)
                continue
            content = path.read_bytes()
            refuse_local_traces(member.name, content)
            member.size = len(content)
            tar.addfile(member, io.BytesIO(content))


def unpack(archive: Path, root: Path) -> None:
    """Extracts an archive of `pack`; only the owner can read the result."""
    with tarfile.open(archive, "r:xz") as tar:
        for member in tar:
            path = root / member.name
            content = tar.extractfile(member)
            if content is None:
                path.mkdir(mode=0o700, parents=True, exist_ok=True)
                continue
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            path.touch(mode=0o600)
            with path.open("wb") as file:
                while block := content.read(BLOCK_BYTES):
                    if block == bytes(len(block)):
                        file.seek(len(block), os.SEEK_CUR)
                    else:
                        file.write(block)
                file.truncate()
