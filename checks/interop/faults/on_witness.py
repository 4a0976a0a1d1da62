"""Two or four members with a witness, each in a network namespace. Failover times are reported, and not checked."""

import ctypes
import http.client
import json
import os
import random
import shutil
import signal
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from checks.harness import Failed, Member, wait_for
from checks.harness.network import Network
from checks.interop.faults import witness_stores
from checks.interop.faults.cluster import Cluster, go_on, stop
from checks.interop.faults.load import OPEN, REFUSED, Load
from checks.interop.faults.stage import Stage
from checks.soak import damage

CLONE_NEWNET = 0x40000000
# The members check the record once a minute.
CHECK_SECONDS = 90


def enter(space: str) -> None:
    """Moves the calling thread into a network namespace."""
    with open(f"/run/netns/{space}") as file:
        if ctypes.CDLL(None, use_errno=True).setns(file.fileno(), CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), f"cannot enter {space}")


def write(member: Member) -> float | None:
    """The time at which the member has acknowledged a write. It deletes nothing, since the load must explain every revision."""
    with suppress(OSError), closing(http.client.HTTPConnection(member.place.client_url.removeprefix("http://"), timeout=1)) as connection:
        connection.request("POST", "/v3/kv/deleterange", json.dumps({"key": "cHJvYmU="}))
        return time.monotonic() if connection.getresponse().status == 200 else None
    return None


def kill(members: list[Member]) -> None:
    for member in members:
        member.kill()


