"""Restores the archive: into a new cluster, and at as many earlier revisions as it takes to read the whole history.

A restored store has the history since its last compaction. Restoring that compacted revision gives the piece before, and so on.
"""

import json
import random
import shutil
from contextlib import closing

from checks.support.harness import Failed, wait_for
from checks.support.harness.commands import execute, output
from checks.processes.clients import consul, zookeeper
from checks.processes.clients.consul import Consul, split_row
from checks.processes.clients.etcd import ALL_ROWS, Etcd, Json, decode
from checks.processes.clients.store import Store, retry
from checks.processes.clients.zookeeper import ZooKeeper
from checks.processes.deployment import Deployment
from checks.processes.run import Run
from checks.processes.soak.ledger import Key, fingerprint
from checks.processes.soak.observers import Change
from checks.processes.soak.resources import MEMORY_LIMIT_MIB
from checks.processes.soak.workloads import LOCK

STORES: tuple[type[Store], ...] = (Etcd, ZooKeeper, Consul)
ALL_PORTS = [f"--memory-limit={MEMORY_LIMIT_MIB}MiB", f"--listen-zookeeper-urls=tls://{{host}}:{zookeeper.PORT}",
             f"--listen-consul-urls=https://{{host}}:{consul.PORT}"]
State = dict[Key, str]


def read_state(cluster: Deployment) -> dict[str, State]:
    """What each member shows to the three protocols' users."""
    states: dict[str, State] = {}
    for member in cluster.members:
        states[member.name] = {}
        for kind in STORES:
            store = kind(cluster.target.only(member.place.host), random.Random())
            values = retry(f"a read from {member.name} through {kind.protocol}", store.read_all)
            store.disconnect()
            states[member.name] |= {(kind.protocol, name): fingerprint(value) for name, value in values.items()}
    return states


def change_of(event: Json) -> Change | None:
    """None for rows that hold no client's value, such as those of sessions."""
    row, value = decode(event["kv"])
    kind = next((kind for kind in STORES if row.startswith(kind.row_prefix)), None)
    if kind is None:
        return None
    revision, key = int(event["kv"]["mod_revision"]), (kind.protocol, row.removeprefix(kind.row_prefix))
    if event.get("type") == "DELETE":
        return Change(revision, key, None)
    if kind is Consul:
        value, is_held = split_row(value)
        if key[1] == LOCK and not is_held:
            # The end of a session rewrites the row with the same value.
            return None
    return Change(revision, key, fingerprint(value))


class Archive:
    def __init__(self, run: Run) -> None:
        self.run, self.binary, self.path = run, run.quorate, run.dir / "archive"
        self.restores = 0

    def timelines(self) -> list[Json]:
        """Oldest first. The exit code is ignored here, because `verify` checks it once nothing is being written."""
        return list(json.loads(execute(self.binary, "backup", "status", f"--from={self.path}", "-o", "json").stdout or "[]"))

    def await_revision(self, revision: int) -> None:
        wait_for(f"revision {revision} in the archive", lambda: any((line["lastRevision"] or 0) >= revision for line in self.timelines()), interval=0.3)

    def verify(self) -> str:
        output(self.binary, "backup", "status", f"--from={self.path}")
        return " ".join(output(self.binary, "backup", "verify", f"--from={self.path}").splitlines())

    def restore(self, name: str, size: int, revision: int, *options: str) -> Deployment:
        """A cluster that is not running yet. A single member gets the spare host, so that it can run beside the original."""
        covering = [line for line in self.timelines() if any(r["fromRevision"] <= revision <= r["lastRevision"] for r in line["ranges"])]
        if not covering:
            raise Failed(f"no timeline has revision {revision}: {self.timelines()}")
        shutil.rmtree(self.run.dir / name, ignore_errors=True)
        cluster = Deployment(self.run, size, first_host=-size, tls=True, flags=ALL_PORTS, binary=self.binary, subdir=name)
        cluster.user = "root"
        source = [f"--from={self.path}", f"--backup={covering[-1]['backup']}", f"--at={revision}"]
        for member in cluster.members:
            identity = ("--name", "--data-dir", "--initial-cluster", "--initial-cluster-token")
            output(self.binary, "restore", *source, *options, *(flag for flag in member.command if flag.partition("=")[0] in identity))
        self.restores += 1
        return cluster

    def history(self, first: int, last: int) -> list[Change]:
        """All changes of the clients' keys after revision `first`, up to `last`."""
        changes: list[Change] = []
        # Version 0.4.0 keeps the history by default, and does not accept the flag alone.
        keep_history = ["--bump-revision=0"] if "[default: 1000000000]" in " ".join(output(self.binary, "restore", "--help").split()) else []
        while last > first:
            with self.restore("history", 1, last, *keep_history) as cluster:
                last, piece = retry(f"the history up to revision {last}", lambda: read_piece(cluster, first, last))
            changes[:0] = piece
        return changes


def read_piece(cluster: Deployment, first: int, last: int) -> tuple[int, list[Change]]:
    """The changes after `first` or after the compacted revision, whichever is later, and that revision."""
    changes: list[Change] = []
    missing = set(range(first + 1, last + 1))
    with closing(cluster.admin().watch(ALL_ROWS[0], first + 1, ALL_ROWS[1])) as responses:
        while missing:
            response = next(responses)
            if first < (compacted := int(response.get("compact_revision", 0))) < last:
                return read_piece(cluster, compacted, last)
            if response.get("canceled"):
                raise Failed(f"cannot read the revisions after {first} from a restore of {last}: {response}")
            for event in response.get("events", []):
                if (revision := int(event["kv"]["mod_revision"])) > last:
                    break
                missing.discard(revision)
                if change := change_of(event):
                    changes.append(change)
    return first, sorted(changes, key=lambda change: change.revision)
