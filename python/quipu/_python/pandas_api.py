"""`query` and `eval_frame`, which take the place of the methods of a pandas DataFrame."""

import sys
from collections import ChainMap
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, Literal, TypedDict, TypeVar, Unpack, overload

import numpy as np

from .._errors import InputError
from .._scalars import is_instance
from .memory import MemoryScope
from .scope import frame_column
from .source import Name, Source, parsed

FrameT = TypeVar("FrameT")


class FrameOptions(TypedDict, total=False):
    local_dict: Mapping[str, object] | None
    global_dict: Mapping[str, object] | None
    resolvers: Iterable[Mapping[str, object]] | None
    level: int
    parser: Literal["pandas", "python"]
    engine: Literal["numexpr", "python"] | None


@overload
def query(frame: FrameT, expr: str, *, inplace: Literal[False] = False, **options: Unpack[FrameOptions]) -> FrameT: ...
@overload
def query(frame: object, expr: str, *, inplace: Literal[True], **options: Unpack[FrameOptions]) -> None: ...
def query(frame: Any, expr: str, *, inplace: bool = False, **options: Unpack[FrameOptions]) -> Any:
    """Returns the rows of a pandas DataFrame for which `expr` is true, like `DataFrame.query`.

    Args:
        frame: The DataFrame. Its columns and index levels are names in `expr`.
        expr: The condition. `@name` is a variable of the caller.
        inplace: Removes the other rows from `frame`, and returns None.
        options: `local_dict` and `global_dict` replace the caller's variables, and `level` skips that many callers.
            `resolvers` has more names. With parser="python", & and | have Python's precedence. `engine` has no effect.
    """
    source, variables, names = _arguments(frame, expr, options)
    offset = source.offset(source.expression())
    mask = evaluate_frame(frame, source, variables, names, is_trusted=True)
    if getattr(mask, "shape", None) != (len(frame),) or mask.dtype.kind != "b":
        raise source.error(offset, "wrong_type", "the condition must give a boolean for each row")
    if is_instance(mask, "pandas", "Series"):
        if not mask.index.equals(frame.index):
            raise InputError("the condition has another index than the DataFrame; align its Series")
        mask = mask.to_numpy(bool, na_value=False)
    result = frame.take(np.flatnonzero(mask))
    if not inplace:
        return result
    # pandas has deprecated each public way to remove rows in place.
    frame._update_inplace(result)
    return None


def eval_frame(frame: Any, expr: str, *, inplace: bool = False, **options: Unpack[FrameOptions]) -> Any:
    """Evaluates `expr` over the columns of a pandas DataFrame, like `DataFrame.eval`. The options are those of `query`.

    Returns:
        A Series or a single value. For lines such as "c = a + b", a DataFrame with those columns; None with `inplace`.
    """
    source, variables, names = _arguments(frame, expr, options)
    if inplace and source.statements[0][0] is None:
        raise InputError("inplace needs an assignment, such as c = a + b")
    result = evaluate_frame(frame, source, variables, names, is_trusted=True)
    if not inplace:
        return result
    for target, _ in source.statements:
        frame[target] = result[target]
    return None


def _arguments(frame: object, expr: str, options: FrameOptions) -> tuple[Source, Mapping[str, Any], Mapping[str, Any]]:
    """Returns the parsed text, the variables for names with @, and those for other names."""
    for keyword in options.keys() - FrameOptions.__optional_keys__:
        raise InputError(f"there is no keyword {keyword}; give variables in local_dict")
    if not is_instance(frame, "pandas", "DataFrame"):
        kind = f"{type(frame).__module__.partition('.')[0]}.{type(frame).__name__}".removeprefix("builtins.")
        raise InputError(f'a pandas DataFrame is needed, not {kind}; use map with syntax="python"')
    if not isinstance(expr, str):
        raise InputError(f"the expression must be a str, not {type(expr).__name__}")
    if (parser := options.get("parser", "pandas")) not in ("pandas", "python"):
        raise InputError('parser must be "pandas" or "python"')
    caller = sys._getframe(2 + options.get("level", 0))
    inner: Any = options.get("local_dict")
    outer: Any = options.get("global_dict")
    variables = ChainMap(caller.f_locals if inner is None else inner, caller.f_globals if outer is None else outer)
    return parsed(expr, parser == "pandas"), variables, ChainMap(*map(dict, options.get("resolvers") or ()))


def evaluate_frame(
    frame: Any, source: Source, variables: Mapping[str, Any], names: Mapping[str, Any], **scope_options: Any
) -> Any:
    """Returns the value of an expression, or a new DataFrame with the assigned columns."""

    def find(name: Name) -> object:
        if name.is_marked:
            return variables[name.text]
        with suppress(KeyError):
            return names[name.text]
        return frame_column(frame, name.text)

    for target, expression in source.statements:
        result, _ = MemoryScope(source, find, **scope_options).evaluate(expression)
        if target is None:
            return result
        frame = frame.copy(deep=False)
        frame[target] = result
    return frame
