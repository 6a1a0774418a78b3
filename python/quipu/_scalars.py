"""Converts single values other than the built-in types, for the extension."""

import json
import math
import sys
from collections.abc import Callable
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any

from ._errors import InputError

_NESTING_MAX = 32
_PARSERS: dict[str, Callable[[str], object]] = {
    "date": date.fromisoformat,
    "timestamp": datetime.fromisoformat,
    "decimal": Decimal,
    "float": float,
}


def is_instance(value: object, module: str, *classes: str) -> bool:
    """Like isinstance, without importing the module."""
    return isinstance(value, tuple(getattr(sys.modules.get(module), name, ()) for name in classes))


def decode(type_name: str, text: str) -> object:
    return _PARSERS.get(type_name.partition("(")[0], str)(text)


def encode(value: object) -> str | None:
    """Returns the JSON of a value, as in a job's spec, or None if it is not a single value."""
    tagged = _tagged(value, 0)
    return None if tagged is None else json.dumps(tagged)


def _built_in(value: Any) -> object:
    pandas, masked = sys.modules.get("pandas"), sys.modules.get("numpy.ma")
    if (pandas and (value is pandas.NA or value is pandas.NaT)) or (masked and value is masked.masked):
        return None
    if is_instance(value, "numpy", "generic", "ndarray") and value.ndim == 0:
        has_time = value.dtype.kind == "M" and not value.dtype.name.endswith("[D]")
        return (value.astype("M8[us]") if has_time else value).item()
    return value.as_py() if is_instance(value, "pyarrow", "Scalar") else value


def _tagged(given: object, depth: int) -> object:
    match value := _built_in(given):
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
