"""The faults and the operator's procedures. Each ends with all members running and connected, and with progress of every workload."""

import json
import random
import time
from collections.abc import Callable
from contextlib import suppress

from checks.support.harness import Failed, Member, Timeout
from checks.processes import damage
from checks.processes.clients.etcd import Etcd
from checks.processes.clients.store import NoSpace, Unavailable
from checks.processes.deployment import Deployment
from checks.processes.faults import Faults
from checks.processes.replacement import Replacement
from checks.processes.soak.repairs import IDENTITY, await_repair
from checks.processes.soak.workloads import Load

QUOTA_BYTES = 48 << 20
FILLER_BYTES = 256 << 10


class Disruptions:
    def __init__(self, cluster: Deployment, load: Load, longest: float) -> None:
        self.cluster, self.run, self.inject, self.load = cluster, cluster.run, Faults(cluster), load
        # The longest duration of a fault, and of the calm after it, in seconds.
        self.longest = longest
        # The member whose process must stay alive, so that a restart cannot hide a leak.
        self.survivor: Member | None = None
        self.repairs = 0

    def linger(self) -> None:
        # Mostly short, but sometimes longer than any session.
        deadline = time.monotonic() + 1 + (self.longest - 1) * self.run.rng.random() ** 3
        self.cluster.wait("time to pass", lambda: time.monotonic() > deadline)

    def await_recovery(self) -> None:
        self.cluster.await_members()
        for name, count in dict(self.load.progress).items():
            start = time.monotonic()
            # One step may have been answered before the fault.
            self.cluster.wait(f"progress of {name}", lambda: self.load.progress[name] >= count + 2)
            if (seconds := time.monotonic() - start) > 10:
                self.run.note(f"  waited {seconds:.0f} s for {name}")
        self.cluster.check_logs()

    def kill(self, role: str) -> None:
        victims = self.cluster.members if role == "all" else [self.cluster.choose(role)]
        if victims == [self.survivor]:
            role, victims = "follower", [self.cluster.others(*victims)[0]]
        self.run.note(f"kill {role}: {', '.join(member.name for member in victims)}")
        self.inject.kill(*victims)
        self.linger()
        self.cluster.start_ended()

    def pause(self, role: str) -> None:
        member = self.cluster.choose(role)
        self.run.note(f"pause {role}: {member.name}")
        self.inject.pause(member)
        self.linger()
        self.inject.resume(member)

    def isolate(self, role: str) -> None:
        """Its clients still reach it."""
        member = self.cluster.choose(role)
        self.run.note(f"isolate {role}: {member.name}")
        self.inject.isolate(member)
        self.linger()
        self.inject.heal()

    def cut_link(self) -> None:
        sender, receiver = self.run.rng.sample(self.cluster.members, 2)
        self.run.note(f"drop packets from {sender.name} to {receiver.name}")
        self.inject.cut([sender], [receiver])
        self.linger()
        self.inject.heal()

    def replace(self) -> None:
        """The old member may be the leader, and may be down."""
        old, is_down = self.run.rng.choice(self.cluster.members), self.run.rng.random() < 0.5
        self.run.note(f"replace {old.name}, which is {'down' if is_down else 'running'}")
        with Replacement(self.inject, old, self.cluster.places[-1], is_down, retries=False) as replacement:
            replacement.finish()

    def repair(self, kind: str) -> None:
        """Deletes a running member's store, or a killed member's files. The cluster must report a repair of the store or the identity."""
        cluster, role = self.cluster, self.run.rng.choice(("leader", "follower"))
        member = self.cluster.choose(role)
        self.run.note(f"destroy the {kind} of the {role}: {member.name}")
        since = time.time()
        with cluster.repairing(member):
            if kind == IDENTITY:
                self.inject.kill(member)
            self.inject.damage(member, damage.wipe if kind == IDENTITY else damage.delete_store)
            await_repair(cluster, member, since, kind)
        self.repairs += 1

    def exhaust_quota(self, protocols: set[str]) -> None:
        """Fills the store until every protocol is refused, and then follows "The disk or the quota is full" in the manual."""
        self.run.note("fill the quota")
        cluster, ledger = self.cluster, self.load.ledger
        self.inject.declare(cluster.members, "full-quota")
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
        self.cluster.wait("a refused write in every protocol", lambda: refused == protocols)

        self.run.note("delete, compact and defragment")
        revisions = []

        def delete() -> int:
            reply = json.loads(cluster.output("del", "--prefix", f"{Etcd.row_prefix}filler-", "-o", "json"))
            revisions.append(int(reply["header"]["revision"]))
            return revisions[0]

        ledger.record(store, names, None, delete)
        cluster.output("compaction", str(revisions[0]))
        for member in cluster.members:
            cluster.output("defrag", at=member)
        self.cluster.wait("the alarm to clear", lambda: not cluster.call("maintenance/alarm", {"action": "GET"}).get("alarms"))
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
            self.run.rng.seed(order.random())
            (pending.pop() if pending else order.choice(repeated))()
            self.await_recovery()
            self.linger()
            count += 1
        return count
