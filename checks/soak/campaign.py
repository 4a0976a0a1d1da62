"""A soak test that combines the features on real processes, and then checks the backup against every write.

Three members of an earlier release start with TLS, users, backups, automatic compaction and a quota. They are upgraded under load,
and gain a memory limit and the ZooKeeper and Consul ports. Clients of all three protocols then work through kills, pauses and partitions.
Once the upgrade is finalized, the cluster also checks services, and the faults include repairs, a member replacement and a full quota.
The seed fixes the order and length of the faults and the clients' choices, but not their timing.

Needs root, ip, nft and openssl. The last line is "N passed, M failed". After a failure, the logs and data directories are kept.
"""

import argparse
import ctypes
import json
import os
import random
import shutil
import subprocess
import tempfile
import time
import traceback
from collections.abc import Iterable
from pathlib import Path

from checks.compat.releases import released_binary
from checks.harness import Failed, Place, Timeout
from checks.harness.network import Network, missing
from checks.soak import audit
from checks.soak.deployment import REPAIR_FLAGS, Deployment, retry, run
from checks.soak.disruptions import QUOTA_BYTES, Disruptions
from checks.soak.observers import ConsulWatcher, EtcdWatcher, ZooKeeperWatcher
from checks.soak.recovery import STORES, Archive, State, read_state
from checks.soak.resources import Resources, disk_mib
from checks.soak.services import CHECK_NETWORKS, Services
from checks.soak.store import Store
from checks.soak.store_consul import Consul
from checks.soak.store_etcd import ALL_ROWS, Etcd, decode
from checks.soak.store_zookeeper import ZooKeeper
from checks.soak.workloads import COUNTER, REGISTERS, Holders, Load, Locker, Writer

# In a shorter run, a period is too short to span the cycles of the log and of compaction.
LEVELLING_MINUTES = 20
# The share of the run in which one process stays alive.
STEADY = 0.6
CLONE_NEWNET = 0x40000000


class Verdicts:
    def __init__(self) -> None:
        self.passed, self.failed = 0, 0

    def add(self, is_met: bool, text: str) -> None:
        self.passed += is_met
        self.failed += not is_met
        print(f"{'ok    ' if is_met else 'FAILED'} {text}", flush=True)

    def expect_none(self, claim: str, discrepancies: Iterable[str]) -> None:
        found = list(discrepancies)
        self.add(not found, f"{claim}: {len(found):,} discrepancies" if found else claim)
        for line in found[:5]:
            print(f"         {line}")


def version_of(binary: Path) -> str:
    return subprocess.check_output([binary.resolve(), "--version"], text=True).strip().removeprefix("quorate ")


