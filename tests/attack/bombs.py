"""Parquet files of a few kB that declare gigabytes, written by hand: no honest writer makes them."""

import struct

REQUIRED, REPEATED = 0, 2
INT64, BYTE_ARRAY = 2, 6
PLAIN, RLE, RLE_DICTIONARY = 0, 3, 8
LZ4_RAW = 7


def varint(value):
    out = bytearray()
    while value > 127:
        out.append(value & 127 | 128)
        value >>= 7
    return bytes(out) + bytes([value])


class Fields:
    """A struct of Thrift's compact protocol."""

    def __init__(self, fields):
        self.bytes, last = b"", 0
        for number, value in sorted(fields.items()):
            kind, body = encoded(value)
            self.bytes += bytes([(number - last) << 4 | kind]) + body
            last = number
        self.bytes += b"\0"


class Long(int):
    """An i64; other numbers are i32."""


def encoded(value):
    if isinstance(value, Fields):
        return 12, value.bytes
    if isinstance(value, int):
        return 6 if isinstance(value, Long) else 5, varint(value << 1)
    if isinstance(value, str):
        return 8, varint(len(value)) + value.encode()
    elements = [encoded(element) for element in value]
    length = bytes([len(elements) << 4 | elements[0][0]]) if len(elements) < 15 else None
    assert length, "no list here is longer"
    return 9, length + b"".join(body for _, body in elements)


def lz4(start, byte, count):
    """A block of `start` and then `count` times one byte."""

    def length(value):
        return b"" if value < 15 else b"\xff" * ((value - 15) // 255) + bytes([(value - 15) % 255])

    literals, copied = start + byte, count - 6
    copy = copied - 4
    token = bytes([min(len(literals), 15) << 4 | min(copy, 15)])
    return token + length(len(literals)) + literals + b"\x01\x00" + length(copy) + b"\x50" + byte * 5


def levels(*runs):
    """Runs of levels of one bit, with their length in front."""
    data = b"".join(varint(count << 1) + bytes([level]) for level, count in runs)
    return struct.pack("<I", len(data)) + data


def page(kind, start, byte, count, header):
    """A page whose bytes are `start` and then many of one."""
    packed = lz4(start, byte, count)
    number = 7 if kind == 2 else 5
    fields = {1: kind, 2: len(start) + count, 3: len(packed), number: Fields(header)}
    return Fields(fields).bytes + packed, len(start) + count


def file(schema, rows, columns):
    """A file of one row group. A column is (type, path, values, dictionary page or None, data page)."""
    out, chunks = b"PAR1", []
    for kind, path, values, dictionary, data in columns:
        at, sizes = len(out), 0
        meta = {1: kind, 2: [PLAIN, RLE, RLE_DICTIONARY], 3: path, 4: LZ4_RAW, 5: Long(values)}
        if dictionary:
            meta[11] = Long(at)
            out += dictionary[0]
            sizes += dictionary[1]
        meta[9] = Long(len(out))
        out += data[0]
        meta[6], meta[7] = Long(sizes + data[1]), Long(len(out) - at)
        chunks.append(Fields({2: Long(at), 3: Fields(meta)}))
    group = Fields({1: chunks, 2: Long(1), 3: Long(rows)})
    footer = Fields({1: 1, 2: [Fields(element) for element in schema], 3: Long(rows), 4: [group]}).bytes
    return out + footer + struct.pack("<I", len(footer)) + b"PAR1"


def dictionary(rows, length=30_000):
    """`a`: one text, which all rows have."""
    text = page(2, struct.pack("<I", length), b"x", length, {1: 1, 2: PLAIN})
    run = b"\x01" + varint(rows << 1) + b"\0"
    # Sixteen zeros after the run are of no meaning.
    data = page(0, run, b"\0", 16, {1: rows, 2: RLE_DICTIONARY, 3: RLE, 4: RLE})
    schema = [{4: "m", 5: 1}, {1: BYTE_ARRAY, 3: REQUIRED, 4: "a", 6: 0}]
    return file(schema, rows, [(BYTE_ARRAY, ["a"], rows, text, data)])


def lists(rows, length):
    """`l`: lists of zeros."""
    repetition = levels(*(run for _ in range(rows) for run in ((0, 1), (1, length - 1))))
    start = repetition + levels((1, rows * length))
    data = page(0, start, b"\0", 8 * rows * length, {1: rows * length, 2: PLAIN, 3: RLE, 4: RLE})
    schema = [
        {4: "m", 5: 1},
        {3: REQUIRED, 4: "l", 5: 1, 6: 3},
        {3: REPEATED, 4: "list", 5: 1},
        {1: INT64, 3: REQUIRED, 4: "element"},
    ]
    return file(schema, rows, [(INT64, ["l", "list", "element"], rows * length, None, data)])


def pages(columns, rows):
    """Columns of zeros, each in one page."""
    data = page(0, b"", b"\0", 8 * rows, {1: rows, 2: PLAIN, 3: RLE, 4: RLE})
    names = [chr(ord("a") + number) for number in range(columns)]
    schema = [{4: "m", 5: columns}, *({1: INT64, 3: REQUIRED, 4: name} for name in names)]
    return file(schema, rows, [(INT64, [name], rows, None, data) for name in names])


def keyed_texts(rows, length):
    """`k`: the numbers from 0 on; `a`: one text, which all rows have."""
    keys = page(0, struct.pack(f"<{rows}q", *range(rows)), b"\0", 16, {1: rows, 2: PLAIN, 3: RLE, 4: RLE})
    text = page(2, struct.pack("<I", length), b"x", length, {1: 1, 2: PLAIN})
    data = page(0, b"\x01" + varint(rows << 1) + b"\0", b"\0", 16, {1: rows, 2: RLE_DICTIONARY, 3: RLE, 4: RLE})
    schema = [{4: "m", 5: 2}, {1: INT64, 3: REQUIRED, 4: "k"}, {1: BYTE_ARRAY, 3: REQUIRED, 4: "a", 6: 0}]
    return file(schema, rows, [(INT64, ["k"], rows, None, keys), (BYTE_ARRAY, ["a"], rows, text, data)])
