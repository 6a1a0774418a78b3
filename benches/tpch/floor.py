"""The floor of a job: the time that one thread takes to read and decompress the pages that it needs."""

import importlib
import os
import time
from collections.abc import Iterator
from pathlib import Path

CHUNK_BYTES = 1 << 20


def varint(data: bytes, at: int) -> tuple[int, int]:
    value = shift = 0
    while data[at] & 0x80:
        value, shift, at = value | (data[at] & 0x7F) << shift, shift + 7, at + 1
    return value | data[at] << shift, at + 1


def thrift_struct(data: bytes, at: int) -> tuple[dict[int, int], int]:
    """Returns the non-negative integer fields of a struct in Thrift's compact protocol, and its end."""
    fields, number = {}, 0
    while head := data[at]:
        number, kind, at = number + (head >> 4), head & 15, at + 1
        if kind in {4, 5, 6}:
            value, at = varint(data, at)
            fields[number] = value >> 1
        elif kind == 8:
            length, at = varint(data, at)
            at += length
        elif kind == 12:
            _, at = thrift_struct(data, at)
    return fields, at + 1


def pages(path: Path, columns: str) -> Iterator[tuple[int, int, int]]:
    """Yields the offset, the stored size and the full size of each page."""
    metadata = importlib.import_module("pyarrow.parquet").ParquetFile(path).metadata
    with path.open("rb") as file:
        for group in map(metadata.row_group, range(metadata.num_row_groups)):
            for chunk in map(group.column, range(group.num_columns)):
                if columns and chunk.path_in_schema not in columns.split(","):
                    continue
                start, at = chunk.dictionary_page_offset or chunk.data_page_offset, 0
                data = os.pread(file.fileno(), chunk.total_compressed_size, start)
                while at < len(data):
                    header, at = thrift_struct(data, at)
                    yield start + at, header[3], header[2]
                    at += header[3]


def floor_seconds(path: Path, columns: str) -> float:
    """For a CSV file, or a Parquet file with Snappy pages of version 1."""
    snappy = importlib.import_module("pyarrow").Codec("snappy")
    needed = list(pages(path, columns)) if path.suffix == ".parquet" else []
    with path.open("rb", buffering=0) as file:
        begun, buffer = time.perf_counter(), bytearray(CHUNK_BYTES)
        for offset, stored, full in needed:
            snappy.decompress(os.pread(file.fileno(), stored, offset), full)
        while not needed and file.readinto(buffer):
            pass
        return time.perf_counter() - begun
