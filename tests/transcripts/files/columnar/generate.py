"""Writes the Parquet and Arrow files beside this script. Needs pyarrow, DuckDB, pandas and polars."""

import json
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
pd: Any = import_module("pandas")
pl: Any = import_module("polars")

# Enough for column chunks to be copied.
COPIED_ROWS = 20_000
DELTAS = "parquet_version v2, dictionary_size_limit 1"


def write(name: str, columns: dict[str, object], **options: object) -> None:
    Path(name).parent.mkdir(parents=True, exist_ok=True)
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
    close = {"t": pa.array([1700000000000000001, None, 1700000000000000002], nanos), "whole": pa.repeat(whole[0], 3)}
    for name, options in [("dictionary", {}), ("plain", {"use_dictionary": False})]:
        write(f"int96-nanos-{name}.parquet", close, use_deprecated_int96_timestamps=True, store_schema=False, **options)
    write("nanos.parquet", {"t": pa.array([1700000000000000100], nanos), "whole": whole})
    write("nanos-rates.parquet", {"at": pa.array([1699999999000000000, 1700000000000000500], nanos), "p": [10, 20]})
    keys = {"t": (0, nanos), "d": (10**40, pa.decimal256(50, 0)), "u": (2**63, pa.uint64())}
    close = {name: pa.array([base + 9, base + 1, None, base + 9, base + 5], ty) for name, (base, ty) in keys.items()}
    write("close-keys.parquet", {"id": [1, 2, 3, 4, 5], **close})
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


def encodings() -> None:
    duckdb.sql(f"""copy (select (hash(n) % 4294967296)::uinteger as u from range(300) t(n))
        to 'deltas-unsigned.parquet' ({DELTAS})""")
    duckdb.sql(f"""copy (select (case n when 1 then 2147483647 when 2 then -2147483648 else n end)::int as v
        from range({COPIED_ROWS}) t(n)) to 'deltas.parquet' ({DELTAS})""")
    steps = pa.array([n * 2**27 % 2**32 for n in range(5000)], pa.uint32())
    delta = {"use_dictionary": False, "column_encoding": {"v": "DELTA_BINARY_PACKED"}, "store_schema": False}
    write("deltas-constant.parquet", {"v": steps.view(pa.int32()), "n": [0] * 4999 + [1]}, **delta)
    plain = {"use_dictionary": False, "compression": "none", "write_statistics": False, "store_schema": False}
    write("int96-far.parquet", {"t": [datetime(1970, 1, 1)], "n": [1]}, use_deprecated_int96_timestamps=True, **plain)
    # The first instant of the year 290000, after Spark's sum has wrapped and been divided with truncation.
    days, micros = divmod(2**64 - 9089380393200000000 - 3_600_000_000 - 2440588 * 86_400_000_000, 86_400_000_000)
    replace("int96-far.parquet", struct.pack("<qi", 0, 2440588), struct.pack("<qi", -1000 * micros, -days))


def copies() -> None:
    # The greatest float is legible in the file.
    greatest = struct.unpack("<d", b"MAXIMUM@")[0]
    floats = {"x": [1.5] * (COPIED_ROWS - 2) + [greatest, None], "nulls": pa.nulls(COPIED_ROWS, pa.float64())}
    write("copy/floats.parquet", floats, store_schema=False)

    types = {"at": pa.timestamp("ms", "Europe/Berlin"), "wait": pa.duration("s")}
    write("copy/types.parquet", {name: pa.array([1] * COPIED_ROWS, ty) for name, ty in types.items()})

    ints: dict[str, object] = {"v": [0x0102030405060708] + [1] * (COPIED_ROWS - 1)}
    bare = {"write_statistics": False, "store_schema": False}
    write("copy/flipped.parquet", ints, write_page_checksum=True, **bare)
    replace("copy/flipped.parquet", b"\x08\x07\x06\x05", b"\x09\x07\x06\x05")
    # The tag of Snappy's first literal becomes that of a copy.
    write("copy/damaged.parquet", ints, **bare)
    replace("copy/damaged.parquet", b"\x3c\x08\x07\x06\x05", b"\x3d\x08\x07\x06\x05")
    write("copy/no-dictionary-offset.parquet", ints, **bare)
    offset = pq.read_metadata("copy/no-dictionary-offset.parquet").row_group(0).column(0).data_page_offset
    edit_footer("copy/no-dictionary-offset.parquet", (bytes([0x26, 2 * offset, 0x26, 8, 0x29]), b"\x26\x08\x49"))

    # Its greatest value is said to be 0, which is right in some order.
    path = Path("copy/unknown-order.parquet")
    write(str(path), {"v": [1] * (COPIED_ROWS - 1) + [0x5555]}, store_schema=False)
    path.write_bytes(path.read_bytes().replace(b"\x28\x08UU", b"\x28\x08\0\0"))
    edit_footer(str(path), (b"\x19\x1c\x1c\0\0", b"\x19\x1c\xfc\0\0"))


