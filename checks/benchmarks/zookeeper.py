"""Quorate and a real ZooKeeper side by side: three members each, on loopback, with fsync. Needs Go, a JDK and Maven.

parts:
  cpu       CPU time of all three members per setData, create and getData, at saturation and at a fixed rate
  pipeline  setData per second of one session with 1,000 requests outstanding
  failover  the longest gap between the writes of a follower's client when the leader gets SIGKILL
  memory    resident memory per member with a million nodes
  listing   Quorate only: getChildren of a lock directory, when new and after a million create/delete cycles

Values have 100 bytes. The tables go to standard output as Markdown, progress to standard error. A failed request fails the run; a
missed goal does not. The members keep their data in TMPDIR, which must not be a tmpfs.
"""

import argparse
import contextlib
import os
import re
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from checks.benchmarks.side_by_side import (
    MIB,
    Load,
    Results,
    argument_parser,
    cpu_seconds,
    measure,
    memory_mib,
    number,
    pids,
    prepare,
    wait_until_idle,
)
from checks.support.harness.servers import Servers
from checks.protocols.zookeeper.servers import CACHE, Quorate, ZooKeeper

GENERATOR = CACHE / "zookeeper-load"
PARTS = ("cpu", "pipeline", "failover", "memory", "listing")
OPERATIONS = {"set": "setData", "create": "create", "get": "getData"}
MEMBERS = 3
DEPTH = 1000
# The default of ZooKeeper's start script, and about twice what a million nodes need. All other JVM options are the defaults.
HEAP = "-Xmx1000m"
# By default, our cache grows with the data up to a share of the machine's memory. Memory is also measured with this limit.
MEMORY_LIMIT = "--memory-limit=256MiB"
# The warm-up ends when two more passes have lowered the CPU time per operation by less than this.
STABLE = 0.05


@dataclass(frozen=True)
class Sizes:
    rounds: int = 3
    seconds: float = 3
    sessions: int = 192
    rate: int = 1000
    warm_up_passes: int = 10
    loaded_nodes: int = 10_000
    kills: int = 5
    memory_nodes: int = 1_000_000
    cycles: int = 1_000_000
    listings: int = 500


QUICK = Sizes(
    rounds=1, seconds=0.3, sessions=12, rate=100, warm_up_passes=1, loaded_nodes=200, kills=2, memory_nodes=3000, cycles=2000, listings=20
)


def live_heap_mib(pid: int) -> float:
    """The histogram of live objects begins with a full collection, whichever collector the JVM has chosen."""
    histogram = subprocess.run(["jcmd", str(pid), "GC.class_histogram"], check=True, capture_output=True, text=True).stdout
    if not (total := re.search(r"^Total\s+\d+\s+(\d+)", histogram, re.MULTILINE)):
        raise RuntimeError(f"jcmd printed no total:\n{histogram[-500:]}")
    return int(total[1]) / MIB


def followers(cluster: Servers, leader: int) -> list[str]:
    return [address for i, address in enumerate(cluster.addresses) if i != leader]


