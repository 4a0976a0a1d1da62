"""Checks that --memory-limit holds on every port, and measures how much one client's load delays another's small requests.

One member gets most loads in turn. A third of a load's clients read promptly, a third stall for a second, and a third vanish after their
request; all repeat this, at least until the expected response has arrived. Meanwhile `quorate bench` sends small puts and reads. The check
fails if the member's peak resident memory exceeds the limit, or if a small request fails, as it does after five seconds. A load in
checks/known-failures.txt must fail as listed. Latencies are only reported. Use a release build on an idle Linux machine.
"""

import argparse
import asyncio
import contextlib
import json
import math
import os
import resource
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

from checks.support.harness import Cluster, free_port
from checks.processes.limits.known import judge, known_failures
from checks.processes.limits.loads import Load, all_loads, data
from checks.processes.limits.wire import Reader, Request, Writer

PROMPT, STALLING, VANISHING = range(3)
# This only detects a hang.
PATIENCE_SECONDS = 900


class Member(Cluster):
    """A cluster of one, with every port."""

    grace_seconds = 0

    def __init__(self, binary: str, limit_mib: int) -> None:
        self.ports = {name: free_port() for name in ("metrics", "consul", "zookeeper")}
        urls = [f"--listen-{name}-urls={'tcp' if name == 'zookeeper' else 'http'}://127.0.0.1:{port}" for name, port in self.ports.items()]
        flags = [*urls, f"--memory-limit={limit_mib}MiB", "--bcrypt-cost=4"]
        super().__init__("limits", [binary, "serve"], flags=flags, size=1)
        for name, url in (("client", self.places[0].client_url), ("peer", self.places[0].peer_url)):
            self.ports[name] = int(url.rpartition(":")[2])
        self.binary, self.endpoint = binary, f"--endpoints={self.endpoints[0]}"

    def wait_until_ready(self) -> None:
        put = [self.binary, "put", "x", "1", self.endpoint]
        self.members[0].wait_until("the first write", lambda: subprocess.run(put, capture_output=True).returncode == 0)

    def take_peak_mib(self) -> int:
        """The peak resident memory since the last call."""
        process = Path(f"/proc/{self.members[0].process.pid}")
        peak = int((process / "status").read_text().split("VmHWM:")[1].split()[0]) >> 10
        (process / "clear_refs").write_text("5")
        return peak

    def probe(self, kind: str, seconds: int) -> "subprocess.Popen[bytes]":
        flags = ["--rate=200", f"--duration={seconds}s", "--key-space=100", "--connections=1", "--user=root:secret", "--dial-timeout=10s"]
        command = [self.binary, "bench", kind, self.endpoint, "-o", "json", *flags]
        return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE)


def collect(probes: "Iterable[subprocess.Popen[bytes]]", errors: Counter[str]) -> float:
    """Waits for the probes, counts their errors, and returns their highest p99 latency."""
    latency = 0.0
    for probe in probes:
        output, complaint = probe.communicate()
        if output:
            report = json.loads(output)
            errors.update(report["errors"])
            latency = max(latency, report["latency_ms"]["p99"] if report["total"] else math.inf)
        else:
            errors[f"a probe could not start: {' '.join(complaint.decode().split())}"] += 1
    return latency


