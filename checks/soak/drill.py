"""Damages one member at a time under load, and demands that the cluster repairs it without an operator.

Each member has a small disk of its own, a tmpfs. Every fault must lead to the expected kind of repair, as the cluster reports it, and to
no repair of another member. `--minutes 0` causes each fault once. Longer runs repeat them, on the leader and on a follower in turn.
"""

import argparse
import itertools
import random
import re
import shutil
import statistics
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

from checks.harness import Failed, Member, Place
from checks.interop.faults.cluster import go_on, stop
from checks.interop.faults.disks import SmallDisk
from checks.soak import damage
from checks.soak.campaign import Campaign
from checks.soak.deployment import directory_of, host_of, retry
from checks.soak.recovery import STORES
from checks.soak.store import Conflict, Unavailable
from checks.soak.store_etcd import Etcd, Json
from checks.soak.unattended import Unattended

DISK_MIB = 512
# Seconds. Damage that nothing else reads is found within this time.
SCRUB_INTERVAL = 3
PADDING_BYTES, RETAINED_LOG_BYTES = 512 << 10, 16 << 20
ROLLBACK_SECONDS = 3
STORE, LOG, IDENTITY = "store", "log", "identity"
# The fault that explains each kind of repair.
FAULTS = {STORE: "corrupt-store", LOG: "corrupt-log", IDENTITY: "lost-data"}


