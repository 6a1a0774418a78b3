"""Writes the Parquet and Arrow files beside this script. Needs pyarrow and DuckDB."""

import os
import struct
from datetime import UTC, date, datetime, time
from decimal import Decimal
from importlib import import_module
from pathlib import Path
from typing import Any

pa: Any = import_module("pyarrow")
pq: Any = import_module("pyarrow.parquet")
duckdb: Any = import_module("duckdb")


def write(name: str, columns: dict[str, object], **options: object) -> None:
    Path(name).parent.mkdir(exist_ok=True)
    pq.write_table(pa.table(columns), name, **options)


def replace(name: str, old: bytes, new: bytes) -> None:
    """Replaces the only occurrence of `old`."""
    content = Path(name).read_bytes()
    if content.count(old) != 1:
        raise ValueError(f"{name} has {old!r} {content.count(old)} times")
    Path(name).write_bytes(content.replace(old, new))


def edit_footer(name: str, *edits: tuple[bytes, bytes]) -> None:
    before = Path(name).read_bytes()
    for old, new in edits:
        replace(name, old, new)
    after = Path(name).read_bytes()
    length = struct.unpack("<I", before[-8:-4])[0] + len(after) - len(before)
    Path(name).write_bytes(after[:-8] + struct.pack("<I", length) + b"PAR1")


def stream(name: str, columns: dict[str, object], **options: object) -> None:
    table = pa.table(columns)
    with pa.ipc.new_stream(name, table.schema, options=pa.ipc.IpcWriteOptions(**options)) as file:
        file.write_table(table)


def times() -> None:
    write("int96.parquet", {"t": [datetime(2024, 2, 29, 17)]}, use_deprecated_int96_timestamps=True, store_schema=False)
    evening = datetime(2025, 2, 28, 23, 30, tzinfo=UTC)
    zones = {"t": "Europe/Berlin", "fixed": "+01:00", "utc": "UTC"}
    write("zone.parquet", {name: pa.array([evening], pa.timestamp("us", zone)) for name, zone in zones.items()})
    nanos = pa.timestamp("ns")
    whole = pa.array([1700000000000001000], nanos)
    write("nanos.parquet", {"t": pa.array([1700000000000000100], nanos), "whole": whole})
    write("nanos-rates.parquet", {"at": pa.array([1699999999000000000, 1700000000000000500], nanos), "p": [10, 20]})
    day, second = pa.array([date(2024, 2, 29)], pa.date64()), pa.array([1709211900], pa.timestamp("s"))
    stream("units.arrow", {"day": day, "at": second, "clock": pa.array([time(13, 5)], pa.time32("s"))})
    duckdb.sql("""copy (select '00010203-0405-0607-0809-0a0b0c0d0e0f'::uuid as u, '13:05:00+00'::timetz as z,
        '{"a":1}'::json as j, interval 1 month as i) to 'logical.parquet'""")


def checksums() -> None:
    number = 0x0102030405060708
    ways: dict[str, dict[str, object]]
    ways = {"plain": {}, "v2": {"data_page_version": "2.0"}, "dictionary": {"use_dictionary": True}}
    for name, options in ways.items():
        common = {"use_dictionary": False, "compression": "none", "write_statistics": False, "store_schema": False}
        write(f"flipped-{name}.parquet", {"v": [number, 1]}, write_page_checksum=True, **(common | options))
        replace(f"flipped-{name}.parquet", struct.pack("<q", number), struct.pack("<q", number ^ 1))
    write("checksums.parquet", {"v": [1, 2]}, write_page_checksum=True)


def old_writers() -> None:
    """Imitates their mistakes in footers, whose integers are zigzag-encoded."""
    plain = {"compression": "none", "write_statistics": False, "store_schema": False}
    for name in ["no-total", "zero-offset", "short-chunk"]:
        write(
            f"old/{name}.parquet", {"v": pa.array([1, 2, 4], pa.int8())}, use_dictionary=name == "short-chunk", **plain
        )
    edit_footer("old/no-total.parquet", (b"\x16\x06\x19\x1c\x19\x1c", b"\x16\x00\x19\x1c\x19\x1c"))
    # The chunk's metadata from its data page's offset on: a dictionary at 0, and an empty list as field 15.
    content = Path("old/zero-offset.parquet").read_bytes()
    start = content.index(b"\x26\x08\x49")
    rest = content[start : content.index(b"\x00\x00\x00\x16", start) + 2]
    edit_footer("old/zero-offset.parquet", (rest, b"\x26\x08\x26\x00\x49\x0c\x00"))
    metadata = pq.read_metadata("old/short-chunk.parquet")
    size, writer = metadata.row_group(0).column(0).total_compressed_size, metadata.created_by.encode()
    sizes = [bytes([0x16, 2 * size, 0x16, 2 * claimed]) for claimed in (size, size - 10)]
    edit_footer("old/short-chunk.parquet", (sizes[0], sizes[1]), (bytes([len(writer)]) + writer, b"\x0aparquet-mr"))
    stream("old/stream", {"v": [1, 2, 4]}, use_legacy_format=True, metadata_version=pa.ipc.MetadataVersion.V4)


def big_endian() -> None:
    """Writes a stream of a schema without fields, as flatbuffers: a message (version 5, a schema) and its header."""
    message = struct.pack("<I5H2xihBxI", 16, 10, 12, 4, 6, 8, 12, 4, 1, 12)
    schema = struct.pack("<4Hih2xII", 8, 12, 4, 8, 8, 1, 4, 0) + bytes(4)
    Path("big-endian.arrow").write_bytes(b"\xff" * 4 + struct.pack("<I", len(message + schema)) + message + schema)


def pairs() -> None:
    end, noon = datetime(9999, 12, 31), datetime(2024, 2, 29, 12)
    directories: dict[str, list[dict[str, object]]] = {
        "decimals": [{"q": [Decimal("1.50")]}, {"q": [Decimal("120.25")]}, {"q": [Decimal("0.125")]}, {"q": [2]}],
        "numbers": [{"q": [1, 2]}, {"Q ": [1.5]}],
        "units": [{"t": [noon, end], "v": [1, 0]}, {"t": pa.array([noon], pa.timestamp("ns")), "v": [1]}],
        "structs": [
            {"s": [{"a": 1, "odd": 1}], "odd": [1], "l": [[{"x": 1}]]},
            {"s": [{"b": "new", "a": 2, "odd": "x"}], "odd": ["x"], "l": [[{"x": 2, "y": True}]]},
        ],
    }
    for directory, files in directories.items():
        for name, columns in zip("abcd", files, strict=False):
            write(f"{directory}/{name}.parquet", columns, store_schema=False)


def float32() -> None:
    write("float32.parquet", {"p": pa.array([0.1, 19.99], pa.float32()), "n": [1, 2]})


if __name__ == "__main__":
    os.chdir(Path(__file__).parent)
    for step in (times, checksums, old_writers, big_endian, pairs, float32):
        step()
