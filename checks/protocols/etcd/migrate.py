"""Moves from a live etcd to Quorate with `quorate migrate`, while clients write, and compares both revision by revision.

Usage: python3 -m checks.protocols.etcd.migrate QUORATE ETCD [--keys N] [--seconds N] [--members 1|3] [--seed N]
All clients use the new members' addresses from the beginning, and so must find every write there that was acknowledged, before the switch
or after it. A watch that is resumed at its last revision must see every change exactly once. Then a second cluster moves to a single member,
with a process that ends while writes are paused, a frozen member, and a way back. Further clusters check where clients are forwarded, what
probes report, and what the operator is told. Ends with exit code 1 if anything is wrong.
"""

import argparse
import contextlib
import fcntl
import http.client
import json
import os
import pty
import random
import re
import signal
import socket
import ssl
import subprocess
import tempfile
import termios
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from checks.support.harness import Cluster, Member, Place, b64, free_port, member_flags, wait_for
from checks.support.harness.certificates import Authority
from checks.support.harness.commands import output
from checks.support.harness.gateway import post
from checks.protocols.etcd.histories import put_and_delete
from checks.protocols.etcd.run import program
from checks.protocols.etcd.snapshots import compare, fill, keys_at

PATIENCE = 120
Event = dict[str, Any]


def watched(endpoint: str, start: int, timeout: float) -> Iterator[list[Event]]:
    """All changes from a revision on, until the connection ends. Each answer has whole revisions."""
    create = {"key": b64(b"\0"), "range_end": b64(b"\0"), "start_revision": start}
    request = urllib.request.Request(f"{endpoint}/v3/watch", data=json.dumps({"create_request": create}).encode())
    with urllib.request.urlopen(request, timeout=timeout) as answer:
        for line in answer:
            result = json.loads(line).get("result", {})
            if result.get("canceled"):
                raise RuntimeError(f"the watch from revision {start} was cancelled: {result}")
            if events := result.get("events"):
                yield events


def revision(event: Event) -> int:
    return int(event["kv"]["mod_revision"])


def history(endpoint: str, start: int, through: int) -> list[Event]:
    """The changes of these revisions, of which the last must have some."""
    found: list[Event] = []
    for events in watched(endpoint, start, PATIENCE):
        found += events
        if revision(events[-1]) >= through:
            break
    return [event for event in found if revision(event) <= through]


class Load:
    """Clients that write, and one that watches."""

    def __init__(self, endpoints: list[str], seed: int) -> None:
        self.endpoints = endpoints
        self.stopped = threading.Event()
        self.lock = threading.Lock()
        # Per write: when it was acknowledged, its revision, key and value.
        self.written: list[tuple[float, int, str, str]] = []
        self.refused: dict[str, int] = {}
        self.seen: list[Event] = []
        first = int(post(endpoints[0], "kv/range", {"key": b64(b"a")})["header"]["revision"]) + 1
        self.first = first
        threads = [threading.Thread(target=self.write, args=(n, random.Random(seed + n)), daemon=True) for n in range(4)]
        self.threads = [*threads, threading.Thread(target=self.watch, daemon=True)]
        for thread in self.threads:
            thread.start()

    def write(self, client: int, draw: random.Random) -> None:
        at = client
        while not self.stopped.is_set():
            try:
                self.write_one(self.endpoints[at % len(self.endpoints)], client, draw)
            except (OSError, RuntimeError, ValueError) as error:
                with self.lock:
                    text = str(error)[:80]
                    self.refused[text] = self.refused.get(text, 0) + 1
                at += 1
                time.sleep(0.01)

    def write_one(self, endpoint: str, client: int, draw: random.Random) -> None:
        """The first change is a put with a value that nobody else writes."""
        key, value = b64(f"load/{client}/{draw.randrange(200)}".encode()), b64(draw.randbytes(draw.randrange(8, 200)))
        put: dict[str, object] = {"key": key, "value": value}
        kind = draw.random()
        if kind < 0.1:
            put["lease"] = post(endpoint, "lease/grant", {"TTL": draw.choice([2, 3, 1000])})["ID"]
        if kind < 0.7:
            answer = post(endpoint, "kv/put", put)
        else:
            other = b64(f"load/{client}/other{draw.randrange(200)}".encode())
            delete = {"key": b64(f"load/{client}/1".encode()), "range_end": b64(f"load/{client}/2".encode())}
            operations = [{"request_put": {**put, "key": other}}]
            operations += [{"request_delete_range": delete}] if kind < 0.8 else [{"request_put": put}]
            answer = post(endpoint, "kv/txn", {"success": operations})
            key = other
        with self.lock:
            self.written.append((time.monotonic(), int(answer["header"]["revision"]), key, value))

    def watch(self) -> None:
        """Goes on from the last whole revision, at another member each time."""
        at = 0
        while True:
            at += 1
            start = revision(self.seen[-1]) + 1 if self.seen else self.first
            try:
                for events in watched(self.endpoints[at % len(self.endpoints)], start, 5):
                    self.seen += events
            except (OSError, ValueError):
                time.sleep(0.01)

    def stop(self) -> None:
        self.stopped.set()
        for thread in self.threads[:-1]:
            thread.join()

    def longest_pause(self) -> float:
        times = sorted(time for time, *_ in self.written)
        return max(after - before for before, after in zip(times, times[1:]))

    def pause_after(self, last: int) -> float:
        """From the last write of the old cluster, whose last revision this is, to the first of the new one."""
        old = [time for time, revision, *_ in self.written if revision <= last]
        new = [time for time, revision, *_ in self.written if revision > last]
        return min(new) - max(old)


