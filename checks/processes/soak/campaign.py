"""A soak test that combines the features on real processes, and then checks the backup against every write.

Three members of the last release start with TLS, users, backups, automatic compaction and a quota. They are upgraded under load,
and gain a memory limit and the ZooKeeper and Consul ports. Clients of all three protocols then work through kills, pauses and partitions.
Once the upgrade is finalized, the cluster also checks services, and the faults include repairs, a member replacement and a full quota.
The seed fixes the order and length of the faults and the clients' choices, but not their timing.
"""

import json
import random
import time
from abc import ABC, abstractmethod

from checks.processes.compat.releases import released_binary
from checks.support.harness import Failed, Timeout, wait_for
from checks.support.harness.commands import output
from checks.processes.clients import consul
from checks.processes.clients.consul import Consul
from checks.processes.clients.etcd import ALL_ROWS, PASSWORD, Etcd, Json, decode, prefix_range
from checks.processes.clients.store import Store, retry
from checks.processes.clients.zookeeper import ZooKeeper
from checks.processes.deployment import Deployment
from checks.processes.faults import Faults
from checks.processes.run import Run
from checks.processes.soak import audit
from checks.processes.soak.disruptions import QUOTA_BYTES, Disruptions
from checks.processes.soak.observers import ConsulWatcher, EtcdWatcher, ZooKeeperWatcher
from checks.processes.soak.recovery import ALL_PORTS, STORES, Archive, State, read_state
from checks.processes.soak.repairs import REPAIR_FLAGS
from checks.processes.soak.resources import Resources, disk_mib
from checks.processes.soak.services import CHECK_NETWORKS, Services
from checks.processes.soak.workloads import COUNTER, REGISTERS, Holders, Load, Locker, Writer

# In a shorter run, a period is too short to span the cycles of the log and of compaction.
LEVELLING_MINUTES = 20
# The share of the run in which one process stays alive.
STEADY = 0.6


