"""`evaluate`, which takes the place of `numexpr.evaluate`."""

import ast
import math
import sys
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, Literal

import numpy as np
from numpy.typing import NDArray

from .._errors import InputError
from .arithmetic import Rules
from .memory import MemoryScope, Program, type_key
from .source import Source, parsed
from .translator import translate
from .tree import NUMBERS

_REDUCTIONS: dict[str, Any] = {"sum": np.add, "prod": np.multiply, "min": np.fmin, "max": np.fmax}
_DIRECT_CASTS = {"bool": "?", "int32": "ilqd", "int64": "lqd", "float32": "fd", "float64": "fd"}
_SCALARS = (float, int, bool, str)
_PROGRAMS_MAX = 64
# A reduction evaluates about this many elements at a time, which stay in the cache.
_CHUNK_ELEMENTS = 1 << 17


class _Expression:
    """A parsed text, with its programs for the types that it was called with."""

    def __init__(self, text: str, optimization: str, truediv: object) -> None:
        if optimization not in ("none", "moderate", "aggressive"):
            raise InputError('optimization must be "none", "moderate" or "aggressive"')
        self.source = parsed(text, False)
        self.rules = Rules(True, optimization, bool(truediv))
        self.body, self.reduction, self.axis = _without_reduction(self.source)
        self.names = tuple(self.source.variables)
        self.programs: dict[tuple[object, ...], Program] = {}

    def translated(self, key: tuple[object, ...], values: dict[str, Any]) -> tuple[Program, dict[str, Any]]:
        scope = MemoryScope(self.source, lambda name: values[name.text])
        tree = translate(self.source, self.body, scope, self.rules)
        if tree.dtype not in (*NUMBERS, "str") or tree.dtype == "decimal":
            raise self.source.error(0, "wrong_type", f"the result is a {tree.dtype}, which is not supported")
        program = scope.program(tree)
        if scope.is_reusable and scope.values.keys() <= values.keys() and len(self.programs) < _PROGRAMS_MAX:
            self.programs[key] = program
        return program, scope.values


_expression = lru_cache(maxsize=256)(_Expression)


def _without_reduction(source: Source) -> tuple[ast.expr, str | None, int | None]:
    """Returns the expression inside an outermost reduction, the reduction's name and its axis."""
    match expression := source.expression():
        case ast.Call(ast.Name(name), [body, *others], keywords) if name in _REDUCTIONS:
            match [*others, *(own.value if own.arg == "axis" else own for own in keywords)]:
                case [] | [ast.Constant(None)]:
                    return body, name, None
                case [ast.Constant(int(axis))]:
                    return body, name, axis
            problem = f"{name} takes an array and an axis from 0; to compare two values, use minimum or maximum"
            raise source.error(source.offset(expression), "bad_reduction", problem)
    return expression, None, None


def evaluate(
    ex: str,
    local_dict: Mapping[str, Any] | None = None,
    global_dict: Mapping[str, Any] | None = None,
    out: NDArray[Any] | None = None,
    order: Literal["K", "C", "F", "A"] = "K",
    casting: Literal["no", "equiv", "safe", "same_kind", "unsafe"] = "same_kind",
    sanitize: bool | None = None,
    *,
    disable_cache: bool = False,
    optimization: Literal["none", "moderate", "aggressive"] = "aggressive",
    truediv: bool | Literal["auto"] = "auto",
) -> NDArray[Any]:
    """Evaluates an expression over arrays, with the syntax, dtypes and parameters of `numexpr.evaluate`.

    Args:
        ex: The expression.
        local_dict: Its variables; by default, the caller's local ones.
        global_dict: More variables; by default, the caller's global ones.
        out: An array for the result. It may be an input.
        order: The memory layout of a new result.
        casting: The casts to the dtype of `out` that are allowed.
        sanitize: Has no effect, because the text is never executed.
        disable_cache: Has no effect, because the cache holds no arrays.
        optimization: Whether small powers and divisions by constants are multiplications, as in numexpr.
        truediv: False refuses `/` of two ints.
    """
    if not isinstance(ex, str):
        raise InputError(f"the expression must be a str, not {type(ex).__name__}")
    expression = _expression(ex, optimization, truediv)
    if local_dict is None:
        local_dict = sys._getframe(1).f_locals
    values = {}
    types: list[object] = []
    for name in expression.names:
        try:
            value = local_dict[name]
        except (KeyError, ValueError):
            if global_dict is None:
                global_dict = sys._getframe(1).f_globals
            if name not in global_dict:
                types.append(None)
                continue
            value = global_dict[name]
        if not (value.ndim if type(value) is np.ndarray else type(value) in _SCALARS):
            value = _as_array(value)
        values[name] = value
        types.append(type_key(value))
    key = tuple(types)
    if not (program := expression.programs.get(key)):
        program, values = expression.translated(key, values)
    tree = program.tree
    if out is not None:
        _check_out(out, tree.dtype, casting)
    result: NDArray[Any]
    if tree.dtype == "str":
        result = np.strings.encode(np.asarray(program(values), str), "latin-1")
    elif expression.reduction:
        result = _reduced(expression, program, values)
    elif tree.is_scalar:
        result = np.array(program(values), tree.dtype)
    elif out is None:
        result = program(values, None if order == "K" else _allocated(values, tree.dtype, order))
    else:
        result = program(values, out if _is_direct(out, tree.dtype, values) else None)
    if out is None or result is out:
        return result
    try:
        np.copyto(out, result, "unsafe")
    except ValueError:
        raise InputError(f"out has the shape {out.shape}, but the result has {result.shape}") from None
    return out


