"""Kills what makes a data directory, and fills its disk, at each call by which it writes.

Usage: python3 -m checks.processes.interrupted QUORATE [ETCD] [--points N]
A snapshot and a backup are restored, a data directory of ETCD is imported, and a live ETCD is copied and replaced. Each command is killed at
one call after another, or finds the disk full from there on. No server may start on what it leaves, unless that is complete. Then the same
command runs again, and must make what it makes undisturbed, or say that it was done already.
Ends with exit code 1 if a member serves anything else, or if most faults hit nothing.
"""

import argparse
import os
import random
import re
import shutil
import signal
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from checks.support.harness import Cluster, Member, Place, Report, b64, skip
from checks.support.harness.commands import output
from checks.support.harness.gateway import post
from checks.protocols.etcd.snapshots import everything, fill
from checks.processes import strace

CALLS = "mkdir,mkdirat,write,pwrite64,pwritev,fsync,fdatasync,ftruncate,fallocate,rename,renameat,renameat2,unlink,unlinkat"
# Those that need room.
ROOM = "mkdir,mkdirat,pwrite64,pwritev,ftruncate,fallocate"
FAULTS = [("signal=SIGKILL", CALLS), ("error=ENOSPC", ROOM)]
DONE_BEFORE = "already"
# Seconds for one command.
PATIENCE = 120


@contextmanager
def member(command: list[str], dir: str, *flags: str, faults: tuple[str, ...] = ()) -> Iterator[str]:
    """A cluster of one member on `dir`: its endpoint."""
    place = Place.local(dir)
    # A directory that was restored without flags has the default peer URL.
    place.listens, place.peer_url = place.peer_url, "http://localhost:2380"
    server = Member.alone(command, place, *flags)
    server.judge.explain(*faults)
    with server:
        server.wait_until("the first read", lambda: post(place.client_url, "kv/range", {"key": b64(b"a")}))
        yield place.client_url
        server.shut_down(PATIENCE)


def calls(trace: str, kinds: str) -> int:
    """The most calls of one of these kinds that a thread has made: strace counts each kind by itself."""
    kind = kinds.replace(",", "|")
    with open(trace) as lines:
        found = [re.match(rf"(\d+) +({kind})\(", line) for line in lines]
    return max(Counter(call.groups() for call in found if call).values())


def spread(last: int, points: int) -> list[int]:
    """At most so many numbers up to the last one, which is among them."""
    return sorted({1 + round(k * (last - 1) / max(1, min(points, last) - 1)) for k in range(min(points, last))})


class Interrupted:
    def __init__(self, quorate: str, scratch: str, points: int) -> None:
        self.quorate, self.scratch, self.points = quorate, scratch, points
        self.report = Report()

    def run(self, name: str, words: list[str], expected: dict[str, object], faults: list[tuple[str, str]]) -> None:
        """Interrupts a command that takes `--data-dir`, with each fault at each point."""
        dir, trace = f"{self.scratch}/made", f"{self.scratch}/trace"
        command = [self.quorate, *words, "--data-dir", dir]
        undisturbed = ["strace", "-f", "-e", f"trace={CALLS}", "-e", "signal=none", "-o", trace, *command]
        shutil.rmtree(dir, ignore_errors=True)
        output(*undisturbed, seconds=PATIENCE)

        def attempt(where: str, fault: list[str]) -> bool:
            shutil.rmtree(dir, ignore_errors=True)
            first = subprocess.run(["strace", "-f", *fault, "-o", trace, *command], capture_output=True, text=True, timeout=PATIENCE)
            with open(trace) as lines:
                # A handler of the signal exits with 128 plus its number.
                hit = "INJECTED" in lines.read() or any(first.returncode in (-number, 128 + number) for number in (signal.SIGKILL, signal.SIGTERM))
            if first.returncode != 0 and not hit:
                self.report.fail(f"{where}: ended with {first.returncode} without a fault, {first.stderr.strip()}")
            self.check_refused(where, dir)
            if hit and "ENOSPC" in where and (first.returncode == 0 or not re.search("full|space", first.stderr)):
                self.report.fail(f"{where}: ended with {first.returncode}, {first.stderr.strip()}")
            else:
                self.check(where, command, dir, expected)
            return hit

        self.inject(name, trace, attempt, faults)

    def inject(self, name: str, trace: str, attempt: Callable[[str, list[str]], bool], faults: list[tuple[str, str]]) -> None:
        """Makes an attempt with each fault at each point of an undisturbed run. An attempt gets options of strace, and says whether the fault hit."""
        for fault, kinds, last in [(fault, kinds, calls(trace, kinds)) for fault, kinds in faults]:
            hits, points = 0, spread(last, self.points)
            for point in points:
                when = f"{point}+" if "error" in fault else str(point)
                options = ["-e", f"trace={kinds}", "-e", f"inject={kinds}:{fault}:when={when}"]
                hits += attempt(f"{name}, {fault} at call {point} of {last}", options)
            print(f"{name}, {fault}: {last} calls, hit at {hits} of {len(points)}", flush=True)
            if hits <= len(points) // 2:
                self.report.fail(f"{name}, {fault}: most faults hit nothing")

    def check_refused(self, where: str, dir: str) -> None:
        """No server starts on an incomplete directory. The first call creates the directory, so a fault there leaves no trace."""
        if " at call 1 of " in where or (os.path.exists(f"{dir}/identity") and not os.path.exists(f"{dir}/quorate-unfinished")):
            return
        try:
            with member([self.quorate, "serve"], dir, faults=("refused-start",)):
                self.report.fail(f"{where}: a server starts on the incomplete directory")
        except RuntimeError as error:
            if "incomplete restore" not in str(error):
                self.report.fail(f"{where}: {error}")

    def check(self, where: str, command: list[str], dir: str, expected: dict[str, object]) -> None:
        again = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE)
        if again.returncode != 0 and DONE_BEFORE not in again.stderr:
            self.report.fail(f"{where}: the same command again: {again.stderr.strip()}")
            return
        try:
            with member([self.quorate, "serve"], dir) as endpoint:
                found = everything(endpoint)
        except RuntimeError as error:
            self.report.fail(f"{where}: {error}")
            return
        self.report.check(where, found == expected, f"it has {found['revision']}, not {expected['revision']}, or other contents")


