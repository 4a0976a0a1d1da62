"""Sends the same requests to ZooKeeper 3.9.6 and to Quorate, and compares replies and notifications.

Directed cases are followed by generated rounds. Each has its own subtree and sessions, and stops at its first difference.
The known differences are listed in compare_differences.py.
"""

import argparse
import functools
import itertools
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from checks.support.harness import Report
from checks.support.harness.servers import Servers
from checks.protocols.zookeeper import compare_values as values
from checks.protocols.zookeeper.compare_cases import CASES
from checks.protocols.zookeeper.compare_differences import known_differences
from checks.protocols.zookeeper.compare_generator import Generator
from checks.protocols.zookeeper.compare_sides import Difference, Pair, Side
from checks.protocols.zookeeper.servers import QUICK_JVM, Quorate, ZooKeeper
from checks.protocols.zookeeper.wire import Op, ProtocolError, Reply

STEPS_PER_ROUND = 250
MAX_FAILURES = 10
Case = Callable[[Pair, str], None]


def reference_server(jaas: Path, members: int = 1) -> ZooKeeper:
    options = [
        *QUICK_JVM,
        "-Dfile.encoding=UTF-8",
        "-Dznode.container.checkIntervalMs=500",
        f"-Dzookeeper.DigestAuthenticationProvider.superDigest={values.digest(values.SUPER)}",
    ]
    settings = {"authProvider.x509": "org.apache.zookeeper.server.auth.X509AuthenticationProvider"}
    return ZooKeeper(members, options, jaas, force_sync=False, settings=settings)


def subtree(side: Side, root: str) -> list[str]:
    """Parents come before their children."""
    paths, level = [], [root]
    while level:
        replies = [reply for start in range(0, len(level), 100) for reply in list_children(side, level[start : start + 100])]
        paths += [path for path, reply in zip(level, replies) if reply.error == 0]
        level = [f"{path}/{child}" for path, reply in zip(level, replies) if reply.error == 0 for child in reply.body[0]]
    return paths


def list_children(side: Side, paths: list[str]) -> list[Reply]:
    return side.call("super", *((Op.GET_CHILDREN, path, False) for path in paths))


def generated(seed: int, pair: Pair, root: str) -> None:
    Generator(pair, root, seed).run(STEPS_PER_ROUND)
    pair.connect("super")
    pair.call("super", values.login(values.SUPER))
    for path in pair.both(("list the tree",), lambda side: subtree(side, root)):
        pair.call("super", (Op.GET_DATA, path, False), (Op.GET_ACL, path))
    # Its expiry would consume a zxid during a later round.
    pair.call("super", (Op.CLOSE,), until_closed=True)


def clean_up(side: Side, root: str) -> None:
    """Leaves nothing that could change during a later round, even after a difference."""
    for session in side.sessions.values():
        session.connection.close()
    side.sessions.pop("super", None)
    if side.connect("super")[-1] is not True:
        raise ProtocolError("a new session is refused")
    side.call("super", values.login(values.SUPER))
    # In one multi, so that no container is ever empty. Closing sessions first could empty one as well.
    side.call("super", (Op.MULTI, *((Op.DELETE, path, -1) for path in reversed(subtree(side, root)))))
    for name in list(side.sessions):
        if name == "super" or side.connect(name)[-1] is True:
            side.call(name, (Op.CLOSE,))
            side.sessions[name].connection.close()


def run_case(report: Report, name: str, case: Case, pair: Pair) -> None:
    root = f"/{name}"
    try:
        pair.connect("a")
        pair.call("a", values.create(root))
        case(pair, root)
        report.ok(name)
    except Difference as difference:
        report.fail("\n  ".join([name, *str(difference).splitlines()]))
    for side in pair.sides:
        try:
            clean_up(side, root)
        except Exception as error:
            logs = "\n".join(map(side.servers.log_tail, range(side.servers.size)))
            raise RuntimeError(f"{side.servers.name} is unusable after {name}:\n{logs}") from error


def run(reference: Servers, subject: Servers, options: argparse.Namespace) -> int:
    counts: Counter[tuple[str, Any]] = Counter()

    def operations() -> int:
        return sum(count for (name, _), count in counts.items() if name != "notification")

    def cases() -> Iterator[tuple[str, Case]]:
        yield from ((case.__name__, case) for case in CASES if options.only in (None, case.__name__))
        if options.only in (None, "generated"):
            goal = operations() + options.operations
            for seed in itertools.takewhile(lambda _: operations() < goal, itertools.count(options.seed)):
                yield f"seed-{seed}", functools.partial(generated, seed)
        if options.only in (None, "known_differences"):
            yield "known_differences", known_differences

    report = Report()
    for name, case in cases():
        run_case(report, name, case, Pair(reference, subject, counts))
        if report.failed == MAX_FAILURES:
            break
    if options.verbose:
        for name, group in itertools.groupby(sorted(counts.items()), lambda item: item[0][0]):
            print(f"{name:>24}", *(f"{code}: {count}" for (_, code), count in group), sep="  ")
    print(f"{operations()} equal replies, {counts.total() - operations()} equal notifications")
    return report.finish()


def main(argv: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python3 -m checks.protocols.zookeeper compare", description=__doc__)
    parser.add_argument("quorate", help="the binary, or the word `zookeeper` to test the comparison itself with a second ZooKeeper")
    parser.add_argument("--members", type=int, choices=[1, 3], default=1, help="sessions are spread over the members")
    parser.add_argument("--operations", type=int, default=10_000, help="generate rounds until this many requests have been compared")
    parser.add_argument("--seed", type=int, default=1, help="the seed of the first round")
    parser.add_argument("--only", choices=["generated", "known_differences", *(case.__name__ for case in CASES)])
    parser.add_argument("--verbose", action="store_true", help="count the replies by operation and error code")
    options = parser.parse_args(argv)
    with tempfile.TemporaryDirectory() as directory:
        jaas = Path(directory) / "jaas.conf"
        users = " ".join(f'user_{user}="{password}"' for user, password in values.SASL_USERS.items())
        jaas.write_text(f"Server {{\n  org.apache.zookeeper.server.auth.DigestLoginModule required {users};\n}};\n")
        flags = [f"--zookeeper-jaas-file={jaas}", f"--zookeeper-super-digest={values.digest(values.SUPER)}"]
        itself = options.quorate == "zookeeper"
        subject = reference_server(jaas, options.members) if itself else Quorate(options.quorate, options.members, flags)
        with reference_server(jaas) as reference, subject:
            return run(reference, subject, options)
