"""The check of `stored` for 0.1.0 and 0.1.1, which have only etcd's API. Users, snapshots and backups came with 0.1.1.

The member is shut down once and then killed, so that the store has the earlier writes and only the log has the last ones.
"""

import tempfile
from pathlib import Path
from typing import Any

from checks.processes.compat.stored import EVERYTHING, YEAR, Member, contains, pack, put, unpack
from checks.protocols.etcd.backups import wait_for
from checks.support.harness import b64

VERSIONS = ("0.1.0", "0.1.1")
# A restore makes a new cluster.
LOCAL = ("identity",)


def write(member: Member) -> None:
    for serial in range(40):
        # From 0.1.1 on, the store has a separate format for large values.
        put(member, f"k{serial % 15}", str(serial) * (3000 if serial % 7 == 0 else 3))
    member.etcd("kv/compaction", revision=10, physical=True)
    member.etcd("lease/grant", ID=7, TTL=YEAR)
    put(member, "leased", "v", lease=7)
    if member.has_users:
        wait_for("the feature level", lambda: member.etcd("auth/role/add", name="r") == {})
        for command in ["user add root:secret", "user add ann:other", "role grant-permission r read app/ --prefix", "user grant-role ann r", "auth enable"]:
            member.run(*command.split(), f"--endpoints={member.client}")


def write_last(member: Member) -> None:
    member.etcd("kv/deleterange", key=b64("app/k3"))
    put(member, "k4", "last" * 2000)
    member.etcd("lease/grant", ID=8, TTL=YEAR)
    puts = [{"request_put": {"key": b64(f"app/{key}"), "value": b64(key), "lease": 8}} for key in ("t1", "t2")]
    member.etcd("kv/txn", compare=[{"key": b64("app/k3"), "target": "VERSION", "version": 0}], success=puts)


def log_in(member: Member) -> None:
    if member.has_users:
        member.log_in()


def header(member: Member) -> dict[str, str]:
    return dict(member.http("POST", f"{member.client}/v3/kv/range", EVERYTHING)["header"])


def read(member: Member) -> dict[str, Any]:
    leases = (member.etcd("lease/timetolive", ID=lease, keys=True) for lease in (7, 8))
    responses: dict[str, Any] = {
        "identity": [header(member)[name] for name in ("cluster_id", "member_id")],
        "revision": header(member)["revision"],
        "keys": member.etcd("kv/range", **EVERYTHING),
        "old keys": member.etcd("kv/range", **EVERYTHING, revision=10),
        "leases": [lease | {"TTL": None, "keys": sorted(lease.get("keys", []))} for lease in leases],
    }
    if member.has_users:
        responses |= {
            "authentication": member.etcd("auth/status")["enabled"],
            "users": member.etcd("auth/user/list"),
            "roles": [member.etcd("auth/user/get", name="ann"), member.etcd("auth/role/get", role="r")],
            "password": bool(member.etcd("auth/authenticate", name="ann", password="other")["token"]),
        }
    return responses


def record(version: str, binary: Path, fixture: Path) -> None:
    with tempfile.TemporaryDirectory() as name:
        home = Path(name)
        member = Member(binary, home, version)
        flags = ["--backup-to=archive"] if member.has_users else []
        with member.serving("data", *flags) as server:
            write(member)
            if server.shut_down() != 0:
                raise RuntimeError(f"the member did not shut down cleanly: {server.log_tail()}")
        with member.serving("data", *flags):
            log_in(member)
            write_last(member)
            expected = read(member)
            if member.has_users:
                member.run_as_root("snapshot", "save", "snapshot.db")
                wait_for("the archive", lambda: f"revision {expected['revision']}" in " ".join(member.run("backup", "verify", "--from=archive", codes=(0, 1)).split()))
        pack(home, expected, fixture)


def differences(member: Member, expected: dict[str, Any], where: str) -> list[str]:
    log_in(member)
    found = read(member)
    return [f"{where}: {subject}: expected {value!r:.300}, found {found[subject]!r:.300}" for subject, value in expected.items() if not contains(found[subject], value)]


def finalize(member: Member) -> None:
    login = ["--user=root:secret"] if member.has_users else []
    member.run("upgrade", "finalize", f"--endpoints={member.client}", "--command-timeout=60s", *login)


def check(version: str, fixture: Path, binary: Path) -> tuple[str, list[str]]:
    """Returns a summary and the problems. Raises `RuntimeError` if a command fails."""
    with tempfile.TemporaryDirectory() as name:
        home = Path(name)
        expected, member = unpack(fixture, home), Member(binary, home, version)
        with member.serving("data"):
            problems = differences(member, expected, "data")
            finalize(member)
        with member.serving("data"):
            problems += differences(member, expected, "data, after the finalization and a crash")
            put(member, "new", "v")
        summary = f"{len(expected)} responses from the data directory"
        if member.has_users:
            restored = {subject: value for subject, value in expected.items() if subject not in LOCAL}
            member.run("restore", "--from=archive", "--bump-revision=0", *member.identity("from-archive"))
            member.run("snapshot", "restore", "snapshot.db", "--bump-revision=0", *member.identity("from-snapshot"))
            for data in ["from-archive", "from-snapshot"]:
                with member.serving(data):
                    problems += differences(member, restored, data)
            summary += f", {len(restored)} from each backup"
    return summary, problems
