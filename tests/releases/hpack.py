"""Decodes as much of HPACK (RFC 7541) as is needed to read the status of a gRPC call."""

# The symbols of the Huffman code by their lengths in bits. The code is canonical, and longer symbols are left out.
SYMBOLS = {5: "012aceiost", 6: " %-./3456789=A_bdfghlmnpru", 7: ":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz", 8: "&*,;XZ"}


def field(block: bytes, wanted: str) -> str | None:
    """Returns the value of a field. No table is kept, so it must be the first of its name on the connection."""
    while block:
        is_literal = block[0] < 0x20 or block[0] & 0xC0 == 0x40
        prefix_bits = 7 if block[0] & 0x80 else 6 if block[0] & 0x40 else 5 if block[0] & 0x20 else 4
        index, block = _integer(block, prefix_bits)
        if is_literal:
            name, block = ("", block) if index else _string(block)
            value, block = _string(block)
            if name == wanted:
                return value
    return None


def _integer(encoded: bytes, prefix_bits: int) -> tuple[int, bytes]:
    largest = (1 << prefix_bits) - 1
    value, length = encoded[0] & largest, 1
    continues = value == largest
    while continues:
        value += (encoded[length] & 0x7F) << 7 * (length - 1)
        continues = bool(encoded[length] & 0x80)
        length += 1
    return value, encoded[length:]


def _string(encoded: bytes) -> tuple[str, bytes]:
    length, rest = _integer(encoded, 7)
    return _huffman(rest[:length]) if encoded[0] & 0x80 else rest[:length].decode("latin-1"), rest[length:]


def _huffman(encoded: bytes) -> str:
    """Stops at the first symbol that `SYMBOLS` lacks."""
    text, offset, length = "", 0, 0
    for bit in (byte >> shift & 1 for byte in encoded for shift in reversed(range(8))):
        # The distance from the first code of this length.
        offset, length = 2 * offset + bit, length + 1
        symbols = SYMBOLS.get(length, "")
        if offset < len(symbols):
            text, offset, length = text + symbols[offset], 0, 0
        else:
            offset -= len(symbols)
    return text
