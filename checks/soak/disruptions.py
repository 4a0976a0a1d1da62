"""The faults and the operator's procedures. Each ends with all members running and connected, and with progress of every workload."""

import json
import random
import signal
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

from checks.harness import Failed, Member, Timeout, wait_for
from checks.harness.network import Network
from checks.interop.faults.cluster import go_on, stop
from checks.soak import damage
from checks.soak.deployment import Deployment, directory_of, host_of, run
from checks.soak.store import NoSpace, Unavailable
from checks.soak.store_etcd import Etcd
from checks.soak.workloads import Load

QUOTA_BYTES = 48 << 20
FILLER_BYTES = 256 << 10
T = TypeVar("T")


class Disruptions:
    def __init__(self, cluster: Deployment, network: Network, load: Load, longest: float) -> None:
        self.cluster, self.network, self.load = cluster, network, load
        # The longest duration of a fault, and of the calm after it, in seconds.
        self.longest = longest
        self.rng = random.Random()
        # The member whose process must stay alive, so that a restart cannot hide a leak.
        self.survivor: Member | None = None
        self.repairs = 0
        self.began = time.monotonic()

    def say(self, text: str) -> None:
        minutes, seconds = divmod(int(time.monotonic() - self.began), 60)
        print(f"{minutes:3}:{seconds:02} {text}", flush=True)

    def wait(self, what: str, is_met: Callable[[], T | None]) -> T:
        def check() -> T | None:
            self.load.check()
            self.cluster.check_processes()
            return is_met()

        return wait_for(what, check)

    def linger(self) -> None:
        # Mostly short, but sometimes longer than any session.
        deadline = time.monotonic() + 1 + (self.longest - 1) * self.rng.random() ** 3
        self.wait("time to pass", lambda: time.monotonic() > deadline)

    def await_recovery(self) -> None:
        self.cluster.await_members()
        for name, count in dict(self.load.progress).items():
            start = time.monotonic()
            # One step may have been answered before the fault.
            self.wait(f"progress of {name}", lambda: self.load.progress[name] >= count + 2)
            if (seconds := time.monotonic() - start) > 10:
                self.say(f"  waited {seconds:.0f} s for {name}")
        self.cluster.check_logs()

    def choose(self, role: str) -> Member:
        leader: Member = self.cluster.leader()
        follower: Member = self.rng.choice(self.cluster.others(leader))
        return leader if role == "leader" else follower

    def index(self, member: Member) -> int:
        return int(self.network.addresses.index(host_of(member)))

    def upgrade(self, binary: Path) -> None:
        leader = self.cluster.leader()
        for member in [*self.cluster.others(leader), leader]:
            self.say(f"upgrade {member.name}")
            self.cluster.upgrade(member, binary)
            self.await_recovery()
            self.linger()

    def kill(self, role: str) -> None:
        victims = self.cluster.members if role == "all" else [self.choose(role)]
        if victims == [self.survivor]:
            role, victims = "follower", [self.cluster.others(*victims)[0]]
        self.say(f"kill {role}: {', '.join(member.name for member in victims)}")
        for member in victims:
            member.killed = True
            member.signal(signal.SIGKILL)
        for member in victims:
            member.kill()
        self.linger()
        self.cluster.start_ended()

    def pause(self, role: str) -> None:
        member = self.choose(role)
        self.say(f"pause {role}: {member.name}")
        stop(member)
        self.linger()
        go_on(member)

    def isolate(self, role: str) -> None:
        """Its clients still reach it."""
        member = self.choose(role)
        self.say(f"isolate {role}: {member.name}")
        for other in self.cluster.others(member):
            self.network.cut_both(self.index(member), self.index(other))
        self.linger()
        self.network.heal()

    def cut_link(self) -> None:
        sender, receiver = self.rng.sample(self.cluster.members, 2)
        self.say(f"drop packets from {sender.name} to {receiver.name}")
        self.network.cut(self.index(sender), self.index(receiver))
        self.linger()
        self.network.heal()

    def replace(self) -> None:
        """Follows "Replace a member" in the manual. The old member may be the leader, and may be down."""
        cluster = self.cluster
        old, new = self.rng.choice(cluster.members), cluster.newcomer(cluster.places[-1])
        is_down = self.rng.random() < 0.5
        self.say(f"replace {old.name}, which is {'down' if is_down else 'running'}, with {new.name}")
        old.expect_removal()
        new.judge.explain("unreachable-cluster")
        if is_down:
            old.kill()
        command = cluster.cli("member", "replace", old.name, f"--name={new.name}", f"--peer-urls={new.place.peer_url}")
        log = Path(cluster.dir, "replace.log")
        with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as replacement:
            try:
                self.wait("the new member to be listed", lambda: len(cluster.call("cluster/member/list", {})["members"]) == 4)
                new.start()
                cluster.members = [*cluster.members, new]
                self.wait("the new member to join", new.joins)
                self.wait(f"the replacement to finish (see {log})", lambda: replacement.poll() is not None)
                if replacement.returncode:
                    raise Failed(f"the replacement failed: {log.read_text()}")
            finally:
                replacement.kill()
        old.wait_for_end()
        cluster.removed.append(old)
        cluster.members = cluster.others(old)

    def repair(self, kind: str) -> None:
        """Deletes a running member's store, or a killed member's files. The cluster must report a repair of the store or the identity."""
        cluster, role = self.cluster, self.rng.choice(("leader", "follower"))
        member = self.choose(role)
        self.say(f"destroy the {kind} of the {role}: {member.name}")
        since = time.time()
        with cluster.damaging(member, "corrupt-store" if kind == "store" else "lost-data"):
            if kind == "store":
                damage.delete_store(directory_of(member), self.rng)
            else:
                member.kill()
                damage.wipe(directory_of(member), self.rng)
            repair = self.wait(f"the repair of {member.name}", lambda: cluster.finished_repair(member, since))
            if repair["kind"] != kind or (kind == "store" and cluster.exits):
                raise Failed(f"expected a repair of the {kind}, but {member.name} reports {repair}, after the exit codes {cluster.exits}")
        self.repairs += 1

    def exhaust_quota(self, protocols: set[str]) -> None:
        """Fills the store until every protocol is refused, and then follows "The disk or the quota is full" in the manual."""
        self.say("fill the quota")
        cluster, ledger = self.cluster, self.load.ledger
        for member in cluster.members:
            member.judge.explain("full-quota")
        refused = self.load.out_of_space = set()
        store, names = Etcd(cluster.target, random.Random(self.load.seed)), list[str]()
        deadline = time.monotonic() + 3 * Timeout.seconds
        with suppress(NoSpace):
            while len(names) < 4 * QUOTA_BYTES // FILLER_BYTES and time.monotonic() < deadline:
                name, value = f"filler-{next(ledger.serials)}", ledger.value(FILLER_BYTES)
                try:
                    names.append(name)
                    ledger.record(store, [name], value, lambda: store.put(name, value))
                except NoSpace:
                    raise
                except Unavailable:
                    pass
                time.sleep(0.03)
            raise Failed(f"no NOSPACE alarm after {len(names)} values of {FILLER_BYTES} bytes")
        store.disconnect()
        self.wait("a refused write in every protocol", lambda: refused == protocols)

        self.say("delete, compact and defragment")
        revisions = []

        def delete() -> int:
            reply = json.loads(run(*cluster.cli("del", "--prefix", f"{Etcd.row_prefix}filler-", "-o", "json")))
            revisions.append(int(reply["header"]["revision"]))
            return revisions[0]

        ledger.record(store, names, None, delete)
        run(*cluster.cli("compaction", str(revisions[0])))
        for member in cluster.members:
            run(*cluster.cli("defrag", members=[member]))
        self.wait("the alarm to clear", lambda: not cluster.call("maintenance/alarm", {"action": "GET"}).get("alarms"))
        self.await_recovery()
        self.load.out_of_space = None

    def faults(self) -> list[Callable[[], None]]:
        """Those that spare the survivor's process."""
        return [
            lambda: self.kill("leader"),
            lambda: self.kill("follower"),
            lambda: self.pause("leader"),
            lambda: self.pause("follower"),
            lambda: self.isolate("leader"),
            lambda: self.isolate("follower"),
            self.cut_link,
        ]

    def play(self, name: str, once: list[Callable[[], None]], repeated: list[Callable[[], None]], seconds: float) -> int:
        """Runs everything in `once`, however long that takes, then draws from `repeated` until the time is over. Returns the count."""
        order = random.Random(f"{self.load.seed} {name}")
        deadline, pending, count = time.monotonic() + seconds, order.sample(once, len(once)), 0
        while pending or time.monotonic() < deadline:
            self.rng = random.Random(order.random())
            (pending.pop() if pending else order.choice(repeated))()
            self.await_recovery()
            self.linger()
            count += 1
        return count
