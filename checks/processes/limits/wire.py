"""Minimal clients for HTTP/1, gRPC and ZooKeeper. Unlike client libraries, they can stop at any byte."""

import asyncio
import io
import json
import re
import struct
from collections import defaultdict
from dataclasses import dataclass
from typing import Protocol

Reader = asyncio.StreamReader
Writer = asyncio.StreamWriter
DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM, END_HEADERS, ACK, INITIAL_WINDOW_SIZE = 1, 4, 1, 4
REFUSED_STREAM = 7
LARGE_WINDOW = 1 << 30


def varint(number: int) -> bytes:
    number &= 2**64 - 1
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(number: int, value: bytes | int) -> bytes:
    """A Protocol Buffers field."""
    return varint(number << 3) + varint(value) if isinstance(value, int) else varint(number << 3 | 2) + varint(len(value)) + value


def decode(message: bytes) -> tuple[dict[int, int], dict[int, list[bytes]]]:
    """The integers and the strings of a Protocol Buffers message, by field number."""
    stream = io.BytesIO(message)

    def read_varint() -> int:
        byte = stream.read(1)[0]
        return byte if byte < 128 else byte & 127 | read_varint() << 7

    integers: dict[int, int] = defaultdict(int)
    strings: dict[int, list[bytes]] = defaultdict(list)
    while stream.tell() < len(message):
        tag, value = read_varint(), read_varint()
        if tag & 7:
            strings[tag >> 3].append(stream.read(value))
        else:
            integers[tag >> 3] = value
    return integers, strings


def jute(data: bytes) -> bytes:
    """A ZooKeeper string or frame."""
    return struct.pack(">i", len(data)) + data


async def next_jute(reader: Reader) -> bytes:
    return await reader.readexactly(int.from_bytes(await reader.readexactly(4), "big"))


class Request(Protocol):
    port: str

    async def send(self, reader: Reader, writer: Writer, withheld: int = 0) -> None:
        """Sends all but the last `withheld` bytes."""

    async def receive(self, reader: Reader) -> tuple[bytes, bool]:
        """The next piece of the response, and whether that has ended."""

    def is_success(self, start: bytes) -> bool:
        """Judges a response by its first bytes."""


class Http:
    def __init__(self, port: str, method: str, path: str, body: object = b"", header: str = "Connection: close") -> None:
        content = body if isinstance(body, bytes) else json.dumps(body).encode()
        headers = f"Host: localhost\r\n{header}\r\nContent-Type: application/json\r\nContent-Length: {len(content)}"
        self.port, self.path, self.data = port, path, f"{method} {path} HTTP/1.1\r\n{headers}\r\n\r\n".encode() + content

    async def send(self, reader: Reader, writer: Writer, withheld: int = 0) -> None:
        writer.write(memoryview(self.data)[: len(self.data) - withheld])
        await writer.drain()

    async def receive(self, reader: Reader) -> tuple[bytes, bool]:
        piece = await reader.read(1 << 20)
        return piece, not piece

    def is_success(self, start: bytes) -> bool:
        return start.startswith(b"HTTP/1.1 200")


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3, "big") + struct.pack(">BBI", kind, flags, stream) + payload


async def next_frame(reader: Reader) -> tuple[int, int, int, bytes]:
    head = await reader.readexactly(9)
    return head[3], head[4], int.from_bytes(head[5:], "big"), await reader.readexactly(int.from_bytes(head[:3], "big"))


def preface(window: int = LARGE_WINDOW) -> bytes:
    settings = frame(SETTINGS, 0, 0, struct.pack(">HI", INITIAL_WINDOW_SIZE, window))
    return b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + settings + frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", LARGE_WINDOW))


def initial_window(settings: bytes) -> int:
    return int(dict(struct.iter_unpack(">HI", settings)).get(INITIAL_WINDOW_SIZE, 65535))