def _as_array(value: Any) -> Any:
    """Converts a value as numexpr does. An array without dimensions becomes its element."""
    if isinstance(value, np.generic):
        return value
    array = np.asarray(value)
    return array if array.ndim else array[()]


def _check_out(out: object, dtype: str, casting: Any) -> None:
    if not isinstance(out, np.ndarray) or not out.flags.writeable:
        raise InputError("out must be a writable NumPy array")
    if not np.can_cast("S" if dtype == "str" else dtype, out.dtype, casting):
        raise InputError(f'out is {out.dtype}, to which casting="{casting}" does not convert a result of {dtype}')


def _is_direct(out: NDArray[Any], dtype: str, values: dict[str, Any]) -> bool:
    """The engine neither broadcasts a result to `out`, nor makes a cast that loses more than precision."""
    return out.dtype.char in _DIRECT_CASTS[dtype] and _arrays(values)[1] == out.shape


def _arrays(values: dict[str, Any]) -> tuple[dict[str, Any], tuple[int, ...]]:
    """Returns the values that are arrays, and their broadcast shape."""
    arrays = {name: value for name, value in values.items() if type(value) is np.ndarray}
    shapes = {array.shape for array in arrays.values()}
    try:
        return arrays, shapes.pop() if len(shapes) == 1 else np.broadcast_shapes(*shapes)
    except ValueError:
        listed = ", ".join(f"{name} is {array.shape}" for name, array in arrays.items())
        raise InputError(f"the arrays differ in shape: {listed}") from None


def _allocated(values: dict[str, Any], dtype: str, order: str) -> NDArray[Any]:
    if order not in ("C", "F", "A"):
        raise InputError('order must be "K", "C", "F" or "A"')
    arrays, shape = _arrays(values)
    is_fortran = order == "F" or (order == "A" and all(array.flags.f_contiguous for array in arrays.values()))
    return np.empty(shape, dtype, "F" if is_fortran else "C")


def _reduced(expression: _Expression, program: Program, values: dict[str, Any]) -> NDArray[Any]:
    """Reduces chunk by chunk, so that the operand is never in memory as a whole."""
    name, axis, tree = str(expression.reduction), expression.axis, program.tree
    ufunc = _REDUCTIONS[name]
    dtype = "int64" if tree.dtype == "bool" and name in ("sum", "prod") else tree.dtype
    arrays, shape = _arrays(values)
    size = math.prod(shape)
    if axis is not None and axis >= max(len(shape), 1):
        raise expression.source.error(0, "bad_reduction", f"there is no axis {axis} in the shape {shape}")
    if not size and ufunc.identity is None:
        raise expression.source.error(0, "bad_reduction", f"{name} of an empty array has no value")
    if tree.form == "variable" or size <= _CHUNK_ELEMENTS:
        return np.asarray(ufunc.reduce(values[tree.value] if tree.form == "variable" else program(values), axis, dtype))
    arrays = {name: np.broadcast_to(array, shape) for name, array in arrays.items()}
    # The cut axis is the outermost one in memory, of those that give small enough chunks.
    fitting = [own for own, length in enumerate(shape) if length >= min(size / _CHUNK_ELEMENTS, max(shape))]
    cut = max(fitting, key=lambda own: sum(abs(array.strides[own]) for array in arrays.values()))
    step = max(1, _CHUNK_ELEMENTS * shape[cut] // size)
    result = np.empty([1 if axis in (None, own) else length for own, length in enumerate(shape)], dtype)
    for start in range(0, shape[cut], step):
        rows = (slice(None),) * cut + (slice(start, start + step),)
        chunk = program(values | {name: array[rows] for name, array in arrays.items()})
        part = ufunc.reduce(chunk, axis, dtype, keepdims=True)
        # The next chunk then reuses this memory.
        del chunk
        if start and axis in (None, cut):
            ufunc(result, part, out=result)
        else:
            result[rows] = part
    return result.squeeze(axis)
