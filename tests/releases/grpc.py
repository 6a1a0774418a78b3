"""Calls a master over gRPC, with just enough HTTP/2 and protobuf for one call, and reads its definitions."""

import socket
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from urllib.parse import urlsplit

from . import hpack
from .cluster import Master
from .compare import Observations, includes
from .sandbox import TIMEOUT_S, ScenarioError

SERVICE = b"quipu.v1.Quipu"
REFLECTION_PATH = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, RST_STREAM, SETTINGS, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 7, 8
END_STREAM, END_HEADERS = 1, 4
FRAME_HEADER_BYTES = 9
# Added to the flow-control windows, so that a response never waits.
WINDOW_BYTES = 1 << 30
CODE_KEY = "quipu-code"
# A compression flag and a length precede each gRPC message.
MESSAGE_PREFIX_BYTES = 5
VARINT, LENGTH_DELIMITED = 0, 2
LABEL_REPEATED = 3
# `FieldDescriptorProto.Type`, from 1.
TYPES = (
    "double float int64 uint64 int32 fixed64 fixed32 bool string group message bytes uint32 enum "
    "sfixed32 sfixed64 sint32 sint64"
)


class Message:
    """A decoded protobuf message. Callers name fields by their numbers in descriptor.proto and reflection.proto."""

    def __init__(self, encoded: bytes) -> None:
        self.numbers: dict[int, int] = defaultdict(int)
        self._chunks: dict[int, list[bytes]] = defaultdict(list)
        while encoded:
            key, encoded = _varint(encoded)
            value, encoded = _varint(encoded)
            if key & 7 == VARINT:
                self.numbers[key >> 3] = value
            elif key & 7 == LENGTH_DELIMITED:
                self._chunks[key >> 3].append(encoded[:value])
                encoded = encoded[value:]
            else:
                raise ScenarioError(f"a descriptor has a field of wire type {key & 7}")

    def data(self, field: int) -> bytes:
        """Returns a bytes field."""
        return b"".join(self._chunks[field])

    def text(self, field: int) -> str:
        """Returns a string field."""
        return self.data(field).decode()

    def texts(self, field: int) -> list[str]:
        """Returns a repeated string field."""
        return [chunk.decode() for chunk in self._chunks[field]]

    def messages(self, field: int) -> list["Message"]:
        """Returns a repeated message field."""
        return [Message(chunk) for chunk in self._chunks[field]]


@dataclass(frozen=True)
class Reply:
    """The outcome of a call."""

    messages: list[Message]
    # The error code in its metadata, if it failed.
    code: str | None


def string_field(field: int, value: bytes) -> bytes:
    """Encodes a field whose number is below 16."""
    return bytes([field << 3 | LENGTH_DELIMITED]) + _encoded(len(value)) + value


def number_field(field: int, value: int) -> bytes:
    """Encodes a field whose number is below 16."""
    return bytes([field << 3 | VARINT]) + _encoded(value)


def _encoded(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + _encoded(number >> 7)


def describe(master: Master) -> Observations:
    """Returns the methods of each service, the fields of each message and the values of each enum."""
    file_containing_symbol = string_field(4, SERVICE)
    responses = call(master, REFLECTION_PATH, file_containing_symbol).messages
    found: Observations = {}
    for file in (file for response in responses for files in response.messages(4) for file in files.messages(1)):
        package = file.text(2)
        for service in file.messages(6):
            found[f"grpc {package}.{service.text(1)}"] = includes(map(_method, service.messages(2)))
        for name, members in _types(package, file.messages(4), file.messages(5)):
            found[f"grpc {name}"] = includes(members)
    if not found:
        raise ScenarioError("gRPC reflection describes nothing")
    return found


def _method(method: Message) -> str:
    request = "stream " * method.numbers[5] + method.text(2)
    response = "stream " * method.numbers[6] + method.text(3)
    return f"rpc {method.text(1)}({request}) returns ({response})"


def _field(field: Message) -> str:
    label = "repeated " if field.numbers[4] == LABEL_REPEATED else ""
    return f"{label}{field.text(6) or TYPES.split()[field.numbers[5] - 1]} {field.text(1)} = {field.numbers[3]}"


def _types(scope: str, messages: list[Message], enums: list[Message]) -> Iterator[tuple[str, list[str]]]:
    for enum in enums:
        yield f"{scope}.{enum.text(1)}", [f"{value.text(1)} = {value.numbers[2]}" for value in enum.messages(2)]
    for message in messages:
        name = f"{scope}.{message.text(1)}"
        yield name, [_field(field) for field in message.messages(2)]
        yield from _types(name, message.messages(3), message.messages(4))


def _varint(encoded: bytes) -> tuple[int, bytes]:
    value = 0
    for index, byte in enumerate(encoded):
        value |= (byte & 0x7F) << 7 * index
        if not byte & 0x80:
            return value, encoded[index + 1 :]
    raise ScenarioError("a protobuf message is truncated")


def _frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload


def call(master: Master, path: str, request: bytes) -> Reply:
    """Sends one request, which must fit a frame of 16 KiB, and reads its responses."""
    url = urlsplit(master.ready()["http"])
    headers = {
        ":method": "POST",
        ":scheme": "http",
        ":path": path,
        ":authority": url.netloc,
        "content-type": "application/grpc",
        "te": "trailers",
        "authorization": f"Bearer {master.token}",
    }
    # HPACK literals without indexing; every length is below 127 and so takes one byte.
    block = "".join(f"\0{chr(len(name))}{name}{chr(len(value))}{value}" for name, value in headers.items()).encode()
    with socket.create_connection((url.hostname, url.port or 0), TIMEOUT_S) as connection:
        connection.sendall(
            PREFACE
            + _frame(SETTINGS, 0, 0, b"")
            + _frame(HEADERS, END_HEADERS, 1, block)
            + _frame(WINDOW_UPDATE, 0, 0, WINDOW_BYTES.to_bytes(4))
            + _frame(WINDOW_UPDATE, 0, 1, WINDOW_BYTES.to_bytes(4))
            + _frame(DATA, END_STREAM, 1, len(request).to_bytes(MESSAGE_PREFIX_BYTES) + request)
        )
        body, code = b"", None
        with connection.makefile("rb") as frames:
            while header := frames.read(FRAME_HEADER_BYTES):
                payload = frames.read(int.from_bytes(header[:3]))
                kind, flags = header[3:5]
                if kind == DATA:
                    body += payload
                elif kind == HEADERS:
                    code = hpack.field(payload, CODE_KEY)
                if kind in (RST_STREAM, GOAWAY) or (kind in (DATA, HEADERS) and flags & END_STREAM):
                    break
    messages = []
    while body:
        end = MESSAGE_PREFIX_BYTES + int.from_bytes(body[1:MESSAGE_PREFIX_BYTES])
        messages.append(Message(body[MESSAGE_PREFIX_BYTES:end]))
        body = body[end:]
    return Reply(messages, code)
