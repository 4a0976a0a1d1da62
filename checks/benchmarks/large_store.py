"""Measures large stores beside etcd: the operations whose cost grows with the store, and deletes of millions of keys.

`store` fills a cluster with Kubernetes' objects, mostly pods of 4 KiB, and runs each operation under steady puts and
lists. CPU times exclude what that load costs alone; hashes and restores run without it. With one member the whole store is
restored, and half of it is deleted afterwards. With three, the cluster deletes that half first.

`memory` is the comparison suite's `filled`: 250,000 puts over 50,000 keys on three members. `deletes` removes short keys from one
member with a memory limit of 256 MiB, by a range, a lease and Consul's recursive delete.

The exit code is 1 if a step of Quorate causes an election or an unexplained repair, exceeds the memory limit or fails a request.

Use a release build on an idle machine. The disk of TMPDIR needs `--members` + 1 times the store's size, which is about 1.1 times
`--gib`, and 1.5 times for etcd. Three members that defragment themselves at the same time need 4.5 times.
"""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from checks.benchmarks.side_by_side import IDLE_CORES, IDLE_INTERVAL, IDLE_LIMIT, MIB, Results, argument_parser, cpu_seconds_of, memory_mib, request
from checks.support.harness import Cluster, Failed, Member, Place, Timeout, b64, environment, free_port, wait_for
from checks.support.harness.commands import execute, output

PODS, PODS_PER_NODE, POD_BYTES, POD_DIGITS = b"/bench/registry/pods/", 500, 4096, 12
# The steady load has keys of its own.
STEADY_KEYS, PUTS_PER_SECOND = 5000, 200
KEYS_PER_TXN, CONSUL_KEYS_PER_TXN = 2000, 128
COMPACTED = "required revision has been compacted"
# No step may take longer.
STEP_SECONDS = 3600


def call(member: Member, method: str, timeout: float = STEP_SECONDS, **fields: object) -> Any:
    return request(member.place.client_url, "POST", f"/v3/{method}", fields, timeout)


def finds(member: Member, key: bytes, end: bytes = b"", serializable: bool = False) -> bool | None:
    """Whether a key of the range exists. None if the member does not answer."""
    with suppress(OSError, Failed):
        return "kvs" in call(member, "kv/range", 5, key=b64(key), range_end=b64(end), limit=1, serializable=serializable)
    return None


def cpu_seconds(*members: Member) -> float:
    return cpu_seconds_of([member.process.pid for member in members])


def settle(*members: Member) -> None:
    """Waits for the end of background work."""
    quiet, deadline = 0, time.monotonic() + IDLE_LIMIT
    while quiet < 3 and time.monotonic() < deadline:
        before = cpu_seconds(*members)
        time.sleep(IDLE_INTERVAL)
        quiet = quiet + 1 if cpu_seconds(*members) - before < IDLE_CORES * IDLE_INTERVAL else 0


def leader_of(cluster: Cluster) -> Member:
    leader = call(cluster.members[0], "maintenance/status")["leader"]
    return next(member for member in cluster.members if call(member, "maintenance/status")["header"]["member_id"] == leader)


def erase(*members: Member) -> None:
    for member in members:
        member.kill()
    for member in members:
        member.check()
        shutil.rmtree(member.data)
    os.sync()


def written_mib(member: Member) -> float:
    counts = dict(line.split(": ") for line in Path(f"/proc/{member.process.pid}/io").read_text().splitlines())
    return int(counts["write_bytes"]) / MIB