class Etcdctl:
    """`etcdctl watch`, which insists on a leader: told that there is none, it ends."""

    def __init__(self, endpoints: list[str], start: int, path: str) -> None:
        self.path = path
        command = [program("ETCDCTL", "etcdctl"), "--endpoints", ",".join(endpoints), "watch", "--prefix", "", f"--rev={start}", "-w", "json"]
        with open(path, "w") as file:
            self.process = subprocess.Popen(command, stdout=file, stderr=file, env={**os.environ, "ETCDCTL_API": "3"})

    def check(self, expected: int, last: int) -> list[str]:
        """It must see so many changes, up to a revision."""
        deadline = time.monotonic() + PATIENCE
        seen: list[int] = []
        while (not seen or seen[-1] < last) and self.process.poll() is None and time.monotonic() < deadline:
            time.sleep(0.05)
            lines = [line for line in open(self.path) if line.endswith("}\n")]
            seen = [event["kv"]["mod_revision"] for line in lines for event in json.loads(line).get("Events") or []]
        self.process.kill()
        self.process.wait()
        count = len([revision for revision in seen if revision <= last])
        if count == expected:
            return []
        return [f"etcdctl watch: it has seen {count} changes of {expected}: {open(self.path).read()[-300:]}"]


class New:
    """The new members, each of which follows the old cluster."""

    def __init__(self, quorate: str, old: Cluster, count: int, scratch: str) -> None:
        self.quorate, self.old, self.scratch = quorate, old, scratch
        self.peers = [(f"m{k}", Place.local(f"{scratch}/m{k}")) for k in range(count)]
        if old.tls:
            for _, place in self.peers:
                place.use_tls()
        self.endpoints = [place.client_url for _, place in self.peers]
        # How the old cluster is asked.
        self.options: list[str] = []
        # More flags for the new members.
        self.flags: list[str] = []
        # Seconds for a copy.
        self.patience = PATIENCE
        self.logs = [f"{scratch}/m{k}.log" for k in range(count)]
        self.members: list[Member] = []
        self.terminals: list[int] = []

    def start(self, source: str | None = None, count: int | None = None, faults: tuple[str, ...] = ()) -> None:
        """Starts members until `count` or all run, each with a terminal of its own. `source` is used in place of the old cluster's addresses."""
        for (name, place), log in list(zip(self.peers, self.logs))[len(self.members) : count]:
            flags = member_flags(name, place, self.peers) + (self.old.tls_flags(name, place) if self.old.tls else [])
            terminal, stdin = pty.openpty()
            self.terminals.append(terminal)
            command = [self.quorate, "migrate", "--from", source or ",".join(self.old.endpoints), *self.options, "--", *flags, *self.flags]
            # The checks must not find the messages of an earlier run.
            Path(log).unlink(missing_ok=True)
            self.members.append(Member(name, place, command, log, stdin=stdin, start_new_session=True, preexec_fn=take_terminal))
            self.members[-1].judge.explain(*faults)
            self.members[-1].start()
            os.close(stdin)

    def wait_for(self, text: str) -> None:
        for member in self.members:
            member.wait_until(f"the message {text!r}", lambda: text in member.log_text(), self.patience)

    def add_metrics_url(self) -> str:
        url = f"{self.old.scheme}://127.0.0.1:{free_port()}"
        self.flags.append(f"--listen-metrics-urls={url}")
        return url

    def switch_over(self) -> None:
        self.members[0].signal(signal.SIGUSR1)
        self.wait_for("Switched over")

    def __enter__(self) -> None:
        """The members are ended with the block. If it fails, their logs are printed."""

    def __exit__(self, failure: object, *_: object) -> None:
        self.end()
        if failure:
            for log in self.logs:
                print(open(log).read()[-3000:])

    def end(self) -> None:
        for member, terminal in zip(self.members, self.terminals):
            member.kill()
            os.close(terminal)
        self.members, self.terminals = [], []


