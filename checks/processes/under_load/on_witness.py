"""Two or four members with a witness, each in a network namespace. Failover times are reported, and not checked."""

import os
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

from checks.support.harness import Failed, Member, b64, wait_for
from checks.processes import damage, witness_stores
from checks.processes.deployment import Deployment
from checks.processes.faults import Faults
from checks.processes.run import Run
from checks.processes.under_load.load import OPEN, REFUSED, Load, loaded
from checks.processes.witness_stores import Witness

# The members check the record once a minute.
CHECK_SECONDS = 90


class Scene:
    load: Load

    def __init__(self, cluster: Deployment, store: Witness) -> None:
        self.cluster, self.store, self.run, self.faults = cluster, store, cluster.run, Faults(cluster)

    def cli(self, *words: str, at: Member | None = None) -> str:
        done = self.cluster.cli(*words, at=at or self.cluster.leader())
        return done.stdout + done.stderr

    def wait_until_whole(self) -> None:
        def is_whole() -> bool:
            witness = self.cluster.witness_status(self.cluster.leader())
            return bool(witness.get("has_vote")) and not witness["findings"] and len(witness["members"]) == len(self.cluster.members)

        wait_for("all members and the witness to be ready", is_whole, CHECK_SECONDS, 0.2)

    def halves(self) -> tuple[list[Member], list[Member]]:
        """The leader comes first."""
        leader = self.cluster.leader()
        members = [leader, *self.cluster.others(leader)]
        return members[: len(members) // 2], members[len(members) // 2 :]

    def cut_off(self, *half: Member) -> None:
        self.faults.separate(half, [*self.cluster.others(*half), self.store.place])

    def write(self, member: Member) -> float | None:
        """The time at which the member has acknowledged a write. It deletes nothing, since the load must explain every revision."""
        return time.monotonic() if self.cluster.attempt("kv/deleterange", {"key": b64("probe")}, member, 1) else None

    def outage(self, survivor: Member, fault: Callable[[], object]) -> float:
        """The seconds from the end of the fault's injection until the survivor acknowledges a write."""
        with ThreadPoolExecutor(64) as pool:
            attempts: list[Future[float | None]] = []

            def acknowledged() -> list[float]:
                attempts.append(pool.submit(self.write, survivor))
                return [at for it in attempts if it.done() and (at := it.result())]

            fault()
            began = time.monotonic()
            return min(wait_for(f"{survivor.name} to take a write", acknowledged, interval=0.02)) - began

    def expect_refusal(self, members: list[Member]) -> None:
        for member in members:
            if self.cluster.serves(member):
                raise Failed(f"{member.name} serves, although the other half has taken over")


@contextmanager
def scene(run: Run, kind: str, voters: int, is_initial: bool, has_load: bool = True) -> Iterator[Scene]:
    run.use_network(voters + 1)
    with witness_stores.running(kind, run) as store, ExitStack() as stack:
        flags = ["--auto-rejoin", *([f"--initial-witness={store.url}"] if is_initial else [])]
        it = Scene(Deployment(run, voters, flags=flags, witness=store), store)
        if has_load:
            _, _, it.load = stack.enter_context(loaded(it.cluster, learners=True))
        else:
            stack.enter_context(it.cluster)
        if not is_initial and "is ready" not in (said := " ".join(it.cli("witness", "add", store.url).split())):
            raise Failed(f"`witness add`: {said}")
        it.wait_until_whole()
        yield it
        it.wait_until_whole()


def lose_each_half(it: Scene) -> None:
    for name, fault in {"killed": it.faults.kill, "paused": it.faults.pause, "cut off": it.cut_off}.items():
        for side, whose in enumerate(["the leader's half", "the other half"]):
            halves = it.halves()
            lost, survivor = halves[side], halves[1 - side][0]
            it.run.note(f"{whose} {name}: writes resume after {it.outage(survivor, lambda: fault(*lost)):.2f} s")
            it.load.go_on(50, f"with {whose} {name}")
            it.faults.heal()
            it.cluster.start_ended()
            it.faults.resume(*lost)
            it.wait_until_whole()


def separate_halves(it: Scene) -> None:
    leading, other = it.halves()
    it.run.note(f"the halves lose each other: writes resume after {it.outage(leading[0], lambda: it.faults.isolate(*other)):.2f} s")
    serving = it.cluster.leader()
    it.expect_refusal(other if serving in leading else leading)
    it.load.go_on(50, "while the halves are apart")
    for _ in range(6):
        it.faults.heal()
        it.run.sleep(0.05, 1.5)
        it.faults.isolate(*other)
        it.run.sleep(0.05, 2)
    it.faults.heal()
    it.wait_until_whole()


def lose_the_survivor(it: Scene) -> None:
    outdated, survivors = it.halves()
    it.outage(survivors[0], lambda: it.faults.kill(*outdated))
    with it.faults.paused_witness():
        it.load.go_on(200, "without half of the members and the witness")
        if "Running on" not in it.cli("status", at=survivors[0]):
            raise Failed("`status` does not say that copies are missing")
    it.faults.kill(*survivors)
    for member in outdated:
        member.start()
    wait_for("the outdated half to say so", lambda: "`quorate recover` on" in str(it.cluster.witness_status(outdated[0])), interval=0.2)
    it.expect_refusal(outdated)
    it.cluster.start_ended()
    it.wait_until_whole()


def repair_and_restart(it: Scene) -> None:
    for side, kind in zip(it.run.rng.sample([0, 1], 2), (damage.delete_directory, damage.overwrite_store)):
        victim = it.halves()[side][0]
        it.faults.kill(victim)
        it.load.go_on(50, f"without {victim.name}")
        it.faults.damage(victim, kind)
        victim.start()
        wait_for(f"{victim.name} to be repaired", lambda: it.cluster.serves(victim))
        it.wait_until_whole()
    for member in it.cluster.members:
        outage = it.outage(it.cluster.others(member)[0], member.shut_down)
        it.run.note(f"{member.name} shut down: the next write takes {outage:.2f} s")
        member.start()
        it.wait_until_whole()


def on_s3(run: Run) -> None:
    """Two members, and a record in an S3 bucket: each is lost, they lose each other, and the survivor fails."""
    with scene(run, "s3", 2, is_initial=True) as it:
        for part in (lose_each_half, separate_halves, lose_the_survivor):
            part(it)
        if any(it.store.variables["AWS_SECRET_ACCESS_KEY"] in member.log_text() for member in it.cluster.members):
            raise Failed("a log has the secret key")


def on_etcd(run: Run) -> None:
    """Two members, to which a record in etcd is added: they are wiped, corrupted and restarted, and the survivor fails."""
    with scene(run, "etcd", 2, is_initial=False) as it:
        for part in (repair_and_restart, lose_the_survivor, *([lose_each_half, separate_halves] if "QUORATE_TEST_FULL" in os.environ else [])):
            part(it)


def two_sites(run: Run) -> None:
    """Four members, and a record in another Quorate: each site is lost, they lose each other, and the surviving site fails."""
    with scene(run, "quorate", 4, is_initial=True) as it:
        for part in (lose_each_half, separate_halves, lose_the_survivor):
            part(it)


def store_fails(run: Run) -> None:
    """The witness's store hangs, and then its record is deleted, while both members are healthy: no client notices."""
    with scene(run, "s3", 2, is_initial=True) as it:
        def troubles() -> tuple[int, int, int]:
            return it.load.counted(REFUSED), it.load.counted(OPEN), it.cluster.term()

        before = troubles()
        with it.faults.paused_witness():
            wait_for("a member to notice", lambda: "unreachable" in it.cli("status"), CHECK_SECONDS, 1)
        wait_for("the store to delete the record", it.store.delete_record, CHECK_SECONDS, 1)
        wait_for("a member to miss the record", lambda: any("has been deleted" in one.log_text() for one in it.cluster.members), CHECK_SECONDS)
        it.wait_until_whole()
        if troubles() != before:
            raise Failed(f"refused calls, unanswered calls and the term went from {before} to {troubles()}")
        leading, other = it.halves()
        run.note(f"with the new record, writes resume after {it.outage(other[0], lambda: it.faults.kill(*leading)):.2f} s")
        leading[0].start()
