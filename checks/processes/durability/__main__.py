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
import subprocess
import sys
import tempfile
import threading
from base64 import b64encode
from collections.abc import Iterator

from checks.support.harness import Cluster, skip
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
    command = [program, "puts", str(GRPC_CLIENTS), str(GRPC_PUTS), *endpoints]
    run = subprocess.run(command, capture_output=True, timeout=600)
    if run.returncode:
        raise RuntimeError(f"{command} failed: {run.stderr.decode()}")
    return {key: int(revision) for key, revision in (line.split() for line in run.stdout.splitlines())}


def json_puts(number: int, endpoint: str, revisions: Puts) -> None:
    """Puts through the gateway, one after the other on one connection."""
    connection = http.client.HTTPConnection(endpoint.removeprefix("http://"), timeout=60)
    for put in range(JSON_PUTS):
        key = f"json-{number}-{put};".encode()
        body = json.dumps({"key": b64encode(key).decode(), "value": b64encode(b"y" * 50).decode()})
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


def check_doctored(lines: Lines, acknowledged: Puts, verdict: Verdict) -> tuple[int, list[str]]:
    """Tampered traces: how many were objected to, and the names of those that were not."""
    caught, missed = 0, []
    for doctor in DOCTORED:
        what = str(doctor.__doc__).splitlines()[0].rstrip(".")
        try:
            changed, expected = doctor(lines, acknowledged, verdict)
        except NotApplicable as reason:
            missed.append(f"{what}: cannot be tried, {reason}")
            continue
        try:
            objections = set(Verdict(changed, acknowledged).objections)
        except Unclear as unclear:
            missed.append(f"{what}: {unclear}")
            continue
        if objections and expected <= objections:
            caught += 1
            print(f"objects to {len(objections)} puts: {what}")
        else:
            missed.append(f"{what}: {len(objections)} objections, {len(expected - objections)} are missing")
    return caught, missed


def check_without_syncs(quorate: list[str], dir: str) -> bool:
    """Servers whose syncs do nothing and say that all is well, so that only the traces tell: whether each put was objected to."""
    cluster = TracedCluster(quorate, dir, NO_SYNCS)
    acknowledged: Puts = {}
    with cluster:
        json_puts(0, cluster.endpoints[0], acknowledged)
    objections = Verdict(cluster.lines(), acknowledged).objections
    print(f"objects to {len(objections)} of {len(acknowledged)} puts: syncs that were not carried out")
    return bool(acknowledged) and objections.keys() == acknowledged.keys()


def check(quorate: list[str], client: str, dir: str) -> tuple[int, list[str]]:
    """Everything: how many checks passed, and what failed."""
    lines, acknowledged, verdict = prove(quorate, client, dir)
    failures = [f"{key.decode()} {objection}" for key, objection in verdict.objections.items()]
    passed = len(acknowledged) - len(failures)
    if len(acknowledged) < GRPC_PUTS:
        failures.append(f"only {len(acknowledged)} puts were acknowledged")
    if failures:
        return passed, failures
    caught, missed = check_doctored(lines, acknowledged, verdict)
    if check_without_syncs(quorate, dir):
        caught += 1
    else:
        missed.append("servers without syncs go unnoticed")
    return passed + caught, missed


def main() -> None:
    arguments = sys.argv[1:]
    if len(arguments) != 2:
        sys.exit(__doc__)
    if reason := strace.missing():
        return skip(reason)
    quorate, client = [os.path.abspath(arguments[0]), "serve"], os.path.abspath(arguments[1])
    with tempfile.TemporaryDirectory(prefix="durability-") as dir:
        passed, failures = check(quorate, client, dir)
    for failure in failures:
        print(f"FAILED {failure}")
    print(f"{passed} passed, {len(failures)} failed")
    sys.exit(1 if failures else 0)


if __name__ == "__main__":
    main()