def take_terminal() -> None:
    fcntl.ioctl(0, termios.TIOCSCTTY, 0)


class Gate:
    """Passes connections on to a member of etcd. What comes while writes are paused waits until the gate is opened."""

    def __init__(self, target: str) -> None:
        self.target = target
        self.listener = socket.create_server(("127.0.0.1", free_port()))
        self.endpoint = f"http://127.0.0.1:{self.listener.getsockname()[1]}"
        self.held, self.opened = threading.Event(), threading.Event()
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        while True:
            client, _ = self.listener.accept()
            threading.Thread(target=self.serve, args=(client,), daemon=True).start()

    def serve(self, client: socket.socket) -> None:
        if post(self.target, "maintenance/alarm", {}).get("alarms") and not self.opened.is_set():
            self.held.set()
            self.opened.wait()
        member = socket.create_connection(("127.0.0.1", int(self.target.rsplit(":", 1)[1])))
        threading.Thread(target=pump, args=(client, member), daemon=True).start()
        pump(member, client)


class CompactingGate(Gate):
    """Compacts etcd just before the first request to pause writes reaches it."""

    # An AlarmRequest that activates CORRUPT for some member.
    PAUSE = re.compile(rb"\x08\x01\x10[\x80-\xff]{4,9}[\x00-\x7f]\x18\x02")

    def serve(self, client: socket.socket) -> None:
        member = socket.create_connection(("127.0.0.1", int(self.target.rsplit(":", 1)[1])))
        threading.Thread(target=pump, args=(member, client), daemon=True).start()
        with contextlib.suppress(OSError):
            while data := client.recv(1 << 16):
                if self.PAUSE.search(data) and not self.held.is_set():
                    self.held.set()
                    latest = post(self.target, "kv/put", {"key": b64(b"a")})["header"]["revision"]
                    post(self.target, "kv/compaction", {"revision": latest})
                member.sendall(data)
            member.shutdown(socket.SHUT_WR)


class SnapshotGate(Gate):
    """Never delivers the end of a snapshot, which is the only large gRPC response before the copy is ready."""

    def serve(self, client: socket.socket) -> None:
        member = socket.create_connection(("127.0.0.1", int(self.target.rsplit(":", 1)[1])))
        with contextlib.suppress(OSError):
            is_grpc, size = client.recv(3, socket.MSG_PEEK | socket.MSG_WAITALL) == b"PRI", 0
            threading.Thread(target=pump, args=(client, member), daemon=True).start()
            while data := member.recv(1 << 16):
                size += len(data)
                if is_grpc and size > 16_000:
                    self.held.set()
                else:
                    client.sendall(data)
            client.shutdown(socket.SHUT_WR)


def pump(source: socket.socket, target: socket.socket) -> None:
    try:
        while data := source.recv(1 << 16):
            target.sendall(data)
        target.shutdown(socket.SHUT_WR)
    except OSError:
        # The other side has gone.
        source.close()


def leases(endpoint: str) -> dict[str, str]:
    """Those that do not end while this runs."""
    ids = [lease["ID"] for lease in post(endpoint, "lease/leases", {}).get("leases", [])]
    answers = {lease: post(endpoint, "lease/timetolive", {"ID": lease}) for lease in ids}
    return {lease: answer["grantedTTL"] for lease, answer in answers.items() if int(answer.get("grantedTTL", 0)) > 100}


def state(endpoint: str, last: int) -> dict[str, object]:
    """What must be the same on both, although the new cluster has gone on."""
    found: dict[str, object] = {f"keys at {at}": keys_at(endpoint, at) for at in [last, last - 1, last - 3]}
    found["user"] = post(endpoint, "auth/user/get", {"name": "ann"})["roles"]
    found["role"] = post(endpoint, "auth/role/get", {"role": "reader"})["perm"]
    return found


