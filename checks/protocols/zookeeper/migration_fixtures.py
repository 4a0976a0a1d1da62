"""Has real ZooKeepers write the importer's fixtures. Usage: python3 -m checks.protocols.zookeeper.migration_fixtures [NAME...]

Each fixture has the same history twice, with a snapshot in between, so that both formats contain every kind of node. The file
`expected` has the tree that the restarted server reports, and the open sessions with the passwords that it issued.
"""

import shutil
import sys
from pathlib import Path

from checks.support.harness import ROOT
from checks.protocols.zookeeper.migration_support import LATEST, OPEN, QUOTA, Node, Release, Session, as_imported, dump
from checks.protocols.zookeeper.wire import Op

FIXTURES = ROOT / "crates/backup/tests/fixtures/zookeeper"
COMPRESSION = "zookeeper.snapshot.compression.method"
# The release and its system properties, by name.
VARIANTS: dict[str, tuple[str, dict[str, str]]] = {
    "3.4-no-snapshot": ("3.4.14", {}),
    "3.4": ("3.4.14", {}),
    "3.5": ("3.5.10", {}),
    "3.6-gzip": ("3.6.4", {COMPRESSION: "gz", "zookeeper.closeSessionTxn.enabled": "false"}),
    "3.9": (LATEST, {}),
    "3.9-snappy": (LATEST, {COMPRESSION: "snappy", "zookeeper.digest.enabled": "false"}),
    "3.9-ensemble": (LATEST, {}),
}
NODE_EXISTS = -110


def history(server: Release, root: str) -> Session:
    """Writes every kind of transaction below `root`. Returns a session that stays open."""
    session, closed = Session(server.addresses[0]), Session(server.addresses[0])
    call = session.call
    call(Op.CREATE, root, None, OPEN, 0)
    call(Op.CREATE, root, b"", OPEN, 0, error=NODE_EXISTS)
    call(Op.CREATE, f"{root}/é", b"\0\xff", [(31, "auth", ""), (1, "ip", "127.0.0.1")], 0)
    call(Op.DELETE, call(Op.CREATE, f"{root}/s-", b"", OPEN, 2)[0], -1)
    call(Op.CREATE, f"{root}/e-", b"", OPEN, 3)
    call(Op.MULTI, (Op.CREATE, f"{root}/m", b"", OPEN, 0), (Op.CHECK, root, 0), (Op.SET_DATA, f"{root}/m", b"multi", 0))
    call(Op.MULTI, (Op.DELETE, f"{root}/m", -1), (Op.CHECK, root, 7), (Op.CREATE, f"{root}/never", b"", OPEN, 0))
    call(Op.SET_ACL, f"{root}/m", [(3, "world", "anyone")], -1)
    closed.call(Op.CREATE, f"{root}/closed", b"", OPEN, 1)
    closed.close()
    if not server.version.startswith("3.4"):
        call(Op.CREATE_TTL, f"{root}/ttl", b"", OPEN, 5, 10**12)
        call(Op.CREATE_CONTAINER, f"{root}/container", b"", OPEN, 4)
        call(Op.CREATE2, f"{root}/container/child", b"", OPEN, 0)
        call(Op.CREATE_TTL, f"{root}/expired", b"", OPEN, 5, 1)
        server.wait_for("a TTL node to expire", lambda: session.pipeline([(Op.EXISTS, f"{root}/expired", False)])[0].error or None)
    return session


def restart(server: Release, **settings: str) -> None:
    server.kill(0)
    server.settings = {**server.settings, **settings}
    server.start(0)


def force_snapshot(server: Release, session: Session) -> None:
    """Later releases write one at startup."""
    restart(server, snapCount="2")
    session = Session(server.addresses[0], session)
    session.pipeline([(Op.SET_DATA, "/a/m", b"snapshot", -1)] * 2)

    def is_complete(path: Path) -> bool:
        return path.read_bytes().endswith(b"\0\0\0\1/")

    server.wait_for("a snapshot", lambda: next(filter(is_complete, server.data_directories[0].glob("*/snapshot.*")), None))


def describe(path: str, node: Node) -> str:
    data = "null" if node.data is None else f"0x{node.data.hex()}"
    return " ".join([path, data, *map(str, node.stat), ",".join(":".join(map(str, entry)) for entry in node.acl)])


def make(name: str) -> None:
    version, properties = VARIANTS[name]
    with Release(version, {}, {"znode.container.checkIntervalMs": "100", **properties}) as server:
        data, member = server.data_directories[0], None
        if name.endswith("ensemble"):
            member = f"{server.peer_addresses[0]}:{server.other_addresses[0].rpartition(':')[2]}:participant;{server.addresses[0]}"
            server.kill(0)
            shutil.rmtree(data / "version-2")
            (data / "myid").write_text("1\n")
            server.settings = {**server.settings, "standaloneEnabled": "false", "reconfigEnabled": "true", "server.1": member}
            server.start(0)
        first = history(server, "/a")
        first.call(Op.CREATE, f"{QUOTA}/a", b"", OPEN, 0)
        if name == "3.4":
            force_snapshot(server, first)
        restart(server, snapCount="100000")
        second = history(server, "/b")
        second.call(Op.SET_DATA, "/a/é", None, -1)
        if member:
            second.call(Op.RECONFIG, None, None, f"server.1={member}", -1)
        server.kill(0)

        shutil.rmtree(FIXTURES / name, ignore_errors=True)
        files = shutil.copytree(data / "version-2", FIXTURES / name / "version-2")
        for log in files.glob("log.*"):
            log.write_bytes(log.read_bytes().rstrip(b"\0"))
        server.start(0)
        lines = [describe(*item) for item in sorted(as_imported(dump(server.addresses[0])).items())]
        lines += [f"session {it.id} {it.timeout} {it.password.hex()}" for it in sorted((first, second), key=lambda it: it.id)]
        (FIXTURES / name / "expected").write_text("".join(f"{line}\n" for line in [*lines, f"zxid {second.zxid}"]), encoding="utf-8")


if __name__ == "__main__":
    for variant in sys.argv[1:] or VARIANTS:
        make(variant)
