"""ZooKeeper's client protocol on a plain socket, independent of both servers' code. It also encodes requests that no client library sends.

A record's layout is a string with one letter for each field: `i` int, `l` long, `b` boolean, `s` string, `d` data, `T` stat, and lists
of strings (`S`), ACL entries (`A`) and identities (`I`). None stands for null.
"""

import socket
import ssl
import struct
from collections import deque
from collections.abc import Sequence
from enum import IntEnum
from typing import Any, NamedTuple

TIMEOUT = 60
MAX_FRAME = 0xFFFFF


class Op(IntEnum):
    CLOSE = -11
    ERROR = -1
    CREATE = 1
    DELETE = 2
    EXISTS = 3
    GET_DATA = 4
    SET_DATA = 5
    GET_ACL = 6
    SET_ACL = 7
    GET_CHILDREN = 8
    SYNC = 9
    PING = 11
    GET_CHILDREN2 = 12
    CHECK = 13
    MULTI = 14
    CREATE2 = 15
    RECONFIG = 16
    CHECK_WATCHES = 17
    REMOVE_WATCHES = 18
    CREATE_CONTAINER = 19
    DELETE_CONTAINER = 20
    CREATE_TTL = 21
    MULTI_READ = 22
    AUTH = 100
    SET_WATCHES = 101
    SASL = 102
    GET_EPHEMERALS = 103
    GET_ALL_CHILDREN_NUMBER = 104
    SET_WATCHES2 = 105
    ADD_WATCH = 106
    WHO_AM_I = 107

    def __repr__(self) -> str:
        return self.name


# The layouts of each operation's request and reply.
LAYOUTS: dict[int, tuple[str, str]] = {
    Op.CLOSE: ("", ""),
    Op.ERROR: ("", "i"),
    Op.CREATE: ("sdAi", "s"),
    Op.DELETE: ("si", ""),
    Op.EXISTS: ("sb", "T"),
    Op.GET_DATA: ("sb", "dT"),
    Op.SET_DATA: ("sdi", "T"),
    Op.GET_ACL: ("s", "AT"),
    Op.SET_ACL: ("sAi", "T"),
    Op.GET_CHILDREN: ("sb", "S"),
    Op.SYNC: ("s", "s"),
    Op.PING: ("", ""),
    Op.GET_CHILDREN2: ("sb", "ST"),
    Op.CHECK: ("si", ""),
    Op.CREATE2: ("sdAi", "sT"),
    Op.RECONFIG: ("sssl", "dT"),
    Op.CHECK_WATCHES: ("si", ""),
    Op.REMOVE_WATCHES: ("si", ""),
    Op.CREATE_CONTAINER: ("sdAi", "sT"),
    Op.DELETE_CONTAINER: ("s", ""),
    Op.CREATE_TTL: ("sdAil", "sT"),
    Op.AUTH: ("isd", ""),
    Op.SET_WATCHES: ("lSSS", ""),
    Op.SASL: ("d", "d"),
    Op.GET_EPHEMERALS: ("s", "S"),
    Op.GET_ALL_CHILDREN_NUMBER: ("s", "i"),
    Op.SET_WATCHES2: ("lSSSSS", ""),
    Op.ADD_WATCH: ("si", "i"),
    Op.WHO_AM_I: ("", "I"),
}
CREATES = (Op.CREATE, Op.CREATE2, Op.CREATE_CONTAINER, Op.CREATE_TTL)
MULTIS = (Op.MULTI, Op.MULTI_READ)
FIXED_XIDS: dict[int, int] = {Op.PING: -2, Op.AUTH: -4, Op.SET_WATCHES: -8, Op.SET_WATCHES2: -8}
NUMBERS = {"i": struct.Struct(">i"), "l": struct.Struct(">q"), "b": struct.Struct(">?")}
LISTS = {"S": "s", "A": "iss", "I": "ss"}
STAT = struct.Struct(">qqqqiiiqiiq")

# An opcode followed by its fields. The fields of a multi are requests. A single field of type bytearray is sent as the body, unchanged.
Request = tuple[Any, ...]


class Stat(NamedTuple):
    czxid: Any
    mzxid: Any
    ctime: Any
    mtime: Any
    version: int
    cversion: int
    aversion: int
    owner: Any
    length: int
    children: int
    pzxid: Any


class Reply(NamedTuple):
    op: int
    zxid: Any
    error: int
    # The fields. For a multi: the opcode, error and fields of each result.
    body: list[Any]


class Notification(NamedTuple):
    zxid: Any
    type: int
    state: int
    path: str


class Handshake(NamedTuple):
    protocol: int
    timeout: int
    session: Any
    password: Any
    # The read-only flag, if the server sent one.
    rest: bytes


class ProtocolError(Exception):
    """The server sent something that no client could accept."""


