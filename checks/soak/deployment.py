"""A cluster with TLS and users in network namespaces, and the operator's commands for it."""

import json
import random
import ssl
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TypeVar
from urllib.parse import urlsplit

from checks.harness import Failed, Member, Place, wait_for
from checks.harness.judge import verdict
from checks.harness.member import UNWELCOME
from checks.interop.faults.cluster import Cluster, Programs
from checks.soak import store_consul, store_zookeeper
from checks.soak.store import Target, Unavailable, Unknown
from checks.soak.store_etcd import PASSWORD, Etcd, Json, prefix_range

MEMORY_LIMIT_MIB = 192
# Seconds. A restore on a busy machine needs far more than a request.
COMMAND_TIMEOUT = 600
# The defaults would take this many repairs for failing hardware.
REPAIR_FLAGS = ["--auto-rejoin", "--auto-rejoin-limit=1000000", "--store-repair-limit=1000000"]
# More exits after one fault are a crash loop.
MAX_EXITS = 2
UNAVAILABLE, UNAUTHENTICATED = 14, 16
# Where a member keeps damaged data until its repair is verified.
COPIES = ("store.corrupt", "quorate-replaced")
T = TypeVar("T")


def directory_of(member: Member) -> Path:
    return Path(member.place.data_dir)


def host_of(member: Member) -> str:
    return str(urlsplit(member.place.client_url).hostname)


def retry(what: str, action: Callable[[], T]) -> T:
    """Repeats an idempotent action while it ends with an expected error."""
    errors: list[Unavailable] = []

    def attempt() -> list[T]:
        try:
            return [action()]
        except Unavailable as error:
            errors.append(error)
            return []

    try:
        result: T = wait_for(what, attempt)[0]
    except Failed as failure:
        raise Failed(f"{failure} (last expected error: {errors[-1:]})") from None
    return result


def run(*command: str | Path) -> str:
    done = subprocess.run(command, capture_output=True, text=True, timeout=COMMAND_TIMEOUT)
    if done.returncode:
        raise Failed(f"{' '.join(map(str, command))} ended with {done.returncode}: {done.stdout}{done.stderr}")
    return done.stdout


