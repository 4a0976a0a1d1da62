"""Checks that what a release stored opens whole: a data directory after a crash, its backup archive and a snapshot.

`record` runs a released binary with data of all three protocols, and packs those files together with the responses that it gave.
`check` starts the current binary on each of them and expects the same responses. From 0.2.0 on, the fixtures also have repairs,
lease checkpoints, the service catalog, and keyspaces with their own histories. From 0.3.0 on, they have the cluster's history and
every kind of kept data, and `witnessed` adds a witness's record and encrypted backups.
"""

import base64
import contextlib
import json
import subprocess
import tarfile
import tempfile
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from checks.support import harness
from checks.processes.compat import repaired, witnessed
from checks.support.harness import Place, b64, environment, free_ports, member_flags
from checks.protocols.etcd.backups import wait_for
from checks.protocols.zookeeper.wire import Connection, Op, Reply, Request

EVERYTHING = {"key": b64("app/"), "range_end": b64("app0")}
YEAR = 365 * 24 * 3600
OPEN_ACL = [(31, "world", "anyone")]
# Only the data directory has these, since they are not replicated.
LOCAL = ("history", "events", "repairs", "kept files", "history ID", "kept data")
# A restore gives every lease its full TTL.
CHECKPOINTED_LEASE, CHECKPOINTED_SECONDS = 8, 60
CHECKPOINTS = "--feature-gates=LeaseCheckpoint=true"


class Member:
    """A cluster of one. Its paths are relative, so that the fixture has none of this machine."""

    def __init__(self, binary: Path, home: Path, version: str) -> None:
        self.binary, self.home, self.token = binary, home, ""
        # Whether the data has users, which 0.1.1 added.
        self.has_users = version != "0.1.0"
        # The same for the protocols of ZooKeeper and Consul, which 0.1.2 added.
        self.has_protocols = version not in ("0.1.0", "0.1.1")
        # The same for the formats that 0.2.0 added.
        self.is_extended = not version.startswith("0.1.")
        # The same for 0.3.0.
        self.has_histories = not version.startswith(("0.1.", "0.2."))
        # The same for 0.4.0.
        self.has_spares = not version.startswith(("0.1.", "0.2.", "0.3."))
        self.client, self.peer, self.zookeeper, self.consul = (f"127.0.0.1:{port}" for port in free_ports(4))

    def identity(self, data: str) -> list[str]:
        peer = f"http://{self.peer}"
        return ["--name=n1", f"--data-dir={data}", f"--initial-cluster=n1={peer}", f"--initial-advertise-peer-urls={peer}"]

    def place(self, data: str) -> Place:
        return Place(f"http://{self.client}", f"http://{self.peer}", data)

    def run(self, *arguments: str, codes: tuple[int, ...] = (0,)) -> str:
        done = subprocess.run([self.binary, *arguments], cwd=self.home, env=environment(), capture_output=True, text=True, timeout=300)
        if done.returncode not in codes:
            raise RuntimeError(f"quorate {' '.join(arguments)}: {done.stderr}")
        return done.stdout

    def run_as_root(self, *arguments: str, codes: tuple[int, ...] = (0,)) -> str:
        return self.run(*arguments, f"--endpoints={self.client}", "--user=root:secret", "--command-timeout=60s", codes=codes)

    @contextlib.contextmanager
    def serving(self, data: str, *flags: str) -> Iterator[harness.Member]:
        """The process is killed at the end of the block."""
        place = self.place(data)
        ports = [f"--listen-zookeeper-urls=tcp://{self.zookeeper}", f"--listen-consul-urls=http://{self.consul}"]
        command = [str(self.binary), "serve", *member_flags("n1", place), *flags]
        command += ["--bcrypt-cost=4"] if self.has_users else []
        command += ports if self.has_protocols else []
        command += [CHECKPOINTS] if self.is_extended else []
        # The tree is read anonymously. Unlike the flag, the variable does not stop a version that lacks it.
        variables = environment() | {"ETCD_ZOOKEEPER_REQUIRE_AUTH": "false"}
        with tempfile.NamedTemporaryFile() as log, harness.Member("n1", place, command, log.name, cwd=self.home, env=variables) as server:
            server.wait_until(f"the start on {data}", lambda: self.http("GET", f"{self.client}/health"), 120)
            yield server

    def http(self, method: str, url: str, body: Any = None) -> Any:
        headers = {"Authorization": self.token, "X-Consul-Token": "root:secret"} if self.token else {}
        data = None if body is None else json.dumps(body).encode()
        with urllib.request.urlopen(urllib.request.Request(f"http://{url}", data, headers, method=method), timeout=60) as response:
            # A long admin call ends with its result.
            return json.loads(response.read().splitlines()[-1])

    def etcd(self, call: str, **request: Any) -> dict[str, Any]:
        response = dict(self.http("POST", f"{self.client}/v3/{call}", request))
        return {name: value for name, value in response.items() if name != "header"}

    def log_in(self) -> None:
        self.token = ""
        self.token = self.etcd("auth/authenticate", name="root", password="secret")["token"]

    def tree(self, *requests: Request) -> list[Any]:
        with contextlib.closing(Connection(self.zookeeper)) as connection:
            if connection.handshake(40_000, 0, bytes(16), 0, b"\0") is None:
                raise ConnectionError("no ZooKeeper session")
            connection.send([*requests, (Op.CLOSE,)])
            replies = [connection.receive() for _ in range(len(requests) + 1)]
        bodies = [reply.body for reply in replies if isinstance(reply, Reply) and reply.error == 0]
        if len(bodies) != len(replies):
            raise RuntimeError(f"a ZooKeeper request failed: {replies}")
        return list(json.loads(json.dumps(bodies, default=bytes.hex)))


