"""Loads in which one client's watchers or slow reads must harm no other client, and must not be cut off."""

import asyncio
from collections.abc import Iterable
from dataclasses import replace

from checks.support.harness import Failed, b64
from checks.processes.limits import wire
from checks.processes.limits.heavy import Behavior, Clients
from checks.processes.limits.requests import VALUE, etcd, gateway
from checks.processes.limits.scripts import OLD, expect, open_session, receive_events
from checks.processes.limits.sessions import GrpcSession, JsonSession
from checks.processes.limits.wire import ZooKeeper, decode, field, frame, jute

QUOTA = 48 << 20
# Keys that differ only after a long prefix.
DEEP_KEY = b"old/" + b"p" * 500 + b"%08d"
ALL_OLD = field(1, b"old/") + field(2, b"old0")
CREATED, CANCELED = 3, 4


class WatchStream(GrpcSession):
    """One Watch call with many requests. It sends them as flow control allows, while it reads responses."""

    async def start(self, password: str) -> None:
        await super().start(password)
        self.stream, self.buffer, self.unsent, self.credit = 1, bytearray(), bytearray(), 65535
        self.writer.write(wire.grpc_headers(self.stream, "/etcdserverpb.Watch/Watch"))

    def ask(self, requests: Iterable[bytes]) -> None:
        self.unsent += b"".join(b"\0" + jute(request) for request in requests)
        while size := min(self.credit, 16384, len(self.unsent)):
            self.writer.write(frame(wire.DATA, 0, self.stream, bytes(self.unsent[:size])))
            del self.unsent[:size]
            self.credit -= size

    def on_frame(self, kind: int, stream: int, payload: bytes) -> None:
        if kind == wire.WINDOW_UPDATE and stream == self.stream:
            self.credit += int.from_bytes(payload, "big")
        elif kind == wire.SETTINGS:
            self.credit += wire.initial_window(payload) - 65535
        self.ask([])

    async def answers(self, flag: int, count: int) -> None:
        while count:
            count -= decode(await self.next_message())[0][flag]

    async def add(self, watchers: list[bytes]) -> None:
        self.ask(field(1, watcher) for watcher in watchers)
        await self.answers(CREATED, len(watchers))


async def write_beside_slow_readers(clients: Clients) -> None:
    """The data stays below half of the quota, so no write fails, whatever the readers' views keep."""
    watch = etcd("Watch/Watch", field(1, ALL_OLD + field(6, 1)))
    for request in (watch, etcd("KV/Txn", field(2, field(1, ALL_OLD)) * 8), etcd("Maintenance/Snapshot")):
        clients.spawn(clients.repeat(replace(request, window=65535), Behavior.NOT_READING))
    await asyncio.sleep(0.5)
    operator = await open_session(JsonSession, clients)
    await operator.call("kv/deleterange", **OLD)
    for n in range(2 * QUOTA // 250_000):
        written = await operator.call("kv/put", key=b64(f"new/{n % 40}"), value=b64(VALUE[:250_000]))
        if n % 8 == 0:
            await operator.call("kv/compaction", revision=written["header"]["revision"], physical=True)


async def cancel_beside_progress_request(count: int, clients: Clients) -> None:
    stream = await open_session(WatchStream, clients)
    await stream.add([field(1, b"idle/%d" % n) + field(7, n + 1) for n in range(count)])
    # The request cannot be answered before this revision.
    await stream.add([field(1, b"later") + field(3, 1 << 40)])
    stream.ask([field(3, b""), *(field(2, field(1, n + 1)) for n in range(count))])
    await stream.answers(CANCELED, count)


async def delete_under_overlapping_ranges(count: int, clients: Clients) -> None:
    stream = await open_session(WatchStream, clients)
    await stream.add([field(1, b"old%d" % -n) + field(2, b"old0") for n in range(1, count + 1)])
    await clients.call(gateway("kv/deleterange", **OLD))
    if not await stream.next_events():
        raise Failed("the first response has no events")


async def delete_watched_deep_keys(count: int, clients: Clients) -> None:
    stream, watched = await open_session(WatchStream, clients), range(0, count, 50)
    await stream.add([field(1, DEEP_KEY % n) for n in watched])
    await clients.call(gateway("kv/deleterange", **OLD))
    await receive_events(stream, len(watched))


async def resume_watchers(count: int, clients: Clients) -> None:
    """One watcher has missed all events, and each of the others one. The client sends their requests without reading."""
    stream = await open_session(WatchStream, clients)
    stream.ask(field(1, keys + field(3, 1)) for keys in [ALL_OLD, *(field(1, b"old/%08d" % n) for n in range(count))])
    await asyncio.sleep(1)
    await receive_events(stream, 2 * count)


async def create_one_by_one(count: int, clients: Clients) -> None:
    """As etcd's Go client does."""
    stream = await open_session(WatchStream, clients)
    for n in range(count):
        await stream.add([field(1, b"idle/%d" % n)])


async def pause_streams_of_one_connection(clients: Clients) -> None:
    """The paused lists need more memory than there is. The member ends some, and keeps their connection."""
    async with clients.connect(etcd("KV/Range")) as (reader, writer):
        writer.write(wire.preface(65535))
        for stream in range(1, 25, 2):
            writer.write(wire.grpc_headers(stream, "/etcdserverpb.KV/Range") + frame(wire.DATA, wire.END_STREAM, stream, b"\0" + jute(ALL_OLD)))
        kind, resets = wire.DATA, 0
        while kind != wire.PING:
            kind, _, _, payload = await wire.next_frame(reader)
            if kind == wire.RST_STREAM and (resets := resets + 1) == 1:
                expect("was the reason for the reset,", int.from_bytes(payload, "big"), wire.REFUSED_STREAM)
                writer.write(frame(wire.PING, 0, 0, bytes(8)))


async def list_children_beside_slow_list(count: int, clients: Clients) -> None:
    clients.spawn(clients.repeat(gateway("kv/range", **OLD), Behavior.SLOW))
    await asyncio.sleep(2)
    async with asyncio.timeout(20):
        await clients.call(ZooKeeper([(8, jute(b"/list") + b"\0")]), count)