def grpc_headers(stream: int, path: str, token: str = "") -> bytes:
    def literal(text: str) -> bytes:
        return (bytes([len(text)]) if len(text) < 127 else b"\x7f" + varint(len(text) - 127)) + text.encode()

    headers = {":method": "POST", ":scheme": "http", ":authority": "localhost", ":path": path, "content-type": "application/grpc", "token": token}
    return frame(HEADERS, END_HEADERS, stream, b"".join(b"\0" + literal(name) + literal(value) for name, value in headers.items() if value))


@dataclass
class Grpc:
    path: str
    message: bytes = b""
    port: str = "client"
    # The stream's flow-control window, which is never extended.
    window: int = LARGE_WINDOW

    async def send(self, reader: Reader, writer: Writer, withheld: int = 0) -> None:
        writer.write(preface(self.window) + grpc_headers(1, self.path))
        rest = memoryview(b"\0" + jute(self.message))[: 5 + len(self.message) - withheld]
        windows = [65535, 65535]  # Of the connection and of the stream.
        while rest:
            if size := min(*windows, 16384, len(rest)):
                writer.write(frame(DATA, END_STREAM if size == len(rest) and not withheld else 0, 1, bytes(rest[:size])))
                await writer.drain()
                rest, windows = rest[size:], [window - size for window in windows]
                continue
            kind, flags, stream, payload = await next_frame(reader)
            if kind == WINDOW_UPDATE:
                windows[stream] += int.from_bytes(payload, "big")
            elif kind == SETTINGS and not flags & ACK:
                windows[1] += initial_window(payload) - 65535
                writer.write(frame(SETTINGS, ACK, 0, b""))
            elif kind in (RST_STREAM, GOAWAY):
                raise ConnectionResetError("the request was refused")

    async def receive(self, reader: Reader) -> tuple[bytes, bool]:
        kind, flags, stream, payload = await next_frame(reader)
        return payload if stream else b"", kind in (RST_STREAM, GOAWAY) or stream == 1 and bool(flags & END_STREAM)

    def is_success(self, start: bytes) -> bool:
        """An error has only headers. A message has a prefix of five bytes, and begins with its field 1."""
        return re.search(rb"\x00[\x00-\x1f]...\x0a", start, re.S) is not None


async def open_session(reader: Reader, writer: Writer) -> None:
    writer.write(jute(struct.pack(">iqiq", 0, 0, 30_000, 0) + jute(bytes(16)) + b"\0"))
    await next_jute(reader)


@dataclass
class ZooKeeper:
    """A new session that sends each operation, with its number and body, and then closes."""

    operations: list[tuple[int, bytes]]
    port: str = "zookeeper"

    async def send(self, reader: Reader, writer: Writer, withheld: int = 0) -> None:
        await open_session(reader, writer)
        operations = self.operations if withheld else [*self.operations, (-11, b"")]
        data = b"".join(jute(struct.pack(">ii", xid, number) + body) for xid, (number, body) in enumerate(operations, 1))
        writer.write(data[: len(data) - withheld])

    async def receive(self, reader: Reader) -> tuple[bytes, bool]:
        piece = await reader.read(1 << 20)
        return piece, not piece

    def is_success(self, start: bytes) -> bool:
        return start[16:20] == bytes(4)


def znode(data: bytes, ephemeral: bool) -> bytes:
    """What follows the path in a creation."""
    return jute(data) + struct.pack(">ii", 1, 31) + jute(b"world") + jute(b"anyone") + struct.pack(">i", ephemeral)


def znodes(paths: list[bytes], data: bytes = b"", ephemeral: bool = False) -> ZooKeeper:
    """Creates nodes, a thousand to a transaction."""
    rest = znode(data, ephemeral)
    creations = [struct.pack(">i?i", 1, False, -1) + jute(path) + rest for path in paths]
    end = struct.pack(">i?i", -1, True, -1)
    return ZooKeeper([(14, b"".join(creations[at : at + 1000]) + end) for at in range(0, len(paths), 1000)])
