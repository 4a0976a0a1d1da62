"""Proves from the outside that no put is acknowledged before it is durable on a majority.

Three servers run under `strace`, which slows their syncs, while clients put (gRPC through the crate `etcd-client`, and JSON). The
traces then show, for every acknowledged put, which entry of the log it is, when a sync of the log's file that began after the
entry was written had ended on each member, and when the answer began to leave. Two of the three syncs must come first.

A checker that never objects proves nothing, so it is then given traces that were tampered with, and servers whose syncs `strace`
has turned into nothing, and must object to each.

Usage: python3 -m checks.processes.durability QUORATE ETCD-CLIENT-PROGRAM
"""

import http.client
import json
import os
import sys
import tempfile
import threading
from collections.abc import Iterator

from checks.support.harness import Cluster, Report, b64, skip
from checks.support.harness.commands import output
from checks.processes import strace
from checks.processes.durability.doctored import DOCTORED, NotApplicable
from checks.processes.durability.verdict import Lines, Puts, Verdict
from checks.processes.strace import Unclear

GRPC_CLIENTS, GRPC_PUTS, JSON_CLIENTS, JSON_PUTS = 24, 300, 3, 20
# Every sync of a log begins 3 ms late: whoever does not wait for it answers long before it ends, and not by luck after it.
SLOW_SYNCS = ["-e", "inject=fdatasync:delay_enter=3000"]
NO_SYNCS = ["-e", "inject=fdatasync,fsync:retval=0"]


class TracedCluster(Cluster):
    """Three servers, each under a `strace` of its own. `traces` are complete after the `with` block."""

    def __init__(self, program: list[str], dir: str, extra: list[str]) -> None:
        super().__init__("quorate", program)
        self.traces = {member.name: os.path.join(dir, f"{member.name}.trace") for member in self.members}
        for member in self.members:
            member.command = strace.command(self.traces[member.name], member.command, extra)

    def __exit__(self, *outcome: object) -> None:
        super().__exit__(*outcome)
        for member, trace in zip(self.members, self.traces.values()):
            strace.wait_for_end(trace, member.process.pid)

    def lines(self) -> Lines:
        """The traces by member."""
        return {name: list(without_preparation(trace)) for name, trace in self.traces.items()}


def without_preparation(path: str) -> Iterator[str]:
    """The lines of a trace without the writes of zeros to segments in the making, which are most of its bytes."""
    prepared = "".join(f"\\x{byte:02x}" for byte in b"/wal-prepare>")
    skipped = set()
    with open(path) as trace:
        for line in trace:
            thread, _, what = line.split(maxsplit=2)
            if what.startswith("pwrite") and prepared in what:
                if what.endswith(strace.UNFINISHED + "\n"):
                    skipped.add(thread)
            elif thread in skipped and what.startswith("<... "):
                skipped.remove(thread)
            else:
                yield line


def grpc_puts(program: str, endpoints: list[str]) -> Puts:
    """Puts through the Rust client: revisions by key."""
    lines = output(program, "puts", str(GRPC_CLIENTS), str(GRPC_PUTS), *endpoints).splitlines()
    return {key.encode(): int(revision) for key, revision in map(str.split, lines)}


def json_puts(number: int, endpoint: str, revisions: Puts) -> None:
    """Puts through the gateway, one after the other on one connection."""
    connection = http.client.HTTPConnection(endpoint.removeprefix("http://"), timeout=60)
    for put in range(JSON_PUTS):
        key = f"json-{number}-{put};".encode()
        body = json.dumps({"key": b64(key), "value": b64(b"y" * 50)})
        connection.request("POST", "/v3/kv/put", body)
        answer = connection.getresponse()
        content = json.loads(answer.read())
        # Any other was not acknowledged: whether it is in the log does not matter.
        if answer.status == 200:
            revisions[key] = int(content["header"]["revision"])
    connection.close()


def put_all(program: str, endpoints: list[str]) -> Puts:
    """All puts at the same time: revisions of the acknowledged ones by key."""
    revisions: Puts = {}
    threads = [threading.Thread(target=json_puts, args=(k, endpoints[k % 3], revisions)) for k in range(JSON_CLIENTS)]
    for thread in threads:
        thread.start()
    found = grpc_puts(program, endpoints)
    for thread in threads:
        thread.join()
    return revisions | found


def prove(quorate: list[str], client: str, dir: str) -> tuple[Lines, Puts, Verdict]:
    """The proof itself: the traces' lines and the acknowledged puts, for more."""
    cluster = TracedCluster(quorate, dir, SLOW_SYNCS)
    with cluster:
        acknowledged = put_all(client, cluster.endpoints)
    lines = cluster.lines()
    verdict = Verdict(lines, acknowledged)
    if not verdict.objections:
        print(f"{len(acknowledged)} acknowledged puts, each durable on a majority before its answer left: {verdict.figures()}")
    return lines, acknowledged, verdict


def check_doctored(report: Report, lines: Lines, acknowledged: Puts, verdict: Verdict) -> None:
    """Each tampered trace must be objected to."""
    for doctor in DOCTORED:
        what = str(doctor.__doc__).splitlines()[0].rstrip(".")
        try:
            changed, expected = doctor(lines, acknowledged, verdict)
        except NotApplicable as reason:
            report.fail(f"{what}: cannot be tried, {reason}")
            continue
        try:
            objections = set(Verdict(changed, acknowledged).objections)
        except Unclear as unclear:
            report.fail(f"{what}: {unclear}")
            continue
        if objections and expected <= objections:
            report.ok(f"objects to {len(objections)} puts: {what}")
        else:
            report.fail(f"{what}: {len(objections)} objections, {len(expected - objections)} are missing")


def check_without_syncs(quorate: list[str], dir: str) -> bool:
    """Servers whose syncs do nothing and say that all is well, so that only the traces tell: whether each put was objected to."""
    cluster = TracedCluster(quorate, dir, NO_SYNCS)
    acknowledged: Puts = {}
    with cluster:
        json_puts(0, cluster.endpoints[0], acknowledged)
    objections = Verdict(cluster.lines(), acknowledged).objections
    print(f"objects to {len(objections)} of {len(acknowledged)} puts: syncs that were not carried out")
    return bool(acknowledged) and objections.keys() == acknowledged.keys()


def check(report: Report, quorate: list[str], client: str, dir: str) -> None:
    lines, acknowledged, verdict = prove(quorate, client, dir)
    for key, objection in verdict.objections.items():
        report.fail(f"{key.decode()} {objection}")
    report.passed += len(acknowledged) - len(verdict.objections)
    if len(acknowledged) < GRPC_PUTS:
        report.fail(f"only {len(acknowledged)} puts were acknowledged")
    if not report.failed:
        check_doctored(report, lines, acknowledged, verdict)
        report.check("servers without syncs", check_without_syncs(quorate, dir), "they go unnoticed")


def main() -> None:
    arguments = sys.argv[1:]
    if len(arguments) != 2:
        sys.exit(__doc__)
    if reason := strace.missing():
        return skip(reason)
    quorate, client = [os.path.abspath(arguments[0]), "serve"], os.path.abspath(arguments[1])
    report = Report(verbose=True)
    with tempfile.TemporaryDirectory(prefix="durability-") as dir:
        check(report, quorate, client, dir)
    sys.exit(report.finish())


if __name__ == "__main__":
    main()