def encode(layout: str, values: Sequence[Any]) -> bytes:
    parts = []
    for kind, value in zip(layout, values, strict=True):
        if kind in NUMBERS:
            parts.append(NUMBERS[kind].pack(value))
        elif value is None:
            parts.append(b"\xff\xff\xff\xff")
        elif kind in LISTS:
            parts += [NUMBERS["i"].pack(len(value)), *(encode(LISTS[kind], [item] if kind == "S" else item) for item in value)]
        else:
            data = value.encode(errors="surrogateescape") if kind == "s" else value
            parts += [NUMBERS["i"].pack(len(data)), data]
    return b"".join(parts)


def encode_body(request: Request) -> bytes:
    op, *fields = request
    if fields and isinstance(fields[0], bytearray):
        return bytes(fields[0])
    if op in MULTIS:
        return b"".join(encode("ibi", [part[0], False, -1]) + encode_body(part) for part in fields) + encode("ibi", [-1, True, -1])
    return encode(LAYOUTS[op][0], fields)


class Reader:
    def __init__(self, frame: bytes) -> None:
        self.frame, self.offset = frame, 0

    def take(self, count: int) -> bytes:
        if not 0 <= count <= len(self.frame) - self.offset:
            raise ProtocolError(f"truncated frame: {self.frame[:200].hex()}")
        self.offset += count
        return self.frame[self.offset - count : self.offset]

    def field(self, kind: str) -> Any:
        if kind in NUMBERS:
            return NUMBERS[kind].unpack(self.take(NUMBERS[kind].size))[0]
        if kind == "T":
            return Stat(*STAT.unpack(self.take(STAT.size)))
        if (count := self.field("i")) == -1:
            return None
        if kind in LISTS:
            return [self.field("s") if kind == "S" else tuple(self.record(LISTS[kind])) for _ in range(count)]
        return self.take(count).decode(errors="surrogateescape") if kind == "s" else self.take(count)

    def record(self, layout: str) -> list[Any]:
        return [self.field(kind) for kind in layout]

    def body(self, op: int) -> list[Any]:
        if op not in MULTIS:
            if op not in LAYOUTS:
                raise ProtocolError(f"a result for the unknown opcode {op}")
            return self.record(LAYOUTS[op][1])
        results = []
        while not (header := self.record("ibi"))[1]:
            results.append((header[0], header[2], self.body(header[0])))
        if header != [-1, True, -1]:
            raise ProtocolError(f"a multi ends with {header}")
        return results

    def rest(self) -> bytes:
        return self.take(len(self.frame) - self.offset)


class Connection:
    """Checks that replies arrive in the order of their requests, and that they have no surplus bytes."""

    def __init__(self, address: str, timeout: float = TIMEOUT, tls: ssl.SSLContext | None = None) -> None:
        host, _, port = address.rpartition(":")
        self.socket = socket.create_connection((host, int(port)), timeout)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname=host)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")
        self.xid = 0
        self.pending: deque[tuple[int, int]] = deque()

    def close(self) -> None:
        self.input.close()
        self.socket.close()

    def write(self, data: bytes) -> None:
        try:
            self.socket.sendall(data)
        except ConnectionError:
            # The next read reports the closed connection, after anything that the server sent before.
            pass

    def read_frame(self) -> Reader | None:
        """None if the server has closed the connection."""
        try:
            prefix = self.input.read(4)
            return Reader(self.input.read(Reader(prefix).field("i"))) if prefix else None
        except ConnectionError:
            return None

    def handshake(self, timeout: int, session: int, password: bytes | None, zxid: int, read_only: bytes) -> Handshake | None:
        """`read_only` is the last byte, which old clients omit."""
        self.write(encode("d", [encode("ilild", [0, zxid, timeout, session, password]) + read_only]))
        if (reader := self.read_frame()) is None:
            return None
        return Handshake._make([*reader.record("iild"), reader.rest()])

    def send(self, requests: Sequence[Request]) -> None:
        frames = []
        for request in requests:
            self.xid += 1
            xid = FIXED_XIDS.get(request[0], self.xid)
            self.pending.append((xid, request[0]))
            frames.append(encode("d", [encode("ii", [xid, request[0]]) + encode_body(request)]))
        self.write(b"".join(frames))

    def receive(self) -> Reply | Notification | None:
        if (reader := self.read_frame()) is None:
            return None
        xid, zxid, error = reader.record("ili")
        message: Reply | Notification
        if xid == -1 and error == 0:
            message = Notification(zxid, *reader.record("iis"))
        elif self.pending and self.pending[0][0] == xid:
            op = self.pending.popleft()[1]
            # A failed SASL exchange is the only error with a body.
            message = Reply(op, zxid, error, reader.body(op) if error == 0 or op == Op.SASL else [])
        else:
            raise ProtocolError(f"a reply with xid {xid} and error {error}, while waiting for {list(self.pending)[:3]}")
        if rest := reader.rest():
            raise ProtocolError(f"surplus bytes after {message}: {rest[:100].hex()}")
        return message
