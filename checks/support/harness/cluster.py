"""The cluster launcher. Quorate and etcd get the same flags, which is a check of its own."""

import json
import signal
import ssl
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from typing import Self

from checks.support.harness.certificates import Authority
from checks.support.harness.judge import verdict
from checks.support.harness.member import Member, Place, environment, member_flags, on_loopback
from checks.support.harness.waiting import Failed, wait_for


class Cluster:
    """Members n1, n2, ... that run for the duration of a `with` block. Their commands can be changed before it.

    `server` is the command without flags. By default the members get free loopback ports and a temporary directory.
    Any `places` beyond `size` are for members that are added later.
    """

    # How long the members get to shut down cleanly at the end of the block. With 0 they are killed.
    grace_seconds = 10
    # The number in the first member's name.
    first_number = 1

    def __init__(
        self,
        kind: str,
        server: list[str],
        tls: bool = False,
        flags: Sequence[str] = (),
        size: int = 3,
        dir: str | None = None,
        places: list[Place] | None = None,
        env: dict[str, str] | None = None,
    ) -> None:
        self.kind, self.server, self.tls, self.flags = kind, server, tls, list(flags)
        self.cleanup = ExitStack()
        self.dir = dir or self.cleanup.enter_context(tempfile.TemporaryDirectory(prefix=f"check-{kind}-", ignore_cleanup_errors=True))
        self.places, self.env = places or on_loopback(self.dir, size, self.first_number), env or environment()
        self.scheme = "https" if tls else "http"
        # The TLS settings for requests from Python, and for etcdctl.
        self.context: ssl.SSLContext | None = None
        self.client_env: dict[str, str] = {}
        if tls:
            self.make_certificates()
            for place in self.places:
                place.use_tls()
        initial = [(f"n{self.first_number + k}", place) for k, place in enumerate(self.places[:size])]
        self.members = [self.member(name, place, initial, "new") for name, place in initial]

    def make_certificates(self) -> None:
        """One CA, and one certificate for all members and clients."""
        authority = Authority(self.dir)
        cert, key = authority.issue("node", "127.0.0.1")
        self.context = ssl.create_default_context(cafile=authority.cert)
        self.context.load_cert_chain(cert, key)
        self.client_env = {"ETCDCTL_CACERT": authority.cert, "ETCDCTL_CERT": cert, "ETCDCTL_KEY": key}

    def curl_options(self) -> list[str]:
        files = {"cacert": "ca.crt", "cert": "node.crt", "key": "node.key"} if self.tls else {}
        return [word for option, name in files.items() for word in (f"--{option}", f"{self.dir}/{name}")]

    def tls_flags(self, name: str, place: Place) -> list[str]:
        files = {"cert-file": "node.crt", "key-file": "node.key", "trusted-ca-file": "ca.crt"}
        return [f"--{side}{flag}={self.dir}/{file}" for side in ("", "peer-") for flag, file in files.items()]

    def member(self, name: str, place: Place, others: list[tuple[str, Place]], state: str) -> Member:
        """A member that does not run yet. `others` is its initial cluster, including itself."""
        command = [*self.server, *member_flags(name, place, others), "--initial-cluster-token=checks", f"--initial-cluster-state={state}"]
        command += [*(self.tls_flags(name, place) if self.tls else []), *self.flags]
        return Member(name, place, command, f"{self.dir}/{name}.log", env=self.env)

    def newcomer(self, place: Place) -> Member:
        """A member with an unused name, for the caller to start and to add to `members`."""
        name = f"n{1 + max(int(member.name[1:]) for member in self.members)}"
        return self.member(name, place, [*((member.name, member.place) for member in self.members), (name, place)], "existing")

    @property
    def endpoints(self) -> list[str]:
        """The client URLs of all places, including spare ones."""
        return [place.client_url for place in self.places]

    def others(self, *members: Member) -> list[Member]:
        return [member for member in self.members if member not in members]

    def __enter__(self) -> Self:
        try:
            for member in self.members:
                self.prepare(member)
                member.start()
            self.wait_until_ready()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        self.close()
        if not failure:
            verdict(*(member.judge for member in self.members))

    def prepare(self, member: Member) -> None:
        """Runs before a member's first start. A subclass may restore its data directory here."""

    def wait_until_ready(self) -> None:
        for member in self.members:
            self.wait_until_healthy(member.place.client_url)

    def wait_until_healthy(self, endpoint: str) -> None:
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=self.context))

        def is_healthy() -> bool:
            with suppress(OSError, ValueError, KeyError), direct.open(f"{endpoint}/health", timeout=2) as response:
                if json.load(response)["health"] == "true":
                    return True
            for member in self.members:
                if not member.killed and not member.running():
                    raise Failed(f"{self.kind} {member.name} exited with code {member.process.returncode}")
            return False

        try:
            wait_for(f"{self.kind} at {endpoint} to be healthy", is_healthy)
        except Failed as failure:
            raise Failed("\n".join([str(failure), *(f"{member.name}: {member.log_tail()}" for member in self.members)])) from None

    def restart(self, k: int) -> None:
        """Kills a member, starts it, and waits until it serves. On SIGTERM, etcd may end watches with an error that clients do not retry."""
        member = self.members[k]
        member.kill()
        member.start()
        self.wait_until_healthy(member.place.client_url)

    def start_ended(self) -> None:
        """Starts all members that are not running."""
        for member in self.members:
            if not member.running():
                member.start()

    def close(self) -> None:
        running = [member for member in self.members if member.running()]
        for member in running:
            member.signal(signal.SIGTERM if self.grace_seconds else signal.SIGKILL)
        deadline = time.monotonic() + self.grace_seconds
        for member in running:
            with suppress(subprocess.TimeoutExpired):
                member.process.wait(max(0, deadline - time.monotonic()))
        for member in self.members:
            member.kill()
        self.cleanup.close()
