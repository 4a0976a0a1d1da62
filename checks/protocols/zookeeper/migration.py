"""Kills a real ZooKeeper under load, imports its directory, and compares the result with what ZooKeeper shows after a restart.

Snapshots are frequent, so most of them are fuzzy: they contain some of the transactions that were applied while they were written.
The last round starts three members, and continues ZooKeeper's sessions there. Its tree is then exported, and ZooKeeper is started on that.
"""

import argparse
import random
import re
import shutil
import subprocess
import threading
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from checks.support.harness import Report
from checks.support.harness.commands import execute
from checks.protocols.zookeeper.harness import running
from checks.protocols.zookeeper.migration_support import LATEST, OPEN, SESSION_TIMEOUT_MS, SUPER_DIGEST, Node, Release, Session, as_imported, dump
from checks.protocols.zookeeper.servers import Quorate, four_letter_word
from checks.protocols.zookeeper.wire import Op, ProtocolError, Request

CLIENTS = 4
DIRECTORIES = 30
# Filler nodes in each directory, which make a snapshot take long enough to overlap with writes.
FILLERS = 100
SNAP_COUNT = 1000
# Rounds are added until one has used a fuzzy snapshot, and in place of those in which ZooKeeper has no valid tree.
MAX_EXTRA_ROUNDS = 20
NO_NODE = -101
FLAGS = [f"--zookeeper-super-digest={SUPER_DIGEST}", f"--zookeeper-max-session-timeout={SESSION_TIMEOUT_MS}ms"]
# The fillers keep all of these in use. ZooKeeper can fail to restart if an ACL is first used while it writes a snapshot.
ACLS = [OPEN, *([*OPEN, (1, "ip", f"127.0.0.{host}")] for host in range(1, 8))]


class Imported(Quorate):
    """Members that each import `sources` before their first start. `output` is what the last import printed."""

    def __init__(self, binary: Path, members: int, sources: Sequence[Path], flags: Sequence[str] = ()) -> None:
        super().__init__(binary, members, flags)
        self.sources, self.output = sources, ""

    def command(self, i: int) -> list[str]:
        command = super().command(i)
        if not self.data_directories[i].exists():
            member = [flag for flag in command if flag.startswith(("--name=", "--data-dir=", "--initial-"))]
            run = execute(self.binary, "import", *(f"--from-zookeeper={source}" for source in self.sources), *member)
            self.output = run.stdout + run.stderr
            if run.returncode != 0:
                raise RuntimeError(f"the import failed:\n{self.output}")
        return command


def prepare(session: Session) -> None:
    """Containers and TTL nodes keep a child, so that neither server removes them during the comparison."""
    requests: list[Request] = [(Op.CREATE, f"/d{d}", b"", OPEN, 0) for d in range(DIRECTORIES)]
    requests += [(Op.CREATE, f"/d{d}/f{f}", bytes(f), ACLS[f % len(ACLS)], 0) for d in range(DIRECTORIES) for f in range(FILLERS)]
    requests += [
        (Op.MULTI, (Op.CREATE_CONTAINER, "/container", None, OPEN, 4), (Op.CREATE, "/container/child", b"", OPEN, 0)),
        (Op.MULTI, (Op.CREATE_TTL, "/ttl", None, OPEN, 5, 1), (Op.CREATE, "/ttl/child", b"", OPEN, 0)),
        (Op.CREATE, "/lock", b"", OPEN, 1),
    ]
    if any(reply.error for reply in session.pipeline(requests)):
        raise RuntimeError("ZooKeeper refused to create the initial tree")


