"""Converts single values other than the built-in types, for the extension."""

import json
import math
import sys
from collections.abc import Callable
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any

from ._errors import InputError, warn

_NESTING_MAX = 32
_PARSERS: dict[str, Callable[[str], object]] = {
    "date": date.fromisoformat,
    "timestamp": datetime.fromisoformat,
    "decimal": Decimal,
    "float": float,
}


def is_instance(value: object, module: str, *classes: str) -> bool:
    """Like isinstance, without importing the module."""
    loaded = sys.modules.get(module)
    return loaded is not None and isinstance(value, tuple([getattr(loaded, name, ()) for name in classes]))


def decode(type_name: str, text: str) -> object:
    return _PARSERS.get(type_name.partition("(")[0], str)(text)


def encode(name: str, value: object) -> str | None:
    """Returns the JSON of a variable's value, as in a job's spec, or None if it is not a single value."""
    if getattr(value, "ndim", 0):
        return None
    tagged = _tagged(built_in(name, value, warn), 0)
    return None if tagged is None else json.dumps(tagged)


def built_in(name: str, value: Any, on_warning: Callable[[str], None], depth: int = 0) -> object:
    """Converts a single value of NumPy, pandas or Arrow to a standard type. Others are returned as they are."""
    if type(value) in (int, float, str, bool):
        return value
    pandas, masked = sys.modules.get("pandas"), sys.modules.get("numpy.ma")
    # Another thread may still be importing these modules.
    if any(
        value is getattr(module, key, None) for module, key in ((pandas, "NA"), (pandas, "NaT"), (masked, "masked"))
    ):
        return None
    if isinstance(value, tuple) and depth < _NESTING_MAX:
        return tuple(built_in(name, item, on_warning, depth + 1) for item in value)
    if is_instance(value, "numpy", "generic", "ndarray") and value.ndim == 0:
        return _of_numpy(name, value, on_warning)
    if is_instance(value, "pyarrow", "Scalar"):
        if (extension := getattr(value.type, "extension_name", "")).startswith("pandas."):
            raise InputError(f"{name} is a {extension}; convert it to a str or a date", "wrong_variable_type")
        value = value.as_py()
    if is_instance(value, "pandas", "Timestamp") and value.nanosecond:
        on_warning(nanoseconds_warning(name))
        return value.to_pydatetime(warn=False)
    return value


def nanoseconds_warning(name: str) -> str:
    return f"{name} has nanoseconds, which formulas cut to microseconds"


def _of_numpy(name: str, value: Any, on_warning: Callable[[str], None]) -> object:
    import numpy as np

    item = value.item()
    if value.dtype.kind not in "mM" or item is None:
        return item
    unit = np.datetime_data(value.dtype)[0]
    if value.dtype.kind == "m":
        # An array goes on as a column of durations.
        if unit == "generic" or (isinstance(value, np.ndarray) and not isinstance(item, int)):
            return item
        remedy = f'pass a number, such as {name} / np.timedelta64(1, "{unit}")'
        raise InputError(f"{name} is a duration, which formulas do not have; {remedy}", "wrong_variable_type")
    if unit in ("ns", "ps", "fs", "as"):
        if (microseconds := value.astype("M8[us]")) != value:
            on_warning(nanoseconds_warning(name))
        return microseconds.item()
    if isinstance(item, int):
        raise InputError(f"{name} is outside the years 1 to 9999", "wrong_variable_type")
    return item if value.dtype.name.endswith("[D]") else value.astype("M8[us]").item()


def _tagged(value: object, depth: int) -> object:
    match value:
        case None:
            return "empty"
        case bool():
            return {"boolean": value}
        case int():
            return {"int": value}
        case float():
            return {"float": value if math.isfinite(value) else str(value).replace("nan", "NaN")}
        case str():
            return {"string": value}
        case Decimal():
            # A huge exponent would be spelled out digit by digit.
            return {"decimal": f"{value:f}" if abs(value.adjusted()) < 100 else str(value)}
        case datetime():
            moment = value.astimezone(UTC).replace(tzinfo=None) if value.tzinfo else value
            return {"timestamp": datetime.isoformat(moment) + "Z"}
        case date():
            return {"date": value.isoformat()}
        case tuple() if depth < _NESTING_MAX:
            return {"tuple": [_tagged(item, depth + 1) for item in value]}
        case _ if depth:
            raise InputError(f"a tuple holds single values, nested at most {_NESTING_MAX} deep", "wrong_variable_type")
    return None
