"""Reads each output format with a library that is not ours, and compares cells across formats."""

import csv
import io
import json
import math
from collections.abc import Iterator
from datetime import UTC, date, datetime
from decimal import Decimal, InvalidOperation
from urllib.parse import unquote

import openpyxl
import pyarrow as pa
import pyarrow.parquet as pq

from .commands import codec_of, columns_of, computed_of, dropped_of, headers_of, output_names_of
from .options import Job
from .tables import Row, delimiter_of


def read(job: Job, files: dict[str, bytes]) -> list[Row]:
    """Returns the rows of an output, with the columns of `columns_of`. Raises an exception if it is malformed."""
    rows = []
    for path, data in sorted(files.items()):
        directories = (name.split("=", 1) for name in path.split("/")[:-1] if "=" in name)
        partitions = {unquote(k): None if v == "__HIVE_DEFAULT_PARTITION__" else unquote(v) for k, v in directories}
        rows.extend(row | partitions for row in rows_in(job, data))
    if job.is_one_result:
        rows = [rows[0]["result"] if "result" in rows[0] else {row["reduction"]: row["value"] for row in rows}]
    if job.output == "plain":
        return rows
    # A JSON object may lack a key whose value is null.
    cell = dict.get if job.input in ("json", "ndjson") and job.output in ("json", "ndjson") else dict.__getitem__
    names = output_names_of(job) | ({"extra": "extra"} if job.value("shows extra") is not None else {})
    if (dropped := dropped_of(job)) and any(headers_of(job).get(dropped, dropped) in row for row in rows):
        raise ValueError(f"it has the dropped column {dropped}")
    return [{name: cell(row, header) for name, header in names.items()} for row in rows]


def decompressed(job: Job, data: bytes) -> bytes:
    if job.output in ("parquet", "arrow") or codec_of(job) == "none":
        return data
    return pa.CompressedInputStream(pa.BufferReader(data), codec_of(job)).read()


def rows_in(job: Job, data: bytes) -> list[Row]:
    data = decompressed(job, data)
    match job.output:
        case "parquet":
            return pq.ParquetFile(pa.BufferReader(data)).read(use_threads=False).to_pylist()
        case "arrow":
            table = pa.ipc.open_file(data).read_all()
            table.validate(full=True)
            return table.to_pylist()
        case "xlsx":
            header, *rows = openpyxl.load_workbook(io.BytesIO(data)).active.values
            return [dict(zip(header, row, strict=True)) for row in rows]
        case "json":
            document = json.loads(data)
            return document if isinstance(document, list) else [document]
        case "ndjson":
            return [json.loads(line) for line in data.splitlines()]
        case "plain":
            names = columns_of(job) if "--select" in job else sorted(computed_of(job))
            names += ["extra"] if job.value("extra column") else []
            names = names if "--select" in job else sorted(names)
            lines = (line.split("\t") for line in data.decode().split("\n")[:-1])
            return [{name: cell or None for name, cell in zip(names, cells, strict=True)} for cells in lines]
    delimiter = "\t" if job.output == "tsv" else "," if "--reduce" in job else delimiter_of(job)
    header, *rows = csv.reader(io.StringIO(data.decode(), newline=""), delimiter=delimiter, strict=True)
    return [{name: cell or None for name, cell in zip(header, row, strict=True)} for row in rows]


def spellings(job: Job, text: str) -> Iterator[str]:
    """Yields the plain text that a cell may stand for, since text output keeps the spelling of the input."""
    if "--escape-formulas" in job:
        text = text.removeprefix("'")
    yield text
    if "--decimal" in job:
        yield text.replace(".", "").replace(",", ".")
    elif "--thousands" in job:
        yield text.replace(",", "")
    if "--date-order" in job:
        yield "-".join(reversed(text.split("/")))


def parsed(text: str, like: object) -> object:
    """Returns the value of a text in the type of `like`, or the text if it has none."""
    try:
        match like:
            case bool() | dict():
                return json.loads(text)
            case float():
                return float(text)
            case int() | Decimal():
                return Decimal(text)
            case datetime():
                return datetime.fromisoformat(text)
            case date():
                return date.fromisoformat(text)
    except (ValueError, InvalidOperation):
        pass
    return text


def is_same(job: Job, expected: object, cell: object) -> bool:
    """Whether a cell of the job's output has the expected value."""
    if type(cell) is type(expected) and cell == expected:
        return True
    if isinstance(cell, str):
        return any(equal(expected, parsed(text, expected)) for text in spellings(job, cell))
    if isinstance(expected, str) and cell is not None:
        # JSON results have dates and decimals as strings, and columnar ones have nested JSON as text.
        return equal(parsed(expected, cell), cell)
    return equal(expected, cell)


def equal(one: object, other: object) -> bool:
    values = []
    for value in (one, other):
        # A sheet has one type of number, and one of time.
        if isinstance(value, date) and not isinstance(value, datetime):
            value = datetime(value.year, value.month, value.day)
        if isinstance(value, datetime) and value.tzinfo is None:
            value = value.replace(tzinfo=UTC)
        if isinstance(value, float):
            value = "NaN" if math.isnan(value) else Decimal(repr(value))
        values.append((isinstance(value, bool), value))
    return values[0] == values[1]
