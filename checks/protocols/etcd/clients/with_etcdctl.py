"""Checks a secured cluster with `etcdctl`. How it is called and what it prints: `__main__.py`."""

import os
import subprocess
import sys
from collections.abc import Callable

from checks.protocols.etcd.clients.said import PATIENCE, Wrong, check_secured, expect, until_done

OWN = "/jobs/etcdctl/"
DENIED = "etcdserver: permission denied"


class Program:
    def __init__(self, certs: str, endpoints: list[str]) -> None:
        self.certs = certs
        patience = [f"--{what}-timeout={PATIENCE}s" for what in ("dial", "command")]
        connection = ["--endpoints", ",".join(endpoints), "--cacert", f"{certs}/ca.crt"]
        self.command = [os.environ["ETCDCTL"], *patience, *connection]

    def words(self, cert: str, *words: str) -> list[str]:
        shown = ["--cert", f"{self.certs}/{cert}.crt", "--key", f"{self.certs}/{cert}.key"]
        return [*self.command, *shown, *words]

    def run(self, cert: str, *words: str, stdin: str = "") -> str:
        """What the command prints; an exception with its error if it fails."""
        command = self.words(cert, *words)
        env = {"ETCDCTL_API": "3"}
        run = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=PATIENCE, env=env)
        if run.returncode:
            raise Wrong(run.stderr.strip())
        return run.stdout.strip()

    def alice(self, *words: str, stdin: str = "") -> str:
        return self.run("guest", "--user", "alice:alice's", *words, stdin=stdin)

    def begin(self, *words: str) -> subprocess.Popen[str]:
        """A command that runs on, and ends with this program."""
        # `timeout` ends it, too, if this program is killed.
        command = ["timeout", str(10 * PATIENCE), *self.words("guest", "--user", "alice:alice's", *words)]
        env = {"ETCDCTL_API": "3", "PATH": os.environ["PATH"]}
        quiet = subprocess.DEVNULL
        return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=quiet, text=True, env=env)

    def log_in(self) -> None:
        """Each command does that."""

    def certificate(self) -> None:
        expect("OK", self.run("carol", "put", OWN + "carol", "1"))
        refused(lambda: self.run("carol", "get", "secret"), DENIED)

    def wrong_password(self) -> None:
        why = "etcdserver: authentication failed, invalid user ID or password"
        refused(lambda: self.run("guest", "--user", "alice:wrong", "get", OWN + "a"), why)

    def put_and_get(self) -> None:
        expect("OK", self.alice("put", OWN + "a", "1"))
        expect(f"{OWN}a\n1", self.alice("get", OWN + "a"))

    def new_password(self) -> None:
        self.put_and_get()

    def transaction(self) -> None:
        expect("SUCCESS\n\nOK", self.alice("txn", stdin=f'value("{OWN}a") = "1"\n\nput {OWN}a 2\n\n\n'))

    def permission_denied(self) -> None:
        refused(lambda: self.alice("put", "secret", "1"), DENIED)
        refused(lambda: self.alice("txn", stdin=f"\nget {OWN}a\nget secret\n\n\n"), DENIED)

    def leased(self) -> None:
        self.lease = self.alice("lease", "grant", "20").split()[1]
        expect("OK", self.alice("put", f"--lease={self.lease}", OWN + "leased", "1"))
        self.renewals = self.begin("lease", "keep-alive", self.lease)
        self.renewed()

    def renewed(self) -> None:
        expect(f"lease {self.lease} keepalived with TTL(20)\n", self.renewals.stdout.readline())

    def watched(self) -> None:
        # From the first revision on, so that it does not matter which is there first.
        self.watch = self.begin("watch", "--rev=1", OWN + "watched")
        self.alice("put", OWN + "watched", "1")
        self.sees("1")

    def sees(self, value: str) -> None:
        expect(["PUT", OWN + "watched", value], [self.watch.stdout.readline().strip() for _ in range(3)])

    def watch_goes_on(self) -> None:
        until_done(lambda: self.alice("put", OWN + "watched", "2"), (Wrong,))
        self.sees("2")

    def lease_lives(self) -> None:
        # One line may have been printed before the restarts.
        for _ in range(2):
            self.renewed()
        expect(f"{OWN}leased\n1", self.alice("get", OWN + "leased"))


def refused(run: Callable[[], str], why: str) -> None:
    try:
        said = run()
    except Wrong as error:
        if why not in str(error):
            raise
    else:
        raise Wrong(f"was accepted: {said}")


if __name__ == "__main__":
    program = Program(sys.argv[1], sys.argv[2:])
    check_secured(program)
    for process in (program.watch, program.renewals):
        process.terminate()
