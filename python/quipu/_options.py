"""Spells keyword arguments as the flags of the command line. No shell is involved."""

import json
import os
from collections.abc import Mapping
from datetime import timedelta
from typing import Any

import numpy as np

from ._errors import InputError
from ._formula import TYPE_NAMES

_FLAGS = {"n": "rows"}


def flags(options: Mapping[str, Any]) -> list[str]:
    """Lists and dicts repeat their flag.

    >>> flags({"set": {"a": "x + 1"}, "by": ["k", "j"], "on_error": "skip", "exact": True, "limit": None})
    ['--set=a=x + 1', '--by=k', '--by=j', '--on-error=skip', '--exact']
    >>> flags({"over": {"i": range(3), "s": ["a", "b"]}})
    ['--over=i=0:3:1', '--over=s="a","b"']
    """
    words = []
    for keyword, value in options.items():
        flag = "--" + _FLAGS.get(keyword, keyword).rstrip("_").replace("_", "-")
        if value is True:
            words.append(flag)
        elif isinstance(value, Mapping):
            words += [f"{flag}={_entry(keyword, name, own)}" for name, own in value.items()]
        elif value is not None and value is not False:
            words += [f"{flag}={text(keyword, own)}" for own in (value if isinstance(value, list | tuple) else [value])]
    return words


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
            return TYPE_NAMES.get(value.__name__, value.__name__)
    raise InputError(f"{keyword} takes text or numbers, not {type(value).__name__}")


def _entry(keyword: str, name: object, value: Any) -> str:
    if "=" in str(name):
        raise InputError(f"{keyword}: the name {name!r} must not contain =")
    if keyword == "over" and isinstance(value, range):
        value = f"{value.start}:{value.stop}:{value.step}"
    elif keyword == "over" and isinstance(value, list | tuple | np.ndarray):
        value = ",".join(_literal(keyword, own) for own in value)
    elif keyword == "null_as":
        value = _literal(keyword, value)
    return f"{name}={text(keyword, value)}"


def _literal(keyword: str, value: object) -> str:
    if isinstance(value, str):
        return '"' + value.replace("\\", "\\\\").replace('"', '\\"') + '"'
    # Depending on its unit, the item of a date or a duration is a bare int.
    return text(keyword, value.item() if isinstance(value, np.generic) and value.dtype.kind not in "mM" else value)