def check_state(old: str, new: str, last: int) -> list[str]:
    failures = compare("the last state", state(old, last), state(new, last))
    copied = leases(new)
    return failures + [f"leases: {lease} is missing" for lease in leases(old).items() if lease not in copied.items()]


def check_history(old: str, new: str, load: Load, etcdctl: Etcdctl, last: int) -> list[str]:
    """Compares all changes since the load began."""
    failures = []
    end = int(post(new, "kv/put", {"key": b64(b"end"), "value": ""})["header"]["revision"])
    now = history(new, load.first, end)
    before = history(old, load.first, last)
    copied = [event for event in now if revision(event) <= last]
    print(f"{len(before)} changes before the switch, {len(now) - len(copied)} after it", flush=True)
    if before != copied:
        failures.append("history: the changes before the switch differ")
    puts = {(revision(event), event["kv"]["key"], event["kv"].get("value", "")) for event in now}
    lost = [write for write in load.written if write[1:] not in puts]
    if lost:
        failures.append(f"writes: {len(lost)} of {len(load.written)} acknowledged writes are lost, the first is {lost[0]}")
    deadline = time.monotonic() + PATIENCE
    while (not load.seen or revision(load.seen[-1]) < end) and time.monotonic() < deadline:
        time.sleep(0.05)
    seen = [event for event in load.seen if revision(event) <= end]
    if seen != now:
        failures.append(f"watch: it has seen {len(seen)} changes, and there are {len(now)}")
    return failures + etcdctl.check(len(now), end)


def change_many(endpoint: str) -> None:
    """Makes two revisions of 300 changes each: a deletion, and the end of a lease. Another lease is granted again, for a longer time."""
    known, ttl = max(leases(endpoint).items(), key=lambda lease: int(lease[1]))
    post(endpoint, "lease/revoke", {"ID": known})
    post(endpoint, "lease/grant", {"ID": known, "TTL": int(ttl) + 1})
    # It must outlast the six transactions on a busy machine.
    lease = post(endpoint, "lease/grant", {"TTL": 10})["ID"]
    for name, more in [("deleted", {}), ("leased", {"lease": lease})]:
        for part in range(3):
            keys = [b64(f"many/{name}/{part}/{n}".encode()) for n in range(100)]
            post(endpoint, "kv/txn", {"success": [{"request_put": {"key": key, **more}} for key in keys]})
    post(endpoint, "kv/deleterange", {"key": b64(b"many/deleted/"), "range_end": b64(b"many/deleted0")})
    many = {"key": b64(b"many/"), "range_end": b64(b"many0")}
    wait_for("the end of a lease", lambda: int(post(endpoint, "kv/range", many).get("count", 0)) == 0, PATIENCE)


def takes_writes(endpoint: str) -> bool:
    try:
        post(endpoint, "kv/put", {"key": b64(b"late"), "value": ""})
        return True
    except RuntimeError as error:
        print(f"the old cluster answers: {error}")
        return False


def move(args: argparse.Namespace, old: Cluster, new: New) -> list[str]:
    """Moves while clients write, and compares everything."""
    failures: list[str] = []
    new.start()
    for endpoint in new.endpoints:
        old.wait_until_healthy(endpoint)
    load = Load(new.endpoints, args.seed)
    etcdctl = Etcdctl(new.endpoints, load.first, f"{new.scratch}/etcdctl")
    new.wait_for("Ready")
    change_many(old.endpoints[0])
    time.sleep(args.seconds)
    new.switch_over()
    time.sleep(args.seconds)
    load.stop()
    last = int(post(old.endpoints[1], "kv/range", {"key": b64(b"a")})["header"]["revision"])
    if max(write[1] for write in load.written) <= last:
        failures.append("switch: nothing was written after it")
        return failures
    paused = f"a pause of {load.pause_after(last):.3f} s at the switch, the longest {load.longest_pause():.3f} s"
    print(f"{len(load.written)} writes, {paused}; refused: {load.refused}", flush=True)
    failures += check_history(old.endpoints[0], new.endpoints[0], load, etcdctl, last)
    failures += check_state(old.endpoints[1], new.endpoints[-1], last)
    if takes_writes(old.endpoints[2]):
        failures.append("old cluster: it still takes writes")
    return failures