class Moves:
    """Interrupts `quorate migrate` from its start to the switch, and lets the same command end the move."""

    def __init__(self, every: Interrupted, old: str, expected: dict[str, object]) -> None:
        self.every, self.old, self.expected = every, old, expected
        self.dir, self.trace = f"{every.scratch}/moved", f"{every.scratch}/trace"
        self.cluster = self.id(old)
        self.member = Member.alone([every.quorate, "migrate", "--from", old, "--switch", "--"], Place.local(self.dir))
        self.client = self.member.place.client_url

    def id(self, endpoint: str) -> str:
        return str(post(endpoint, "kv/range", {"key": b64(b"a")})["header"]["cluster_id"])

    def start(self, *injected: str) -> str:
        """Runs the command until the new member serves or the process has ended. Returns what it has printed if it has ended, and the new
        contents if they are wrong."""
        server = self.member
        server.place.prefix = ["strace", "-D", "-f", *injected, "-e", "signal=none", "-o", self.trace, "--"] if injected else []
        server.start()
        deadline = time.monotonic() + PATIENCE
        try:
            while server.running():
                try:
                    # Until the switch, clients are passed on to the old cluster.
                    if self.id(self.client) != self.cluster:
                        return "" if everything(self.client) == self.expected else "it has other contents"
                except OSError:
                    pass
                if time.monotonic() > deadline:
                    return f"it neither serves nor ends: {server.log_text(server.began_at)[-1000:]}"
                time.sleep(0.02)
            return f"it has ended with {server.process.returncode}: {server.log_text(server.began_at)[-1000:]}"
        finally:
            server.shut_down(PATIENCE)

    def begin(self) -> None:
        """As if nobody had moved yet."""
        shutil.rmtree(self.dir, ignore_errors=True)
        subprocess.run([self.every.quorate, "alarm", "disarm", "--endpoints", self.old], check=True, capture_output=True)

    def run(self) -> None:
        self.begin()
        if failure := self.start("-e", f"trace={CALLS}"):
            raise RuntimeError(f"migrate: {failure}")
        self.every.inject("migrate", self.trace, self.attempt, FAULTS)

    def attempt(self, where: str, fault: list[str]) -> bool:
        self.begin()
        self.member.judge.explain(*(("full-disk", "disk-error") if "ENOSPC" in where else ("killed",)))
        first = self.start(*fault)
        self.member.judge.recovered()
        self.every.check_refused(where, self.dir)
        if first and "ENOSPC" in where and not re.search("full|space", first):
            self.every.report.fail(f"{where}: {first}")
        elif failure := self.start():
            self.every.report.fail(f"{where}: the same command again: {failure}")
        else:
            self.every.report.ok(where)
        return bool(re.search("full|space", first)) if "ENOSPC" in where else first.startswith(f"it has ended with -{signal.SIGKILL:d}:")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("quorate")
    parser.add_argument("etcd", nargs="?")
    parser.add_argument("--points", type=int, default=12, help="interrupt a command with each fault at so many calls")
    args = parser.parse_args()
    if reason := strace.missing():
        return skip(reason)
    if not args.etcd:
        skip("imports and migrations need the argument ETCD")
    quorate = os.path.abspath(args.quorate)
    with tempfile.TemporaryDirectory(prefix="interop-interrupted-") as scratch:
        every = Interrupted(quorate, scratch, args.points)
        backups, snapshot = f"{scratch}/backups", f"{scratch}/snapshot.db"
        with member([quorate, "serve"], f"{scratch}/first", f"--backup-to={backups}") as endpoint:
            fill(endpoint, random.Random(1), 300)
            expected = everything(endpoint)
            subprocess.run([quorate, "snapshot", "save", snapshot, "--endpoints", endpoint], check=True, capture_output=True)
        every.run("snapshot restore", ["snapshot", "restore", snapshot, "--bump-revision=0"], expected, FAULTS)
        # Only this command handles the signal, to remove its download.
        every.run("restore", ["restore", "--from", backups, "--bump-revision=0"], expected, [*FAULTS, ("signal=SIGTERM", CALLS)])
        if args.etcd:
            with Cluster("etcd", [os.path.abspath(args.etcd)]) as cluster:
                fill(cluster.endpoints[0], random.Random(2), 300)
                expected = everything(cluster.endpoints[0])
                Moves(every, cluster.endpoints[0], expected).run()
                for server in cluster.members:
                    server.kill()
                every.run("import", ["import", "--from-etcd", f"{cluster.dir}/n1"], expected, FAULTS)
    raise SystemExit(every.report.finish())


if __name__ == "__main__":
    main()
