"""A cluster with TLS and users in network namespaces, and the operator's commands for it."""

import random
import ssl
import subprocess
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TypeVar
from urllib.parse import urlsplit

import store_consul
import store_zookeeper
from cluster import REMOVED, Cluster, Failed, Member, Place, Programs, wait_for
from store import Target, Unavailable
from store_etcd import PASSWORD, Etcd, Json, prefix_range

MEMORY_LIMIT_MIB = 192
# Seconds. A restore on a busy machine needs far more than a request.
COMMAND_TIMEOUT = 600
QUOTA_REACHED = "the store has reached --quota-backend-bytes: raising the NOSPACE alarm"
T = TypeVar("T")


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
        member.killed = True
        member.process.terminate()
        if code := member.wait_for_end():
            raise Failed(f"{member.name} ended with {code} after SIGTERM: {member.log_tail()}")

    def upgrade(self, member: Member, binary: Path) -> None:
        self.shut_down(member)
        self.programs.server[0] = member.command[0] = str(binary)
        self.current = True
        self.add_current_flags(member)
        member.start()

    def check_processes(self) -> None:
        for member in self.members:
            if not member.running():
                member.check()

    def check_logs(self) -> None:
        for member in [*self.members, *self.removed]:
            member.check()
            for line in member.log_text().splitlines():
                is_expected = QUOTA_REACHED in line or (member.leaves and REMOVED in line)
                if line.startswith('{"level":"error"') and not is_expected:
                    raise Failed(f"{member.name} logged {line}")
