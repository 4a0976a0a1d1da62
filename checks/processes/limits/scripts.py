"""The loads that have several steps. Each fails if the server refuses its work or does only a part of it."""

import asyncio
import contextlib
import hashlib
from typing import TypeVar

from checks.support.harness import Failed, b64
from checks.processes.limits.heavy import ADDRESS, Behavior, Clients
from checks.processes.limits.requests import LEASE, VALUE, etcd, gateway
from checks.processes.limits.sessions import ConsulSession, GrpcSession, JsonSession, Session
from checks.processes.limits.wire import Request, field, znodes

S = TypeVar("S", bound=Session)
# Long keys reach the limit in less time than short ones.
LONG_KEY, LONG_KEYS = b"old/%08d" + b"k" * 988, 150_000
OLD = {"key": b64("old/"), "range_end": b64("old0")}


async def open_session(kind: type[S], clients: Clients) -> S:
    return await kind.open(clients.server.ports, address=ADDRESS)


def expect(what: str, found: int, expected: int) -> None:
    if found != expected:
        raise Failed(f"{found} {what} instead of {expected}")


async def receive_events(watcher: GrpcSession | JsonSession, count: int, is_atomic: bool = False) -> None:
    received = await watcher.next_events()
    while received < count and not is_atomic:
        received += await watcher.next_events()
    expect("events", received, count)


async def wait_together(count: int, request: Request, trigger: Request, expected: int, clients: Clients) -> None:
    """No client leaves before all have their response, so their number does not depend on the machine's speed."""
    readers = []
    async with contextlib.AsyncExitStack() as connections:
        for _ in range(count):
            reader, writer = await connections.enter_async_context(clients.connect(request))
            await request.send(reader, writer)
            readers.append(reader)
        await clients.call(trigger)
        responses = [await clients.receive(request, reader, expected) for reader in readers]
    expect("clients were served", sum(received >= expected for _, received in responses), count)


async def watch_delete(count: int, clients: Clients) -> None:
    """Prompt watchers get a large revision with its previous values, whole or in fragments, while others read it slowly or not at all."""
    options = field(2, b"old0") + field(6, 1)
    prompt: list[tuple[GrpcSession | JsonSession, bool]] = []
    for fragment in (False, True):
        binary, text = await open_session(GrpcSession, clients), await open_session(JsonSession, clients)
        await binary.watch("old/", options + field(8, fragment))
        await text.watch("old/", range_end=OLD["range_end"], prev_kv=True, fragment=fragment)
        prompt += [(binary, not fragment), (text, not fragment)]
        for behavior in (Behavior.SLOW, Behavior.NOT_READING):
            clients.spawn(clients.repeat(etcd("Watch/Watch", field(1, field(1, b"old/") + options + field(8, fragment))), behavior))
            clients.spawn(clients.repeat(gateway("watch", create_request={**OLD, "prev_kv": True, "fragment": fragment}), behavior))
    await asyncio.sleep(0.5)
    await clients.call(gateway("kv/deleterange", **OLD))
    await asyncio.gather(*(receive_events(watcher, count, is_atomic) for watcher, is_atomic in prompt))


async def delete_and_compact(clients: Clients) -> None:
    """A watcher of other keys is not canceled."""
    operator, watcher = await open_session(JsonSession, clients), await open_session(GrpcSession, clients)
    await watcher.watch("other")
    for end in (60_000, 120_000, 180_000):
        await operator.call("kv/deleterange", key=OLD["key"], range_end=b64(b"old/%08d" % end))
        written = await operator.call("kv/put", key=b64("x"))
        await operator.call("kv/compaction", revision=written["header"]["revision"])
        await operator.put("other")
        await watcher.changed("other")


async def catch_up(count: int, clients: Clients) -> None:
    async def watch() -> None:
        watcher = await open_session(JsonSession, clients)
        await watcher.watch("old/", range_end=OLD["range_end"], start_revision=1)
        await receive_events(watcher, count)

    await asyncio.gather(*(watch() for _ in range(100)))


async def end_zookeeper_session(count: int, clients: Clients) -> None:
    workers = [b"/e/worker-%08d" % n for n in range(count)]
    await clients.call(znodes([b"/e"]))
    await clients.call(znodes(workers, b"x" * 20, ephemeral=True), sum(map(len, workers)))