class Benchmark:
    def __init__(self, binary: Path, systems: Sequence[str], sizes: Sizes, rounds: int) -> None:
        self.binary, self.systems, self.sizes, self.rounds = binary, systems, sizes, rounds
        self.comparison, self.churn = Results(("quorate", "zookeeper")), Results(("after", "new"))
        self.notes: list[str] = []

    @contextlib.contextmanager
    def cluster(self, system: str, nodes: int = 0, flags: Sequence[str] = ()) -> Iterator[Servers]:
        with Quorate(self.binary, MEMBERS, flags) if system == "quorate" else ZooKeeper(MEMBERS, jvm_options=[HEAP]) as cluster:
            try:
                if nodes:
                    with Load(GENERATOR, "fill", cluster.addresses, nodes=nodes) as load:
                        load.read()
                yield cluster
            except RuntimeError:
                for i in range(MEMBERS):
                    print(f"{system} member {i}:\n{cluster.log_tail(i)}", file=sys.stderr)
                raise

    def run(self, parts: Sequence[str]) -> None:
        if {"cpu", "pipeline", "failover"} & set(parts):
            with contextlib.ExitStack() as stack:
                clusters = [stack.enter_context(self.cluster(system, self.sizes.loaded_nodes)) for system in self.systems]
                for cluster in clusters:
                    self.warm_up(cluster)
                for cluster in turns(clusters, self.rounds):
                    if "cpu" in parts:
                        self.cpu(cluster)
                    if "pipeline" in parts:
                        self.pipeline(cluster)
                # Last, because a restarted JVM is no longer warm.
                if "failover" in parts:
                    for cluster in turns(clusters, self.sizes.kills):
                        self.failover(cluster)
        if "memory" in parts:
            for system in self.systems:
                self.memory(system)
        if "listing" in parts and "quorate" in self.systems:
            self.listing()

    def load(self, workload: str, addresses: Sequence[str], **options: object) -> Load:
        return Load(GENERATOR, workload, addresses, nodes=self.sizes.loaded_nodes, duration=f"{self.sizes.seconds}s", **options)

    def warm_up(self, cluster: Servers) -> None:
        """Repeats the saturating loads until the JIT compiler no longer makes them cheaper. Quorate needs only one pass."""
        begun, costs = time.monotonic(), []
        for _ in range(self.sizes.warm_up_passes):
            each = []
            for workload in OPERATIONS:
                with self.load(workload, cluster.addresses, sessions=self.sizes.sessions) as load:
                    load.read()
                    before = cpu_seconds(cluster)
                    requests = load.ask()["requests"]
                    each.append((cpu_seconds(cluster) - before) * 1e6 / requests)
            print(f"{cluster.name}: warm-up, µs per {', '.join(OPERATIONS.values())}: {', '.join(map(number, each))}", file=sys.stderr)
            costs.append(statistics.geometric_mean(each))
            if cluster.name == "quorate" or (len(costs) > 2 and min(costs[-2:]) > (1 - STABLE) * min(costs[:-2])):
                outcome = "was warmed up for"
                break
        else:
            outcome = "was NOT YET STABLE, which favours Quorate, after a warm-up of"
        wait_until_idle(cluster)
        if cluster.name == "zookeeper":
            seconds, passes = time.monotonic() - begun, ", ".join(map(number, costs))
            self.notes.append(f"ZooKeeper {outcome} {seconds:.0f} s. Geometric mean of its CPU per operation in each pass: {passes} µs.")

    def cpu(self, cluster: Servers) -> None:
        for rate in (0, self.sizes.rate):
            for workload, operation in OPERATIONS.items():
                with self.load(workload, cluster.addresses, sessions=self.sizes.sessions, rate=rate) as load:
                    cost = measure(cluster, load)
                case = f"{operation} at {f'{rate:,}/s' if rate else 'saturation'}"
                self.comparison.add(f"{case}: CPU per operation, µs", cluster.name, cost.cpu_us, "≤ 0.7")
                self.comparison.add(f"{case}: operations/s", cluster.name, cost.per_second)

    def pipeline(self, cluster: Servers) -> None:
        leader = cluster.leader()
        for role, address in (("the leader", cluster.addresses[leader]), ("a follower", followers(cluster, leader)[0])):
            with self.load("set", [address], depth=DEPTH) as load:
                load.read()
                result = load.ask()
            self.comparison.add(f"pipelined setData on {role}: operations/s", cluster.name, result["requests"] / result["seconds"], "≥ 1")
            wait_until_idle(cluster)

    def failover(self, cluster: Servers) -> None:
        leader = cluster.leader()
        with Load(GENERATOR, "failover", followers(cluster, leader)) as load:
            load.ask()
            cluster.kill(leader)
            load.input.close()
            result = load.read()
        self.comparison.add("write gap after kill -9, ms", cluster.name, result["gap_ms"], "≤ 0.2")
        self.comparison.add("connection losses per kill", cluster.name, result["connection_losses"])
        cluster.start(leader)
        wait_until_idle(cluster)

    def memory(self, system: str) -> None:
        with self.cluster(system, self.sizes.memory_nodes) as cluster:
            wait_until_idle(cluster)
            resident, peak = ([memory_mib(pid, name) for pid in pids(cluster)] for name in ("VmRSS", "VmHWM"))
            # Quorate has no collector, so its whole RSS stands against the least that ZooKeeper's heap could be.
            live = [live_heap_mib(pid) for pid in pids(cluster)] if system == "zookeeper" else resident
        case = f"{self.sizes.memory_nodes:,} nodes"
        self.comparison.add(f"{case}: mean RSS per member, MiB", system, statistics.mean(resident), "≤ 0.3")
        self.comparison.add(f"{case}: highest peak RSS of a member, MiB", system, max(peak))
        self.comparison.add(f"{case}: our RSS and ZooKeeper's live heap after a full GC, MiB", system, statistics.mean(live))
        if system == "quorate":
            with self.cluster(system, self.sizes.memory_nodes, [MEMORY_LIMIT]) as cluster:
                wait_until_idle(cluster)
                limited = [memory_mib(pid, "VmRSS") for pid in pids(cluster)]
        else:
            limited = resident
        self.comparison.add(f"{case}: mean RSS per member, ours with {MEMORY_LIMIT}, MiB", system, statistics.mean(limited), "≤ 0.3")
        self.notes.append(f"RSS of the {system} members, filled with multis of 100 creates: {', '.join(map(number, resident))} MiB.")

    def listing(self) -> None:
        with self.cluster("quorate") as cluster:
            addresses = followers(cluster, cluster.leader())
            with Load(GENERATOR, "listing", addresses, cycles=self.sizes.cycles, listings=self.sizes.listings) as load:
                result = load.read()
        for listing, figure, goal in (("median", "after_us", "≤ 2"), ("first", "first_us", "")):
            measurement = f"listing 5 waiters: {listing} after {self.sizes.cycles:,} cycles and median when new, µs"
            self.churn.add(measurement, "after", result[figure], goal)
            self.churn.add(measurement, "new", result["new_us"], goal)


