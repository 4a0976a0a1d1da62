"""Runs one load against one server."""

import asyncio
import contextlib
import os
import threading
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

from checks.processes.limits.heavy import Behavior, Clients, cancel
from checks.processes.limits.light import Probe, light_client
from checks.processes.limits.loads import Load, Repeated, Scripted, data
from checks.processes.limits.requests import is_for_etcd
from checks.processes.limits.server import Server
from checks.processes.limits.sessions import ERRORS

# This only detects a hang.
HANG_SECONDS = 900
# etcd has no memory limit, and some loads would make it exhaust the machine. It is killed at this size.
ETCD_MAX_MIB = 4096
ETCD_MAX_SECONDS = 20


@dataclass
class Options:
    seconds: float
    nice: int
    is_memory_only: bool


@dataclass
class Result:
    peak_mib: int = 0
    probes: list[Probe] = field(default_factory=list)
    # Why the heavy clients were not served.
    failure: str = ""


def set_up(server: Server, load: Load, needs_data: bool) -> None:
    for requests in (data() if needs_data else (), load.setup()):
        served = filter(is_for_etcd, requests) if server.is_etcd else requests
        asyncio.run(asyncio.wait_for(Clients(server).call_all(served), HANG_SECONDS))
    if needs_data:
        # The flush of the data would raise the idle latencies.
        asyncio.run(Clients(server).settle())


async def repeat(clients: Clients, load: Repeated, is_memory_only: bool) -> None:
    """Returns when the expected response has arrived. The clients continue."""
    requests = [request for request in load.requests if is_for_etcd(request) or not clients.server.is_etcd]

    def start(count: int, behaviors: Sequence[Behavior]) -> None:
        for n in range(count):
            clients.spawn(clients.repeat(requests[n % len(requests)], behaviors[n // len(requests) % len(behaviors)], load.is_upload))
        for trigger in load.triggers:
            clients.spawn(Clients(clients.server).repeat(trigger, Behavior.PROMPT))

    if is_memory_only:
        # All requests are pending at once, whatever the machine's speed.
        start(load.clients, [Behavior.NOT_READING])
        await clients.settle()
        await cancel(clients.background)
        start(len(requests), [Behavior.PROMPT])
    else:
        start(load.clients, load.behaviors)
    while clients.largest < load.expected:
        await asyncio.sleep(0.05)


def measure(server: Server, load: Load, options: Options) -> Result:
    result, clients = Result(), Clients(server)
    served, stopped = threading.Event(), threading.Event()

    async def drive() -> None:
        try:
            if isinstance(load, Repeated):
                await repeat(clients, load, options.is_memory_only)
            else:
                await load.script(clients)
                # The server's work may outlast its response.
                await (clients.settle() if options.is_memory_only else asyncio.sleep(options.seconds))
        except ERRORS as error:
            result.failure = result.failure or f"a heavy client failed: {error}"
        finally:
            served.set()

    async def run_heavy() -> None:
        driver = asyncio.create_task(drive())
        await asyncio.to_thread(stopped.wait)
        await cancel([driver])
        await cancel(clients.background)

    def watch_memory() -> None:
        while not stopped.wait(0.1):
            result.peak_mib = max(result.peak_mib, server.peak_mib())
            if not server.only.running():
                result.failure = f"exited with code {server.only.process.returncode}"
                return served.set()
            if server.is_etcd and result.peak_mib > ETCD_MAX_MIB:
                result.failure = f"killed above {ETCD_MAX_MIB} MiB"
                server.only.kill()
                return served.set()

    password, may_write = ("", not load.fault) if isinstance(load, Scripted) else (load.password, True)
    light = contextlib.nullcontext(result.probes) if options.is_memory_only else light_client(server.ports, password, may_write)
    # Real clients have machines of their own, so the heavy ones get the CPU time that the server and the light client leave.
    with ThreadPoolExecutor(1, initializer=os.nice, initargs=(options.nice,)) as heavy, ThreadPoolExecutor(1) as monitor:
        try:
            with light as result.probes:
                threads = [heavy.submit(asyncio.run, run_heavy()), monitor.submit(watch_memory)]
                end, timeout = time.monotonic() + options.seconds, ETCD_MAX_SECONDS + options.seconds if server.is_etcd else HANG_SECONDS
                if not served.wait(timeout):
                    result.failure = f"not served in {timeout:.0f} s, with responses of up to {clients.largest} bytes"
                while time.monotonic() < end and server.only.running():
                    time.sleep(0.1)
        finally:
            stopped.set()
    for thread in threads:
        thread.result()
    if server.only.running():
        result.peak_mib = max(result.peak_mib, server.peak_mib())
        server.reset_peak()
    return result
