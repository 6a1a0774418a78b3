from collections.abc import Mapping, Sequence
from typing import Any, Self, overload

import pandas as pd
import polars as pl

from ._formula_types import Array, ArrayT, Division, PandasData, PolarsData, Single, Variables

VERSION: str

class ArrowStream:
    def __new__(cls, rows: int, names: list[str], columns: list[Any]) -> Self: ...
    def numbers(self, nan_is_null: bool) -> list[tuple[str, str, Any]] | None: ...
    def __arrow_c_stream__(self, requested_schema: object = None) -> object: ...

class TablePath:
    path: str
    def write(self, table: object) -> None: ...
    def attach(self, table: object, nan_as_null: list[int]) -> None: ...
    def detach(self) -> None: ...
    def close(self) -> None: ...

class NativeFormula:
    def __new__(cls, text: str, options: str, given: Sequence[str] | None = None) -> Self: ...
    @property
    def text(self) -> str: ...
    @property
    def inputs(self) -> list[str]: ...
    @property
    def result_type(self) -> str | None: ...
    def explain(self) -> str: ...
    @overload
    def __call__(
        self, values: Variables | None = None, /, *, out: ArrayT, division: Division = ..., **named: object
    ) -> ArrayT: ...
    @overload
    def __call__(
        self,
        values: Mapping[str, Single] | None = None,
        /,
        *,
        out: None = None,
        division: Division = ...,
        **named: Single,
    ) -> Any: ...
    @overload
    def __call__(  # type: ignore[overload-overlap]
        self,
        values: Mapping[str, Array | Single] | None = None,
        /,
        *,
        out: None = None,
        division: Division = ...,
        **named: Array | Single,
    ) -> Array: ...
    @overload
    def __call__(
        self,
        values: Mapping[str, list[Any] | range | Single] | None = None,
        /,
        *,
        out: None = None,
        division: Division = ...,
        **named: list[Any] | range | Single,
    ) -> list[Any]: ...
    @overload
    def __call__(
        self,
        values: Mapping[str, PandasData | Single] | None = None,
        /,
        *,
        out: None = None,
        division: Division = ...,
        **named: PandasData | Single,
    ) -> pd.Series[Any]: ...
    @overload
    def __call__(
        self,
        values: Mapping[str, PolarsData | Single] | PolarsData | None = None,
        /,
        *,
        out: None = None,
        division: Division = ...,
        **named: PolarsData | Single,
    ) -> pl.Series: ...
    @overload
    def __call__(
        self, values: Variables | None = None, /, *, out: None = None, division: Division = ..., **named: object
    ) -> Any: ...
    def _evaluate_as(self, values: dict[str, object], dtype: object, out: object = None) -> Any: ...
    def _evaluate_series(self, values: dict[str, object], series: list[str], out: object) -> tuple[Any, Any] | None: ...
    def _evaluate_table(self, values: dict[str, object], table: object) -> ArrowStream: ...

class KeptRows:
    ascend: bool
    def __len__(self) -> int: ...
    def mask(self) -> ArrowStream | None: ...
    def take(self, blocks: list[list[Any]], texts: object) -> tuple[list[Any], ArrowStream]: ...
    def take_batch(self, table: object) -> ArrowStream | None: ...

class ParsedCommand:
    is_plain: bool
    reduces: bool
    selects: bool
    keeps_failed_conditions: bool
    def __new__(
        cls,
        command: str,
        first: str | None,
        paths: list[str],
        keywords: dict[str, list[tuple[str | None, str]] | None],
        lookups: list[tuple[str, str, str]],
        variables: list[tuple[str, object]],
    ) -> Self: ...
    def column_needs(self, names: list[str]) -> dict[int, int] | None: ...

class RunningCommand:
    def __new__(
        cls,
        parsed: ParsedCommand,
        attempted: TablePath | None,
        is_remote: bool,
        token: str | None,
        is_in_memory: bool,
        keeps_input: bool,
        numbers_rows: bool,
        is_partition: bool,
        warnings: list[str],
        caveats: list[tuple[str | None, str, str, bool, bool]],
    ) -> Self: ...
    def wait(self, milliseconds: int) -> tuple[Any, ...] | None: ...
    def interrupt(self) -> None: ...
    def progress(self) -> tuple[int, int | None, str | None]: ...
    def take_messages(self) -> list[str]: ...

def merge_partials(partials: list[bytes]) -> tuple[tuple[Any, ...], list[str]]: ...
def get_threads() -> int: ...
def set_threads(count: int) -> None: ...
def print_tree(tree: object) -> tuple[str, list[tuple[int, Any]]]: ...
def located_error(text: str, position: tuple[int, int], code: str, message: str) -> Exception: ...
