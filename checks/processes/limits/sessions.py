"""Well-behaved clients with the same operations on each protocol. A session has one connection, and one small request at a time."""

import asyncio
import json
import os
import struct
from abc import ABC, abstractmethod
from typing import Any, Self

from checks.support.harness import Failed, b64
from checks.processes.limits import wire
from checks.processes.limits.wire import decode, field, frame, jute

# How a request fails.
ERRORS = (Failed, OSError, asyncio.IncompleteReadError)


class Session(ABC):
    port = "client"

    def __init__(self, reader: wire.Reader, writer: wire.Writer) -> None:
        self.reader, self.writer, self.token = reader, writer, ""

    @classmethod
    async def open(cls, ports: dict[str, int], password: str = "", address: str | None = None) -> Self:
        session = cls(*await asyncio.open_connection("127.0.0.1", ports[cls.port], local_addr=(address, 0) if address else None))
        await session.start(password)
        return session

    async def close(self) -> None:
        self.writer.close()

    async def create(self, key: str) -> None:
        await self.put(key)

    @abstractmethod
    async def start(self, password: str) -> None:
        """Logs in as root if there is a password."""

    @abstractmethod
    async def put(self, key: str) -> None: ...

    @abstractmethod
    async def read(self, key: str) -> None: ...

    @abstractmethod
    async def watch(self, key: str) -> None: ...

    @abstractmethod
    async def changed(self, key: str) -> None:
        """Waits for the next change of the watched key."""

    @abstractmethod
    async def grant(self) -> None:
        """Obtains the lease that `renew` and `lock` use."""

    @abstractmethod
    async def renew(self) -> None: ...

    @abstractmethod
    async def lock(self, name: str) -> None: ...

    @abstractmethod
    async def unlock(self, name: str) -> None: ...


class GrpcSession(Session):
    async def start(self, password: str) -> None:
        self.stream = -1
        self.writer.write(wire.preface())
        if password:
            _, strings = decode(await self.call("etcdserverpb.Auth/Authenticate", field(1, b"root") + field(2, password.encode())))
            self.token = strings[2][0].decode()

    async def call(self, method: str, message: bytes) -> bytes:
        self.stream, self.buffer = self.stream + 2, bytearray()
        body = frame(wire.DATA, wire.END_STREAM, self.stream, b"\0" + jute(message))
        self.writer.write(wire.grpc_headers(self.stream, f"/{method}", self.token) + body)
        return await self.next_message()

    def on_frame(self, kind: int, stream: int, payload: bytes) -> None:
        """Sees every frame that arrives. Settings are acknowledged first, because the server applies them only then."""

    async def next_message(self) -> bytes:
        while len(self.buffer) < (end := 5 + int.from_bytes(self.buffer[1:5], "big")):
            kind, flags, stream, payload = await wire.next_frame(self.reader)
            if kind in (wire.SETTINGS, wire.PING) and not flags & wire.ACK:
                self.writer.write(frame(kind, wire.ACK, 0, payload if kind == wire.PING else b""))
            elif stream == self.stream and kind == wire.DATA:
                self.buffer += payload
            elif stream == self.stream and (kind == wire.RST_STREAM or flags & wire.END_STREAM):
                raise Failed("the call ended with an error status")
            self.on_frame(kind, stream, payload)
        message, self.buffer = bytes(self.buffer[5:end]), self.buffer[end:]
        return message

    async def put(self, key: str) -> None:
        await self.call("etcdserverpb.KV/Put", field(1, key.encode()) + field(2, b"value"))

    async def read(self, key: str) -> None:
        await self.call("etcdserverpb.KV/Range", field(1, key.encode()))

    async def watch(self, key: str, options: bytes = b"") -> None:
        await self.call("etcdserverpb.Watch/Watch", field(1, field(1, key.encode()) + options))

    async def next_events(self) -> int:
        """The number of events in the next response."""
        integers, strings = decode(await self.next_message())
        if integers[4]:
            raise Failed("the watch was canceled")
        return len(strings[11])

    async def changed(self, key: str) -> None:
        while not await self.next_events():
            pass

    async def grant(self) -> None:
        integers, _ = decode(await self.call("etcdserverpb.Lease/LeaseGrant", field(1, 3600)))
        self.lease = integers[2]

    async def renew(self) -> None:
        integers, _ = decode(await self.call("etcdserverpb.Lease/LeaseKeepAlive", field(1, self.lease)))
        if not integers[3]:
            raise Failed("the lease has expired")

    async def lock(self, name: str) -> None:
        _, strings = decode(await self.call("v3lockpb.Lock/Lock", field(1, name.encode()) + field(2, self.lease)))
        self.held = strings[2][0]

    async def unlock(self, name: str) -> None:
        await self.call("v3lockpb.Lock/Unlock", field(1, self.held))