@dataclass
class Run:
    """One server's share of the measurements."""

    name: str
    server: list[str]
    restore: list[str]
    quorate: str
    results: Results
    faults: list[str]

    @property
    def is_quorate(self) -> bool:
        return self.name == "Quorate"

    def add(self, measurement: str, value: float, goal: str = "") -> None:
        self.results.add(measurement, self.name, value, goal)

    def latest(self, measurement: str) -> float:
        return self.results.samples[measurement][self.name][-1]

    def fault(self, text: str) -> None:
        print(f"{self.name}: {text}", file=sys.stderr)
        if self.is_quorate:
            self.faults.append(text)

    def cluster(self, size: int, limit_mib: int, *flags: str) -> Cluster:
        own = [f"--memory-limit={limit_mib}MiB", *flags] if self.is_quorate else [f"--quota-backend-bytes={1 << 40}"]
        cluster = Cluster(self.name, self.server, flags=[f"--max-txn-ops={KEYS_PER_TXN}", *own], size=size)
        cluster.grace_seconds = 0
        return cluster

    def client(self, member: Member, *words: str) -> list[str]:
        return [self.quorate, *words, f"--endpoints={member.place.client_url}"]

    def command(self, command: Sequence[str]) -> str:
        return output(*command, seconds=STEP_SECONDS)

    def bench(self, member: Member, *words: str) -> "subprocess.Popen[bytes]":
        options = [f"--key-space={STEADY_KEYS}", f"--duration={STEP_SECONDS}s", "--timeout=600s", "-o", "json"]
        return subprocess.Popen(self.client(member, "bench", *words, *options), stdout=subprocess.PIPE, env=environment())

    @contextmanager
    def step(self, name: str, members: list[Member], limit_mib: int, value_bytes: int = POD_BYTES) -> Iterator[None]:
        """Measures a block. The first member, which must stay up, gets the load. The block may add members to the list."""
        first = members[0]
        term = call(first, "maintenance/status")["raftTerm"]
        for member in members:
            Path(f"/proc/{member.process.pid}/clear_refs").write_text("5")
        puts = self.bench(first, "put", f"--rate={PUTS_PER_SECOND}", f"--value-size={value_bytes}")
        lists = self.bench(first, "range", "--limit=500", "--rate=2", "--clients=1")
        try:
            time.sleep(1)
            with self.timed(name):
                yield
        finally:
            for load in (puts, lists):
                load.send_signal(signal.SIGINT)
            put, listed = (json.loads(load.communicate()[0]) for load in (puts, lists))
        peak = max(memory_mib(member.process.pid, "VmHWM") for member in members)
        self.add(f"{name}: put p99, ms", put["latency_ms"]["p99"])
        self.add(f"{name}: slowest put, ms", put["latency_ms"]["max"])
        self.add(f"{name}: peak resident MiB", peak)
        # A compaction between two pages ends a list, on any server.
        errors = {text: count for text, count in (put["errors"] | listed["errors"]).items() if not text.endswith(COMPACTED)}
        problems = {
            "an election": call(first, "maintenance/status")["raftTerm"] != term,
            f"{peak:.0f} MiB": self.is_quorate and peak > limit_mib,
            f"failed requests: {errors}": bool(errors),
        }
        for problem in (problem for problem, has_happened in problems.items() if has_happened):
            self.fault(f"{name}: {problem}")
        for member in members:
            member.check()

    @contextmanager
    def timed(self, name: str, goal: str = "") -> Iterator[None]:
        began = time.monotonic()
        yield
        self.add(f"{name}, s", time.monotonic() - began, goal)

    def delete(self, member: Member, send: Callable[[], object], is_done: Callable[[], object]) -> None:
        """A delete that outlasts the request timeout is still applied."""
        try:
            send()
        except Failed as failure:
            self.fault(str(failure))
        member.wait_until("the delete", is_done)

    def compact(self, member: Member) -> None:
        revision = call(member, "kv/put", key=b64(b"last"))["header"]["revision"]
        self.command(self.client(member, "compaction", "--physical", revision, f"--command-timeout={STEP_SECONDS}s"))