@dataclass(frozen=True)
class Damage:
    name: str
    inflict: Callable[[Path, random.Random], str]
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
    release = None
    cluster: Unattended

    def deploy(self, arguments: argparse.Namespace, directory: Path, places: list[Place]) -> Unattended:
        self.selection, places = arguments.faults, places[:3]
        for place in places:
            place.data_dir += "-disk/data"
        flags = [*self.common_flags(), f"--scrub-interval={SCRUB_INTERVAL}s", "--corrupt-check-time=20s"]
        return Unattended(self.binary, directory, places, flags, current=True)

    def run(self) -> None:
        cluster, script = self.cluster, self.disruptions
        with ExitStack() as stack:
            for member in cluster.members:
                stack.enter_context(SmallDisk(str(directory_of(member).parent), DISK_MIB))
            stack.push(lambda failure, *_: self.keep_directories() if failure else None)
            stack.enter_context(cluster)
            try:
                self.begin_load()
                self.write_canary()
                cluster.has_operator = False
                outcomes = self.play()
            finally:
                self.load.stopped.set()
            script.wait("the clients to stop", lambda: not any(thread.is_alive() for thread in self.load.threads))
            self.load.check()
            print(table(outcomes))
            for kind in STORES:
                print(f"{kind.protocol} writes: {self.load.ledger.summary(kind.protocol)}")
            count = sum(map(len, outcomes.values()))
            self.verdicts.add(True, f"{count} faults, each reported and repaired with no operator command; all clients made progress")
            self.verdicts.add(cluster.voters() is not None, "the membership is three voters")
            self.compare_hashes()
            revision, live = self.settle()
        self.check_backup(revision, live)

    def keep_directories(self) -> None:
        for member in self.cluster.members:
            with suppress(OSError):
                shutil.copytree(directory_of(member), Path(self.cluster.dir, member.name))

    def write_canary(self) -> None:
        """Gets it into every store's file and out of every log, so that a member that rejoins has it in its file too."""
        store, ledger = Etcd(self.cluster.target, random.Random()), self.load.ledger

        def put() -> None:
            value = ledger.value() + b"".join(damage.CANARY_SECTIONS)
            ledger.record(store, ["canary"], value, lambda: store.put("canary", value))

        retry("the canary", put)
        for _ in range(RETAINED_LOG_BYTES // PADDING_BYTES + 8):
            retry("padding", lambda: pad_log(store))
        store.disconnect()
        for member in self.cluster.members:
            self.cluster.call("maintenance/defragment", {}, member)

    def faults(self) -> Iterator[tuple[str, str, Callable[[Member], Outcome]]]:
        """Each round has every fault once, in a new order and on the other role."""
        faults: dict[str, Callable[[Member], Outcome]] = {kind.name: self.causing(kind) for kind in DAMAGES}
        faults |= {"fill the disk": self.fill_disk, "flip an identity bit, running": self.flip_identity_and_crash}
        faults |= {"roll back by seconds": self.roll_back_briefly, "roll back to the start": self.roll_back_to_start}
        order, deadline = random.Random(f"{self.load.seed} drill"), time.monotonic() + 60 * self.minutes
        names = [name for name in faults if re.search(self.selection, name)]
        if not names:
            raise Failed(f"--faults matches none of {list(faults)}")
        for turn in itertools.count():
            for number, name in order.sample(list(enumerate(names)), len(names)):
                if turn > 0 and time.monotonic() > deadline:
                    return
                self.disruptions.rng = random.Random(order.random())
                yield name, ("leader", "follower")[(turn + number) % 2], faults[name]

    def play(self) -> dict[tuple[str, str], list[Outcome]]:
        """The outcomes by fault and kind of repair."""
        cluster, script = self.cluster, self.disruptions
        outcomes: dict[tuple[str, str], list[Outcome]] = defaultdict(list)
        for member in cluster.members:
            self.copy(member, "start")
        for name, role, fault in self.faults():
            member = script.choose(role)
            script.say(f"{name}: {role} {member.name}")
            before, began = cluster.voters(), time.time()
            with cluster.damaging(member):
                outcome = fault(member)
                outcomes[name, outcome.repair].append(outcome)
                script.say(f"  {outcome.repair}: noticed after {outcome.noticed:.1f} s, healthy after {outcome.repaired:.1f} s")
                script.await_recovery()
                self.check_side_effects(member, outcome, before, began)
        return outcomes

    def check_side_effects(self, member: Member, outcome: Outcome, before: dict[str, str] | None, began: float) -> None:
        cluster, loses_id = self.cluster, outcome.repair == IDENTITY
        after = cluster.voters()
        if not before or not after or [name for name in before if before[name] != after[name]] != [member.name] * loses_id:
            raise Failed(f"the voters changed from {before} to {after}")
        if cluster.exits and not loses_id:
            raise Failed(f"{member.name} exited with {cluster.exits}, although it kept its ID")
        for name, report in cluster.reports().items():
            if name != member.name and any(repair["started"] >= 1000 * began for repair in report["repairs"]):
                raise Failed(f"{name} was not damaged, but reports {report}")

    def stop(self, member: Member) -> None:
        """The supervisor starts it again at the next wait."""
        if self.disruptions.rng.random() < 0.5:
            member.kill()
        else:
            self.cluster.shut_down(member)

    def await_repair(self, member: Member, since: float, kinds: tuple[str, ...]) -> Outcome:
        found: list[Json] = []

        def is_repaired() -> bool:
            if repair := self.cluster.finished_repair(member, since):
                found.append(repair)
            return bool(found)

        self.disruptions.wait(f"the repair of {member.name}", is_repaired)
        repair = found[0]
        if repair["kind"] not in kinds:
            raise Failed(f"expected a repair of the {' or '.join(kinds)}, but {member.name} reports {repair}")
        return Outcome(repair["kind"], repair["started"] / 1000 - since, time.time() - since)

    def causing(self, kind: Damage) -> Callable[[Member], Outcome]:
        def fault(member: Member) -> Outcome:
            if not kind.is_running:
                self.stop(member)
            member.judge.explain(*(FAULTS[repair] for repair in kind.repairs))
            if kind.is_running and kind.inflict is damage.wipe:
                member.judge.explain("lost-data-while-running")
            since = time.time()
            self.disruptions.say(f"  {kind.inflict(directory_of(member), self.disruptions.rng)}")
            return self.await_repair(member, since, kind.repairs)

        return fault

    def flip_identity_and_crash(self, member: Member) -> Outcome:
        """A member reads this file only when it starts."""
        member.judge.explain("lost-data")
        self.disruptions.say(f"  {damage.flip_identity(directory_of(member), self.disruptions.rng)}")
        self.await_writes()
        member.kill()
        return self.await_repair(member, time.time(), (IDENTITY,))

    def await_writes(self) -> None:
        progress = self.load.progress
        targets = {name: count + 10 for name, count in dict(progress).items() if name.endswith("writes")}
        self.disruptions.wait("writes in every protocol", lambda: all(progress[name] >= count for name, count in targets.items()))

    def copy(self, member: Member, label: str) -> None:
        """Like a snapshot of the member's volume."""
        stop(member)
        try:
            threads = Path(f"/proc/{member.process.pid}/task")
            self.disruptions.wait("its threads to stop", lambda: all(") T " in stat.read_text() for stat in threads.glob("*/stat")))
            damage.replace(Path(self.cluster.dir, f"{member.name}-{label}"), directory_of(member))
        finally:
            go_on(member)

    def roll_back(self, member: Member, label: str) -> Outcome:
        # The peers must know of entries that the member has and the copy lacks. A leader tells them once a second.
        deadline = time.monotonic() + ROLLBACK_SECONDS
        self.disruptions.wait("the copy to age", lambda: time.monotonic() > deadline)
        self.await_writes()
        self.stop(member)
        member.judge.explain("lost-data")
        damage.replace(directory_of(member), Path(self.cluster.dir, f"{member.name}-{label}"))
        return self.await_repair(member, time.time(), (IDENTITY,))

    def roll_back_briefly(self, member: Member) -> Outcome:
        self.copy(member, "recent")
        return self.roll_back(member, "recent")

    def roll_back_to_start(self, member: Member) -> Outcome:
        """The copy usually has an ID that was replaced since."""
        return self.roll_back(member, "start")

    def fill_disk(self, member: Member) -> Outcome:
        """The time of the repair counts from when the space is freed. A NOSPACE error fails the clients."""
        cluster, ballast = self.cluster, directory_of(member).parent / "ballast"
        others = [host_of(other) for other in cluster.others(member)]
        padder = Etcd(cluster.target.only(others[0]), random.Random())

        def is_full() -> bool:
            return "\nquorate_disk_full 1" in (cluster.probe(member, "/metrics") or "")

        def fill() -> bool:
            damage.fill(ballast)
            # The log has preallocated space, which must be used up.
            with suppress(Unavailable):
                pad_log(padder)
            return is_full()

        def has_withdrawn() -> bool:
            damage.fill(ballast)
            return cluster.probe(member, "/readyz") is None

        member.judge.explain("full-disk")
        began = time.monotonic()
        self.disruptions.wait(f"{member.name} to report a full disk", fill)
        padder.disconnect()
        self.disruptions.wait(f"{member.name} to be not ready", has_withdrawn)
        noticed = time.monotonic() - began
        self.await_writes()
        if not is_full() or cluster.probe(member, "/livez") is None:
            raise Failed(f"{member.name} did not stay full and live while the others took writes")
        ballast.unlink()
        freed = time.monotonic()
        self.disruptions.wait(f"{member.name} to be ready", lambda: cluster.probe(member, "/readyz") is not None and not is_full())
        return Outcome("none needed", noticed, time.monotonic() - freed)

    def compare_hashes(self) -> None:
        cluster, replies = self.cluster, list[Json]()

        def are_comparable() -> bool:
            replies[:] = [cluster.call("maintenance/hashkv", {}, member) for member in cluster.members]
            return len({(reply["header"]["revision"], reply.get("compact_revision")) for reply in replies}) == 1

        self.disruptions.wait("the members to reach one revision", are_comparable)
        hashes = {reply["hash"] for reply in replies}
        self.verdicts.add(len(hashes) == 1, f"the members have equal hashes at revision {replies[0]['header']['revision']}: {hashes}")


def pad_log(store: Etcd) -> None:
    """A transaction whose condition fails adds to the log, but not to the store or the history."""
    with suppress(Conflict):
        store.swap("padding", bytes(PADDING_BYTES), 1)


def table(outcomes: dict[tuple[str, str], list[Outcome]]) -> str:
    lines = [f"{'Seconds, median and maximum':34}{'repair':12}{'count':>5}{'noticed':>14}{'healthy':>14}"]
    for (name, repair), found in sorted(outcomes.items()):
        columns = ([outcome.noticed for outcome in found], [outcome.repaired for outcome in found])
        lines.append(f"{name:34}{repair:12}{len(found):5}" + "".join(f"{statistics.median(c):8.1f}{max(c):6.1f}" for c in columns))
    return "\n".join(lines)
