"""A recovery drill on real processes, with TLS, users and an object store.

Usage: python3 -m checks.protocols.etcd.backups QUORATE WEED [--encrypted]. Clients write while the leader is killed, one member falls behind and the other two are lost. The
survivor is recovered and takes more writes, until it is lost too. Then points on both timelines are restored into new clusters, and
compared with what the clients recorded. The exit code is 1 if anything differs.
"""

import contextlib
import datetime
import http.client
import itertools
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import threading
import urllib.request
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

from checks.support.harness import Cluster, Member, Report, Timeout, b64, waiting
from checks.protocols.etcd.seaweed import ObjectStore

URL = "s3://backups/quorate"
# The option with the key file, if the archive is encrypted.
KEY: list[str] = []
Keys = list[dict[str, str]]
# What a request to a member that is killed, or has no leader, may raise.
UNAVAILABLE = (OSError, http.client.HTTPException, ValueError)


def wait_for(what: str, is_met: Callable[[], object]) -> None:
    waiting.wait_for(what, is_met, 2 * Timeout.seconds, interval=0.1, tolerate=UNAVAILABLE)


class Client:
    """A user of one member."""

    def __init__(self, cluster: Cluster, member: int, user: str | None = "ann") -> None:
        self.cluster, self.endpoint, self.token = cluster, cluster.endpoints[member], ""
        if user:
            wait_for(f"the login of {user}", lambda: self.log_in(user))

    def log_in(self, user: str) -> str:
        self.token = self.post("auth/authenticate", {"name": user, "password": "secret"})["token"]
        return self.token

    def post(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        headers = {"Authorization": self.token} if self.token else {}
        request = urllib.request.Request(f"{self.endpoint}/v3/{path}", json.dumps(body).encode(), headers)
        with urllib.request.urlopen(request, timeout=20, context=self.cluster.context) as answer:
            return dict(json.load(answer))

    def read(self) -> tuple[int, Keys]:
        found = self.post("kv/range", {"key": b64("app/"), "range_end": b64("app0")})
        return int(found["header"]["revision"]), found.get("kvs", [])

    def leads(self) -> bool:
        status = self.post("maintenance/status", {})
        return bool(status.get("leader") == status["header"]["member_id"])


@dataclass
class History:
    """What the clients of one timeline saw."""

    name: str
    # The key of each acknowledged put, by revision. Every key is written once.
    writes: dict[int, str] = field(default_factory=dict)
    states: dict[int, Keys] = field(default_factory=dict)
    serial: Iterator[int] = field(default_factory=itertools.count)

    def write(self, client: Client) -> int:
        key = b64(f"app/{self.name}/{next(self.serial)}")
        revision = int(client.post("kv/put", {"key": key, "value": key})["header"]["revision"])
        self.writes[revision] = key
        return revision

    def record(self, client: Client) -> int:
        revision, keys = client.read()
        self.states[revision] = keys
        return revision

    @contextlib.contextmanager
    def load(self, client: Client) -> Iterator[None]:
        """Three clients write, at most 500 keys each, and record states in between."""
        done = threading.Event()

        def work() -> None:
            for _ in range(500):
                if done.wait(0.05):
                    return
                with contextlib.suppress(*UNAVAILABLE):
                    if self.write(client) % 10 == 0:
                        self.record(client)

        threads = [threading.Thread(target=work) for _ in range(3)]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            done.set()
            for thread in threads:
                thread.join()

    def await_writes(self, count: int = 40) -> None:
        goal = len(self.writes) + count
        wait_for("writes", lambda: len(self.writes) >= goal)


class Restored(Cluster):
    """Three members with TLS that begin with a point of the archive."""

    def __init__(self, quorate: str, point: list[str]) -> None:
        super().__init__("restored", [quorate, "serve"], tls=True)
        self.restore = [quorate, "restore", f"--from={URL}", *KEY, *point, "--bump-revision=0"]

    def prepare(self, member: Member) -> None:
        flags = [flag for flag in member.identity() if not flag.startswith("--initial-advertise-peer-urls")]
        restored = subprocess.run([*self.restore, *flags], capture_output=True, text=True, env=self.env)
        if restored.returncode != 0 or "matches the hash" not in restored.stderr:
            raise RuntimeError(f"{self.restore}: {restored.stderr}")


def timelines(quorate: str) -> list[dict[str, Any]]:
    """Empty unless the status finds a backup without gaps."""
    status = subprocess.run([quorate, "backup", "status", f"--from={URL}", *KEY, "-o", "json"], capture_output=True)
    return list(json.loads(status.stdout)) if status.returncode == 0 else []


def await_saved(quorate: str, count: int, revision: int) -> None:
    def is_saved() -> bool:
        found = timelines(quorate)
        return len(found) == count and found[-1]["lastRevision"] >= revision and found[-1]["snapshots"] > 0

    wait_for(f"revision {revision} on timeline {count}", is_saved)


def add_users(cluster: Cluster) -> None:
    admin = Client(cluster, 0, None)
    permission = {"permType": "READWRITE", "key": b64("app/"), "range_end": b64("app0")}
    for user, role in [("root", "root"), ("ann", "app")]:
        admin.post("auth/user/add", {"name": user, "password": "secret"})
        admin.post("auth/role/add", {"name": role})
        admin.post("auth/user/grant", {"user": user, "role": role})
    admin.post("auth/role/grant", {"name": "app", "perm": permission})
    admin.post("auth/enable", {})


def recover(quorate: str, cluster: Cluster, member: int) -> None:
    """The revision is not raised, so that both timelines have some of the same revisions."""
    command = [quorate, "recover", f"--data-dir={cluster.dir}/n{member + 1}", "--bump-revision=0"]
    found = subprocess.run([*command, "--dry-run"], check=True, capture_output=True, text=True).stdout
    subprocess.run([*command, "--confirm", re.findall("of cluster ([0-9a-f]+)", found)[0]], check=True, capture_output=True)
    cluster.restart(member)


def disaster(quorate: str) -> list[tuple[str, list[str], History, int]]:
    """Returns the points to restore: a name, the flags, and the history and revision to expect."""
    old, new = History("old"), History("new")
    with Cluster("quorate", [quorate, "serve"], tls=True, flags=(f"--backup-to={URL}", "--bcrypt-cost=4", *KEY)) as cluster:
        add_users(cluster)
        await_saved(quorate, 1, 1)
        leader = next((k for k in range(3) if Client(cluster, k, "root").leads()), 0)
        client, survivor = Client(cluster, (leader + 1) % 3), (leader + 2) % 3
        with old.load(client):
            old.await_writes()
            cluster.restart(leader)
            old.await_writes()
            common = old.record(Client(cluster, survivor))
            cluster.members[survivor].kill()
            old.await_writes()
        lost = old.record(client)
        lost_at = datetime.datetime.now(datetime.UTC).isoformat(timespec="milliseconds")
        with old.load(client):
            old.await_writes()
            await_saved(quorate, 1, max(old.writes))
            for member in {0, 1, 2} - {survivor}:
                cluster.members[member].kill()

        recover(quorate, cluster, survivor)
        client = Client(cluster, survivor)
        fork = new.record(client)
        new.writes = {revision: key for revision, key in old.writes.items() if revision <= common}
        new.write(client)
        first = new.record(client)
        with new.load(client):
            wait_for("the new timeline to overtake the old one", lambda: max(new.writes) > max(old.writes) + 20)
        last = new.record(client)
        await_saved(quorate, 2, last)
        cluster.members[survivor].kill()
        for member in range(3):
            shutil.rmtree(f"{cluster.dir}/n{member + 1}")

    parent, child = timelines(quorate)
    link = child["parent"]
    # The survivor may have had entries that were never committed.
    if (link["backup"], link["cause"]) != (parent["backup"], "recovered") or not common <= link["forkRevision"] <= fork:
        raise RuntimeError(f"the survivor had revision {fork}, but the new timeline has the parent {link}")
    overlap = max(revision for revision in new.states if revision <= parent["lastRevision"])
    return [
        ("before the fork", [f"--at={common}"], old, common),
        ("lost with the majority, by revision", [f"--backup={parent['backup']}", f"--at={lost}"], old, lost),
        ("lost with the majority, by time", [f"--at={lost_at}"], old, lost),
        ("the first write after the recovery", [f"--backup={child['backup']}", f"--at={first}"], new, first),
        ("a revision that both timelines have", [f"--backup={child['backup']}", f"--at={overlap}"], new, overlap),
        ("the last write", [f"--at={last}"], new, last),
    ]


def decrypt_with_age(quorate: str, directory: str) -> None:
    """The standard tool can decrypt a saved snapshot."""
    with Cluster("single", [quorate, "serve"], size=1) as cluster:
        save = [quorate, "snapshot", "save", "saved", *KEY, f"--endpoints={cluster.endpoints[0]}"]
        for command in (save, ["age", "--decrypt", "--identity=key", "--output=clear", "saved"], [quorate, "snapshot", "verify", "clear"]):
            subprocess.run(command, check=True, cwd=directory)


def main() -> None:
    if len(sys.argv) < 3 or sys.argv[3:] not in ([], ["--encrypted"]):
        sys.exit(__doc__)
    quorate = os.path.abspath(sys.argv[1])
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        del os.environ[name]
    report = Report(verbose=True)
    with ObjectStore(sys.argv[2]) as store, tempfile.TemporaryDirectory() as directory:
        os.environ.update(store.variables())
        if sys.argv[3:]:
            subprocess.run(["age-keygen", "--output", f"{directory}/key"], check=True, capture_output=True)
            KEY.append(f"--backup-key-file={directory}/key")
            decrypt_with_age(quorate, directory)
        points = disaster(quorate)
        for name, flags, history, revision in points:
            with Restored(quorate, flags) as cluster:
                found, keys = Client(cluster, 2).read()
            acknowledged = {(at, key) for at, key in history.writes.items() if at <= revision}
            is_same = (found, keys) == (revision, history.states[revision])
            is_same &= acknowledged <= {(int(kv["mod_revision"]), kv["key"]) for kv in keys}
            report.check(f"{name}: revision {revision}, {len(keys)} keys", is_same, "not as recorded")
    raise SystemExit(report.finish())


if __name__ == "__main__":
    main()
