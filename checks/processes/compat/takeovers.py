"""Upgrades two members with a witness that a release has added, rolls them back, upgrades them again and finalizes that.

In each state a leader is killed, and the other member must take over with every acknowledged write. Until finalization, the record must
keep the release's format, and encrypted backups must continue.
"""

import base64
import json
import tempfile
from pathlib import Path

from checks.processes.compat.repaired import post
from checks.processes.compat.upgrade import PREFIX, finalize, local_keys, move_leader, replace_binary
from checks.protocols.etcd.backups import Client, wait_for
from checks.support.harness import Cluster, Member, Place, b64
from checks.support.harness.commands import execute, output

# The first lines of the records that each release writes. Format 2 begins when a record first names a committed entry.
RELEASED_HEADERS = {"0.4.0": {"quorate witness 1", "quorate witness 2"}}
CURRENT_HEADER = "quorate witness 2"
RECORD = "record"
MEMBERS = N1, N2 = range(2)


class Pair:
    """Two members, and the server that has their witness's record."""

    def __init__(self, cluster: Cluster, store: Member) -> None:
        self.cluster, self.store = cluster, store
        self.clients = [Client(cluster, member, user=None) for member in MEMBERS]
        self.writes: dict[str, tuple[str, str]] = {}
        self.revision = self.takeovers = 0
        self.problems: list[str] = []

    def command(self, member: int, *words: str) -> list[str]:
        """A command for a member, with the binary that it runs."""
        return [self.cluster.members[member].command[0], *words, f"--endpoints={self.cluster.endpoints[member]}"]

    def await_witness(self) -> None:
        wait_for("the witness to be ready", lambda: all(execute(*self.command(it, "witness", "status")).returncode == 0 for it in MEMBERS))

    def add_witness(self) -> None:
        add = self.command(N1, "witness", "add", f"{self.store.place.client_url}/{RECORD}")
        # A new cluster refuses until it has its history ID.
        wait_for("the addition of the witness", lambda: execute(*add).returncode == 0)
        self.await_witness()

    def install(self, member: int, binary: Path) -> None:
        replace_binary(self.cluster, member, binary)
        self.await_witness()

    def write(self, member: int, when: str) -> None:
        """Writes a new key through a member, which must then have all of them."""
        client, key, value = self.clients[member], b64(f"{PREFIX}{len(self.writes)}"), b64(when)

        def write_and_compare() -> bool:
            self.revision = int(client.post("kv/put", {"key": key, "value": value})["header"]["revision"])
            found = local_keys(client)
            if key not in found or not self.writes.items() <= found.items():
                raise RuntimeError(f"{when}, n{member + 1} lacks acknowledged writes")
            # An earlier attempt with an unknown outcome may have overwritten it.
            self.writes[key] = found[key]
            return True

        wait_for(f"a write through n{member + 1} {when}", write_and_compare)

    def take_over(self, survivor: int, when: str, then_install: Path | None = None) -> None:
        """With `then_install`, the survivor also restarts with that binary while it is alone."""
        other = 1 - survivor
        move_leader(self.clients, other)
        self.write(other, when)
        self.await_witness()
        self.cluster.members[other].kill()
        self.write(survivor, f"alone {when}")
        if then_install:
            replace_binary(self.cluster, survivor, then_install)
            self.write(survivor, f"alone and restarted {when}")
        self.cluster.members[other].start()
        self.write(other, f"on its return {when}")
        self.await_witness()
        self.takeovers += 1

    def expect_state(self, state: str, when: str) -> None:
        """What n1 says about the upgrade must not depend on the leader's version."""
        for leader in MEMBERS:
            move_leader(self.clients, leader)
            self.write(N1, when)
            found = json.loads(output(*self.command(N1, "upgrade", "status", "-o", "json")))["state"]
            if found != state:
                self.problems.append(f"{when} and n{leader + 1} as the leader, the upgrade is {found} instead of {state}")

    def headers(self) -> list[str]:
        """The first line of every version of the record, from the newest to the oldest."""
        headers, revision = [], 0
        while rows := post(self.store, "v3/kv/range", key=b64(RECORD), revision=revision).get("kvs"):
            headers.append(base64.b64decode(rows[0]["value"]).decode().partition("\n")[0])
            revision = int(rows[0]["mod_revision"]) - 1
        return headers


def upgrade_twice(pair: Pair, released: Path, current: Path, archive: list[str]) -> None:
    pair.add_witness()
    pair.install(N1, current)
    pair.expect_state("mixed", "with mixed versions")
    for survivor in MEMBERS:
        pair.take_over(survivor, "with mixed versions")
    pair.install(N2, current)
    pair.expect_state("reversible", "with both upgraded")
    verify = ["backup", "verify", *archive, f"--at={pair.revision}"]
    wait_for("an encrypted backup that the release reads", lambda: execute(released, *verify).returncode == 0)

    pair.take_over(N1, "during the rollback", then_install=released)
    pair.install(N2, released)
    pair.take_over(N2, "after the rollback")
    for member in MEMBERS:
        pair.install(member, current)
    pair.expect_state("reversible", "with both upgraded again")


def check(version: str, released: Path, current: Path) -> tuple[str, list[str]]:
    """Returns a summary and the problems. Raises `RuntimeError` if a member fails, loses a write or does not take over."""
    server = [str(released), "serve"]
    with tempfile.TemporaryDirectory() as home, Member.alone(server, Place.local(f"{home}/store")) as store:
        store.wait_until("the witness's server", lambda: post(store, "v3/kv/range", key=b64(RECORD)))
        output("age-keygen", "--output", f"{home}/key")
        key_file = f"--backup-key-file={home}/key"
        with Cluster("quorate", server, flags=[f"--backup-to={home}/archive", key_file], size=len(MEMBERS)) as cluster:
            for member in cluster.members:
                member.judge.explain("outdated")
            pair = Pair(cluster, store)
            upgrade_twice(pair, released, current, [f"--from={home}/archive", key_file])
            if (headers := set(pair.headers())) != RELEASED_HEADERS[version]:
                pair.problems.append(f"before the finalization, the record began with {sorted(headers)}")
            finalize(cluster, current)
            pair.expect_state("finalized", "after the finalization")
            pair.take_over(N1, "after the finalization")
            if (header := pair.headers()[0]) != CURRENT_HEADER:
                pair.problems.append(f"after the finalization, the record begins with {header!r} instead of {CURRENT_HEADER!r}")
            return f"{pair.takeovers} takeovers", pair.problems