class HttpSession(Session):
    async def send(self, method: str, path: str, body: object) -> None:
        """Sends a request, and reads the headers of its response."""
        header = f"Authorization: {self.token}" if self.token else "Connection: keep-alive"
        self.writer.write(wire.Http(self.port, method, path, body, header).data)
        status, *lines = (await self.reader.readuntil(b"\r\n\r\n")).decode().lower().strip().split("\r\n")
        self.headers = {name: value.strip() for name, _, value in (line.partition(":") for line in lines)}
        if status.split()[1] != "200":
            raise Failed(f"status {status.split()[1]}: {(await self.body()).decode().strip()}")

    async def next_chunk(self) -> bytes:
        chunk = await self.reader.readexactly(int(await self.reader.readuntil(b"\n"), 16))
        # Trailers may follow the last chunk.
        while await self.reader.readuntil(b"\n") != b"\r\n":
            pass
        return chunk

    async def body(self) -> bytes:
        if "content-length" in self.headers:
            return await self.reader.readexactly(int(self.headers["content-length"]))
        chunks = []
        while chunk := await self.next_chunk():
            chunks.append(chunk)
        return b"".join(chunks)

    async def request(self, method: str, path: str, body: object = b"") -> Any:
        await self.send(method, path, body)
        return json.loads(await self.body())


class JsonSession(HttpSession):
    async def call(self, path: str, **body: object) -> Any:
        return await self.request("POST", f"/v3/{path}", body)

    async def start(self, password: str) -> None:
        if password:
            self.token = (await self.call("auth/authenticate", name="root", password=password))["token"]

    async def put(self, key: str) -> None:
        await self.call("kv/put", key=b64(key), value=b64("value"))

    async def read(self, key: str) -> None:
        await self.call("kv/range", key=b64(key))

    async def watch(self, key: str, **options: object) -> None:
        await self.send("POST", "/v3/watch", {"create_request": {"key": b64(key), **options}})
        await self.next_events()

    async def next_events(self) -> int:
        """The number of events in the next response. Like OpenStack's etcd3gw, this takes each HTTP chunk for one response."""
        while (chunk := await self.next_chunk()).isspace():
            pass
        try:
            result = json.loads(chunk).get("result") if chunk else None
        except ValueError:
            raise Failed("an HTTP chunk is not one whole response") from None
        if not result or result.get("canceled"):
            raise Failed("the watch was canceled")
        return len(result.get("events", []))

    async def changed(self, key: str) -> None:
        while not await self.next_events():
            pass

    async def grant(self) -> None:
        self.lease = (await self.call("lease/grant", TTL=3600))["ID"]

    async def renew(self) -> None:
        response = await self.call("lease/keepalive", ID=self.lease)
        if "TTL" not in response.get("result", {}):
            raise Failed(f"the lease was not renewed: {response}")

    async def lock(self, name: str) -> None:
        self.held = (await self.call("lock/lock", name=b64(name), lease=self.lease))["key"]

    async def unlock(self, name: str) -> None:
        await self.call("lock/unlock", key=self.held)