def alone(args: argparse.Namespace, old: Cluster, new: New) -> list[str]:
    """Asks for a switch where the other new members are missing."""
    new.logs = new.logs[:1]
    new.start()
    new.wait_for("To switch over")
    new.members[0].signal(signal.SIGUSR1)
    new.wait_for("Not switched over. New members ready: 1 of 3; a switchover requires 2")
    return [] if takes_writes(old.endpoints[0]) else ["alone: the old cluster takes no writes"]


def late_founder(args: argparse.Namespace, old: Cluster, new: New) -> list[str]:
    """One founder copies before a compaction that removes changes of the compacted revision, and one after it."""
    post(old.endpoints[0], "kv/put", {"key": b64(b"y")})
    compacted = post(old.endpoints[0], "kv/txn", put_and_delete())["header"]["revision"]
    # Every member has this revision when the copy begins.
    for endpoint in old.endpoints:
        post(endpoint, "kv/put", {"key": b64(b"a")})
    new.start(count=1)
    new.wait_for("Ready")
    post(old.endpoints[0], "kv/compaction", {"revision": compacted, "physical": True})
    new.start()
    new.wait_for("To switch over")
    new.switch_over()
    for endpoint in new.endpoints:
        old.wait_until_healthy(endpoint)
    early, late = ({"hash": post(endpoint, "maintenance/hashkv", {})["hash"]} for endpoint in new.endpoints)
    return compare("a late founder", early, late)


def late_compaction(args: argparse.Namespace, old: Cluster, new: New) -> list[str]:
    """A single new member does not copy a compaction while writes are paused."""
    gate = CompactingGate(old.endpoints[0])
    new.start(gate.endpoint)
    new.wait_for("To switch over")
    new.switch_over()
    if "after a new compaction is copied.\nThe source cluster accepts writes again" not in Path(new.logs[0]).read_text():
        return [f"a late compaction: writes were not resumed (compacted: {gate.held.is_set()})"]
    old.wait_until_healthy(new.endpoints[0])
    theirs, ours = ({"compacted": post(endpoint, "maintenance/hashkv", {}).get("compact_revision")} for endpoint in (old.endpoints[0], new.endpoints[0]))
    return compare("a late compaction", theirs, ours)


def go_back(args: argparse.Namespace, old: Cluster, new: New) -> list[str]:
    """Ends a new member at bad moments, moves without one of the old ones, and goes back."""
    failures: list[str] = []
    for number in [signal.SIGTERM, signal.SIGKILL]:
        gate = Gate(old.endpoints[0])
        new.start(gate.endpoint)
        new.wait_for("Ready")
        new.members[0].signal(signal.SIGUSR1)
        if not gate.held.wait(PATIENCE):
            raise RuntimeError("writes are not paused")
        new.members[0].signal(number)
        gate.opened.set()
        if (code := new.members[0].wait_for_end(PATIENCE)) != (0 if number == signal.SIGTERM else -number):
            failures.append(f"end: the exit code after {number.name} is {code}")
        if takes_writes(old.endpoints[1]) != (number == signal.SIGTERM):
            failures.append(f"end: after {number.name} the old cluster is not as it should be")
        new.end()

    # This finds writes paused by the process that was killed. Enter counts only when the copy is ready.
    new.start()
    os.write(new.terminals[0], b"\n")
    new.wait_for("Ready")
    change_many(old.endpoints[1])
    if "Switched over" in open(new.logs[0]).read() or not takes_writes(old.endpoints[1]):
        failures.append("enter: it counts before the copy is ready")
    old.members[0].signal(signal.SIGSTOP)
    os.write(new.terminals[0], b"\n")
    new.wait_for("Switched over")
    print(open(new.logs[0]).read().split("Switched over")[1].splitlines()[0])
    old.members[0].signal(signal.SIGCONT)
    old.wait_until_healthy(new.endpoints[0])
    last = int(post(old.endpoints[1], "kv/range", {"key": b64(b"a")})["header"]["revision"])
    failures += compare("a frozen member", {"keys": keys_at(old.endpoints[1], last)}, {"keys": keys_at(new.endpoints[0], last)})
    new.end()

    subprocess.run([args.quorate, "alarm", "disarm", "--endpoints", old.endpoints[1]], check=True, capture_output=True)
    if not takes_writes(old.endpoints[1]):
        failures.append("way back: the old cluster takes no writes")
    new.start(faults=("refused-start",))
    code = new.members[0].wait_for_end(PATIENCE)
    if code != 1 or "earlier switch" not in open(new.logs[0]).read():
        failures.append(f"second run: it has used the old copy, or ended with code {code}")
    new.end()
    # As after a crash just before the directory was complete.
    open(f"{new.scratch}/m0/quorate-unfinished", "w").close()
    new.start()
    new.wait_for("Ready")
    return failures


