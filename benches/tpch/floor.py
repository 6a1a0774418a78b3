"""The floor of a job: the time that one thread takes to read and decompress the pages that it needs."""

import os
import time
from collections.abc import Iterator
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq

CHUNK_BYTES = 1 << 20
CODECS = {name.upper().removesuffix("_RAW"): pa.Codec(name) for name in ["snappy", "zstd", "gzip", "lz4_raw"]}
# Fields of a page's header. The last two are in pages of version 2, whose levels are never compressed.
FULL_BYTES, STORED_BYTES, LEVEL_BYTES, IS_COMPRESSED = "2", "3", "8.5", "8.7"


def varint(data: bytes, at: int) -> tuple[int, int]:
    value = shift = 0
    while data[at] & 0x80:
        value, shift, at = value | (data[at] & 0x7F) << shift, shift + 7, at + 1
    return value | data[at] << shift, at + 1


def thrift_struct(data: bytes, at: int) -> tuple[dict[str, int], int]:
    """Returns the non-negative integers and booleans of a compact Thrift struct by their paths, and its end."""
    fields, number = {}, 0
    while head := data[at]:
        number, kind, at = number + (head >> 4), head & 15, at + 1
        if kind in {1, 2}:
            fields[str(number)] = int(kind == 1)
        elif kind in {4, 5, 6}:
            value, at = varint(data, at)
            fields[str(number)] = value >> 1
        elif kind == 8:
            length, at = varint(data, at)
            at += length
        elif kind == 12:
            inner, at = thrift_struct(data, at)
            fields |= {f"{number}.{path}": value for path, value in inner.items()}
    return fields, at + 1


def pages(path: Path, columns: str) -> Iterator[tuple[int, int, int, pa.Codec | None]]:
    """Yields the offset, the stored size, the full size and the codec of each page."""
    metadata = pq.ParquetFile(path).metadata
    with path.open("rb") as file:
        for group in map(metadata.row_group, range(metadata.num_row_groups)):
            for chunk in map(group.column, range(group.num_columns)):
                if columns and chunk.path_in_schema not in columns.split(","):
                    continue
                start, at = chunk.dictionary_page_offset or chunk.data_page_offset, 0
                data = os.pread(file.fileno(), chunk.total_compressed_size, start)
                while at < len(data):
                    header, at = thrift_struct(data, at)
                    levels = header.get(LEVEL_BYTES, 0)
                    codec = CODECS.get(chunk.compression) if header.get(IS_COMPRESSED, True) else None
                    yield start + at + levels, header[STORED_BYTES] - levels, header[FULL_BYTES] - levels, codec
                    at += header[STORED_BYTES]


def floor_seconds(path: Path, columns: str) -> float:
    """For a text file, or a Parquet file without repeated fields."""
    needed = list(pages(path, columns)) if path.suffix == ".parquet" else []
    with path.open("rb", buffering=0) as file:
        begun, buffer = time.perf_counter(), bytearray(CHUNK_BYTES)
        for offset, stored, full, codec in needed:
            page = os.pread(file.fileno(), stored, offset)
            if codec:
                codec.decompress(page, full)
        while not needed and file.readinto(buffer):
            pass
        return time.perf_counter() - begun