class Store:
    """The part `store`."""

    LIMIT_MIB = 1024

    def __init__(self, run: Run, cluster: Cluster, gib: float) -> None:
        self.run, self.cluster = run, cluster
        self.nodes = max(2, round(gib * (1 << 30) / (PODS_PER_NODE * POD_BYTES)))
        # The cores that each member spends on the steady load.
        self.steady_cores: dict[Member, float] = {}
        leader = leader_of(cluster)
        cluster.members.sort(key=lambda member: member is not leader)
        self.leader, self.last = cluster.members[0], cluster.members[-1]

    def pod(self, share: float) -> bytes:
        return PODS + b"%0*d" % (POD_DIGITS, int(self.nodes * PODS_PER_NODE * share) - 1)

    def step(self, name: str, members: list[Member] | None = None) -> Any:
        return self.run.step(name, members or list(self.cluster.members), self.LIMIT_MIB)

    def serves(self, member: Member, serializable: bool = False) -> None:
        member.wait_until(f"{member.name} to serve", lambda: finds(member, self.pod(1), serializable=serializable))

    def is_compared(self, member: Member) -> bool:
        """Whether the comparison that follows a copy has ended. A member that got only log entries has no spare."""
        has_spare = any((member.data / name).exists() for name in ("store.corrupt", "store.spare"))
        return not has_spare or "consistency check passed" in member.log_text(member.began_at)

    def cpu_meter(self, *members: Member) -> Callable[[], float]:
        """Within a step, measures the CPU time from now on that is not the steady load's."""
        began, before = time.monotonic(), cpu_seconds(*members)
        steady = sum(self.steady_cores[member] for member in members)
        return lambda: cpu_seconds(*members) - before - steady * (time.monotonic() - began)

    def measure(self) -> None:
        run, leader = self.run, self.leader
        with run.timed("fill"):
            size = [f"--nodes={self.nodes}", f"--pods-per-node={PODS_PER_NODE}", "--api-servers=0"]
            run.command(run.client(leader, "bench", "kubernetes", *size, "--duration=1s", "--timeout=600s"))
        steady = [f"--total={STEADY_KEYS}", f"--key-space={STEADY_KEYS}", f"--value-size={POD_BYTES}", "--sequential"]
        run.command(run.client(leader, "bench", "put", *steady, "--timeout=600s"))
        if not finds(leader, self.pod(1)):
            raise Failed(f"the load generator has not written {self.pod(1)!r}")
        os.sync()
        settle(*self.cluster.members)
        run.add("store, MiB", int(call(leader, "maintenance/status")["dbSize"]) / MIB)
        # The first scan reads what the kernel has dropped from its cache.
        call(leader, "maintenance/hashkv")
        for method, goal in (("HashKV", "≤ 1.4"), ("Hash", "≤ 4.5")):
            before = cpu_seconds(leader)
            call(leader, f"maintenance/{method.lower()}")
            run.add(f"{method}: CPU, s", cpu_seconds(leader) - before, goal)
        with self.step("idle"):
            began, used = time.monotonic(), {member: cpu_seconds(member) for member in self.cluster.members}
            time.sleep(10)
            self.steady_cores = {member: (cpu_seconds(member) - used[member]) / (time.monotonic() - began) for member in used}
        run.add("idle: cores of the leader", self.steady_cores[leader])
        with run.timed("restart after a crash"):
            self.last.kill()
            self.last.start()
            self.serves(self.last)
        self.add_learner()
        if run.is_quorate:
            with self.step("scrub and comparison"):
                run.command(run.client(leader, "scrub"))
        if run.is_quorate and self.last is not leader:
            self.repair("repair", "corrupt-store", lambda directory: (directory / "store").unlink())
            self.repair("rejoin", "lost-data", shutil.rmtree)
        # No backup waits on the disk during a defragmentation.
        if self.last is leader:
            self.back_up_and_restore()
            self.shrink()
        else:
            self.shrink()
            self.back_up_and_restore()

    def shrink(self) -> None:
        run, leader = self.run, self.leader
        with self.step("delete of half the pods"):
            end = self.pod(0.5)
            run.delete(
                leader,
                lambda: call(leader, "kv/deleterange", key=b64(PODS), range_end=b64(end)),
                lambda: finds(leader, self.pod(0.25)) is False,
            )
        with self.step("compaction"):
            run.compact(leader)
        settle(*self.cluster.members)
        with self.step("defragmentation"):
            spent = self.cpu_meter(leader)
            run.command(run.client(leader, "defrag", f"--command-timeout={STEP_SECONDS}s"))
            run.add("defragmentation: CPU, s", spent(), "≤ 1")
        # This needs no estimate of what the load costs.
        settle(*self.cluster.members)
        before = cpu_seconds(leader)
        run.command(run.client(leader, "defrag", f"--command-timeout={STEP_SECONDS}s"))
        run.add("second defragmentation, without load: CPU, s", cpu_seconds(leader) - before, "≤ 1")

    def add_learner(self) -> None:
        run, leader = self.run, self.leader
        learner = self.cluster.newcomer(Place.local(f"{self.cluster.dir}/learner"))
        members = list(self.cluster.members)

        def add() -> Any:
            return call(leader, "cluster/member/add", peerURLs=[learner.place.peer_url], isLearner=True)

        # etcd refuses a change until it has been connected to all members for a while.
        added = wait_for("the learner to be added", add, 60, 1, tolerate=(Failed,))
        try:
            with self.step("new learner, until it is compared", members):
                of_leader, of_voters = self.cpu_meter(leader), self.cpu_meter(*members)
                with run.timed("new learner", "≤ 1"):
                    learner.start()
                    members.append(learner)
                    self.serves(learner, serializable=True)
                run.add("new learner: CPU of it and the leader, s", of_leader() + cpu_seconds(learner), "≤ 1")
                learner.wait_until("the comparison", lambda: self.is_compared(learner))
                run.add("new learner: CPU of all members, with the comparison, s", of_voters() + cpu_seconds(learner))
                run.add("new learner: MiB that it writes", written_mib(learner), "≤ 1")
        finally:
            learner.kill()
        call(leader, "cluster/member/remove", ID=added["member"]["ID"])
        erase(learner)
        self.relate_to_idle("new learner, until it is compared")

    def relate_to_idle(self, step: str) -> None:
        self.run.add(f"{step}: put p99 relative to idle", self.run.latest(f"{step}: put p99, ms") / self.run.latest("idle: put p99, ms"))

    def repair(self, name: str, fault: str, damage: Callable[[Path], None]) -> None:
        self.last.kill()
        self.last.judge.explain(fault)
        damage(Path(self.last.place.data_dir))
        os.sync()
        members = self.cluster.others(self.last)
        with self.step(f"{name}, until it is compared", members):
            with self.run.timed(name):
                self.last.start()
                members.append(self.last)
                self.serves(self.last)
            self.last.judge.recovered()
            self.last.wait_until("the comparison", lambda: self.is_compared(self.last))
        self.relate_to_idle(f"{name}, until it is compared")

    def back_up_and_restore(self) -> None:
        """Replaces the cluster by its restored leader."""
        run, leader, snapshot = self.run, self.leader, Path(self.cluster.dir, "snapshot")
        # Quorate has run more steps than etcd, so it has more of the steady load's history.
        run.compact(leader)
        with self.step("backup"):
            run.command(run.client(leader, "snapshot", "save", str(snapshot)))
        run.add("snapshot, MiB", snapshot.stat().st_size / MIB)
        self.restore("restore", ["snapshot", "restore", str(snapshot), *(["--bump-revision=0"] if run.is_quorate else [])])
        snapshot.unlink()
        os.sync()
        if run.is_quorate:
            self.restore_continuous_backup()

    def restore_continuous_backup(self) -> None:
        run, leader, archive = self.run, self.leader, Path(self.cluster.dir, "archive")

        def await_archive() -> None:
            wanted = int(call(leader, "maintenance/status")["header"]["revision"])

            def is_saved() -> bool:
                time.sleep(0.5)
                status = execute(run.quorate, "backup", "status", f"--from={archive}").stdout
                return any(int(last) >= wanted for last in re.findall(r"Z +\d+ to (\d+)", status))

            leader.wait_until(f"the backup of revision {wanted}", is_saved)

        def free_space() -> None:
            # The restore has its own copy of the archive by the time that it writes the store.
            if (leader.data / "store.new").exists():
                shutil.rmtree(archive, ignore_errors=True)

        archive.mkdir()
        leader.shut_down()
        leader.set_flag("--backup-to", str(archive))
        leader.start()
        self.serves(leader)
        with self.step("first continuous backup"):
            await_archive()
        await_archive()
        hashed = call(leader, "maintenance/hashkv")["hash"]
        leader.set_flag("--backup-to", None)
        self.restore("restore of the continuous backup", ["restore", f"--from={archive}", "--bump-revision=0"], free_space)
        if call(leader, "maintenance/hashkv")["hash"] != hashed:
            run.fault("the continuous backup has restored other keys")

    def restore(self, name: str, words: list[str], meanwhile: Callable[[], None] = lambda: None) -> None:
        run, leader = self.run, self.leader
        pods = self.count_pods()
        erase(*self.cluster.members)
        self.cluster.members = [leader]
        leader.set_flag("--initial-cluster", f"{leader.name}={leader.place.peer_url}")
        command = [*run.restore, *words, *leader.identity()]
        with tempfile.TemporaryFile("w+") as log, run.timed(name), subprocess.Popen(command, stdout=log, stderr=log, env=environment()) as process:

            def has_exited() -> bool:
                meanwhile()
                return os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None

            try:
                wait_for(f"the {name}", has_exited)
            except BaseException:
                process.kill()
                raise
            _, status, usage = os.wait4(process.pid, 0)
            process.returncode = os.waitstatus_to_exitcode(status)
            if status:
                log.seek(0)
                raise Failed(f"the {name} ended with {process.returncode}: {log.read()[-2000:]}")
        run.add(f"{name}: peak resident MiB", peak := usage.ru_maxrss / 1024)
        if run.is_quorate and peak > self.LIMIT_MIB:
            run.fault(f"{name}: {peak:.0f} MiB")
        with run.timed(f"{name}: first start"):
            leader.start()
            self.serves(leader)
        settle(leader)
        run.add(f"{name} and first start: CPU, s", usage.ru_utime + usage.ru_stime + cpu_seconds(leader), "≤ 1")
        if self.count_pods() != pods:
            run.fault(f"{name}: {self.count_pods()} of {pods} pods")

    def count_pods(self) -> int:
        return int(call(self.leader, "kv/range", key=b64(PODS), range_end=b64(PODS[:-1] + b"0"), count_only=True)["count"])


