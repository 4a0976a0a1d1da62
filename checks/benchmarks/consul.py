"""Three Quorate members and three Consul servers, one cluster after the other, on loopback, with fsync. Needs Go and micromamba.

parts:
  write, read              CPU time of all three servers per write and per consistent read, at saturation
  paced-write, paced-read  the same at a fixed rate
  keys, missing, prefixes  blocking queries, each on its own existing key, missing key or prefix: which of them return, their
                           resident memory, and the CPU time of unrelated writes while they are blocked
  health                   instances with 10-second HTTP checks, and a blocking query per service: CPU time, memory and log entries
                           while all pass, then the time from a failing response to the woken query

The table goes to standard output as Markdown, progress and process IDs to standard error. The run fails if a request fails, if a
query misses the change of its key, or if one of Quorate's returns without such a change; a missed CPU goal does not fail it. The
servers keep their data in TMPDIR, which must not be a tmpfs.
"""

import argparse
import contextlib
import json
import os
import resource
import subprocess
import sys
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from checks.benchmarks.side_by_side import Cost, Load, Results, argument_parser, cpu_seconds, measure, memory_mib, pids, prepare, request, wait_until_idle
from checks.protocols.consul.servers import CACHE, Consul, Quorate, Servers

GENERATOR = CACHE / "consul-load"
MEMBERS = 3
CONNECTIONS = 64
RATE = 500
KEYS = 10_000
CHANGES = 100
# The workload and its rate; 0 is unlimited.
STEADY = {"write": ("write", 0), "read": ("read", 0), "paced-write": ("write", RATE), "paced-read": ("read", RATE)}
OPERATIONS = {"write": "write", "read": "consistent read"}
BLOCKED = {"keys": "existing keys", "missing": "missing keys", "prefixes": "prefixes"}
PARTS = (*STEADY, *BLOCKED, "health")
INSTANCES_PER_SERVICE = 10
CHECK_SECONDS = 10


class ConsulWithServices(Consul):
    def command(self, i: int) -> list[str]:
        (services := self.directory / f"services{i}").mkdir(exist_ok=True)
        return [*super().command(i), f"-config-dir={services}"]


def register(cluster: Servers, services: int, ports: dict[str, float]) -> None:
    """Spreads the instances over three nodes. Consul reads them from files, because each call to an agent visits all of its checks."""

    def instance(number: int) -> dict[str, object]:
        host, port = list(ports.items())[number % MEMBERS]
        check = {"http": f"http://{host}:{port}/{number}", "interval": f"{CHECK_SECONDS}s", "status": "passing"}
        return {"id": f"i{number}", "name": f"s{number % services}", "address": host, "port": port, "check": check}

    def through_api(number: int) -> None:
        request(cluster.addresses[number % MEMBERS], "PUT", "/v1/agent/service/register", instance(number))

    def through_file(i: int) -> None:
        (cluster.directory / f"services{i}" / "all.json").write_text(json.dumps({"services": list(map(instance, numbers[i::MEMBERS]))}))
        request(cluster.addresses[i], "PUT", "/v1/agent/reload")

    numbers = range(services * INSTANCES_PER_SERVICE)
    with ThreadPoolExecutor(16) as pool:
        list(pool.map(through_api, numbers) if cluster.name == "quorate" else pool.map(through_file, range(MEMBERS)))


def last_log_index(cluster: Servers) -> int:
    if cluster.name == "quorate":
        return max(int(request(address, "POST", "/v3/maintenance/status", {})["raftIndex"]) for address in cluster.other_addresses)
    return max(int(request(address, "GET", "/v1/agent/self")["Stats"]["raft"]["last_log_index"]) for address in cluster.addresses)


def resident_kib(cluster: Servers) -> float:
    wait_until_idle(cluster)
    return 1024 * sum(memory_mib(pid, "VmRSS") for pid in pids(cluster))