def turns(clusters: Sequence[Servers], rounds: int) -> Iterator[Servers]:
    """No system always runs first, so a slow change of the machine affects both alike."""
    for turn in range(rounds):
        yield from reversed(clusters) if turn % 2 else clusters


def arguments() -> argparse.Namespace:
    parser = argument_parser(__doc__, PARTS)
    parser.add_argument("--rounds", type=int, metavar="N", help=f"rounds of cpu and pipeline (default: {Sizes.rounds})")
    parser.add_argument("--system", choices=("quorate", "zookeeper"), help="measure only this system")
    parser.add_argument("--quick", action="store_true", help="shrink all counts, to test the benchmark itself")
    args = parser.parse_args()
    if args.rounds is not None and args.rounds < 1:
        parser.error("--rounds must be at least 1")
    if args.system == "zookeeper" and args.only == ["listing"]:
        parser.error("listing measures only Quorate")
    if args.system != "zookeeper" and not (args.binary.is_file() and os.access(args.binary, os.X_OK)):
        parser.error(f"{args.binary} is not an executable file")
    return args


def main() -> None:
    args = arguments()
    prepare(GENERATOR)

    sizes = QUICK if args.quick else Sizes()
    benchmark = Benchmark(args.binary, [args.system] if args.system else ["quorate", "zookeeper"], sizes, args.rounds or sizes.rounds)
    print(f"The members and the load generator share {len(os.sched_getaffinity(0))} cores; the load average was {os.getloadavg()[0]:.1f}.")
    print(f"ZooKeeper runs with {HEAP}. CPU is measured with {sizes.sessions} sessions on all members, each with one request outstanding.")
    print("Figures are medians with their range. A ratio is the median of the rounds' ratios.", flush=True)
    if args.quick:
        print("With --quick, the figures mean nothing.", flush=True)
    try:
        benchmark.run(args.only)
    finally:
        benchmark.comparison.print()
        benchmark.churn.print()
        print("", *(f"- {note}" for note in benchmark.notes), sep="\n")


if __name__ == "__main__":
    try:
        main()
    except (RuntimeError, OSError, subprocess.CalledProcessError) as failure:
        sys.exit(f"error: {failure}")