class Deployment(Cluster):
    """With `current`, members get the flags that the released version lacks."""

    def __init__(self, binary: Path, directory: Path, places: list[Place], flags: Sequence[str], current: bool, spare: int = 0) -> None:
        self.current = current
        # Who administers the cluster; nobody until authentication is enabled.
        self.administrator: str | None = None
        super().__init__(Programs([str(binary), "serve"], "", tls=True), str(directory), places, flags=flags, spare=spare)
        certificates = directory / "certs"
        context = ssl.create_default_context(cafile=certificates / "trusted.crt")
        context.load_cert_chain(certificates / "client.crt", certificates / "client.key")
        self.target = Target(lambda: [host_of(member) for member in self.members], context)
        self.removed: list[Member] = []
        # The damaged member, and its exit codes since then. No other member may exit.
        self.victim: Member | None = None
        self.exits: list[int] = []
        self.observer = self.admin()

    def member(self, name: str, place: Place, others: list[tuple[str, Place]], state: str) -> Member:
        member: Member = super().member(name, place, others, state)
        if self.current:
            self.add_current_flags(member)
        return member

    def add_current_flags(self, member: Member) -> None:
        member.command += [
            f"--memory-limit={MEMORY_LIMIT_MIB}MiB",
            f"--listen-zookeeper-urls=tls://{host_of(member)}:{store_zookeeper.PORT}",
            f"--listen-consul-urls=https://{host_of(member)}:{store_consul.PORT}",
        ]

    def admin(self, member: Member | None = None) -> Etcd:
        return Etcd(self.target.only(host_of(member)) if member else self.target, random.Random(), self.administrator)

    def call(self, path: str, body: Json, member: Member | None = None) -> Json:
        """An idempotent request of the administrator."""
        admin = self.admin(member)
        try:
            return retry(path, lambda: admin.call(path, body))
        finally:
            admin.disconnect()

    def status(self) -> list[tuple[int, int, int] | None]:
        """Replaces the base class's, which needs another program and no authentication."""
        self.check_processes()
        found: list[tuple[int, int, int] | None] = []
        for member in self.members:
            admin = self.admin(member)
            try:
                status = admin.call("maintenance/status", {})
                found.append((int(status["header"]["member_id"]), int(status.get("leader", 0)), int(status.get("raftTerm", 0))))
            except Unavailable:
                found.append(None)
            finally:
                admin.disconnect()
        return found

    def await_members(self) -> None:
        """Until each one serves a linearizable read, and so has caught up."""
        for member in self.members:
            self.call("kv/range", {"key": "AA=="}, member)

    def cli(self, *words: str, members: Sequence[Member] = ()) -> list[str]:
        endpoints = ",".join(member.place.client_url for member in members or self.members)
        options = [f"--endpoints={endpoints}", "--dial-timeout=20s", "--command-timeout=60s", f"--user=root:{PASSWORD}"]
        return [*self.client_prefix, self.programs.server[0], *words, *options]

    def add_users(self) -> None:
        def add(path: str, body: Json) -> bool:
            try:
                self.call(path, body)
            except Failed as failure:
                # A new cluster raises its feature level first. An attempt with an unknown outcome may have succeeded.
                if "not capable" in str(failure):
                    return False
                if "already exists" not in str(failure):
                    raise
            return True

        for name, prefix in (("root", None), ("etcd", Etcd.row_prefix), ("consul", store_consul.PREFIX)):
            wait_for("a role", lambda: add("auth/role/add", {"name": name}))
            wait_for("a user", lambda: add("auth/user/add", {"name": name, "password": PASSWORD}))
            self.call("auth/user/grant", {"user": name, "role": name})
            if prefix:
                self.call("auth/role/grant", {"name": name, "perm": prefix_range(prefix) | {"permType": "READWRITE"}})
        self.call("auth/enable", {})
        self.administrator = "root"
        self.await_members()

    def shut_down(self, member: Member) -> None:
        if code := member.shut_down():
            raise Failed(f"{member.name} ended with {code} after SIGTERM: {member.log_tail()}")

    def upgrade(self, member: Member, binary: Path) -> None:
        """The member also gets the `flags` that were added since its start."""
        self.shut_down(member)
        member.command += [flag for flag in self.flags if flag not in member.command]
        self.programs.server[0] = member.command[0] = str(binary)
        self.current = True
        self.add_current_flags(member)
        member.start()

    def admin_call(self, name: str) -> Json:
        """A call of the admin API at any member that serves it."""
        observer = self.observer
        observer.user = self.administrator

        def attempt() -> Json:
            self.check_processes()
            observer.log_in()
            with observer.https.request("POST", f"/admin/v1/{name}", b"{}", observer.headers) as response:
                reply: Json = json.loads(response.read().splitlines()[-1])
            if error := reply.get("error"):
                observer.disconnect()
                raise (Unknown if error["code"] in (UNAVAILABLE, UNAUTHENTICATED) else Failed)(f"{name}: {error['message']}")
            return dict(reply.get("result", reply))

        return retry(name, attempt)

    def reports(self) -> dict[str, Json]:
        """The repairs and the scrub of each member that answers."""
        return {report["name"]: report for report in self.admin_call("repairs")["members"]}

    def voters(self) -> dict[str, str] | None:
        """Each member's ID, or None unless the membership consists of exactly these members as voters."""
        listed = self.call("cluster/member/list", {"linearizable": True})["members"]
        voters = {member.get("name"): member["ID"] for member in listed if not member.get("isLearner")}
        return voters if len(listed) == len(voters) and voters.keys() == {member.name for member in self.members} else None

    def probe(self, member: Member, path: str) -> str | None:
        """The page, or None unless the status is 200."""
        https = self.admin(member).https
        try:
            with https.request("GET", path, b"", {}) as response:
                return response.read().decode() if response.status == 200 else None
        except Unavailable:
            return None
        finally:
            https.close()

    def finished_repair(self, member: Member, since: float) -> Json | None:
        """The last repair after this wall-clock time, once the member is a ready voter and has deleted the damaged data."""
        report = self.reports().get(member.name)
        repairs = [repair for repair in report["repairs"] if repair["started"] >= int(1000 * since)] if report else []
        if not report or report["state"] != "healthy" or not repairs or not all(repair["finished"] for repair in repairs):
            return None
        # A rejoin keeps the former data if it cannot prove that the cluster has all of it. That must be reported.
        kept = {Path(item["path"]).name for item in report.get("kept", [])}
        has_copy = any((directory_of(member) / name).exists() and name not in kept for name in COPIES)
        return repairs[-1] if not has_copy and self.voters() and self.probe(member, "/readyz") is not None else None

    def check_processes(self) -> None:
        """The supervisor. Like our systemd unit, it does not restart a process that exits with code 5."""
        victim = self.victim
        if victim and not victim.running():
            if not victim.killed:
                self.exits.append(victim.process.returncode)
                if self.exits[-1] == UNWELCOME or len(self.exits) > MAX_EXITS:
                    raise Failed(f"{victim.name} needs an operator after the exit codes {self.exits}: {victim.log_tail()}")
            victim.start()
        for member in self.members:
            if member is not victim and not member.running():
                member.check()

    def check_logs(self) -> None:
        verdict(*(member.judge for member in [*self.members, *self.removed]))

    @contextmanager
    def damaging(self, member: Member, *faults: str) -> Iterator[None]:
        """The block injects these faults and waits for their repair. Meanwhile the supervisor restarts the member."""
        member.judge.explain(*faults)
        self.victim, self.exits = member, []
        yield
        self.victim = None
        member.judge.recovered()
        self.check_logs()