class Benchmark:
    def __init__(self, binary: Path, seconds: float, rounds: int, services: int) -> None:
        self.binary, self.seconds, self.rounds, self.services = binary, seconds, rounds, services
        self.results = Results(("quorate", "consul"))
        self.failures: list[str] = []

    def run(self, system: str, parts: Sequence[str]) -> None:
        if steady := [part for part in parts if part in STEADY]:
            with self.cluster(system) as cluster:
                for part in steady * self.rounds:
                    self.steady(cluster, *STEADY[part])
        for part in parts:
            if part in BLOCKED:
                # New processes, because memory that an earlier part has freed would hide the growth.
                with self.cluster(system) as cluster:
                    self.blocked(cluster, part)
        if "health" in parts:
            with self.cluster(system, fill=False) as cluster:
                self.health(cluster)

    @contextlib.contextmanager
    def cluster(self, system: str, fill: bool = True) -> Iterator[Servers]:
        # By default, Consul accepts only a few hundred connections from one address.
        limits = {"limits": {"http_max_conns_per_client": 2 * KEYS}}
        flags = ["--consul-check-networks=127.0.0.0/8"]
        with Quorate(self.binary, MEMBERS, flags) if system == "quorate" else ConsulWithServices(MEMBERS, limits) as cluster:
            try:
                print(f"{system}: processes {pids(cluster)}, leader {cluster.processes[cluster.leader()].pid}", file=sys.stderr)
                if fill:
                    with self.load(cluster, "fill") as load:
                        load.read()
                yield cluster
            except RuntimeError:
                for i in range(MEMBERS):
                    print(f"{system} member {i}:\n{cluster.log_tail(i)}", file=sys.stderr)
                raise

    def load(self, cluster: Servers, workload: str, **options: object) -> Load:
        return Load(GENERATOR, workload, cluster.addresses, keys=KEYS, connections=CONNECTIONS, **options)

    def cost(self, cluster: Servers, workload: str, rate: int) -> Cost:
        with self.load(cluster, workload, rate=rate, duration=f"{self.seconds:f}s") as load:
            return measure(cluster, load)

    def steady(self, cluster: Servers, workload: str, rate: int) -> None:
        cost = self.cost(cluster, workload, rate)
        case = f"{OPERATIONS[workload]} at {f'{rate}/s' if rate else 'saturation'}"
        self.results.add(f"{case}: CPU per operation, µs", cluster.name, cost.cpu_us, "≤ 0.5")
        self.results.add(f"{case}: operations/s", cluster.name, cost.per_second)

    def blocked(self, cluster: Servers, workload: str) -> None:
        with self.load(cluster, workload, changes=CHANGES) as queries:
            queries.read()
            before = resident_kib(cluster)
            queries.ask()
            growth = resident_kib(cluster) - before
            unrelated = self.cost(cluster, "write", RATE)
            queries.ask()
            # Queries that the last writes have woken needlessly may still be on their way.
            wait_until_idle(cluster)
            returned = queries.ask()
        case = f"{KEYS:,} queries on {BLOCKED[workload]}"
        self.results.add(f"{case}: returned for their own key, of {CHANGES}", cluster.name, returned["own"])
        self.results.add(f"{case}: returned for other keys", cluster.name, returned["others"])
        self.results.add(f"{case}: RSS per query, KiB", cluster.name, growth / KEYS)
        self.results.add(f"{case}: CPU per unrelated write at {RATE}/s, µs", cluster.name, unrelated.cpu_us)
        # Consul's API allows early returns, so they are a failure only for Quorate.
        if returned["own"] != CHANGES or (returned["others"] and cluster.name == "quorate"):
            self.failures.append(f"{cluster.name}, {case}: {returned['own']} returned for their own key, {returned['others']} for others")

    def health(self, cluster: Servers) -> None:
        changes, instances = min(CHANGES, self.services), self.services * INSTANCES_PER_SERVICE
        options = {"services": self.services, "instances": INSTANCES_PER_SERVICE, "changes": changes}
        with Load(GENERATOR, "health", cluster.addresses, duration=f"{self.rounds * CHECK_SECONDS}s", **options) as load:
            register(cluster, self.services, load.read())
            load.ask()
            index, cpu = last_log_index(cluster), cpu_seconds(cluster)
            passing = load.ask()
            cpu, entries = cpu_seconds(cluster) - cpu, last_log_index(cluster) - index
            memory = sum(memory_mib(pid, "VmRSS") for pid in pids(cluster))
            delays = load.ask()
        case, rate = f"{instances:,} checks, {self.services:,} queries", passing["probes"] / passing["seconds"]
        self.results.add(f"{case}: CPU of all servers, cores", cluster.name, cpu / passing["seconds"], "≤ 0.5")
        self.results.add(f"{case}: RSS of all servers, MiB", cluster.name, memory)
        self.results.add(f"{case}: probes received/s", cluster.name, rate)
        self.results.add(f"{case}: log entries in {self.rounds * CHECK_SECONDS} s while all pass", cluster.name, entries)
        for name in ("median", "max"):
            self.results.add(f"{case}: failing response to woken query, {name} of {changes}, ms", cluster.name, delays[name])
        # Skipped probes would look like saved CPU time.
        if rate < 0.9 * instances / CHECK_SECONDS:
            self.failures.append(f"{cluster.name}, {case}: only {rate:.0f} probes/s")


def arguments() -> argparse.Namespace:
    parser = argument_parser(__doc__, PARTS)
    parser.add_argument("--seconds", type=float, default=1.5, metavar="S", help="length of each load (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="rounds of writes, reads and checks (default: %(default)s)")
    parser.add_argument("--services", type=int, default=1000, metavar="N", help="health: services of 10 instances (default: %(default)s)")
    parser.add_argument("--without-consul", action="store_true", help="measure only Quorate")
    args = parser.parse_args()
    if not 0.1 <= args.seconds <= 300:
        parser.error("--seconds must be between 0.1 and 300")
    if min(args.rounds, args.services) < 1:
        parser.error("--rounds and --services must be at least 1")
    if not (args.binary.is_file() and os.access(args.binary, os.X_OK)):
        parser.error(f"{args.binary} is not an executable file")
    return args


def raise_file_limit() -> None:
    """Consul 1.7 inherits the soft limit and does not raise it."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard < (needed := KEYS + 1000):
        raise RuntimeError(f"the hard limit on open files is {hard}, but the blocking queries need {needed}")
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def main() -> None:
    args = arguments()
    if set(args.only) - STEADY.keys():
        raise_file_limit()
    prepare(GENERATOR)
    benchmark = Benchmark(args.binary, args.seconds, args.rounds, args.services)
    print(f"The servers and the load generator share {len(os.sched_getaffinity(0))} cores; the load average was {os.getloadavg()[0]:.1f}.")
    if args.only != ["health"]:
        print(f"Loads last {args.seconds:g} s and use {CONNECTIONS} connections to all servers, each with one request outstanding.")
        print("Figures are medians with their range. A ratio is the median of the rounds' ratios.", flush=True)
    try:
        for system in ["quorate"] if args.without_consul else ["quorate", "consul"]:
            benchmark.run(system, args.only)
    finally:
        benchmark.results.print()
    if benchmark.failures:
        raise RuntimeError("; ".join(benchmark.failures))


if __name__ == "__main__":
    try:
        main()
    except (RuntimeError, OSError, subprocess.CalledProcessError) as failure:
        sys.exit(f"error: {failure}")
