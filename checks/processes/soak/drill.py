"""Damages one member at a time under load, and demands that the cluster repairs it without an operator.

Each member has a small disk of its own, a tmpfs. Every fault must lead to the expected kind of repair, as the cluster reports it, and to
no repair of another member. `--minutes 0` causes each fault once. Longer runs repeat them, on the leader and on a follower in turn.
"""

import itertools
import random
import re
import statistics
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass

from checks.support.harness import Failed, Member
from checks.processes import damage
from checks.processes.clients.etcd import Etcd, Json
from checks.processes.clients.store import Unavailable, retry
from checks.processes.run import Run
from checks.processes.soak.campaign import Campaign
from checks.processes.soak.recovery import ALL_PORTS
from checks.processes.soak.repairs import IDENTITY, LOG, REPAIR_FLAGS, STORE, await_repair, reports, voter_ids

DISK_MIB = 512
# Seconds. Damage that nothing else reads is found within this time.
SCRUB_INTERVAL = 3
PADDING_BYTES, RETAINED_LOG_BYTES = 512 << 10, 16 << 20
ROLLBACK_SECONDS = 3


@dataclass(frozen=True)
class Damage:
    name: str
    inflict: damage.Damage
    is_running: bool
    # The kinds of repair that may follow.
    repairs: tuple[str, ...]


DAMAGES = [
    Damage("flip cold store blocks, running", damage.flip_cold_blocks, True, (STORE,)),
    Damage("flip many store blocks, running", damage.flip_many_blocks, True, (STORE,)),
    Damage("flip many store blocks, stopped", damage.flip_many_blocks, False, (STORE,)),
    Damage("delete the store, running", damage.delete_store, True, (STORE,)),
    # The member keeps its ID if it no longer needs the frame.
    Damage("flip a log bit, running", damage.flip_earlier_frame, True, (LOG, IDENTITY)),
    Damage("flip a log bit, stopped", damage.flip_earlier_frame, False, (LOG, IDENTITY)),
    Damage("flip the last log frame, stopped", damage.flip_last_frame, False, (IDENTITY,)),
    Damage("flip an identity bit, stopped", damage.flip_identity, False, (IDENTITY,)),
    Damage("wipe, running", damage.wipe, True, (IDENTITY,)),
    Damage("wipe, stopped", damage.wipe, False, (IDENTITY,)),
]


@dataclass
class Outcome:
    repair: str
    # Seconds from the fault until the member reported it, and until it was a healthy voter again.
    noticed: float
    repaired: float


