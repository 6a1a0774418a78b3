"""Brings keyword arguments into the one shape that the extension reads."""

import json
import os
from collections.abc import Mapping
from datetime import timedelta
from typing import Any

import numpy as np

from ._errors import InputError

# The values of a keyword as text, each with its name if it is an entry of a dict. None stands for True.
Values = list[tuple[str | None, str]] | None

_ALIASES = {"n": "rows", "group_by": "by"}


def keywords(options: Mapping[str, Any]) -> dict[str, Values]:
    """Leaves out the options that are None, False or empty.

    >>> keywords({"set": {"a": "x + 1"}, "by": ["k", "j"], "as_": "y", "exact": True, "limit": None})
    {'set': [('a', 'x + 1')], 'by': [(None, 'k'), (None, 'j')], 'as': [(None, 'y')], 'exact': None}
    >>> keywords({"over": {"i": range(3), "s": ["a", "b"]}})
    {'over': [('i', '0:3:1'), ('s', '"a","b"')]}
    """
    given: dict[str, Values] = {}
    for keyword, value in options.items():
        name = keyword.rstrip("_").replace("-", "_")
        name = _ALIASES.get(name, name)
        values: list[tuple[str | None, str]] = []
        if value is True:
            given[name] = None
        elif isinstance(value, Mapping):
            values = [(str(key), _entry(keyword, own)) for key, own in value.items()]
        elif value is not None and value is not False:
            values = [(None, text(keyword, own)) for own in (value if isinstance(value, list | tuple) else [value])]
        if values:
            given[name] = (given.get(name) or []) + values
    return given


def text(keyword: str, value: object) -> str:
    match value:
        case bool():
            return json.dumps(value)
        case float() if keyword in ("n", "limit") and value.is_integer():
            return str(int(value))
        case np.timedelta64() | np.datetime64():
            pass
        case str() | int() | float() | np.number():
            return str(value)
        case os.PathLike():
            return os.fsdecode(value)
        case timedelta():
            return f"{value // timedelta(milliseconds=1)}ms"
        case type():
            return value.__name__
    raise InputError(f"{keyword} takes text or numbers, not {type(value).__name__}")


def _entry(keyword: str, value: Any) -> str:
    if keyword == "over" and isinstance(value, range):
        value = f"{value.start}:{value.stop}:{value.step}"
    elif keyword == "over" and isinstance(value, list | tuple | np.ndarray):
        value = ",".join(_literal(keyword, own) for own in value)
    elif keyword == "null_as":
        value = _literal(keyword, value)
    return text(keyword, value)


def _literal(keyword: str, value: object) -> str:
    if isinstance(value, str):
        return '"' + value.replace("\\", "\\\\").replace('"', '\\"') + '"'
    # Depending on its unit, the item of a date or a duration is a bare int.
    return text(keyword, value.item() if isinstance(value, np.generic) and value.dtype.kind not in "mM" else value)