def write(generator: random.Random, in_multi: bool = False) -> Request:
    """Paths are few, so that many requests fail and nodes are created again."""
    path = f"/d{generator.randrange(DIRECTORIES)}" + "".join(generator.choices(["/a", "/b"], k=generator.choice([1, 1, 2])))
    data = generator.choice([None, b"", generator.randbytes(20)])
    acl = generator.choice(ACLS)
    choices: list[Request] = [
        (Op.CREATE, path, data, acl, generator.choice([0, 0, 0, 1, 1, 2, 3])),
        (Op.CREATE2, path, data, acl, generator.choice([0, 1])),
        (Op.DELETE, path, -1),
        (Op.DELETE, path, -1),
        (Op.SET_DATA, path, data, -1),
        (Op.CHECK, path, -1) if in_multi else (Op.SET_ACL, path, acl, -1),
    ]
    if not in_multi and generator.random() < 0.2:
        return (Op.MULTI, write(generator, True), write(generator, True))
    return generator.choice(choices)


def load(address: str, seed: int, batches: threading.Semaphore) -> None:
    """Writes through a series of sessions until the server is killed."""
    generator = random.Random(seed)
    try:
        while True:
            session = Session(address)
            for _ in range(generator.randrange(1, 8)):
                session.pipeline([write(generator) for _ in range(50)])
                batches.release()
            session.close()
    except (OSError, ProtocolError):
        pass


def kill_under_load(zookeeper: Release, generator: random.Random) -> None:
    batches = threading.Semaphore(0)
    with ThreadPoolExecutor(CLIENTS) as pool:
        clients = [pool.submit(load, zookeeper.addresses[0], generator.getrandbits(64), batches) for _ in range(CLIENTS)]
        try:
            for _ in range(generator.randrange(60, 120)):
                if not batches.acquire(timeout=120):
                    raise RuntimeError("the load has stopped")
        finally:
            zookeeper.kill(0)
        for client in clients:
            client.result()


def used_fuzzy_snapshot(servers: Imported) -> bool:
    """The last trailer of a snapshot has the zxid at its end, and the name has the zxid at its beginning."""
    if not (found := re.search(r"Read (snapshot\.(\w+))", servers.output)):
        return False
    return int.from_bytes((servers.sources[0] / "version-2" / found[1]).read_bytes()[-21:-13]) > int(found[2], 16)


def digest_mismatches(zookeeper: Release) -> int:
    """How many of its starts have replayed a fuzzy snapshot wrongly, according to its own log."""
    return zookeeper.logs[0].read_text().count("First digest mismatch on txn")


def differences(tree: Mapping[str, Node], expected: Mapping[str, Node]) -> list[object]:
    paths = sorted(path for path in {*tree, *expected} if tree.get(path) != expected.get(path))
    return [(path, tree.get(path), expected.get(path)) for path in paths[:3]]


def continue_session(report: Report, quorate: Imported, old: Session, sequential: str) -> None:
    session = Session(quorate.addresses[-1], old)
    words = [four_letter_word(quorate.addresses[-1], word) for word in ("cons", "dump")]
    report.equal("no word reveals an imported session's ID", [f"{old.id:x}" in text for text in words], [False, False])
    report.equal("the session owns its ephemeral node", session.call(Op.EXISTS, "/lock", False)[0].owner, old.id)
    report.equal("the sequence continues", session.call(Op.CREATE, "/d0/next-", b"", OPEN, 2)[0], sequential)
    session.call(Op.MULTI, (Op.DELETE, "/container/child", -1), (Op.DELETE, "/ttl/child", -1))
    session.close()
    session = Session(quorate.addresses[0])
    for path in ("/lock", "/container", "/ttl"):
        quorate.wait_for(f"{path} to be removed", lambda: session.pipeline([(Op.EXISTS, path, False)])[0].error == NO_NODE or None)
        report.ok(f"{path} is removed")
    session.close()


class Exported(Release):
    """An ensemble whose servers each start on an export of `snapshot`."""

    def __init__(self, binary: Path, snapshot: Path) -> None:
        super().__init__(LATEST, {}, {}, size=3)
        self.export = [str(binary), "export", str(snapshot)]

    def command(self, i: int) -> list[str]:
        subprocess.run([*self.export, f"--to-zookeeper={self.data_directories[i]}"], check=True, stdout=subprocess.DEVNULL)
        return super().command(i)