def logical_types() -> None:
    """Replaces the annotation STRING in footers, as pyarrow writes none of these."""

    def geometry(crs: bytes) -> bytes:
        return b"\x6c\x0c\x22\x18" + bytes([len(crs)]) + crs + b"\0\0"

    enum = b"\x25\x08\x4c\x4c\0\0"
    annotations = {
        "enum": enum,
        "invalid-enum": enum,
        "unknown": b"\x6c\x0c\xc8\x01\0\0",
        "crs/a": geometry(b"srid:5070"),
        "crs/b": geometry(b"srid:4326"),
    }
    for name, annotation in annotations.items():
        path = f"types/{name}.parquet"
        write(path, {"c": ["RED", "BLUE"], "n": [1, 2]}, compression="none", write_statistics=False, store_schema=False)
        edit_footer(path, (b"\x25\x00\x4c\x1c\0\0", annotation))
    replace("types/invalid-enum.parquet", b"BLUE", b"BL\xffE")
    duckdb.sql("copy (select {'k': 1}::variant as v, 1 as n) to 'types/variant.parquet'")


def metadata() -> None:
    Path("metadata/dtypes").mkdir(parents=True, exist_ok=True)
    frame = pd.DataFrame({"id": [7, 3, 5], "big": pd.array([2**53 + 1, None, 1], "Int64"), "n": [1, 2, 3]})
    frame["kind"] = pd.Categorical(["b", "a", "b"])
    frame["size"] = pd.Categorical(["S", "L", "S"], ["S", "L"], ordered=True)
    frame.set_index("id").to_parquet("metadata/pandas.parquet")
    frame[["n"]].to_parquet("metadata/default-index.parquet")
    ranged = frame[["n"]].set_axis(pd.RangeIndex(10, 13, name="year"))
    ranged.to_parquet("metadata/range.parquet")
    ranged.to_parquet("metadata/stored-range.parquet", index=True)
    pd.DataFrame([[1, 2]]).to_parquet("metadata/labels.parquet")
    for name, dtype in [("a", "Int64"), ("b", "Int32")]:
        pd.DataFrame({"v": pd.array([1], dtype), "w": pd.array([1], "Int8")}).to_parquet(
            f"metadata/dtypes/{name}.parquet"
        )
    pl.DataFrame({"e": pl.Series(["lo"], dtype=pl.Enum(["lo", "hi"]))}).write_parquet("metadata/polars.parquet")
    months = pd.period_range("2025-01", periods=2, freq="M")
    pd.DataFrame({"month": months, "n": [1, 2]}).to_parquet("metadata/periods.parquet")

    column = {"encoding": "WKB", "geometry_types": ["Point"], "crs": None, "bbox": [1, 2, 1, 2]}
    geo = {"version": "1.1.0", "primary_column": "g", "columns": {"g": column}}
    table = pa.table({"g": [struct.pack("<BIdd", 1, 1, 1, 2)], "n": [1]}, metadata={"geo": json.dumps(geo)})
    pq.write_table(table, "metadata/geo.parquet")


def wide_keys() -> None:
    for name, last, ty in [("a", 1, pa.decimal256(50, 1)), ("b", 2, pa.decimal256(60, 2))]:
        values = {"long": Decimal(10**40 + last), "id": Decimal(10**20 + last), "short": Decimal(f"-0.{last}")}
        columns = {column: pa.array([value], ty) for column, value in values.items()}
        write(f"wide/{name}.parquet", columns | {"s": pa.StructArray.from_arrays([columns["id"]], ["id"]), "n": [last]})


def nested_zeros() -> None:
    floats = [0.0, -0.0, float("nan"), -float("nan"), 1.0, None]
    lists = pa.array([[x] for x in floats])
    maps = pa.array([[("k", x)] for x in floats], pa.map_(pa.string(), pa.float32()))
    halves = lists.cast(pa.list_(pa.float16(), 1))
    write("zeros.parquet", {"id": range(6), "l": lists, "s": [{"a": [x]} for x in floats], "m": maps, "h": halves})