class Campaign:
    # The earlier version with which the cluster starts, if any, and whether it has the ZooKeeper and Consul ports.
    release: str | None = "0.1.1"
    has_all_ports = False

    def __init__(self, arguments: argparse.Namespace, directory: Path, network: Network, verdicts: Verdicts) -> None:
        self.binary, self.minutes, self.verdicts = arguments.quorate.resolve(), arguments.minutes, verdicts
        if self.release:
            # --released may be a different version than the scenario's default.
            self.release = version_of(arguments.released)
        self.archive = Archive(self.binary, directory, network)
        self.cluster = self.deploy(arguments, directory, network.places(str(directory)))
        self.load = Load(arguments.seed)
        self.disruptions = Disruptions(self.cluster, network, self.load, longest=min(max(self.minutes, 2), 30))
        self.watcher = EtcdWatcher(self.load, Etcd(self.cluster.target, self.load.rng()))

    def common_flags(self) -> list[str]:
        return [f"--backup-to={self.archive.path}", "--auto-compaction-retention=1m", "--bcrypt-cost=4", "--log-format=json"]

    def deploy(self, arguments: argparse.Namespace, directory: Path, places: list[Place]) -> Deployment:
        flags = [*self.common_flags(), f"--quota-backend-bytes={QUOTA_BYTES}"]
        return Deployment(arguments.released.resolve(), directory, places, flags, current=self.has_all_ports, spare=1)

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

    def start_watchers(self) -> None:
        load, target = self.load, self.cluster.target
        store = ZooKeeper(target, load.rng())
        load.start("watch", store, ZooKeeperWatcher(store).step, pause=0.2)
        for option in ("consistent", "recurse"):
            watcher = ConsulWatcher(load, Consul(target, load.rng()), option)
            load.start(f"blocking query ({option})", watcher.store, watcher.step, pause=0.1)

    def begin_load(self) -> None:
        self.cluster.add_users()
        self.disruptions.wait("the first snapshot", lambda: any(line["snapshots"] for line in self.archive.timelines()))
        for kind in STORES:
            self.start_clients(kind)
        self.load.start("watch", self.watcher.store, self.watcher.step, pause=0.1)
        self.start_watchers()
        self.disruptions.rng.seed(self.load.seed)
        self.disruptions.await_recovery()

    def upgrade(self) -> None:
        self.cluster.add_users()
        # The history can be restored only from the archive's first snapshot on.
        self.disruptions.wait("the first snapshot", lambda: any(line["snapshots"] for line in self.archive.timelines()))
        self.start_clients(Etcd)
        self.load.start("watch", self.watcher.store, self.watcher.step, pause=0.1)
        self.disruptions.await_recovery()
        self.disruptions.rng.seed(self.load.seed)
        self.cluster.flags += [*REPAIR_FLAGS, "--scrub-interval=10s", f"--consul-check-networks={CHECK_NETWORKS}"]
        self.disruptions.upgrade(self.binary)
        self.verdicts.add(True, f"rolling upgrade from {self.release} under load")

    def upgrade_command(self, *words: str) -> list[str]:
        self.cluster.programs.server[0] = str(self.binary)
        return self.cluster.cli("upgrade", *words, "-o", "json")

    def expect_state(self, state: str) -> None:
        def has_state() -> bool:
            upgrade = json.loads(run(*self.upgrade_command("status")))
            return bool(upgrade["state"] == state and not upgrade["stale"] and not upgrade["unreachable"])

        self.disruptions.wait(f"the upgrade to be {state}", has_state)

    def soak(self) -> None:
        script, seconds = self.disruptions, 60 * self.minutes
        with Resources(self.cluster) as resources:
            self.upgrade()
            self.start_clients(ZooKeeper)
            self.start_clients(Consul)
            self.start_watchers()
            script.await_recovery()
            faults = [*script.faults(), lambda: script.kill("all")]
            count = script.play("reversible", faults, [], 0)
            script.say("finalize the upgrade, and register services")
            run(*self.upgrade_command("finalize"))
            self.expect_state("finalized")
            services = Services(self.cluster, self.load)
            services.start()
            faults += [lambda: script.repair("store"), lambda: script.repair("identity")]
            procedures = [script.replace, lambda: script.exhaust_quota({kind.protocol for kind in STORES})]
            count += script.play("first", faults + procedures, faults, script.began + (1 - STEADY) * seconds - time.monotonic())
            survivor = script.survivor = script.rng.choice(self.cluster.members)
            script.say(f"{survivor.name} is not restarted from now on")
            start = time.monotonic()
            count += script.play("steady", [], script.faults(), STEADY * seconds)
            end = time.monotonic()
        self.verdicts.add(*services.verdict())
        self.verdicts.add(script.repairs >= 2, f"{script.repairs} damaged members repaired themselves")
        self.load.stopped.set()
        script.wait("the clients to stop", lambda: not any(thread.is_alive() for thread in self.load.threads))
        self.load.check()
        print(resources.table())
        print(f"The archive, which is not pruned within a run, has {disk_mib(self.archive.path):.0f} MiB.")
        for kind in STORES:
            print(f"{kind.protocol} writes: {self.load.ledger.summary(kind.protocol)}")
        print("Steps:", ", ".join(f"{steps:,} {name}" for name, steps in self.load.progress.items()))
        self.verdicts.add(True, f"{count} disruptions: progress after each, no unexpected error, never two lock holders")
        self.verdicts.add(*resources.within_limit())
        if self.minutes < LEVELLING_MINUTES:
            print(f"Levelling is not judged in a run of less than {LEVELLING_MINUTES} minutes.")
            return
        for verdict in resources.levelling(survivor.name, start, end):
            self.verdicts.add(*verdict)

    def has_sessions(self) -> bool:
        rows = [row for keys in ALL_ROWS for row in self.cluster.call("kv/range", keys | {"keys_only": True})["kvs"]]
        return any(int(row.get("lease", 0)) or decode(row)[0].startswith("__quorate/consul/delay/") for row in rows)

    def settle(self) -> tuple[int, dict[str, State]]:
        """Returns the last revision and the members' states, once the archive has them, and stops the cluster."""
        cluster = self.cluster
        self.disruptions.wait("all sessions and lock-delays to end", lambda: not self.has_sessions())
        self.verdicts.add(True, "all sessions and lock-delays ended after the clients had left")
        revision = int(cluster.call("kv/range", {"key": "AA=="})["header"]["revision"])
        states = read_state(cluster)
        self.archive.await_revision(revision)
        for member in cluster.members:
            cluster.shut_down(member)
        cluster.check_logs()
        self.verdicts.add(True, "no unexpected exit, panic or logged error")
        return revision, states

    def check_backup(self, revision: int, live: dict[str, State]) -> None:
        verdicts, writes = self.verdicts, self.load.ledger.writes
        verdicts.add(True, f"backup verify: {self.archive.verify()}")
        history = self.archive.history(1, revision)
        self.disruptions.say(f"read {len(history):,} changes in {revision:,} revisions from {self.archive.restores} restores")
        verdicts.expect_none("the backup has every acknowledged put once, and no failed one", audit.puts(writes, history))
        reads = self.load.ledger.reads
        verdicts.expect_none(f"the puts and {len(reads):,} reads are linearizable", audit.linearizability(writes, reads, history))
        verdicts.add(any(audit.linearizability(writes, audit.with_stale_read(reads), history)), "that check rejects a forged stale read")
        verdicts.expect_none("the backup has every acknowledged deletion, and no other", audit.deletions(writes, history))
        verdicts.expect_none("every compare-and-swap saw the latest value", audit.counters(history))
        skipped = sum(map(len, self.watcher.compacted))
        verdicts.expect_none(f"the etcd watch equals the history ({skipped} revisions compacted)", audit.watch(self.watcher, history))
        model = audit.final_state(history)
        verdicts.expect_none("every member ended with that history's state", audit.differences(model, live))
        with self.archive.restore("restored", 3, revision, "--bump-revision=1000000000", "--mark-compacted") as restored:
            claim = f"a restored cluster serves those {len(model)} keys through the three protocols"
            verdicts.expect_none(claim, audit.differences(model, read_state(restored)))
            for kind in STORES:
                writer = Writer(Load(0), kind(restored.target, random.Random()))
                retry(f"a write to the restored cluster through {kind.protocol}", writer.increment)
                writer.store.disconnect()
            restored.check_logs()

    def run(self) -> None:
        with self.cluster:
            try:
                self.soak()
            finally:
                self.load.stopped.set()
            revision, live = self.settle()
        self.check_backup(revision, live)