class Campaign(ABC):
    """The cluster, the clients and the final checks, which the rollback and the drill share. It starts with `release`, if there is one."""

    def __init__(self, run: Run, flags: list[str], release: str | None = None, disk_mib: int = 0) -> None:
        Timeout.seconds *= 3
        self.run, self.binary, self.minutes, self.archive = run, run.quorate, run.options.minutes, Archive(run)
        self.released = str(run.options.released or released_binary(release)) if release else run.quorate
        # --released may be a different version than the scenario's default.
        self.release = output(self.released, "--version").strip().removeprefix("quorate ")
        run.use_network(4)
        flags = [f"--backup-to={self.archive.path}", "--auto-compaction-retention=1m", "--bcrypt-cost=4", "--log-format=json", *flags]
        self.cluster = Deployment(run, spare=1, tls=True, flags=flags, binary=self.released, disk_mib=disk_mib)
        self.faults, self.load = Faults(self.cluster), Load(run.seed)
        self.cluster.failures = self.load.failures
        self.disruptions = Disruptions(self.cluster, self.load, longest=min(max(self.minutes, 2), 30))
        self.watcher = EtcdWatcher(self.load, Etcd(self.cluster.target, self.load.rng()))

    @abstractmethod
    def disrupt(self) -> None:
        """Starts the load, injects the faults, and ends the load."""

    def add_users(self) -> None:
        def add(path: str, body: Json) -> bool:
            try:
                self.cluster.call(path, body)
            except Failed as failure:
                # A new cluster raises its feature level first. An attempt with an unknown outcome may have succeeded.
                if "not capable" in str(failure):
                    return False
                if "already exists" not in str(failure):
                    raise
            return True

        for name, prefix in (("root", None), ("etcd", Etcd.row_prefix), ("consul", consul.PREFIX)):
            wait_for("a role", lambda: add("auth/role/add", {"name": name}))
            wait_for("a user", lambda: add("auth/user/add", {"name": name, "password": PASSWORD}))
            self.cluster.call("auth/user/grant", {"user": name, "role": name})
            if prefix:
                self.cluster.call("auth/role/grant", {"name": name, "perm": prefix_range(prefix) | {"permType": "READWRITE"}})
        self.cluster.call("auth/enable", {})
        self.cluster.user = "root"
        self.cluster.await_members()

    def start_clients(self, kind: type[Store]) -> None:
        load, target, holders = self.load, self.cluster.target, Holders()
        first = Writer(load, kind(target, load.rng()))
        if isinstance(first.store, ZooKeeper):
            retry("the ZooKeeper port", first.store.create_root)
        for name in (COUNTER, *REGISTERS):
            retry(f"the creation of {name} through {kind.protocol}", lambda: first.ensure(name))
        first.store.disconnect()
        for _ in range(2):
            writer = Writer(load, kind(target, load.rng()))
            load.start("writes", writer.store, writer.step, pause=0.1)
            locker = Locker(load, kind(target, load.rng()), holders)
            load.start("locks", locker.store, locker.step, pause=0.1)

    def start_other_protocols(self) -> None:
        self.start_clients(ZooKeeper)
        self.start_clients(Consul)
        load, target = self.load, self.cluster.target
        store = ZooKeeper(target, load.rng())
        load.start("watch", store, ZooKeeperWatcher(store).step, pause=0.2)
        for option in ("consistent", "recurse"):
            watcher = ConsulWatcher(load, Consul(target, load.rng()), option)
            load.start(f"blocking query ({option})", watcher.store, watcher.step, pause=0.1)

    def begin_load(self, all_protocols: bool = True) -> None:
        self.add_users()
        # The history can be restored only from the archive's first snapshot on.
        self.cluster.wait("the first snapshot", lambda: any(line["snapshots"] for line in self.archive.timelines()), interval=0.3)
        self.start_clients(Etcd)
        self.load.start("watch", self.watcher.store, self.watcher.step, pause=0.1)
        if all_protocols:
            self.start_other_protocols()
        self.disruptions.await_recovery()

    def end_load(self) -> None:
        self.load.stopped.set()
        self.cluster.wait("the clients to stop", lambda: not any(thread.is_alive() for thread in self.load.threads))
        self.cluster.supervise()
        for kind in STORES:
            self.run.note(f"{kind.protocol} writes: {self.load.ledger.summary(kind.protocol)}")

    def expect_state(self, state: str) -> None:
        def has_state() -> bool:
            upgrade = json.loads(self.cluster.output("upgrade", "status", "-o", "json"))
            return bool(upgrade["state"] == state and not upgrade["stale"] and not upgrade["unreachable"])

        self.cluster.wait(f"the upgrade to be {state}", has_state)

    def has_sessions(self) -> bool:
        rows = [row for keys in ALL_ROWS for row in self.cluster.call("kv/range", keys | {"keys_only": True})["kvs"]]
        return any(int(row.get("lease", 0)) or decode(row)[0].startswith("__quorate/consul/delay/") for row in rows)

    def settle(self) -> tuple[int, dict[str, State]]:
        """Returns the last revision and the members' states, once the archive has them, and stops the cluster."""
        cluster = self.cluster
        self.cluster.wait("all sessions and lock-delays to end", lambda: not self.has_sessions(), interval=0.5)
        self.run.expect(True, "all sessions and lock-delays ended after the clients had left")
        revision = cluster.revision()
        states = read_state(cluster)
        self.archive.await_revision(revision)
        for member in cluster.members:
            cluster.shut_down(member)
        cluster.check_logs()
        self.run.expect(True, "no unexpected exit, panic or logged error")
        return revision, states

    def check_backup(self, revision: int, live: dict[str, State]) -> None:
        writes = self.load.ledger.writes
        self.run.expect(True, f"backup verify: {self.archive.verify()}")
        history = self.archive.history(1, revision)
        self.run.note(f"read {len(history):,} changes in {revision:,} revisions from {self.archive.restores} restores")
        self.run.expect_none("the backup has every acknowledged put once, and no failed one", audit.puts(writes, history))
        reads = self.load.ledger.reads
        self.run.expect_none(f"the puts and {len(reads):,} reads are linearizable", audit.linearizability(writes, reads, history))
        self.run.expect(any(audit.linearizability(writes, audit.with_stale_read(reads), history)), "that check rejects a forged stale read")
        self.run.expect_none("the backup has every acknowledged deletion, and no other", audit.deletions(writes, history))
        self.run.expect_none("every compare-and-swap saw the latest value", audit.counters(history))
        skipped = sum(map(len, self.watcher.compacted))
        self.run.expect_none(f"the etcd watch equals the history ({skipped} revisions compacted)", audit.watch(self.watcher, history))
        model = audit.final_state(history)
        self.run.expect_none("every member ended with that history's state", audit.differences(model, live))
        with self.archive.restore("restored", 3, revision) as restored:
            claim = f"a restored cluster serves those {len(model)} keys through the three protocols"
            self.run.expect_none(claim, audit.differences(model, read_state(restored)))
            for kind in STORES:
                writer = Writer(Load(0), kind(restored.target, random.Random()))
                retry(f"a write to the restored cluster through {kind.protocol}", writer.increment)
                writer.store.disconnect()

    def play(self) -> None:
        with self.cluster:
            try:
                self.disrupt()
            finally:
                self.load.stopped.set()
            revision, live = self.settle()
        self.check_backup(revision, live)


