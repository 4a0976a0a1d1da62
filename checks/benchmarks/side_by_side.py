"""What the ZooKeeper and Consul benchmarks share: running a load generator, measuring the servers and printing a table of ratios."""

import argparse
import ctypes
import json
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Self

from checks.support.harness import Failed
from checks.protocols.consul.api import Client
from checks.support.harness.servers import Servers

# Members are idle when they use less than this many cores for two intervals.
IDLE_CORES, IDLE_INTERVAL, IDLE_LIMIT = 0.1, 0.25, 120
MIB = 1 << 20


def argument_parser(description: str | None, parts: Sequence[str]) -> argparse.ArgumentParser:
    """A parser with the arguments that both benchmarks take."""

    def part_list(text: str) -> list[str]:
        selected = text.split(",")
        if unknown := [part for part in selected if part not in parts]:
            raise argparse.ArgumentTypeError(f"unknown part {unknown[0]!r}; the parts are {', '.join(parts)}")
        return selected

    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, metavar="QUORATE_BINARY", help="a release build")
    parser.add_argument("--only", type=part_list, default=list(parts), metavar="PART,...", help="the parts to run (default: all)")
    return parser


def prepare(generator: Path) -> None:
    """Checks the data directory, and builds the load generator from the directory of the same name beside this file."""
    # Unwinding stops the servers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    data = tempfile.gettempdir()
    if subprocess.check_output(["stat", "--file-system", "--format=%T", data], text=True).strip() in ("tmpfs", "ramfs"):
        raise RuntimeError(f"{data} is in memory, where fsync is free; set TMPDIR to a directory on a disk")
    generator.parent.mkdir(parents=True, exist_ok=True)
    subprocess.run(["go", "build", "-buildvcs=false", "-o", str(generator)], cwd=Path(__file__).parent / generator.name, check=True)


def number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def with_range(values: Sequence[float]) -> str:
    if not values:
        return "–"
    median = number(statistics.median(values))
    return median if len(values) == 1 else f"{median} ({number(min(values))}–{number(max(values))})"


@dataclass
class Results:
    """Samples by measurement and column. Those at the same position are from the same round."""

    columns: tuple[str, str]
    samples: dict[str, dict[str, list[float]]] = field(default_factory=dict)
    goals: dict[str, str] = field(default_factory=dict)

    def add(self, measurement: str, column: str, value: float, goal: str = "") -> None:
        print(f"{column}: {measurement}: {number(value)}", file=sys.stderr)
        self.samples.setdefault(measurement, {}).setdefault(column, []).append(value)
        self.goals[measurement] = goal

    def print(self) -> None:
        if not self.samples:
            return
        print(f"\n| measurement | {' | '.join(self.columns)} | ratio | goal |\n|{' --- |' * 5}")
        for measurement, samples in self.samples.items():
            left, right = (samples.get(column, []) for column in self.columns)
            ratios = [ours / theirs for ours, theirs in zip(left, right) if theirs]
            goal = self.goals[measurement]
            if goal and ratios:
                ratio, (relation, bound) = statistics.median(ratios), goal.split()
                goal += ", met" if (ratio <= float(bound) if relation == "≤" else ratio >= float(bound)) else ", MISSED"
            print(f"| {measurement} | {with_range(left)} | {with_range(right)} | {with_range(ratios)} | {goal} |")


class Load:
    """A run of the load generator. Leaving the `with` block waits for it and checks its exit status."""

    def __init__(self, generator: Path, workload: str, addresses: Sequence[str], **options: object) -> None:
        flags = [f"-{name}={value}" for name, value in {"servers": ",".join(addresses), **options}.items()]
        self.process = subprocess.Popen([str(generator), *flags, workload], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        assert self.process.stdin and self.process.stdout
        self.input, self.output = self.process.stdin, self.process.stdout

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error: object, *_: object) -> None:
        if error:
            self.process.kill()
        self.input.close()
        status = self.process.wait()
        self.output.close()
        if status and not error:
            raise RuntimeError("the load generator failed")

    def read(self) -> dict[str, float]:
        if not (line := self.output.readline()):
            raise RuntimeError("the load generator failed")
        return json.loads(line)

    def ask(self) -> dict[str, float]:
        self.input.write(b"\n")
        return self.read()


def request(address: str, method: str, target: str, body: object = None, timeout: float = 300) -> Any:
    with Client(address.removeprefix("http://"), timeout) as client:
        response = client.request(method, target, body)
    if response.status != 200:
        raise Failed(f"{method} {target}: status {response.status}: {response.text[:300]}")
    return response.json() if response.body else None


def pids(cluster: Servers) -> list[int]:
    return [process.pid for process in cluster.processes.values()]


def cpu_seconds(cluster: Servers) -> float:
    return cpu_seconds_of(pids(cluster))


def cpu_seconds_of(processes: Sequence[int]) -> float:
    """From the processes' CPU clocks, which include threads that have exited and are not rounded to ticks as /proc/PID/stat is."""
    total, clock = 0.0, ctypes.c_int()
    for pid in processes:
        if error := ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
            raise OSError(error, os.strerror(error))
        total += time.clock_gettime(clock.value)
    return total


def wait_until_idle(cluster: Servers) -> float:
    """Returns the cores that the idle members use."""
    recent: list[float] = []
    deadline = time.monotonic() + IDLE_LIMIT
    while len(recent) < 2 or max(recent) >= IDLE_CORES:
        if time.monotonic() > deadline:
            raise RuntimeError(f"{cluster.name} still uses {max(recent):.2f} cores {IDLE_LIMIT} s after the load")
        before, begun = cpu_seconds(cluster), time.monotonic()
        time.sleep(IDLE_INTERVAL)
        recent = [*recent[-1:], (cpu_seconds(cluster) - before) / (time.monotonic() - begun)]
    return min(recent)


def memory_mib(pid: int, name: str) -> float:
    status = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    return int(status[name].split()[0]) * 1024 / MIB


@dataclass(frozen=True)
class Cost:
    cpu_us: float
    per_second: float


def measure(cluster: Servers, load: Load) -> Cost:
    """As in the comparison with etcd, work that the members finish after the load counts, less what they use when idle."""
    load.read()
    idle = wait_until_idle(cluster)
    before = cpu_seconds(cluster)
    result = load.ask()
    ended = time.monotonic()
    wait_until_idle(cluster)
    spent = cpu_seconds(cluster) - before - idle * (time.monotonic() - ended)
    return Cost(spent * 1e6 / result["requests"], result["requests"] / result["seconds"])
