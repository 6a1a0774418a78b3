"""Gives a job only those columns of a table in memory that it needs."""

from enum import IntEnum
from itertools import pairwise
from typing import Any

import numpy as np
import pyarrow as pa

from ._columns import caveats_of
from ._errors import Error, InputError
from ._fork import job_extension
from ._frames import Frame
from ._native import ArrowStream, ParsedCommand

# The codes with which a job refuses a column for its type.
_TYPE_ERRORS = ("unreadable_column", "wrong_type", "wrong_variable_type", "bad_reduction", "bad_lookup", "bad_draw")


class _Need(IntEnum):
    """`ColumnNeed` in the extension."""

    NAME = 0
    FORMULA = 1
    VALUES = 2


def needs_of(command: ParsedCommand, names: list[str], keeps_input: bool) -> dict[int, int]:
    """Returns what a job needs of each column that it uses. With `keeps_input`, it copies none to its output."""
    needs = command.column_needs(names)
    if needs is not None and (keeps_input or command.reduces):
        return needs
    return dict.fromkeys(needs if needs is not None and command.selects else range(len(names)), _Need.VALUES)


class Projection:
    """The converted columns of a frame. The others are nulls, which take no memory."""

    def __init__(self, frame: Frame, needs: dict[int, int], numbers_rows: bool, is_in_place: bool) -> None:
        self._frame = frame
        self._needs = needs
        self._columns: dict[int, pa.Array | pa.ChunkedArray] = {}
        self._numbers: dict[int, Any] = {}
        self._refusals: list[InputError] = []
        self.numbers_rows = numbers_rows
        for index, need in self._needs.items():
            if need == _Need.NAME:
                continue
            if is_in_place and (numbers := frame.numbers(index)) is not None:
                self._numbers[index] = numbers
            elif need == _Need.FORMULA:
                self._offer(index)
            else:
                self._columns[index] = frame.column(index)

    def _offer(self, index: int) -> None:
        """Converts a column whose name may be a coincidence, such as a string. Only reading it is an error."""
        try:
            self._columns[index] = self._frame.column(index)
            for caveat in caveats_of(self._frame.names[index], self._columns[index].type):
                caveat.refuse_if_error()
        except InputError as error:
            self._refusals.append(error)
            # No formula can read bytes.
            self._columns.setdefault(index, pa.nulls(len(self._frame.data), pa.binary()))

    def cause_of(self, error: Error) -> Error:
        """Returns the error of a column that could not be converted, if that explains why the job failed."""
        return self._refusals[0] if self._refusals and error.specific_code in _TYPE_ERRORS else error

    def spans(self, is_narrow: bool) -> list[range]:
        """Returns the frame's columns for each column of the job.

        In a narrow table, one column stands for each run of unused ones, so that their number costs nothing. Errors
        need the whole table, whose names they suggest.
        """
        count = len(self._frame.names)
        ends = sorted({0, count, *self._needs, *(own + 1 for own in self._needs)}) if is_narrow else range(count + 1)
        return [range(start, end) for start, end in pairwise(ends)]

    def table(self, spans: list[range]) -> pa.Table | ArrowStream:
        """Returns the job's table. One of numbers alone is made without pyarrow, which costs as much as a small job."""
        rows = len(self._frame.data)
        names = [self._frame.names[span.start] for span in spans]
        if self._numbers and not self._columns and not self.numbers_rows:
            return job_extension.ArrowStream(rows, names, [self._numbers.get(span.start) for span in spans])
        nulls = pa.Array.from_buffers(pa.null(), rows, [None])
        converted = self._columns | {index: pa.array(numbers) for index, numbers in self._numbers.items()}
        columns = [converted.get(span.start, nulls) for span in spans]
        if self.numbers_rows:
            columns.append(pa.array(np.arange(1, rows + 1)))
            names.append("_quipu_row")
        return pa.Table.from_arrays(columns, names)

    def nan_as_null(self, spans: list[range]) -> list[int]:
        """Returns the columns of the job's table in which NaN is null."""
        numbers = self._numbers if self._frame.nan_is_null else {}
        return [at for at, span in enumerate(spans) if span.start in numbers and numbers[span.start].dtype.kind == "f"]
