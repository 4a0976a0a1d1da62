"""The hosts of one case: their processes and disks, and the requests that the check sends to them."""

import base64
import http.client
import json
import random
import subprocess
import time
from collections.abc import Iterable
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any

from checks.harness import Member, Place, environment, member_flags, wait_for
from checks.pairs.cases import Case

Json = dict[str, Any]
# `doctor` warns about less than 1 GB of free space. A tmpfs takes memory only for what is written.
DISK_SIZE = "2g"
# The daily checks run often enough to find damage during a case.
TIMERS = ["--scrub-interval=15s", "--corrupt-check-time=3s"]


def encode(data: bytes) -> str:
    return base64.b64encode(data).decode()


def call(member: Member, path: str, body: Json, seconds: float = 2) -> Json:
    """The response of the JSON gateway, which is empty after any failure."""
    connection = http.client.HTTPConnection(member.place.client_url.removeprefix("http://"), timeout=seconds)
    with suppress(OSError, ValueError, http.client.HTTPException), closing(connection):
        connection.request("POST", f"/v3/{path}", json.dumps(body))
        response: Json = json.load(connection.getresponse())
        return response if "header" in response else {}
    return {}


def put(member: Member, key: bytes, value: bytes) -> bool:
    return bool(call(member, "kv/put", {"key": encode(key), "value": encode(value)}))


def read(member: Member, serializable: bool = False) -> dict[bytes, bytes] | None:
    response = call(member, "kv/range", {"key": "AA==", "range_end": "AA==", "serializable": serializable})
    return {base64.b64decode(kv["key"]): base64.b64decode(kv["value"]) for kv in response.get("kvs", [])} if response else None


def explain(members: Iterable[Member], *faults: str) -> None:
    for member in members:
        member.judge.explain(*faults)


def data(member: Member) -> Path:
    return Path(member.place.data_dir)


def mount(*words: str | Path) -> None:
    subprocess.run(["mount", *words], check=True)


class Site:
    """The voters and perhaps a learner, each with a tmpfs as its disk. `close` ends all processes and unmounts the disks."""

    def __init__(self, dir: Path, current: str, initial: str, case: Case) -> None:
        self.dir, self.current, self.rng, self.cleanup = dir, current, random.Random(case.seed), ExitStack()
        # Clones, and the members of a twin cluster.
        self.clones: list[Member] = []
        self.twins: list[Member] = []
        self.began, self.processes = time.monotonic(), list[Member]()
        voters = 2 if case.has_witness else 3
        places = [(f"n{k}", Place.local(f"{dir}/disks/n{k}/data")) for k in [*range(1, voters + 1), *[4] * case.has("learner")]]
        self.members = []
        for name, place in places:
            is_learner = name == "n4"
            flags = member_flags(name, place, places if is_learner else places[:voters])
            flags += [f"--initial-cluster-state={'existing' if is_learner else 'new'}", f"--auto-rejoin={str(case.rejoins).lower()}"]
            self.members.append(self.process(name, place, [initial, "serve", "--exit-with-parent", *flags, *TIMERS], name))
        self.voters, self.learners = self.members[:voters], self.members[voters:]
        # The server that has the witness's record.
        self.store = None
        if case.has_witness:
            place = Place.local(f"{dir}/disks/store")
            self.store = self.process("store", place, [current, "serve", "--exit-with-parent", *member_flags("store", place)], "store")

    def set_witness(self, key: str) -> None:
        """Each cluster that is bootstrapped here needs a record of its own."""
        if self.store:
            self.start([self.store])
            for member in self.members:
                member.set_flag("--initial-witness", f"{self.store.place.client_url}/{key}")

    def process(self, name: str, place: Place, command: list[str], log: str) -> Member:
        member = Member(name, place, command, self.dir / f"{log}.log", stdin=subprocess.PIPE)
        self.processes.append(member)
        return member

    def close(self) -> None:
        for member in self.processes:
            member.kill()
        self.cleanup.close()

    def mount_disks(self) -> None:
        for member in self.members:
            disk = data(member).parent
            disk.mkdir(parents=True)
            mount("-t", "tmpfs", "-o", f"size={DISK_SIZE}", "tmpfs", disk)
            self.cleanup.callback(subprocess.check_call, ["umount", "--lazy", str(disk)])

    def note(self, text: str) -> None:
        with open(self.dir / "steps.log", "a") as log:
            print(f"{time.strftime('%T', time.gmtime())} {time.monotonic() - self.began:5.1f} {text}", file=log)

    def cli(self, *words: str | Path, at: Member | None = None) -> subprocess.CompletedProcess[str]:
        endpoints = ["--endpoints", at.place.client_url] if at else []
        return subprocess.run([self.current, *words, *endpoints], capture_output=True, text=True, env=environment(), timeout=120,
                              stdin=subprocess.DEVNULL)

    def running(self) -> list[Member]:
        return [member for member in self.members if member.running()]

    def start(self, members: Iterable[Member]) -> None:
        """Starts those that do not run, in a seeded order and with seeded pauses."""
        members = list(members)
        for member in self.rng.sample(members, len(members)):
            pause = self.rng.choice([0, 0, 0.1, 0.7])
            if not member.running():
                self.note(f"  start {Path(member.log).stem}")
                member.start()
                time.sleep(pause)

    def stop(self, members: Iterable[Member]) -> None:
        for member in members:
            if member.running():
                member.shut_down()
            member.killed = True

    def leader(self) -> Member | None:
        for member in self.running():
            status = call(member, "maintenance/status", {})
            if status and status.get("leader") == status["header"].get("member_id"):
                return member
        return None

    def bootstrap(self) -> None:
        self.start(self.voters)
        for member in self.voters:
            wait_for(f"{member.name} to serve", lambda: read(member) is not None)
        if self.store:
            wait_for("the witness", lambda: '"has_vote":true' in self.cli("witness", "status", "-o", "json", at=self.voters[0]).stdout.replace(" ", ""))
        for member in self.learners:
            wait_for("the learner's addition", lambda: call(self.voters[0], "cluster/member/add", {"peerURLs": [member.place.peer_url], "isLearner": True}, 20))
            member.start()
            wait_for("the learner to serve", lambda: read(member, serializable=True) is not None)

    def move_away(self, path: Path, why: str) -> Path:
        """Renames data that stays on its disk, but that no member uses anymore."""
        disk = next(parent for parent in path.parents if parent.parent.name == "disks")
        return path.rename(disk / f"{why}-{sum(1 for _ in disk.glob(f'{why}-*'))}")