def stop_while_paused(args: argparse.Namespace, old: Cluster, new: New) -> list[str]:
    """A stop that leaves the old cluster without writes is a failure."""
    gate = Gate(old.endpoints[0])
    new.start(gate.endpoint, faults=("aborted-migration",))
    new.wait_for("To switch over")
    new.members[0].signal(signal.SIGUSR1)
    wait_for("the pause", gate.held.is_set, PATIENCE)
    return compare("a stop while writes are paused", {"code": 1}, {"code": new.members[0].shut_down(PATIENCE)})


def get(url: str, context: ssl.SSLContext | None = None) -> tuple[int, str]:
    try:
        with urllib.request.urlopen(url, timeout=PATIENCE, context=context) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


def check_probes(when: str, url: str, is_ready: bool, is_copied: bool, context: ssl.SSLContext | None = None) -> list[str]:
    """Waits for the readiness probe, and compares the other pages with it."""
    ready = 200 if is_ready else 503
    wait_for(f"/readyz to answer {ready}", lambda: get(f"{url}/readyz", context)[0] == ready, PATIENCE)
    codes = {"livez": 200, "health?serializable=true": 200, "health": ready, "v3/kv/range": 404}
    failures = [f"probes {when}: /{path} answers {found}" for path, code in codes.items() if (found := get(f"{url}/{path}", context)[0]) != code]
    metrics = get(f"{url}/metrics", context)[1].splitlines()
    samples = [f"quorate_migration_forwarding {is_ready:d}", f"quorate_migration_copy_ready {is_copied:d}"]
    return failures + [f"probes {when}: /metrics lacks {sample}" for sample in samples if sample not in metrics]


class Client:
    """One connection, and the ID of the member that answers on it."""

    def __init__(self, endpoint: str) -> None:
        self.connection = http.client.HTTPConnection(endpoint.removeprefix("http://"), timeout=PATIENCE)
        self.member = self.ask()

    def ask(self) -> str:
        self.connection.request("POST", "/v3/maintenance/status", "{}")
        return str(json.load(self.connection.getresponse())["header"]["member_id"])

    def wait_until_closed(self) -> None:
        with contextlib.suppress(ConnectionResetError):
            self.connection.sock.recv(1)


def hung_member(args: argparse.Namespace, old: Cluster, new: New) -> list[str]:
    """Clients leave a member that hangs, and only that one."""
    new.start()
    new.wait_for("Ready")
    ids = [Client(endpoint).member for endpoint in old.endpoints]
    clients: dict[str, Client] = {}

    def reaches_all() -> bool:
        client = Client(new.endpoints[0])
        clients[client.member] = client
        return len(clients) == len(ids)

    wait_for("a connection to each member", reaches_all, PATIENCE)
    leader = post(old.endpoints[0], "maintenance/status", {})["leader"]
    hung = next(k for k, member in enumerate(ids) if member != leader)
    old.members[hung].signal(signal.SIGSTOP)
    try:
        clients.pop(ids[hung]).wait_until_closed()
        # Each of these fails if it is closed, or gets no answer.
        for client in [*clients.values(), *(Client(new.endpoints[0]) for _ in range(6))]:
            client.ask()
        new.wait_for(f"Warning: {old.endpoints[hung]} cannot serve")
    finally:
        old.members[hung].signal(signal.SIGCONT)
    wait_for("clients at the member that has recovered", reaches_all, PATIENCE)
    return []


def slow_download(args: argparse.Namespace, old: Cluster, new: New) -> list[str]:
    """Probes, an alarm and a stop, all before the snapshot has arrived."""
    gate, metrics = SnapshotGate(old.endpoints[0]), new.add_metrics_url()
    new.start(gate.endpoint)
    wait_for("the download", gate.held.is_set, PATIENCE)
    failures = check_probes("during the download", metrics, is_ready=True, is_copied=False)
    client = Client(new.endpoints[0])
    # As after the switchover of a new member that was faster.
    post(old.endpoints[0], "maintenance/alarm", {"action": "ACTIVATE", "memberID": 1, "alarm": "CORRUPT"})
    failures += check_probes("with an alarm", metrics, is_ready=False, is_copied=False)
    client.wait_until_closed()
    with contextlib.suppress(ConnectionError):
        failures.append(f"an alarm: a client reaches member {Client(new.endpoints[0]).member}, whose values may be stale")
    return failures + compare("a stop during the download", {"code": 0}, {"code": new.members[0].shut_down(PATIENCE)})