def measure_memory(run: Run) -> None:
    cluster = Cluster(run.name, run.server)
    cluster.grace_seconds = 0
    with cluster:
        load = ["--total=250000", "--key-space=50000", "--value-size=256", "--clients=1000", "--connections=20", "--timeout=60s"]
        report = json.loads(run.command([run.quorate, "bench", "put", *load, f"--endpoints={','.join(cluster.endpoints)}", "-o", "json"]))
        if report["errors"]:
            run.fault(f"50,000 keys: failed requests: {report['errors']}")
        settle(*cluster.members)
        pid = leader_of(cluster).process.pid
        # Resident memory also includes mapped files: the program, and etcd's database.
        run.add("50,000 keys: anonymous memory of the leader, MiB", memory_mib(pid, "RssAnon"), "≤ 1")
        run.add("50,000 keys: resident memory of the leader, MiB", memory_mib(pid, "VmRSS"), "≤ 1")


def measure_deletes(run: Run, keys: int) -> None:
    limit_mib, lease, consul = 256, 7, f"http://127.0.0.1:{free_port()}"

    def names(per_txn: int) -> Iterator[list[str]]:
        return ([f"k/{n:09}" for n in range(first, min(first + per_txn, keys))] for first in range(0, keys, per_txn))

    def measure(name: str, member: Member, send: Callable[[], object], is_done: Callable[[], object]) -> None:
        with run.step(f"delete by {name}, until it is compacted", [member], limit_mib, value_bytes=256):
            with run.timed(f"delete by {name}"):
                run.delete(member, send, is_done)
            run.compact(member)

    with run.cluster(1, limit_mib, f"--listen-consul-urls={consul}") as cluster:
        member = cluster.members[0]
        call(member, "lease/grant", ID=lease, TTL=24 * 3600)
        for batch in names(KEYS_PER_TXN):
            call(member, "kv/txn", success=[{"request_put": {"key": b64(key), "lease": lease}} for key in batch])
        member.shut_down()
        filled = shutil.copytree(member.place.data_dir, f"{cluster.dir}/filled")
        deletes = {
            "a range": lambda: call(member, "kv/deleterange", key=b64(b"k/"), range_end=b64(b"k0")),
            "a lease": lambda: call(member, "lease/revoke", ID=lease),
        }
        last = b"k/%09d" % (keys - 1)
        for name, send in deletes.items():
            member.kill()
            shutil.rmtree(member.place.data_dir)
            shutil.copytree(filled, member.place.data_dir)
            os.sync()
            member.start()
            member.wait_until("it serves", lambda: finds(member, last))
            measure(name, member, send, lambda: finds(member, last) is False)
        if run.is_quorate:
            for batch in names(CONSUL_KEYS_PER_TXN):
                request(consul, "PUT", "/v1/txn", [{"KV": {"Verb": "set", "Key": key}} for key in batch], STEP_SECONDS)
            row = b"__quorate/consul/kv/" + last
            if not finds(member, row):
                raise Failed(f"Consul's last key is not stored as {row!r}")
            measure("Consul", member, lambda: request(consul, "DELETE", "/v1/kv/k/?recurse", timeout=STEP_SECONDS), lambda: finds(member, row) is False)