class Clients:
    def __init__(self, member: Member) -> None:
        self.member, self.largest, self.is_stopped = member, 0, False

    async def connect(self, request: Request) -> tuple[Reader, Writer]:
        # The probes come from 127.0.0.1.
        return await asyncio.open_connection("127.0.0.1", self.member.ports[request.port], local_addr=("127.0.0.2", 0))

    async def receive(self, request: Request, reader: Reader, enough: float = math.inf) -> None:
        received, has_ended = 0, False
        while not has_ended and received < enough:
            piece, has_ended = await request.receive(reader)
            received += len(piece)
            self.largest = max(self.largest, received)

    async def call(self, request: Request, behavior: int = PROMPT, is_upload: bool = False) -> None:
        reader, writer = await self.connect(request)
        try:
            await request.send(reader, writer, int(is_upload and behavior == STALLING))
            if behavior == PROMPT:
                await self.receive(request, reader)
            await asyncio.sleep({PROMPT: 0, STALLING: 1, VANISHING: 0.02}[behavior])
        finally:
            writer.transport.abort()

    async def send_all(self, requests: Iterable[Request]) -> None:
        for request in requests:
            await asyncio.wait_for(self.call(request), PATIENCE_SECONDS)

    async def repeat(self, request: Request, behavior: int, is_upload: bool) -> None:
        while True:
            # The member may refuse a request by closing its connection.
            with contextlib.suppress(ConnectionError, asyncio.IncompleteReadError):
                await self.call(request, behavior, is_upload)
            await asyncio.sleep(0.5)

    async def wait_together(self, load: Load, trigger: Request) -> None:
        """No client leaves before all have their response, so their number does not depend on the machine's speed."""
        (request,), readers = load.requests, []
        with contextlib.ExitStack() as connections:
            for _ in range(load.clients):
                reader, writer = await self.connect(request)
                connections.enter_context(contextlib.closing(writer))
                await request.send(reader, writer)
                readers.append(reader)
            await Clients(self.member).call(trigger)
            for reader in readers:
                await self.receive(request, reader, load.expected)

    async def run(self, load: Load, seconds: int) -> None:
        if load.is_single:
            sent = self.wait_together(load, load.trigger) if load.trigger else self.send_all(load.requests)
            await asyncio.wait_for(sent, PATIENCE_SECONDS)
            return await asyncio.sleep(seconds)  # The member's work may outlast its response.
        routes = len(load.requests)
        clients = [self.repeat(load.requests[n % routes], n // routes % 3, load.is_upload) for n in range(load.clients)]
        if load.trigger:
            clients.append(Clients(self.member).repeat(load.trigger, PROMPT, False))
        running = asyncio.gather(*clients)
        while not (self.is_stopped or running.done()):
            await asyncio.sleep(0.05)
        running.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await running


def measure(member: Member, load: Load, arguments: argparse.Namespace) -> bool:
    asyncio.run(Clients(member).send_all(load.setup))
    clients, rounds, deadline = Clients(member), [], time.monotonic() + PATIENCE_SECONDS
    # Real clients have machines of their own, so these get the CPU time that the member and the probes leave.
    with ThreadPoolExecutor(1, initializer=os.nice, initargs=(arguments.nice,)) as thread:
        ended = thread.submit(asyncio.run, clients.run(load, arguments.seconds))
        try:
            # An interrupted probe would not count its pending requests, so probes of a fixed duration overlap.
            while time.monotonic() < deadline:
                rounds.append([member.probe(kind, arguments.seconds) for kind in ("put", "range")])
                time.sleep(0.8 * arguments.seconds)
                has_response = not load.is_single and clients.largest >= load.expected
                if has_response or ended.done() or member.members[0].process.poll() is not None:
                    break
            time.sleep(0.2 * arguments.seconds)
        finally:
            clients.is_stopped = True
    errors: Counter[str] = Counter()
    put_ms, read_ms = (collect(probes, errors) for probes in zip(*rounds))
    ended.result()
    peak = member.take_peak_mib()
    faults = {
        "over the limit": peak > arguments.limit_mib,
        # Listing the fault above does not permit any peak.
        f"a peak of {peak} MiB": peak > 2 * arguments.limit_mib,
        **{f"small requests failed: {error} ({count})": True for error, count in errors.items()},
        f"the largest response had {clients.largest} bytes": clients.largest < load.expected,
    }
    print(f"{load.name:38}{peak:9}{put_ms:12.1f}{read_ms:13.1f}", flush=True)
    return judge(load.name, [fault for fault, is_found in faults.items() if is_found])


def main() -> None:
    parser = argparse.ArgumentParser(prog="python3 -m checks.processes.limits", description=__doc__)
    parser.add_argument("quorate")
    parser.add_argument("--limit-mib", type=int, default=256)
    parser.add_argument("--seconds", type=int, default=5, help="the minimum duration of each load")
    parser.add_argument("--nice", type=int, default=19, help="the niceness of the heavy clients; use 0 on a busy machine")
    parser.add_argument("--only", nargs="+", default=[""], help="parts of the names of the loads to run")
    arguments = parser.parse_args()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    loads = list(all_loads())
    if unknown := known_failures().keys() - {load.name for load in loads}:
        sys.exit(f"these known failures name no load: {sorted(unknown)}")
    loads = [load for load in loads if any(part in load.name for part in arguments.only)]
    if not loads:
        parser.error("--only matches no load")
    batches = [[replace(load, setup=[*data(), *load.setup])] for load in loads if load.is_isolated]
    batches += [[load] for load in loads if load.is_single]
    if shared := [load for load in loads if not (load.is_single or load.is_isolated)]:
        batches.insert(0, [Load("none", [], 0, 0, setup=list(data())), *shared])
    print(f"{'Load':38}{'peak MiB':>9}{'put p99 ms':>12}{'read p99 ms':>13}")
    results: list[bool] = []
    for batch in batches:
        with Member(arguments.quorate, arguments.limit_mib) as member:
            results += [measure(member, load, arguments) for load in batch]
    listed = sum(load.name in known_failures() for load in loads)
    print(f"{len(results)} loads, {listed} listed as known failures, {results.count(False)} unexpected results")
    sys.exit(not all(results))


if __name__ == "__main__":
    main()