def drift() -> None:
    write("drift/added/p=1/a.parquet", {"x": [7, 9], "n": pa.nulls(2)})
    write("drift/added/p=2/a.parquet", {"x": [7.5], "y": [1], "n": [2.5]})
    for p, width, count, unit in [(1, "float32", 5, "s"), (2, "float64", 5000, "ms")]:
        write(f"drift/floats/p={p}/a.parquet", {"x": pa.array([0.1, 1.1], width)})
        write(f"drift/units/p={p}/a.parquet", {"x": pa.array([count], pa.duration(unit))})


def differing_types() -> None:
    options = {"store_schema": False, "compression": "none"}
    exact = pa.struct({"i": pa.int64(), "f": pa.float32(), "same": pa.int64(), "only": pa.int64()})
    first = {"s": pa.array([(2**53 + 1, 0.1, 1, 5)], exact), "l": [[2**53 + 1]], "own": [{"v": 1}]}
    write("drift/nested/a.parquet", first, **options)
    write("drift/nested/b.parquet", {"s": [{"i": 0.5, "f": 0.1, "same": 2, "Only": 6}], "l": [[0.5]]}, **options)
    long = [Decimal("-100000000000000.01"), Decimal("0.02")]
    cents = [Decimal("0.10"), Decimal("0.20")]
    numbers = {"big": [2**53 + 1, 1], "small": [1, 2], "long": long, "cents": cents, "day": [date(2020, 1, 1)] * 2}
    write("drift/numbers/a.parquet", numbers, **options)
    floats = {"big": [0.5], "small": [0.5], "long": [0.5], "cents": pa.nulls(1, pa.float64())}
    write("drift/numbers/b.parquet", floats | {"day": [datetime(2020, 1, 1, 12, tzinfo=UTC)]}, **options)


def units() -> None:
    waits = {"secs": pa.array([5, 1], pa.duration("s")), "Wait Ms": pa.array([1000, 1500], pa.duration("ms"))}
    write("mixed-units/rows.parquet", waits | {"t": pa.array([time(9), time(17)], pa.time64("ns"))})
    small = pa.array([0.1, 0.7], pa.float32())
    big = pa.array([Decimal(10**40 + 1), Decimal(10**40 + 2)], pa.decimal256(50, 0))
    fields = pa.StructArray.from_arrays([*waits.values(), small, big], ["s", "ms", "f", "big"])
    write("mixed-units/nested.parquet", {"id": [1, 2], "st": fields})
    nanos = pa.array([1704065400000000001, 1704065400000000002], pa.timestamp("ns"))
    write("mixed-units/events.parquet", {"id": [1, 2], "n": nanos, "z": nanos.cast(pa.timestamp("ms", "CET"), False)})
    starts = pa.array([time(8), time(16)], pa.time64("us"))
    ends = pa.array([time(16), time(23)], pa.time32("ms"))
    write("mixed-units/shifts.parquet", {"t": starts, "end": ends, "shift": ["day", "late"]})
    write("mixed-units/limits.parquet", {"secs": pa.array([1, 1000], pa.duration("s")), "cap": waits["Wait Ms"]})


def damaged_pages() -> None:
    halves = pa.array([b"a\xc3", b"\xa9b"]).view(pa.string())
    long = pa.array([b"a" * 20 + b"\xc3", b"\xa9" + b"b" * 20]).view(pa.string())
    columns = {"s": halves, "long": long, "l": pa.ListArray.from_arrays([0, 2, 2], halves)}
    for encoding in ("DELTA_LENGTH_BYTE_ARRAY", "DELTA_BYTE_ARRAY"):
        options = {"use_dictionary": False, "column_encoding": encoding, "store_schema": False}
        write(f"damaged/{encoding.lower()}.parquet", columns, write_statistics=False, **options)
    deltas = {"use_dictionary": False, "column_encoding": "DELTA_BINARY_PACKED", "compression": "none"}
    for name, values in [("varint", [0, 2**62, 0]), ("varint-list", [[0, 2**62, 0]])]:
        write(f"damaged/{name}.parquet", {"v": values}, write_statistics=False, store_schema=False, **deltas)
        # The minimum delta, -2^62, becomes a varint without an end.
        replace(f"damaged/{name}.parquet", b"\xff" * 8 + b"\x7f\x40\0\0", b"\xff" * 12)


if __name__ == "__main__":
    os.chdir(Path(__file__).parent)
    for step in (times, checksums, old_writers, big_endian, pairs, float32, encodings, copies, logical_types, metadata):
        step()
    drift()
    differing_types()
    wide_keys()
    nested_zeros()
    units()
    damaged_pages()