def main() -> int:
    parser = argument_parser(__doc__, ["store", "memory", "deletes"])
    parser.add_argument("--etcd", nargs=2, metavar=("ETCD", "ETCDUTL"), help="the programs to compare with")
    parser.add_argument("--gib", type=float, default=20, help="the size of the values in `store` (default: 20)")
    parser.add_argument("--members", type=int, choices=[1, 3], default=1, help="the voters in `store`; repairs need 3")
    parser.add_argument("--keys", type=int, default=5_000_000, help="the keys in `deletes` (default: 5,000,000)")
    arguments = parser.parse_args()
    # Unwinding stops the servers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    Timeout.seconds = STEP_SECONDS
    quorate, results = str(arguments.binary.resolve()), Results(("Quorate", "etcd"))
    faults: list[str] = []
    runs = [Run("Quorate", [quorate, "serve"], [quorate], quorate, results, faults)]
    if arguments.etcd:
        runs.append(Run("etcd", arguments.etcd[:1], arguments.etcd[1:], quorate, results, faults))
    try:
        for run in runs:
            if "store" in arguments.only:
                with run.cluster(arguments.members, Store.LIMIT_MIB, "--auto-rejoin") as cluster:
                    Store(run, cluster, arguments.gib).measure()
            if "memory" in arguments.only:
                measure_memory(run)
            if "deletes" in arguments.only:
                measure_deletes(run, arguments.keys)
    finally:
        results.print()
    for fault in faults:
        print(f"FAILED: {fault}")
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())