class Soak(Campaign):
    def __init__(self, run: Run) -> None:
        super().__init__(run, [f"--quota-backend-bytes={QUOTA_BYTES}"], "0.4.0")

    def upgrade(self) -> None:
        self.begin_load(all_protocols=False)
        cluster, leader = self.cluster, self.cluster.leader()
        added = [*ALL_PORTS, *REPAIR_FLAGS, "--scrub-interval=10s", f"--consul-check-networks={CHECK_NETWORKS}"]
        cluster.server[0], cluster.flags = self.binary, cluster.flags + added
        for member in [*cluster.others(leader), leader]:
            self.run.note(f"upgrade {member.name}")
            cluster.shut_down(member)
            member.command = [self.binary, *member.command[1:], *(flag.format(host=member.place.host) for flag in added)]
            member.start()
            self.disruptions.await_recovery()
            self.disruptions.linger()
        self.run.expect(True, f"rolling upgrade from {self.release} under load")

    def disrupt(self) -> None:
        script, seconds = self.disruptions, 60 * self.minutes
        with Resources(self.cluster) as resources:
            self.upgrade()
            self.start_other_protocols()
            script.await_recovery()
            faults = [*script.faults(), lambda: script.kill("all")]
            count = script.play("reversible", faults, [], 0)
            self.run.note("finalize the upgrade, and register services")
            self.cluster.output("upgrade", "finalize", "-o", "json")
            self.expect_state("finalized")
            services = Services(self.cluster, self.load)
            services.start()
            faults += [lambda: script.repair("store"), lambda: script.repair("identity")]
            procedures = [script.replace, lambda: script.exhaust_quota({kind.protocol for kind in STORES})]
            count += script.play("first", faults + procedures, faults, self.run.began + (1 - STEADY) * seconds - time.monotonic())
            survivor = script.survivor = self.run.rng.choice(self.cluster.members)
            self.run.note(f"{survivor.name} is not restarted from now on")
            start = time.monotonic()
            count += script.play("steady", [], script.faults(), STEADY * seconds)
            end = time.monotonic()
        self.run.expect(*services.verdict())
        self.run.expect(script.repairs >= 2, f"{script.repairs} damaged members repaired themselves")
        self.end_load()
        print(resources.table())
        print(f"The archive, which is not pruned within a run, has {disk_mib(self.archive.path):.0f} MiB.")
        print("Steps:", ", ".join(f"{steps:,} {name}" for name, steps in self.load.progress.items()))
        self.run.expect(True, f"{count} disruptions: progress after each, no unexpected error, never two lock holders")
        self.run.expect(*resources.within_limit())
        if self.minutes < LEVELLING_MINUTES:
            print(f"Levelling is not judged in a run of less than {LEVELLING_MINUTES} minutes.")
            return
        for verdict in resources.levelling(survivor.name, start, end):
            self.run.expect(*verdict)