def enter(namespace: str) -> None:
    """Moves this thread, and the threads and processes that it starts, into a network namespace."""
    with open(f"/run/netns/{namespace}") as file:
        if ctypes.CDLL(None, use_errno=True).setns(file.fileno(), CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), f"cannot enter the network namespace {namespace}")


def main(scenarios: dict[str, type[Campaign]]) -> int:
    parser = argparse.ArgumentParser(prog="python3 -m checks.soak", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("quorate", type=Path, help="the binary to test")
    parser.add_argument("--scenario", choices=list(scenarios), default="soak", help="each other scenario is described in its module")
    parser.add_argument("--minutes", type=float, default=30, help="duration of the load; extended until every kind of fault has occurred")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    parser.add_argument("--released", type=Path, help="a binary of the scenario's first version (default: built from the git history)")
    parser.add_argument("--faults", default="", metavar="REGEX", help="in the drill, only the faults whose names match")
    parser.add_argument("--store-mib", type=int, default=1024, help="the size of the data in the scenario repair-times")
    arguments = parser.parse_args()
    if reason := missing():
        parser.error(reason)
    scenario = scenarios[arguments.scenario]
    if scenario.release and not arguments.released:
        arguments.released = released_binary(scenario.release)
    for name in [name for name in os.environ if name.startswith(("ETCD", "QUORATE_ENDPOINTS"))]:
        del os.environ[name]
    Timeout.seconds = 180
    directory, verdicts = Path(tempfile.mkdtemp(prefix="quorate-soak-")), Verdicts()
    print(f"seed {arguments.seed}, {arguments.minutes:g} minutes, in {directory}", flush=True)
    try:
        with Network("soak", 4) as network:
            enter(network.hub)
            scenario(arguments, directory, network, verdicts).run()
    except Exception as error:
        verdicts.add(False, str(error) if isinstance(error, Failed) else traceback.format_exc())
    if verdicts.failed:
        print(f"The logs and data directories are in {directory}.")
    else:
        shutil.rmtree(directory)
    print(f"{verdicts.passed} passed, {verdicts.failed} failed")
    return 1 if verdicts.failed else 0