def runbook(args: argparse.Namespace, old: Cluster, new: New) -> list[str]:
    """What the operator sees before the switch, and until etcd is stopped."""
    metrics = new.add_metrics_url()
    new.start()
    new.wait_for("To switch over")
    member = new.members[0]
    failures = check_probes("before the switch", metrics, is_ready=True, is_copied=True)
    doctor = subprocess.run([args.quorate, "doctor", "--endpoints", new.endpoints[0]], capture_output=True, text=True, check=False)
    if "answers as etcd" not in doctor.stderr or "until the switchover" not in doctor.stderr:
        failures.append(f"doctor: {doctor.stderr}")
    new.switch_over()
    new.wait_for(f"Stop etcd now: it still answers reads, with stale values. It runs at {old.endpoints[0]}")
    if not re.search(r"Final comparison: the copy matches .*\nStop etcd now", member.log_text()):
        failures.append("runbook: the result of the final comparison is missing")
    member.wait_until("the server's metrics", lambda: "etcd_server_has_leader 1" in get(f"{metrics}/metrics")[1], PATIENCE)
    new.end()
    new.start()
    new.wait_for("Stop etcd now")
    old.members[0].kill()
    new.wait_for("etcd no longer answers")
    return failures


def unread_output(args: argparse.Namespace, old: Cluster, new: New) -> list[str]:
    """The switchover completes although nobody reads its messages."""
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    with contextlib.suppress(BlockingIOError):
        while True:
            os.write(writer, b"\n")
    os.set_blocking(writer, True)
    name, place = new.peers[0]
    command = [args.quorate, "migrate", "--from", old.endpoints[0], "--switch", "--", *member_flags(name, place, new.peers)]
    process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=writer, stderr=writer)

    def has_switched() -> bool:
        with contextlib.suppress(OSError, http.client.HTTPException):
            return "quorate_client_connections" in get(f"{new.endpoints[0]}/metrics")[1]
        return False

    try:
        wait_for("the new member", has_switched, PATIENCE)
    finally:
        process.kill()
        process.wait()
        os.close(reader)
        os.close(writer)
    return []


def certificate_per_member(args: argparse.Namespace) -> list[str]:
    """As with kubeadm, only one old member has a certificate for the new member's host."""
    old = Cluster("etcd", [args.etcd], tls=True)
    old.grace_seconds = 0
    cert, key = Authority(old.dir).issue("first", "127.0.0.1,IP:127.0.0.2")
    old.members[0].set_flag("--cert-file", cert)
    old.members[0].set_flag("--key-file", key)
    with tempfile.TemporaryDirectory(prefix="interop-migrate-") as scratch, old:
        new = New(args.quorate, old, 1, scratch)
        new.options, place = old.curl_options(), new.peers[0][1]
        metrics = new.add_metrics_url()
        with new:
            place.client_url = f"https://127.0.0.2:{free_port()}"
            new.start()
            new.wait_for("Ready")
            # Each of these fails if the certificate does not fit.
            for _ in range(6):
                get(f"{place.client_url}/version", old.context)
            failures = check_probes("with TLS", metrics, is_ready=True, is_copied=True, context=old.context)
            # This uses HTTP/2, as Prometheus does.
            output(args.quorate, "endpoint", "live", "--endpoints", metrics, *new.options)
            old.members[0].kill()
            failures += check_probes("without the member that fits", metrics, is_ready=False, is_copied=True, context=old.context)
            new.end()

            new.start(faults=("refused-start",))
            code, text = new.members[0].wait_for_end(PATIENCE), new.members[0].log_text()
            if code != 1 or "Ready" in text or not all(words in text for words in ["not for 127.0.0.2", "cannot check the certificate", "Reissue it"]):
                failures.append(f"no valid certificate: exit code {code}: {text}")
    return failures