def export(report: Report, directory: Path, binary: Path, quorate: Imported) -> None:
    session, snapshot = Session(quorate.addresses[0]), directory / "export.db"
    session.call(Op.CREATE, "/null", None, [(1, "ip", "127.0.0.0/8")], 0)
    session.call(Op.CREATE, "/left-out", b"", OPEN, 1)
    subprocess.run([binary, "snapshot", "save", snapshot, f"--endpoints={quorate.endpoints[0]}"], check=True, capture_output=True)
    expected = dump(quorate.addresses[0])
    for path in [path for path, node in expected.items() if node.stat.owner]:
        del expected[path]
        parent = path.rpartition("/")[0] or "/"
        stat = expected[parent].stat
        expected[parent] = expected[parent]._replace(stat=stat._replace(children=stat.children - 1, cversion=stat.cversion + 1))
    zookeeper = Exported(binary, snapshot)
    with running(zookeeper, directory):
        tree = as_imported(dump(zookeeper.addresses[0]))
        report.equal(f"ZooKeeper serves the {len(expected)} exported nodes", differences(tree, expected), [])
        request = (Op.CREATE, "/d0/next-", b"", OPEN, 2)
        report.equal("the sequence continues there", Session(zookeeper.addresses[1]).call(*request), session.call(*request))


def migrate(report: Report, directory: Path, binary: Path, rounds: int, generator: random.Random) -> None:
    zookeeper = Release(LATEST, {"snapCount": str(SNAP_COUNT)}, {})
    with running(zookeeper, directory):
        session, fuzzy, compared = Session(zookeeper.addresses[0]), 0, 0
        prepare(session)
        for number in range(1, rounds + MAX_EXTRA_ROUNDS + 1):
            kill_under_load(zookeeper, generator)
            source = shutil.copytree(zookeeper.data_directories[0], directory / f"source-{number}")
            mismatches = digest_mismatches(zookeeper)
            zookeeper.start(0)
            expected = as_imported(dump(zookeeper.addresses[0]))
            is_valid = digest_mismatches(zookeeper) == mismatches
            compared += is_valid
            quorate = Imported(binary, 3 if compared >= rounds else 1, [source], FLAGS)
            with running(quorate, directory):
                print(f"  round {number}: {quorate.output.splitlines()[0]}", flush=True)
                report.equal(f"round {number}: the tree has the logged digest", "matches the digest" in quorate.output, True)
                if not is_valid:
                    print(f"  round {number}: ZooKeeper's own tree does not have that digest, so another round is added", flush=True)
                    continue
                fuzzy += used_fuzzy_snapshot(quorate)
                for i, address in enumerate(quorate.addresses):
                    report.equal(f"round {number}: {len(expected)} nodes on member {i}", differences(dump(address), expected), [])
                if compared >= rounds and fuzzy:
                    sequential = Session(zookeeper.addresses[0]).call(Op.CREATE, "/d0/next-", b"", OPEN, 2)[0]
                    continue_session(report, quorate, session, sequential)
                    report.equal("long timeouts are reported", "--zookeeper-max-session-timeout" in quorate.output, True)
                    export(report, directory, binary, quorate)
                    break
        report.equal(f"{fuzzy} of the {compared} compared snapshots were fuzzy", fuzzy > 0 and compared >= rounds, True)


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="python3 -m checks.protocols.zookeeper migration", description=__doc__)
    parser.add_argument("quorate", type=Path, help="the Quorate binary")
    parser.add_argument("--rounds", type=int, default=2, help="how often ZooKeeper is killed and imported (default: 2)")
    parser.add_argument("--seed", type=int, default=1, help="the seed of the generated requests; their interleaving still varies")
    parser.add_argument("--verbose", action="store_true", help="also print the checks that pass")
    options = parser.parse_args(arguments)
    report = Report(options.verbose)
    with report.part("migration") as directory:
        migrate(report, directory, options.quorate, options.rounds, random.Random(options.seed))
    return report.finish()