def put(member: Member, key: str, value: str, lease: int = 0) -> None:
    member.etcd("kv/put", key=b64(f"app/{key}"), value=b64(value), lease=lease)


def write(member: Member) -> None:
    for serial in range(40):
        put(member, f"k{serial % 15}", str(serial) * (3000 if serial % 7 == 0 else 3))
    member.etcd("kv/compaction", revision=10, physical=True)
    member.etcd("lease/grant", ID=7, TTL=YEAR)
    put(member, "leased", "v", lease=7)
    wait_for("the feature level", lambda: member.tree((Op.CREATE, "/a", b"one", OPEN_ACL, 0)))
    member.tree((Op.CREATE, "/a/s-", b"", OPEN_ACL, 2), (Op.CREATE, "/a/s-", b"x", [(1, "world", "anyone")], 2))
    session = member.http("PUT", f"{member.consul}/v1/session/create", {"Name": "holder"})["ID"]
    member.http("PUT", f"{member.consul}/v1/kv/lock?acquire={session}&flags=5", "held")
    for command in ["user add root:secret", "user add ann:other", "role add r", "role grant-permission r read app/ --prefix"]:
        member.run(*command.split(), f"--endpoints={member.client}")
    for command in ["user grant-role ann r", "auth enable"]:
        member.run(*command.split(), f"--endpoints={member.client}")
    member.log_in()


def seconds_used(member: Member) -> int:
    lease = member.etcd("lease/timetolive", ID=CHECKPOINTED_LEASE)
    return int(lease["grantedTTL"]) - int(lease["TTL"])


def keyspace_rows(member: Member) -> dict[str, str]:
    """The horizons of ZooKeeper's and Consul's histories, and the marks of Consul's compacted deletions."""
    prefixes = ["__quorate/zk/compacted", "__quorate/consul/compacted", "__quorate/consul/deleted/"]
    rows = (row for prefix in prefixes for row in member.etcd("kv/range", key=b64(prefix), range_end=b64(f"{prefix}~")).get("kvs", []))
    return {base64.b64decode(row["key"]).decode(): base64.b64decode(row["value"]).decode() for row in rows}


