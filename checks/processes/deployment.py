"""The cluster of every scenario: its hosts, disks and certificates, its supervisor, and an operator's requests and commands."""

import json
import random
import shutil
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import TypeVar
from urllib.parse import urlsplit

from checks.support.harness import Cluster, Failed, Member, Place, Timeout, environment, wait_for
from checks.support.harness.commands import execute, output
from checks.support.harness.judge import verdict
from checks.support.harness.member import UNWELCOME
from checks.processes.clients.etcd import PASSWORD, Etcd, Json
from checks.processes.clients.store import TIMEOUT, Target, Unavailable, Unknown, retry
from checks.processes.credentials import Credentials
from checks.processes.disks import ForgetfulDisk, SmallDisk
from checks.processes.run import Run
from checks.processes.witness_stores import Witness

# More exits after one fault are a crash loop.
MAX_EXITS = 2
# The exit code of a read that found no key.
NO_KEY = 4
UNAVAILABLE, UNAUTHENTICATED = 14, 16
OBSERVATIONS = {"kv/range", "maintenance/status", "maintenance/hashkv", "cluster/member/list", "repairs"}
T = TypeVar("T")


class Deployment(Cluster):
    """`size` members, and `spare` places for later ones, from `first_host` of the run's network on, or on loopback.

    `{host}` in a flag stands for the member's address. With `disk_mib` or `forgetful`, each place has a disk that can fail.
    """

    grace_seconds = 0

    def __init__(self, run: Run, size: int = 3, *, spare: int = 0, first_host: int = 0, tls: bool = False, flags: Sequence[str] = (),
                 binary: str | None = None, subdir: str = "", disk_mib: int = 0, forgetful: bool = False, witness: Witness | None = None) -> None:
        self.run, self.witness, dir = run, witness, run.dir / subdir
        # Every process is judged, and ended with the cluster, even if it is not a member.
        self.processes: list[Member] = []
        self.learners: list[Member] = []
        self.clones: list[Member] = []
        self.twins: list[Member] = []
        # The administrator, once authentication is enabled.
        self.user: str | None = None
        # While this is false, the run fails if it gives the cluster a command.
        self.has_operator = True
        # The member that the supervisor restarts, and its exit codes so far.
        self.victim: Member | None = None
        self.exits: list[int] = []
        # Failures of client threads, which end any wait.
        self.failures: list[str] = []
        # The data directory is not the mount point, so that a member must make its name durable too.
        places = [run.place(first_host + k, dir / f"disks/n{k + 1}/data") for k in range(size + spare)]
        self.small_disks, self.forgetful_disks = dict[Path, SmallDisk](), dict[Path, ForgetfulDisk]()
        for number, data in enumerate(Path(place.data_dir) for place in places):
            data.parent.mkdir(parents=True)
            if disk_mib:
                self.small_disks[data] = run.cleanup.enter_context(SmallDisk(data.parent, disk_mib))
            elif forgetful:
                self.forgetful_disks[data] = run.cleanup.enter_context(ForgetfulDisk(run.options.client, data.parent, run.seed + number))
        env = environment(("ETCD", "QUORATE_ENDPOINTS", "AWS_")) | (witness.variables if witness else {})
        super().__init__("quorate", [binary or run.quorate, "serve"], tls, flags, size, str(dir), places, env)
        self.first_peers = {member.name: member.place.peer_url for member in self.members}
        self.target = Target(lambda: [member.place.host for member in self.members], self.credentials.context() if tls else None)
        self.observer = Etcd(self.target, random.Random())

    def make_certificates(self) -> None:
        self.credentials = Credentials(f"{self.dir}/certs")

    def tls_flags(self, name: str, place: Place) -> list[str]:
        return self.credentials.member_flags(name, place.host)

    def member(self, name: str, place: Place, others: list[tuple[str, Place]], state: str) -> Member:
        member = super().member(name, place, others, state)
        member.command = [word.replace("{host}", place.host) for word in member.command]
        # For --exit-with-parent.
        member.options["stdin"] = subprocess.PIPE
        self.processes.append(member)
        return member

    @property
    def voters(self) -> list[Member]:
        return self.others(*self.learners)

    def running(self) -> list[Member]:
        return [member for member in self.members if member.running()]

    def wait_until_ready(self) -> None:
        self.leader()

    def __exit__(self, failure: object, *_: object) -> None:
        for member in self.processes:
            member.kill()
        if not failure:
            return self.check_logs()
        for disk in self.small_disks.values():
            shutil.copytree(disk.at, Path(self.dir, disk.at.name), ignore=shutil.ignore_patterns("ballast"))

    # Starting, stopping and supervising

    def start(self, members: Iterable[Member]) -> None:
        """Starts those that do not run, in a seeded order and with seeded pauses."""
        members = list(members)
        for member in self.run.rng.sample(members, len(members)):
            pause = self.run.rng.choice([0, 0, 0.1, 0.7])
            if not member.running():
                self.run.log(f"  start {Path(member.log).stem}")
                member.start()
                time.sleep(pause)

    def stop(self, members: Iterable[Member]) -> None:
        """For members that may have exited, or be about to."""
        for member in members:
            member.shut_down()

    def shut_down(self, member: Member) -> None:
        if code := member.shut_down():
            raise Failed(f"{member.name} ended with {code} after SIGTERM: {member.log_tail()}")

    def supervise(self) -> None:
        """Restarts the victim, unless it exits with code 5, as our systemd unit does. No other member may exit."""
        if self.failures:
            raise Failed(self.failures[0])
        for member in self.others(*self.running()):
            if member is not self.victim:
                member.check()
                continue
            if not member.killed:
                self.exits.append(member.process.returncode)
                if self.exits[-1] == UNWELCOME or len(self.exits) > MAX_EXITS:
                    raise Failed(f"{member.name} needs an operator after the exit codes {self.exits}: {member.log_tail()}")
            member.start()

    def wait(self, what: str, is_met: Callable[[], T | None], seconds: float | None = None, interval: float = 0.05) -> T:
        def poll() -> T | None:
            self.supervise()
            return is_met()

        return wait_for(what, poll, seconds, interval)

    @contextmanager
    def repairing(self, member: Member) -> Iterator[None]:
        """The block damages the member and waits for its repair. Afterwards its faults explain nothing."""
        self.victim, self.exits = member, []
        yield
        self.victim = None
        member.judge.recovered()
        self.check_logs()

    def check_logs(self) -> None:
        verdict(*(member.judge for member in self.processes))

    # Requests

    def permit(self, command: str) -> None:
        if not self.has_operator and command not in OBSERVATIONS:
            raise Failed(f"the check has given the command {command}")

    def admin(self, member: Member | None = None, seconds: float = TIMEOUT) -> Etcd:
        """A new client, with the current certificates."""
        hosts = [urlsplit(it.place.client_url).netloc for it in ([member] if member else self.members)]
        return Etcd(Target(lambda: hosts, self.credentials.context() if self.tls else None, seconds), random.Random(), self.user)

    def request(self, path: str, body: Json, member: Member | None = None, seconds: float = TIMEOUT) -> Json:
        """One attempt through the JSON gateway."""
        self.permit(path)
        admin = self.admin(member, seconds)
        with closing(admin.http):
            return admin.call(path, body)

    def call(self, path: str, body: Json, member: Member | None = None) -> Json:
        """An idempotent request, which is retried after expected errors."""
        return retry(path, lambda: self.request(path, body, member))

    def attempt(self, path: str, body: Json, member: Member, seconds: float = 2) -> Json:
        """The response, which is empty after any error."""
        self.permit(path)
        with suppress(Unavailable, Failed, ValueError):
            return self.request(path, body, member, seconds)
        return {}

    def admin_call(self, name: str) -> Json:
        """A call of the admin API at any member that serves it. It needs the run's network."""
        self.permit(name)
        observer, observer.user = self.observer, self.user

        def attempt() -> Json:
            self.supervise()
            observer.log_in()
            with observer.http.request("POST", f"/admin/v1/{name}", b"{}", observer.headers) as response:
                reply: Json = json.loads(response.read().splitlines()[-1])
            if error := reply.get("error"):
                observer.disconnect()
                raise (Unknown if error["code"] in (UNAVAILABLE, UNAUTHENTICATED) else Failed)(f"{name}: {error['message']}")
            return dict(reply.get("result", reply))

        return retry(name, attempt)

    def probe(self, member: Member, path: str) -> str | None:
        """The page, or None unless the status is 200."""
        with suppress(Unavailable), closing(self.admin(member).http) as http, http.request("GET", path, b"", {}) as response:
            return response.read().decode() if response.status == 200 else None
        return None

    def status(self, member: Member) -> Json:
        """Empty after an expected error."""
        with suppress(Unavailable):
            return self.request("maintenance/status", {}, member, 2)
        return {}

    def term(self) -> int:
        return max(int(self.status(member).get("raftTerm", 0)) for member in self.members)

    def current_leader(self) -> Member | None:
        """The member that says that it leads, in the highest term that any member knows."""
        found = [(int(status.get("raftTerm", 0)), status, member) for member in self.running() if (status := self.status(member))]
        for term, status, member in found:
            if status.get("leader") == status["header"].get("member_id") and all(term >= other for other, _, _ in found):
                return member
        return None

    def leader(self) -> Member:
        return self.wait("a leader", self.current_leader)

    def choose(self, role: str) -> Member:
        leader = self.leader()
        follower = self.run.rng.choice(self.others(leader))
        return leader if role == "leader" else follower

    def revision(self, member: Member | None = None) -> int:
        """From a linearizable read."""
        return int(self.call("kv/range", {"key": "AA=="}, member)["header"]["revision"])

    def await_members(self) -> None:
        """Until each one serves a linearizable read, and so has caught up."""
        for member in self.members:
            self.revision(member)

    # Commands

    def as_client(self, *command: str) -> list[str]:
        return [*(self.credentials.client_env() if self.tls else []), *command]

    def command(self, *words: str, at: Member | None = None) -> list[str]:
        """A command of the binary under test, for one member or for all places."""
        self.permit(words[0])
        login = ["--dial-timeout=20s", "--command-timeout=60s", f"--user={self.user}:{PASSWORD}"] if self.user else []
        return self.as_client(self.run.quorate, *words, "--endpoints", at.place.client_url if at else ",".join(self.endpoints), *login)

    def cli(self, *words: str, at: Member | None = None) -> subprocess.CompletedProcess[str]:
        return execute(*self.command(*words, at=at), seconds=Timeout.seconds)

    def output(self, *words: str, at: Member | None = None) -> str:
        """The command must succeed."""
        return output(*self.command(*words, at=at))

    def serves(self, member: Member) -> bool:
        """Whether it answers a linearizable read."""
        return self.cli("get", "any", "--command-timeout=3s", at=member).returncode in (0, NO_KEY)

    def peer_urls(self) -> dict[str, list[str]]:
        """The member list, which is empty if nobody answers."""
        done = self.cli("member", "list", "-o", "json")
        return {} if done.returncode else {member.get("name"): member.get("peerURLs") for member in json.loads(done.stdout)["members"]}

    def await_addresses(self) -> None:
        places = {member.name: [member.place.peer_url] for member in self.members}
        self.wait(f"the members to be listed at {places}", lambda: self.peer_urls() == places, interval=0.2)

    def witness_status(self, member: Member) -> Json:
        with suppress(ValueError):
            return dict(json.loads(self.cli("witness", "status", "-o", "json", at=member).stdout))
        return {}