async def end_consul_session(count: int, clients: Clients) -> None:
    """Releasing a lock rewrites its key, with the value. A session may hold any number of values up to 1 KiB."""
    session, value = await open_session(ConsulSession, clients), b64(VALUE[:1000])
    await session.grant()
    for at in range(0, count, 125):
        locks = [{"KV": {"Verb": "lock", "Key": f"held/{n:08}", "Value": value, "Session": session.lease}} for n in range(at, at + 125)]
        await session.request("PUT", "/v1/txn", locks)
    await session.request("PUT", f"/v1/session/destroy/{session.lease}")
    if (await session.get(f"held/{count - 1:08}")).get("Session"):
        raise Failed("a lock has outlasted its session")


async def delete_ranges(clients: Clients) -> None:
    """One transaction, so that no flush comes between its deletes. The last range has most of the keys."""
    bounds = [b64(b"old/%08d" % n) for n in (*range(0, 200 * 150, 150), LONG_KEYS)]
    deletes = [{"request_delete_range": {"key": key, "range_end": end}} for key, end in zip(bounds, bounds[1:])]
    result = await (await open_session(JsonSession, clients)).call("kv/txn", success=deletes)
    expect("keys were deleted", sum(int(it["response_delete_range"].get("deleted", 0)) for it in result["responses"]), LONG_KEYS)


async def resume_writes(operator: JsonSession, attempts: int) -> None:
    for _ in range(attempts):
        with contextlib.suppress(Failed):
            for alarm in (await operator.call("maintenance/alarm")).get("alarms", []):
                await operator.call("maintenance/alarm", action="DEACTIVATE", **alarm)
        # A member that still lacks space raises the alarm again meanwhile.
        await asyncio.sleep(2)
        with contextlib.suppress(Failed):
            return await operator.put("x")
    await operator.put("x")


async def delete_on_full_disk(clients: Clients) -> None:
    operator = await open_session(JsonSession, clients)
    await clients.settle()
    clients.server.disk.fill()
    expect("keys were deleted", int((await operator.call("kv/deleterange", **OLD))["deleted"]), LONG_KEYS)
    await asyncio.sleep(2)
    await clients.settle()
    clients.server.disk.free()
    await resume_writes(operator, 30)


async def small_deletes_on_full_disk(count: int, clients: Clients) -> None:
    """The member serves all deletes and a read although it can write none of them to its store, and recovers."""
    operator = await open_session(JsonSession, clients)
    await clients.settle()
    clients.server.disk.fill()
    for at in range(0, count, 5):
        response = await operator.call("kv/deleterange", key=b64(b"old/%08d" % at), range_end=b64(b"old/%08d" % (at + 5)))
        expect("keys were deleted", int(response["deleted"]), 5)
    await asyncio.sleep(3)
    await operator.read("x")
    clients.server.disk.free()
    await resume_writes(operator, 30)


async def list_lease(clients: Clients) -> None:
    requests: list[Request] = [etcd("Lease/LeaseTimeToLive", field(1, LEASE) + field(2, 1)), gateway("lease/timetolive", ID=LEASE, keys=True)]
    await asyncio.gather(*(clients.call(request, LONG_KEYS * len(LONG_KEY % 0)) for request in requests))


async def recover_quota(clients: Clients) -> None:
    """Fills the quota with long keys, and takes the steps that the error names."""
    operator = await open_session(JsonSession, clients)
    try:
        for at in range(0, 100_000, 125):
            names = ("old/" + hashlib.shake_128(b"%d" % n).hexdigest(498) for n in range(at, at + 125))
            await operator.call("kv/txn", success=[{"request_put": {"key": b64(name), "value": b64("1")}} for name in names])
        raise Failed("the quota was not enforced")
    except Failed as error:
        if "database space exceeded" not in str(error):
            raise
    deleted = await operator.call("kv/deleterange", **OLD)
    await operator.call("kv/compaction", revision=deleted["header"]["revision"], physical=True)
    await operator.call("maintenance/defragment")
    await resume_writes(operator, 5)