def write_extended(member: Member) -> None:
    """The member must have a short retention for both keyspaces."""
    member.etcd("lease/grant", ID=CHECKPOINTED_LEASE, TTL=3600)
    check = {"CheckID": "alive", "Name": "alive", "Status": "passing", "ServiceID": "web-1"}
    service = {"ID": "web-1", "Service": "web", "Tags": ["blue"], "Port": 8080, "Meta": {"version": "2"}}
    member.http("PUT", f"{member.consul}/v1/catalog/register", {"Node": "host", "Address": "127.0.0.1", "Service": service, "Check": check})
    for key in ("dir/kept", "dir/gone"):
        member.http("PUT", f"{member.consul}/v1/kv/{key}", key)
    member.http("DELETE", f"{member.consul}/v1/kv/dir/gone")
    wait_for("the compaction of both keyspaces", lambda: len(keyspace_rows(member)) >= 3)


def write_last(member: Member) -> None:
    # This flushes the store. What follows is only in the log.
    member.etcd("maintenance/defragment")
    member.etcd("kv/deleterange", key=b64("app/k3"))
    put(member, "k4", "last")
    member.http("PUT", f"{member.consul}/v1/kv/dir/late", "late")
    member.tree((Op.SET_DATA, "/a", b"two", -1))


def read(member: Member) -> dict[str, Any]:
    member.log_in()
    admin = f"{member.client}/admin/v1"
    responses = {
        "keys": member.etcd("kv/range", **EVERYTHING),
        "old keys": member.etcd("kv/range", **EVERYTHING, revision=10),
        "lease": member.etcd("lease/timetolive", ID=7, keys=True) | {"TTL": None},
        "users": member.http("POST", f"{admin}/users", {}),
        "password": bool(member.etcd("auth/authenticate", name="ann", password="other")["token"]),
        "Consul's keys": member.http("GET", f"{member.consul}/v1/kv/?recurse"),
        "Consul's sessions": member.http("GET", f"{member.consul}/v1/session/list"),
        "ZooKeeper": member.tree((Op.GET_DATA, "/a", False), (Op.GET_CHILDREN, "/a", False), (Op.GET_ACL, "/a/s-0000000001")),
        "history": member.http("POST", f"{admin}/history", {"key": b64("app/"), "prefix": True})["result"]["changes"],
        "events": member.http("POST", f"{admin}/events", {"limit": 1000})["events"],
    }
    if member.is_extended:
        responses |= {
            "keyspaces": keyspace_rows(member),
            "services": member.http("GET", f"{member.consul}/v1/health/service/web"),
            "repairs": member.http("POST", f"{admin}/repairs", {})["members"][0]["repairs"],
            "kept files": [name for name in repaired.KEPT if (member.home / "data" / name).exists()],
        }
    if member.has_histories:
        report = member.http("POST", f"{admin}/repairs", {})["members"][0]
        names = sorted(Path(it["path"]).name for it in report["kept"])
        responses |= {"history ID": report["history_id"], "kept data": {name: kept_keys(member, name) for name in names}}
    return responses


def kept_keys(member: Member, name: str) -> list[Any]:
    """The versions that `quorate diff` finds only in this kept data. It exits with 1 if there are any."""
    lines = member.run_as_root("diff", f"data/{name}", "--all", "-w", "json", codes=(0, 1)).splitlines()
    return [json.loads(line) for line in lines[:-1]]


