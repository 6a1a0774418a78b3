"""Decides whether an observation is compatible with a recorded one."""

import hashlib
import json
from collections.abc import Iterable, Iterator
from typing import Any

Json = Any
Observations = dict[str, Json]

# The only key of an object that stands for a set.
INCLUDES = "$includes"
# Fields with text for people, which may be reworded.
MESSAGE_FIELDS = frozenset({"message", "detail", "title", "because", "notes"})
EXCERPT_CHARS_MAX = 160
# Longer output is recorded as a digest.
STORED_BYTES_MAX = 2000


def includes(members: Iterable[str]) -> Json:
    """Returns a set to which later releases may add."""
    return {INCLUDES: sorted(set(members))}


def without_messages(value: Json) -> Json:
    """Returns a JSON value without its fields for people."""
    if isinstance(value, dict):
        return {key: without_messages(member) for key, member in value.items() if key not in MESSAGE_FIELDS}
    if isinstance(value, list):
        return [without_messages(member) for member in value]
    return value


def comparable(output: bytes) -> Json:
    """Returns JSON as values, so that fields may be added; other text as lines; and a digest of long output."""
    if len(output) > STORED_BYTES_MAX:
        return f"{len(output)} bytes with SHA-256 {hashlib.sha256(output).hexdigest()}"
    text = output.decode(errors="backslashreplace")
    if text.startswith(("{", "[")):
        for documents in ([text], text.splitlines()):
            try:
                return [without_messages(json.loads(document)) for document in documents]
            except json.JSONDecodeError:
                continue
    return text.splitlines()


def differences(path: str, recorded: Json, observed: Json) -> Iterator[tuple[str, str]]:
    """Yields the path and a description of each incompatibility. Objects and sets may grow; all else must be equal."""
    if isinstance(recorded, dict) and isinstance(observed, dict):
        if INCLUDES in recorded:
            present = set(observed.get(INCLUDES, ()))
            yield from ((f"{path} / {member}", "is missing") for member in recorded[INCLUDES] if member not in present)
            return
        for key, member in recorded.items():
            if key in observed:
                yield from differences(f"{path} / {key}", member, observed[key])
            else:
                yield f"{path} / {key}", "is missing"
    elif isinstance(recorded, list) and isinstance(observed, list) and len(recorded) == len(observed):
        for index, (member, other) in enumerate(zip(recorded, observed, strict=True)):
            yield from differences(f"{path} / {index}", member, other)
    # As text, 1, 1.0 and true differ, and so do 0.0 and -0.0.
    elif json.dumps(recorded) != json.dumps(observed):
        yield path, f"was {_excerpt(recorded)}, is {_excerpt(observed)}"


def _excerpt(value: Json) -> str:
    return json.dumps(value)[:EXCERPT_CHARS_MAX]