@dataclass
class Scene:
    stage: Stage
    network: Network
    store: witness_stores.Store
    cluster: Cluster
    load: Load = field(init=False)

    def cli(self, *words: str, at: Member | None = None) -> str:
        endpoint = (at or self.cluster.leader()).place.client_url
        done = self.cluster.command([*self.cluster.client_prefix, self.stage.programs.server[0], *words, "--endpoints", endpoint])
        return str(done.stdout + done.stderr)

    def witness(self, at: Member | None = None) -> dict[str, Any]:
        with suppress(ValueError):
            return dict(json.loads(self.cli("witness", "status", "-o", "json", at=at)))
        return {}

    def says(self, words: str, at: Member | None = None) -> bool:
        return words in json.dumps(self.witness(at))

    def wait_until_whole(self, seconds: float = CHECK_SECONDS) -> None:
        def is_whole() -> bool:
            witness = self.witness()
            return bool(witness.get("has_vote")) and not witness["findings"] and len(witness["members"]) == len(self.cluster.members)

        wait_for("all members and the witness to be ready", is_whole, seconds, 0.2)

    def halves(self) -> tuple[list[Member], list[Member]]:
        """The leader comes first."""
        leader = self.cluster.leader()
        members = [leader, *self.cluster.others(leader)]
        return members[: len(members) // 2], members[len(members) // 2 :]

    def separate(self, half: list[Member], from_store: bool) -> None:
        numbers = [self.cluster.members.index(member) for member in half]
        for other in range(len(self.cluster.members) + from_store):
            for number in numbers if other not in numbers else []:
                self.network.cut_both(number, other)

    def outage(self, survivor: Member, fault: Callable[[], object]) -> float:
        """The seconds from the end of the fault's injection until the survivor acknowledges a write."""
        with ThreadPoolExecutor(64, initializer=enter, initargs=(self.network.hub,)) as pool:
            attempts: list[Future[float | None]] = []

            def acknowledged() -> list[float]:
                attempts.append(pool.submit(write, survivor))
                return [at for it in attempts if it.done() and (at := it.result())]

            fault()
            began = time.monotonic()
            return min(wait_for(f"{survivor.name} to take a write", acknowledged, interval=0.02)) - began

    def expect_refusal(self, members: list[Member]) -> None:
        for member in members:
            if self.cluster.reads(member):
                raise Failed(f"{member.name} serves, although the other half has taken over")


@contextmanager
def scene(stage: Stage, kind: str, voters: int, is_initial: bool, has_load: bool = True) -> Iterator[Scene]:
    with Network(f"witness-{stage.seed}", voters + 1) as network, witness_stores.running(kind, stage, network) as store:
        places = network.places(stage.dir)[:voters]
        for place in places:
            place.prefix += ["env", *(f"{name}={value}" for name, value in store.variables.items())]
        flags = ["--auto-rejoin", *([f"--initial-witness={store.url}"] if is_initial else [])]
        with ExitStack() as stack:
            if has_load:
                cluster, load = stack.enter_context(stage.play(places, client_prefix=network.inside(network.hub), flags=flags, learners=True))
                it = Scene(stage, network, store, cluster)
                it.load = load
            else:
                it = Scene(stage, network, store, stack.enter_context(Cluster(stage.programs, stage.dir, places, network.inside(network.hub), flags)))
            if not is_initial and "is ready" not in (said := " ".join(it.cli("witness", "add", store.url).split())):
                raise Failed(f"`witness add`: {said}")
            it.wait_until_whole()
            # Every scene separates or stops members, and either half may then get the witness.
            for member in it.cluster.members:
                member.judge.explain("outdated")
            yield it
            it.wait_until_whole()


def lose_each_half(it: Scene) -> None:
    faults: dict[str, Callable[[list[Member]], object]] = {
        "killed": kill,
        "paused": lambda half: [stop(member) for member in half],
        "cut off": lambda half: it.separate(half, from_store=True),
    }
    for name, fault in faults.items():
        for side, whose in enumerate(["the leader's half", "the other half"]):
            halves = it.halves()
            lost, survivor = halves[side], halves[1 - side][0]
            it.stage.note(f"{whose} {name}: writes resume after {it.outage(survivor, lambda: fault(lost)):.2f} s")
            it.load.go_on(50, f"with {whose} {name}")
            it.network.heal()
            it.cluster.start_ended()
            for member in lost:
                go_on(member)
            it.wait_until_whole()


def separate_halves(it: Scene) -> None:
    leading, other = it.halves()
    it.stage.note(f"the halves lose each other: writes resume after {it.outage(leading[0], lambda: it.separate(other, False)):.2f} s")
    serving = it.cluster.leader()
    it.expect_refusal(other if serving in leading else leading)
    it.load.go_on(50, "while the halves are apart")
    for _ in range(6):
        it.network.heal()
        it.stage.pause(0.05, 1.5)
        it.separate(other, from_store=False)
        it.stage.pause(0.05, 2)
    it.network.heal()
    it.wait_until_whole()


def lose_the_survivor(it: Scene) -> None:
    outdated, survivors = it.halves()
    it.outage(survivors[0], lambda: kill(outdated))
    it.store.process.send_signal(signal.SIGSTOP)
    it.load.go_on(200, "without half of the members and the witness")
    if "Running on" not in it.cli("status", at=survivors[0]):
        raise Failed("`status` does not say that copies are missing")
    it.store.process.send_signal(signal.SIGCONT)
    kill(survivors)
    for member in outdated:
        member.start()
    wait_for("the outdated half to say so", lambda: it.says("`quorate recover` on", at=outdated[0]))
    it.expect_refusal(outdated)
    it.cluster.start_ended()
    it.wait_until_whole()


def repair_and_restart(it: Scene) -> None:
    def corrupt_store(data: Path) -> None:
        (data / "store").write_bytes(random.Random(0).randbytes(16 * damage.BLOCK))

    harms: dict[str, Callable[[Path], object]] = {"lost-data": shutil.rmtree, "corrupt-store": corrupt_store}
    for side, (fault, harm) in zip(it.stage.random.sample([0, 1], 2), harms.items()):
        victim = it.halves()[side][0]
        victim.kill()
        it.load.go_on(50, f"without {victim.name}")
        victim.judge.explain(fault)
        harm(Path(victim.place.data_dir))
        victim.start()
        wait_for(f"{victim.name} to be repaired", lambda: it.cluster.reads(victim))
        it.wait_until_whole()
    for member in it.cluster.members:
        outage = it.outage(it.cluster.others(member)[0], member.shut_down)
        it.stage.note(f"{member.name} shut down: the next write takes {outage:.2f} s")
        member.start()
        it.wait_until_whole()


def on_s3(stage: Stage) -> None:
    """Two members, and a record in an S3 bucket: each is lost, they lose each other, and the survivor fails."""
    with scene(stage, "s3", 2, is_initial=True) as it:
        for part in (lose_each_half, separate_halves, lose_the_survivor):
            part(it)
        if any(it.store.variables["AWS_SECRET_ACCESS_KEY"] in member.log_text() for member in it.cluster.members):
            raise Failed("a log has the secret key")


def on_etcd(stage: Stage) -> None:
    """Two members, to which a record in etcd is added: they are wiped, corrupted and restarted, and the survivor fails."""
    with scene(stage, "etcd", 2, is_initial=False) as it:
        for part in (repair_and_restart, lose_the_survivor, *([lose_each_half, separate_halves] if "QUORATE_TEST_FULL" in os.environ else [])):
            part(it)


def two_sites(stage: Stage) -> None:
    """Four members, and a record in another Quorate: each site is lost, they lose each other, and the surviving site fails."""
    with scene(stage, "quorate", 4, is_initial=True) as it:
        for part in (lose_each_half, separate_halves, lose_the_survivor):
            part(it)


def store_fails(stage: Stage) -> None:
    """The witness's store hangs, and then its record is deleted, while both members are healthy: no client notices."""
    with scene(stage, "s3", 2, is_initial=True) as it:
        def troubles() -> tuple[int, int, int]:
            return it.load.counted(REFUSED), it.load.counted(OPEN), it.cluster.term()

        before = troubles()
        it.store.process.send_signal(signal.SIGSTOP)
        wait_for("a member to notice", lambda: "unreachable" in it.cli("status"), CHECK_SECONDS, 1)
        it.store.process.send_signal(signal.SIGCONT)
        wait_for("the store to delete the record", it.store.delete_record, CHECK_SECONDS, 1)
        wait_for("a member to miss the record", lambda: any("has been deleted" in one.log_text() for one in it.cluster.members), CHECK_SECONDS)
        it.wait_until_whole()
        if troubles() != before:
            raise Failed(f"refused calls, unanswered calls and the term went from {before} to {troubles()}")
        leading, other = it.halves()
        stage.note(f"with the new record, writes resume after {it.outage(other[0], leading[0].kill):.2f} s")
        leading[0].start()