class ConsulSession(HttpSession):
    port = "consul"

    async def start(self, password: str) -> None:
        self.token = password and f"Bearer root:{password}"

    async def get(self, key: str, index: int = 0) -> Any:
        (entry,) = await self.request("GET", f"/v1/kv/{key}?index={index}")
        self.index: int = entry["ModifyIndex"]
        return entry

    async def put(self, key: str) -> None:
        # Consul ignores a write that changes nothing.
        await self.request("PUT", f"/v1/kv/{key}", os.urandom(8))

    async def read(self, key: str) -> None:
        await self.get(key)

    async def watch(self, key: str) -> None:
        await self.get(key)

    async def changed(self, key: str) -> None:
        seen = self.index
        while self.index == seen:
            await self.get(key, seen)

    async def grant(self) -> None:
        self.lease = (await self.request("PUT", "/v1/session/create", {"TTL": "1h"}))["ID"]

    async def renew(self) -> None:
        await self.request("PUT", f"/v1/session/renew/{self.lease}")

    async def lock(self, name: str) -> None:
        while not await self.request("PUT", f"/v1/kv/{name}?acquire={self.lease}"):
            entry = await self.get(name)
            while entry.get("Session"):
                entry = await self.get(name, self.index)

    async def unlock(self, name: str) -> None:
        await self.request("PUT", f"/v1/kv/{name}?release={self.lease}")


class ZooKeeperSession(Session):
    port = "zookeeper"
    CREATE, DELETE, GET_DATA, SET_DATA, PING, CLOSE = 1, 2, 4, 5, 11, -11
    NO_NODE, NODE_EXISTS = -101, -110
    ANY_VERSION = struct.pack(">i", -1)

    async def start(self, password: str) -> None:
        self.xid = 0
        await wire.open_session(self.reader, self.writer)

    async def call(self, operation: int, key: str = "", rest: bytes = b"", tolerated: int = 0) -> bool:
        """Whether the operation has succeeded. No watch may be pending."""
        self.xid += 1
        xid, path = -2 if operation == self.PING else self.xid, jute(f"/{key}".encode()) if key else b""
        self.writer.write(jute(struct.pack(">ii", xid, operation) + path + rest))
        answered, _, error = struct.unpack_from(">iqi", await wire.next_jute(self.reader))
        if answered != xid or error not in (0, tolerated):
            raise Failed(f"request {xid} got reply {answered} with error {error}")
        return not error

    async def close(self) -> None:
        await self.call(self.CLOSE)
        await super().close()

    async def create(self, key: str) -> None:
        await self.call(self.CREATE, key, wire.znode(b"", ephemeral=False))

    async def put(self, key: str) -> None:
        await self.call(self.SET_DATA, key, jute(b"value") + self.ANY_VERSION)

    async def read(self, key: str) -> None:
        await self.call(self.GET_DATA, key, b"\0")

    async def watch(self, key: str) -> None:
        await self.call(self.GET_DATA, key, b"\1")

    async def changed(self, key: str) -> None:
        await wire.next_jute(self.reader)
        await self.watch(key)

    async def grant(self) -> None:
        """The session is the lease."""

    async def renew(self) -> None:
        await self.call(self.PING)

    async def lock(self, name: str) -> None:
        while not await self.call(self.CREATE, name, wire.znode(b"", ephemeral=True), self.NODE_EXISTS):
            if await self.call(self.GET_DATA, name, b"\1", self.NO_NODE):
                await wire.next_jute(self.reader)

    async def unlock(self, name: str) -> None:
        await self.call(self.DELETE, name, self.ANY_VERSION)


PROTOCOLS: dict[str, type[Session]] = {"gRPC": GrpcSession, "JSON": JsonSession, "Consul": ConsulSession, "ZooKeeper": ZooKeeperSession}