def secured(args: argparse.Namespace) -> list[str]:
    """Moves a cluster that has certificates and users."""
    with tempfile.TemporaryDirectory(prefix="interop-migrate-") as scratch, Cluster("etcd", [args.etcd], tls=True) as old:
        files = old.curl_options()

        def ask(endpoint: str, *words: str) -> str:
            return output(args.quorate, *words, "--endpoints", endpoint, *files)

        for n in range(20):
            ask(old.endpoints[0], "put", f"k{n}", str(n))
        for words in ["user add root:secret", "role add reader", "role grant-permission reader read k1", "user add ann:word", "user grant-role ann reader", "auth enable"]:
            ask(old.endpoints[0], *words.split())
        new = New(args.quorate, old, 1, scratch)
        new.options = [*files, "--user", "root:secret"]
        with new:
            new.start()
            new.wait_for("Ready")
            ask(old.endpoints[1], "put", "late", "1", "--user", "root:secret")
            new.switch_over()
            everything = ["get", "--prefix", "", "-o", "json", "--user", "root:secret"]
            keys = [json.loads(ask(endpoint, *everything))["kvs"] for endpoint in (old.endpoints[0], new.endpoints[0])]
            failures = compare("with certificates and users", {"keys": keys[0]}, {"keys": keys[1]})
            if len(keys[1]) != 21 or "1" not in ask(new.endpoints[0], "get", "k1", "--user", "ann:word"):
                failures.append("with certificates and users: something is missing")
    return failures


def changed_users(args: argparse.Namespace, etcd: str) -> list[str]:
    """Access that is revoked during the copy must not return with the switch."""
    failures = []
    with tempfile.TemporaryDirectory(prefix="interop-migrate-") as scratch, Cluster("etcd", [etcd], size=1) as old:
        options = ["--user", "root:secret"]
        for change in ["user add root:secret", "user grant-role root root"]:
            output(args.quorate, *change.split(), "--endpoints", old.endpoints[0], *options)
        for change in ["auth enable", "user add ann:word"]:
            new = New(args.quorate, old, 1, scratch)
            new.options, metrics = options, new.add_metrics_url()
            with new:
                new.start(faults=("refused-start",))
                new.wait_for("Ready")
                failures += check_probes("with users", metrics, is_ready=True, is_copied=True)
                output(args.quorate, *change.split(), "--endpoints", old.endpoints[0], *options)
                if new.members[0].wait_for_end(PATIENCE) != 1 or "users or roles have changed" not in new.members[0].log_text():
                    failures.append(f"changed users: {etcd} did not stop the migration after `{change}`")
    return failures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("quorate")
    parser.add_argument("etcd")
    parser.add_argument("--keys", type=int, default=1000)
    parser.add_argument("--seconds", type=float, default=3, help="of load before the switch, and after it")
    parser.add_argument("--members", type=int, choices=[1, 3], default=3)
    parser.add_argument("--seed", type=int, default=random.randrange(2**32))
    args = parser.parse_args()
    print(f"seed {args.seed}")
    began = time.monotonic()
    args.quorate, args.etcd = os.path.abspath(args.quorate), os.path.abspath(args.etcd)
    failures: list[str] = []
    # Each with the sizes of the old and the new cluster.
    checks = [(move, 3, args.members), (alone, 3, 3), (late_founder, 3, 2), (late_compaction, 3, 1), (go_back, 3, 1)]
    checks += [(stop_while_paused, 1, 2), (hung_member, 3, 1), (slow_download, 1, 1), (runbook, 1, 1), (unread_output, 1, 1)]
    for check, size, count in checks:
        with tempfile.TemporaryDirectory(prefix="interop-migrate-") as scratch, Cluster("etcd", [args.etcd], size=size) as old:
            # A clean shutdown of etcd takes seconds.
            old.grace_seconds = 0
            fill(old.endpoints[0], random.Random(args.seed), args.keys)
            new = New(args.quorate, old, count, scratch)
            new.patience += args.keys // 1000
            with new:
                failures += check(args, old, new)
    failures += secured(args) + certificate_per_member(args)
    # The etcd on the path is version 3.4, which reports changes of users in another way.
    for etcd in (args.etcd, program("ETCD_3_4", "etcd")):
        failures += changed_users(args, etcd)
    print("\n".join(failures))
    print(f"{time.monotonic() - began:.0f} s")
    print(f"{31 - len({text.split(':')[0] for text in failures})} passed, {len(failures)} failed")
    raise SystemExit(1 if failures else 0)


if __name__ == "__main__":
    main()
