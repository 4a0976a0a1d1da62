"""The light client: one probe for each operation on each protocol. It has its own process, so it never waits for the heavy clients' GIL."""

import asyncio
import contextlib
import gc
import multiprocessing
import os
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from multiprocessing.connection import Connection

from checks.processes.limits.sessions import ERRORS, PROTOCOLS, Session

INTERVAL_SECONDS = 0.05
TIMEOUT_SECONDS = 5
Open = Callable[[], Awaitable[Session]]
# An operation prepares itself until its first `yield`. Each further step is timed.
Steps = AsyncIterator[None]


async def connect(open: Open, session: Session, key: str) -> Steps:
    while True:
        yield
        newcomer = await open()
        await newcomer.read(key)
        await newcomer.close()


async def put(open: Open, session: Session, key: str) -> Steps:
    while True:
        yield
        await session.put(key)


async def read(open: Open, session: Session, key: str) -> Steps:
    while True:
        yield
        await session.read(key)


async def watch(open: Open, session: Session, key: str) -> Steps:
    """From a put until another connection has its event."""
    watcher = await open()
    await watcher.watch(key)
    while True:
        changed = asyncio.create_task(watcher.changed(key))
        yield
        await asyncio.gather(session.put(key), changed)


async def lock(open: Open, holder: Session, key: str) -> Steps:
    """From a release until the waiting client has the lock."""
    waiter, name = await open(), f"{key}-held"
    await holder.grant()
    await waiter.grant()
    await holder.lock(name)
    while True:
        acquired = asyncio.create_task(waiter.lock(name))
        yield
        await asyncio.gather(holder.unlock(name), acquired)
        holder, waiter = waiter, holder


async def renew(open: Open, session: Session, key: str) -> Steps:
    await session.grant()
    while True:
        yield
        await session.renew()


OPERATIONS: dict[str, Callable[[Open, Session, str], Steps]] = {it.__name__: it for it in (connect, put, read, watch, lock, renew)}
WITHOUT_WRITES = ("read", "renew")


@dataclass
class Probe:
    protocol: str
    operation: str
    milliseconds: list[float] = field(default_factory=list)
    # A probe ends at its first error.
    error: str = ""

    @contextlib.asynccontextmanager
    async def attempt(self) -> AsyncIterator[None]:
        try:
            async with asyncio.timeout(TIMEOUT_SECONDS):
                yield
        except ERRORS as error:
            self.error = "no answer in time" if isinstance(error, TimeoutError) else str(error) or repr(error)

    async def run(self, open: Open, prepared: asyncio.Barrier, stopped: asyncio.Event) -> None:
        async with self.attempt():
            session, key = await open(), f"light-{os.urandom(6).hex()}"
            await session.create(key)
            steps = OPERATIONS[self.operation](open, session, key)
            await anext(steps)
        await prepared.wait()
        while not (self.error or stopped.is_set()):
            await asyncio.sleep(random.uniform(0.5, 1.5) * INTERVAL_SECONDS)
            began = time.monotonic()
            async with self.attempt():
                await anext(steps)
            took = time.monotonic() - began
            # This corrects for coordinated omission: the steps that were due meanwhile would have waited too.
            self.milliseconds += [1000 * (took - n * INTERVAL_SECONDS) for n in range(max(1, int(took / INTERVAL_SECONDS)))]


async def run_probes(probes: list[Probe], ports: dict[str, int], password: str, parent: Connection) -> None:
    prepared, stopped = asyncio.Barrier(len(probes) + 1), asyncio.Event()
    async with asyncio.TaskGroup() as group:
        for probe in probes:
            group.create_task(probe.run(partial(PROTOCOLS[probe.protocol].open, ports, password), prepared, stopped))
        await prepared.wait()
        parent.send(None)
        await asyncio.to_thread(parent.recv)
        stopped.set()
    parent.send(probes)


@contextlib.contextmanager
def light_client(ports: dict[str, int], password: str, may_write: bool) -> Iterator[list[Probe]]:
    """Runs during a `with` block, after which the list has the results."""
    protocols = [name for name, session in PROTOCOLS.items() if session.port in ports]
    probes = [Probe(protocol, operation) for protocol in protocols for operation in OPERATIONS if may_write or operation in WITHOUT_WRITES]
    child, parent = multiprocessing.Pipe()

    def main() -> None:
        child.close()
        # A collection of the parent's objects would count as latency.
        gc.freeze()
        asyncio.run(run_probes(probes, ports, password, parent))

    process = multiprocessing.get_context("fork").Process(target=main)
    process.start()
    parent.close()
    try:
        child.recv()
        yield probes
        child.send(None)
        probes[:] = child.recv()
    finally:
        process.kill()
        process.join()
