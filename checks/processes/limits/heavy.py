"""The heavy clients: how they connect, and how they treat a response."""

import asyncio
import contextlib
import math
import socket
import time
from collections import deque
from collections.abc import AsyncIterator, Coroutine, Iterable
from enum import Enum, auto

from checks.support.harness import Failed
from checks.processes.limits.server import Server
from checks.processes.limits.wire import Reader, Request, Writer

# The light client has 127.0.0.1.
ADDRESS = "127.0.0.2"
SLOW_BYTES_PER_SECOND = 200_000


class Behavior(Enum):
    PROMPT = auto()
    # Reads nothing, and disconnects after a second.
    STALLING = auto()
    # Disconnects right after its request.
    VANISHING = auto()
    SLOW = auto()
    # Reads nothing, and stays connected.
    NOT_READING = auto()


async def cancel(tasks: list[asyncio.Task[None]]) -> None:
    """Raises the exception of any task that has failed."""
    for task in tasks:
        task.cancel()
    for outcome in await asyncio.gather(*tasks, return_exceptions=True):
        if isinstance(outcome, Exception):
            raise outcome


class Clients:
    def __init__(self, server: Server) -> None:
        self.server = server
        # The most bytes that a client has received for one request.
        self.largest = 0
        # These run until the light client has finished, so that it cannot outwait them.
        self.background: list[asyncio.Task[None]] = []

    def spawn(self, client: Coroutine[None, None, None]) -> None:
        self.background.append(asyncio.create_task(client))

    @contextlib.asynccontextmanager
    async def connect(self, request: Request, is_slow: bool = False) -> AsyncIterator[tuple[Reader, Writer]]:
        connection = socket.socket(proto=socket.IPPROTO_TCP)
        connection.setblocking(False)
        connection.bind((ADDRESS, 0))
        if is_slow:
            # With the large segments of loopback, the kernel would buffer megabytes of each response for the server.
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32 << 10)
        await asyncio.get_running_loop().sock_connect(connection, ("127.0.0.1", self.server.ports[request.port]))
        reader, writer = await asyncio.open_connection(sock=connection)
        try:
            yield reader, writer
        finally:
            writer.transport.abort()

    async def receive(self, request: Request, reader: Reader, enough: float = math.inf, is_slow: bool = False) -> tuple[bytes, int]:
        """The first bytes of the response, and how many were received."""
        start, received, has_ended = b"", 0, False
        while not has_ended and received < enough:
            piece, has_ended = await request.receive(reader)
            start += piece[: 500 - len(start)]
            received += len(piece)
            self.largest = max(self.largest, received)
            if is_slow:
                await asyncio.sleep(len(piece) / SLOW_BYTES_PER_SECOND)
        return start, received

    async def call(self, request: Request, expected: int = 0) -> None:
        """The request must succeed, with a response of at least `expected` bytes."""
        async with self.connect(request) as (reader, writer):
            await request.send(reader, writer)
            start, received = await self.receive(request, reader)
        if not request.is_success(start) or received < expected:
            raise Failed(f"an unexpected response of {received} bytes: {start!r}")

    async def call_all(self, requests: Iterable[Request]) -> None:
        for request in requests:
            await self.call(request)

    async def repeat(self, request: Request, behavior: Behavior, is_upload: bool = False) -> None:
        pauses = {Behavior.STALLING: 1, Behavior.VANISHING: 0.02, Behavior.NOT_READING: math.inf}
        while True:
            # The server may refuse a request by closing its connection.
            with contextlib.suppress(ConnectionError, asyncio.IncompleteReadError):
                async with self.connect(request, behavior in (Behavior.SLOW, Behavior.NOT_READING)) as (reader, writer):
                    await request.send(reader, writer, int(is_upload and behavior in (Behavior.STALLING, Behavior.NOT_READING)))
                    if behavior in pauses:
                        await asyncio.sleep(pauses[behavior])
                    else:
                        await self.receive(request, reader, is_slow=behavior is Behavior.SLOW)
            await asyncio.sleep(0.5)

    async def settle(self) -> None:
        """Waits until the server has done what it can. Periodic work never ends, so this gives up after some seconds."""
        samples, deadline = deque([True] * 25, 25), time.monotonic() + 8
        while sum(samples) > 5 and time.monotonic() < deadline:
            await asyncio.sleep(0.02)
            samples.append(self.server.is_busy())