class Drill(Campaign):
    def __init__(self, run: Run) -> None:
        super().__init__(run, [f"--scrub-interval={SCRUB_INTERVAL}s", "--corrupt-check-time=20s", *REPAIR_FLAGS, *ALL_PORTS], disk_mib=DISK_MIB)

    def disrupt(self) -> None:
        self.begin_load()
        self.write_canary()
        self.cluster.has_operator = False
        outcomes = self.cause_all()
        self.end_load()
        print(table(outcomes))
        count = sum(map(len, outcomes.values()))
        self.run.expect(True, f"{count} faults, each reported and repaired with no operator command; all clients made progress")
        self.run.expect(voter_ids(self.cluster) is not None, "the membership is three voters")
        self.compare_hashes()

    def write_canary(self) -> None:
        """Gets it into every store's file and out of every log, so that a member that rejoins has it in its file too."""
        store, ledger = Etcd(self.cluster.target, random.Random()), self.load.ledger

        def put() -> None:
            value = ledger.value() + b"".join(damage.CANARY_SECTIONS)
            ledger.record(store, ["canary"], value, lambda: store.put("canary", value))

        retry("the canary", put)
        for _ in range(RETAINED_LOG_BYTES // PADDING_BYTES + 8):
            retry("padding", lambda: store.pad_log(PADDING_BYTES))
        store.disconnect()
        for member in self.cluster.members:
            self.cluster.call("maintenance/defragment", {}, member)

    def schedule(self) -> Iterator[tuple[str, str, Callable[[Member], Outcome]]]:
        """Each round has every fault once, in a new order and on the other role."""
        faults: dict[str, Callable[[Member], Outcome]] = {kind.name: self.causing(kind) for kind in DAMAGES}
        faults |= {"fill the disk": self.fill_disk, "flip an identity bit, running": self.flip_identity_and_crash}
        faults |= {"roll back by seconds": self.roll_back_briefly, "roll back to the start": self.roll_back_to_start}
        order, deadline = random.Random(f"{self.load.seed} drill"), time.monotonic() + 60 * self.minutes
        names = [name for name in faults if re.search(self.run.options.faults, name)]
        if not names:
            raise Failed(f"--faults matches none of {list(faults)}")
        for turn in itertools.count():
            for number, name in order.sample(list(enumerate(names)), len(names)):
                if turn > 0 and time.monotonic() > deadline:
                    return
                self.run.rng.seed(order.random())
                yield name, ("leader", "follower")[(turn + number) % 2], faults[name]

    def cause_all(self) -> dict[tuple[str, str], list[Outcome]]:
        """The outcomes by fault and kind of repair."""
        cluster, script = self.cluster, self.disruptions
        outcomes: dict[tuple[str, str], list[Outcome]] = defaultdict(list)
        for member in cluster.members:
            self.faults.snapshot(member, self.run.dir / "start" / member.name)
        for name, role, fault in self.schedule():
            member = self.cluster.choose(role)
            self.run.note(f"{name}: {role} {member.name}")
            before, began = voter_ids(cluster), time.time()
            with cluster.repairing(member):
                outcome = fault(member)
                outcomes[name, outcome.repair].append(outcome)
                self.run.note(f"  {outcome.repair}: noticed after {outcome.noticed:.1f} s, healthy after {outcome.repaired:.1f} s")
                script.await_recovery()
                self.check_side_effects(member, outcome, before, began)
        return outcomes

    def check_side_effects(self, member: Member, outcome: Outcome, before: dict[str, str] | None, began: float) -> None:
        cluster, loses_id = self.cluster, outcome.repair == IDENTITY
        after = voter_ids(cluster)
        if not before or not after or [name for name in before if before[name] != after[name]] != [member.name] * loses_id:
            raise Failed(f"the voters changed from {before} to {after}")
        if cluster.exits and not loses_id:
            raise Failed(f"{member.name} exited with {cluster.exits}, although it kept its ID")
        for name, report in reports(cluster).items():
            if name != member.name and any(repair["started"] >= 1000 * began for repair in report["repairs"]):
                raise Failed(f"{name} was not damaged, but reports {report}")

    def stop(self, member: Member) -> None:
        """The supervisor starts it again at the next wait."""
        if self.run.rng.random() < 0.5:
            self.faults.kill(member)
        else:
            self.cluster.shut_down(member)

    def await_repair(self, member: Member, since: float, kinds: tuple[str, ...]) -> Outcome:
        repair = await_repair(self.cluster, member, since, *kinds)
        return Outcome(repair["kind"], repair["started"] / 1000 - since, time.time() - since)

    def causing(self, kind: Damage) -> Callable[[Member], Outcome]:
        def fault(member: Member) -> Outcome:
            if not kind.is_running:
                self.stop(member)
            since = time.time()
            self.faults.damage(member, kind.inflict)
            return self.await_repair(member, since, kind.repairs)

        return fault

    def flip_identity_and_crash(self, member: Member) -> Outcome:
        """A member reads this file only when it starts."""
        self.faults.damage(member, damage.flip_identity)
        self.await_writes()
        self.faults.kill(member)
        return self.await_repair(member, time.time(), (IDENTITY,))

    def await_writes(self) -> None:
        progress = self.load.progress
        targets = {name: count + 10 for name, count in dict(progress).items() if name.endswith("writes")}
        self.cluster.wait("writes in every protocol", lambda: all(progress[name] >= count for name, count in targets.items()))

    def roll_back(self, member: Member, label: str) -> Outcome:
        # The peers must know of entries that the member has and the copy lacks. A leader tells them once a second.
        deadline = time.monotonic() + ROLLBACK_SECONDS
        self.cluster.wait("the copy to age", lambda: time.monotonic() > deadline)
        self.await_writes()
        self.stop(member)
        self.faults.replace_data(member, self.run.dir / label / member.name)
        return self.await_repair(member, time.time(), (IDENTITY,))

    def roll_back_briefly(self, member: Member) -> Outcome:
        self.faults.snapshot(member, self.run.dir / "recent" / member.name)
        return self.roll_back(member, "recent")

    def roll_back_to_start(self, member: Member) -> Outcome:
        """The copy usually has an ID that was replaced since."""
        return self.roll_back(member, "start")

    def fill_disk(self, member: Member) -> Outcome:
        """The time of the repair counts from when the space is freed. A NOSPACE error fails the clients."""
        cluster = self.cluster
        others = [other.place.host for other in cluster.others(member)]
        padder = Etcd(cluster.target.only(others[0]), random.Random())

        def is_full() -> bool:
            return "\nquorate_disk_full 1" in (cluster.probe(member, "/metrics") or "")

        def fill() -> bool:
            self.faults.fill_disk(member, may_alarm=False)
            # The log has preallocated space, which must be used up.
            with suppress(Unavailable):
                padder.pad_log(PADDING_BYTES)
            return is_full()

        def has_withdrawn() -> bool:
            self.faults.fill_disk(member, may_alarm=False)
            return cluster.probe(member, "/readyz") is None

        began = time.monotonic()
        self.cluster.wait(f"{member.name} to report a full disk", fill)
        padder.disconnect()
        self.cluster.wait(f"{member.name} to be not ready", has_withdrawn)
        noticed = time.monotonic() - began
        self.await_writes()
        if not is_full() or cluster.probe(member, "/livez") is None:
            raise Failed(f"{member.name} did not stay full and live while the others took writes")
        self.faults.free_disk(member)
        freed = time.monotonic()
        self.cluster.wait(f"{member.name} to be ready", lambda: cluster.probe(member, "/readyz") is not None and not is_full())
        return Outcome("none needed", noticed, time.monotonic() - freed)

    def compare_hashes(self) -> None:
        cluster, replies = self.cluster, list[Json]()

        def are_comparable() -> bool:
            replies[:] = [cluster.call("maintenance/hashkv", {}, member) for member in cluster.members]
            return len({(reply["header"]["revision"], reply.get("compact_revision")) for reply in replies}) == 1

        self.cluster.wait("the members to reach one revision", are_comparable)
        hashes = {reply["hash"] for reply in replies}
        self.run.expect(len(hashes) == 1, f"the members have equal hashes at revision {replies[0]['header']['revision']}: {hashes}")


def table(outcomes: dict[tuple[str, str], list[Outcome]]) -> str:
    lines = [f"{'Seconds, median and maximum':34}{'repair':12}{'count':>5}{'noticed':>14}{'healthy':>14}"]
    for (name, repair), found in sorted(outcomes.items()):
        columns = ([outcome.noticed for outcome in found], [outcome.repaired for outcome in found])
        lines.append(f"{name:34}{repair:12}{len(found):5}" + "".join(f"{statistics.median(c):8.1f}{max(c):6.1f}" for c in columns))
    return "\n".join(lines)
