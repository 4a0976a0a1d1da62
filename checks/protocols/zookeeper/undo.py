"""Deletes a subtree, lets the cluster forget it, and brings it back from the archive with `quorate revert`."""

import argparse
import subprocess
from collections.abc import Sequence
from pathlib import Path

from checks.support.harness import Report
from checks.protocols.zookeeper.harness import running
from checks.protocols.zookeeper.migration_support import OPEN, SUPER_DIGEST, Session, dump
from checks.protocols.zookeeper.servers import Quorate
from checks.protocols.zookeeper.wire import Op

SEQUENTIAL = 2


def undo(report: Report, directory: Path, binary: Path) -> None:
    archive = directory / "archive"
    archive.mkdir()
    quorate = Quorate(binary, 3, [f"--zookeeper-super-digest={SUPER_DIGEST}", "--zookeeper-retention=1s", f"--backup-to={archive}"])

    def run(*arguments: str) -> str:
        done = subprocess.run([binary, *arguments, f"--endpoints={quorate.endpoints[0]}"], capture_output=True, text=True, timeout=120)
        return done.stdout + done.stderr

    def until(text: str, *arguments: str) -> None:
        quorate.wait_for(f"{arguments} to print {text!r}", lambda: text in run(*arguments) or None)

    def contents() -> dict[str, object]:
        return {path: (node.data, node.acl) for path, node in dump(quorate.addresses[0]).items()}

    with running(quorate, directory):
        session, history = Session(quorate.addresses[0]), ("history", "--keyspace=zookeeper", "/app", f"--from={archive}")
        session.call(Op.CREATE, "/app", None, [(1, "ip", "127.0.0.0/8")], 0)
        until("put /app", *history)
        paths = [session.call(Op.CREATE, "/app/n", bytes(size), OPEN, SEQUENTIAL)[0] for size in (0, 10, 1_000_000, 600_000)]
        expected, revert = contents(), ("revert", "--keyspace=zookeeper", "--prefix=/app", f"--to={session.zxid}")
        report.equal("du finds the tree by its own names", paths[2] in run("du", "/app").split(), True)
        for _ in range(10):
            paths += session.call(Op.CREATE, "/app/n", b"", OPEN, SEQUENTIAL)
            session.call(Op.SET_DATA, "/app", b"later", -1)
        for path in [*paths, "/app"]:
            session.call(Op.DELETE, path, -1)
        session.call(Op.CREATE, "/app2", b"", OPEN, 0)
        until("No changes found", *history[:-1])
        report.equal("the live history refuses", "has been compacted" in run(*revert, "--yes"), True)
        until("put /app2", "history", "--keyspace=zookeeper", "/app2", f"--from={archive}")
        until("delete /app", *history)
        print(run(*revert, "--yes", f"--from={archive}").splitlines()[-1])
        report.equal("the subtree is back with its ACLs", contents() == {**expected, "/app2": (b"", OPEN)}, True)
        report.equal("the version has risen", session.call(Op.EXISTS, "/app", False)[0].version, 11)
        report.equal("no sequence number is reused", session.call(Op.CREATE, "/app/n", b"", OPEN, SEQUENTIAL)[0] > paths[-1], True)


def attributes(report: Report, directory: Path, binary: Path) -> None:
    """The history and the preview show a change of an ACL, also among many others."""
    quorate = Quorate(binary, 1)

    def run(*arguments: str) -> str:
        command = [str(binary), *arguments, "--keyspace=zookeeper", f"--endpoints={quorate.endpoints[0]}"]
        return " ".join(subprocess.run(command, capture_output=True, text=True, timeout=120, check=True).stdout.split())

    with running(quorate, directory):
        session = Session(quorate.addresses[0])
        paths = ["/app", *(f"/app/{number}" for number in range(110)), "/app/secret"]
        for path in paths:
            session.call(Op.CREATE, path, b"old", OPEN, 0)
        revert = ("revert", "--prefix=/app", f"--to={session.zxid}")
        for path in paths[:-1]:
            session.call(Op.SET_DATA, path, b"new", -1)
        session.call(Op.SET_ACL, "/app/secret", [(31, "ip", "127.0.0.1")], -1)
        session.call(Op.CREATE, "/app/secret/child", b"", OPEN, 0)
        for selection in (["/app/secret"], ["--prefix", "/app"]):
            report.equal(f"history {selection} shows it once", run("history", *selection).count("set ACL /app/secret new ACL: ip:127.0.0.1:cdrwa"), 1)
        report.equal("the preview shows it", "/app/secret ACL now: ip:127.0.0.1:cdrwa ACL after: world:anyone:cdrwa" in run(*revert, "--yes"), True)
        report.equal("so does the history of the revert", run("history", "/app/secret").count("new ACL: world:anyone:cdrwa"), 1)


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="python3 -m checks.protocols.zookeeper undo", description=__doc__)
    parser.add_argument("quorate", type=Path, help="the Quorate binary")
    binary, report = parser.parse_args(arguments).quorate, Report()
    with report.part("undo") as directory:
        undo(report, directory, binary)
    with report.part("attributes") as directory:
        attributes(report, directory, binary)
    return report.finish()