def record(version: str, binary: Path, fixture: Path) -> None:
    with tempfile.TemporaryDirectory() as name:
        home = Path(name)
        member = Member(binary, home, version)
        if member.is_extended:
            repaired.make(binary, home, member.place("data"), member.has_histories)
            with member.serving("data", "--backup-to=archive", "--zookeeper-retention=1s", "--consul-retention=1s"):
                write(member)
                write_extended(member)
        with member.serving("data", "--backup-to=archive"):
            if member.is_extended:
                # A new leader takes checkpoints in pauses of at most a fifth of its term.
                member.log_in()
                wait_for("a lease checkpoint", lambda: seconds_used(member) > 1.5 * CHECKPOINTED_SECONDS)
            else:
                write(member)
            if member.has_histories:
                member.etcd("kv/deleterange", key=b64("pivot"))
            write_last(member)
            expected = read(member)
            if member.has_histories and not (expected["history ID"] and sum(map(bool, expected["kept data"].values())) == 3):
                raise RuntimeError(f"the history or kept data is missing: {expected['kept data']}")
            revision = member.http("POST", f"{member.client}/v3/kv/range", EVERYTHING)["header"]["revision"]
            member.run_as_root("snapshot", "save", "snapshot.db")

            def is_archived() -> bool:
                with contextlib.suppress(RuntimeError):
                    return f"revision {revision} " in member.run("backup", "verify", "--from=archive").replace("\n", " ")
                return False

            wait_for("the archive", is_archived)
            wait_for("the event log", lambda: len(json.loads((home / "data/events").read_text())["records"]) >= len(expected["events"]))
            wait_for("the journal", (home / "data/journal").exists)
        if member.has_histories:
            witnessed.record(binary, home / "witnessed", member.has_spares)
        pack(home, expected, fixture)


def pack(home: Path, expected: dict[str, Any], fixture: Path) -> None:
    (home / "expected.json").write_text(json.dumps(expected, indent=1))
    with tarfile.open(fixture, "w:xz") as packed:
        for entry in sorted(home.iterdir()):
            packed.add(entry, entry.name)


def unpack(fixture: Path, home: Path) -> dict[str, Any]:
    """Returns the expected responses."""
    subprocess.run(["tar", "-xf", fixture, "--no-same-owner", "-C", home], check=True)
    return dict(json.loads((home / "expected.json").read_text()))


def contains(found: Any, expected: Any) -> bool:
    """Equality, except that a later version may add fields."""
    if isinstance(expected, dict) and isinstance(found, dict):
        return all(name in found and contains(found[name], value) for name, value in expected.items())
    if isinstance(expected, list) and isinstance(found, list):
        return len(found) == len(expected) and all(map(contains, found, expected))
    return bool(found == expected)


def check(version: str, fixture: Path, binary: Path) -> tuple[str, list[str]]:
    """Returns a summary and the problems. Raises `RuntimeError` if a command fails."""
    problems = []
    with tempfile.TemporaryDirectory() as name:
        home = Path(name)
        expected = unpack(fixture, home)
        member = Member(binary, home, version)
        local = tuple(subject for subject in expected if subject in LOCAL)
        member.run("restore", "--from=archive", "--bump-revision=0", *member.identity("from-archive"))
        member.run("snapshot", "restore", "snapshot.db", "--bump-revision=0", *member.identity("from-snapshot"))
        for data in ["data", "from-archive", "from-snapshot"]:
            with member.serving(data):
                if data == "data":
                    member.log_in()
                    if member.is_extended and (used := seconds_used(member)) < CHECKPOINTED_SECONDS:
                        problems.append(f"data: the lease has lost its checkpoint, and has used only {used} s")
                    # The member loads its diagnostics in the background.
                    with contextlib.suppress(RuntimeError):
                        wait_for("the diagnostics", lambda: not differences(read(member), expected, local))
                subjects = tuple(subject for subject in expected if data == "data" or subject not in LOCAL)
                problems += [f"{data}: {difference}" for difference in differences(read(member), expected, subjects)]
        if member.has_histories:
            problems += witnessed.check(binary, home / "witnessed", member.has_spares)
    return f"{len(expected)} responses from the data directory, {len(expected) - len(local)} from each backup", problems


def differences(found: dict[str, Any], expected: dict[str, Any], subjects: tuple[str, ...]) -> list[str]:
    # A start adds events.
    found = found | {"events": [event for event in found["events"] if any(contains(event, old) for old in expected["events"])]}
    wrong = (subject for subject in subjects if not contains(found[subject], expected[subject]))
    return [f"{subject}: expected {expected[subject]!r:.300}, found {found[subject]!r:.300}" for subject in wrong]
