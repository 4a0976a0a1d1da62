"""Moves an etcd with a generated past to Quorate by every route, and back.

Usage: python3 -m checks.protocols.etcd.histories QUORATE OLD_ETCD OLD_ETCDCTL ETCD ETCDUTL [--seed N] [--rounds N] [--steps N]

OLD_ETCD and OLD_ETCDCTL are release 3.4; ETCD and ETCDUTL are a current release. A round makes three
histories: on the old release, on the current one, and with an upgrade in the middle. Each has random writes
and changes of users and roles between restores, revision bumps, crashes, compactions, defragmentations and
a stay on Quorate. The result is moved by `snapshot restore`, `migrate` and, after a crash, `import`. Quorate's
snapshot is then restored by both releases of etcd. Every copy must give the same answers as its source.
"""

import argparse
import json
import os
import random
import signal
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any

from checks.support.harness import Member, Place, b64, wait_for
from checks.support.harness.commands import output
from checks.support.harness.gateway import Rejected, send

PATIENCE = 120
PASSWORD = "secret"
USERS = ["ann", "bob"]
KEYS = [b64(f"{prefix}{n}".encode()) for prefix in "abc" for n in range(4)]
EVERYTHING = {"key": b64(b"\0"), "range_end": b64(b"\0")}
Json = dict[str, Any]


@dataclass(frozen=True)
class Product:
    """A server, and the tool that restores its snapshots."""

    name: str
    serve: tuple[str, ...]
    tool: str


class Server:
    """A cluster of one member. `stack` ends its process and removes its files."""

    def __init__(self, stack: ExitStack, product: Product) -> None:
        self.product = product
        self.dir = stack.enter_context(tempfile.TemporaryDirectory(prefix="interop-histories-"))
        self.member = Member.alone([], Place.local(f"{self.dir}/data"), "--bcrypt-cost=4")
        self.data, self.url = self.member.place.data_dir, self.member.place.client_url
        self.founder, self.flags = self.member.identity(), self.member.command
        self.tokens: dict[str, str] = {}
        stack.callback(self.kill)

    def spawn(self, *command: str) -> None:
        self.member.command = list(command)
        self.member.start()

    def start(self, *flags: str) -> "Server":
        # A single member has nobody to lose an election to, so short timeouts are safe on a busy machine.
        self.spawn(*self.product.serve, *self.flags, "--heartbeat-interval=10", "--election-timeout=100", *flags)
        self.wait_until_serving()
        return self

    def log(self) -> str:
        if not self.member.running():
            raise RuntimeError(f"{self.product.name} has ended: {self.member.log_tail()}")
        return self.member.log_text()

    def wait_until_serving(self) -> None:
        def is_serving() -> bool:
            self.tokens = {}
            return bool(self.call("kv/range", {"key": KEYS[0]}))

        self.member.wait_until(f"{self.product.name} to serve", is_serving, PATIENCE, tolerate=(Rejected,))

    def kill(self) -> None:
        self.member.kill()

    def open(self, path: str, body: Json, user: str) -> Any:
        token = self.token(user) if user else ""
        return send(self.url, path, body, PATIENCE, token)

    def call(self, path: str, body: Json, user: str = "root") -> Json:
        """An empty `user` does not log in."""
        with self.open(path, body, user) as answer:
            found: Json = json.load(answer)
        if path.startswith("auth/") and path != "auth/authenticate" and not path.endswith(("/get", "/list")):
            self.tokens = {}
        return found

    def token(self, user: str) -> str:
        """Empty while authentication is disabled."""
        if user not in self.tokens:
            try:
                self.tokens[user] = self.call("auth/authenticate", {"name": user, "password": PASSWORD}, "")["token"]
            except Rejected as error:
                if "authentication is not enabled" not in str(error):
                    raise
                self.tokens[user] = ""
        return self.tokens[user]

    def login(self) -> list[str]:
        return [f"--user=root:{PASSWORD}"] if self.token("root") else []

    def revision(self) -> int:
        return int(self.call("kv/range", {"key": KEYS[0]})["header"]["revision"])

    def changes(self, start: int) -> list[Json]:
        """The events from a revision on. The latest revision must have some."""
        events: list[Json] = []
        latest = self.revision()
        with self.open("watch", {"create_request": {**EVERYTHING, "start_revision": start}}, "root") as answers:
            while not events or int(events[-1]["kv"]["mod_revision"]) < latest:
                result = json.loads(answers.readline())["result"]
                if result.get("canceled"):
                    raise Rejected(f"watch: {result}")
                events += result.get("events", [])
        return events

    def state(self) -> Json:
        """Everything that a client can read, except what differs between clusters."""
        latest = self.revision()
        found: Json = {"revision": latest, "authentication": bool(self.token("root"))}
        oldest = latest
        for revision in range(latest, 0, -1):
            try:
                found[f"keys at {revision}"] = self.call("kv/range", {**EVERYTHING, "revision": revision}).get("kvs")
            except Rejected as error:
                if "has been compacted" not in str(error):
                    raise
                break
            oldest = revision
        # Releases of etcd differ in what they keep of the compacted revision itself.
        found["changes"] = self.changes(oldest + 1) if oldest < latest else []
        for lease in self.call("lease/leases", {}).get("leases", []):
            answer = self.call("lease/timetolive", {"ID": lease["ID"], "keys": True})
            found[f"lease {lease['ID']}"] = (answer["grantedTTL"], sorted(answer.get("keys", [])))
        for user in self.call("auth/user/list", {}).get("users", []):
            found[f"user {user}"] = self.call("auth/user/get", {"name": user}).get("roles")
            found[f"access of {user}"] = [self.access(user, key) for key in KEYS[::4]]
        for role in self.call("auth/role/list", {}).get("roles", []):
            permissions = self.call("auth/role/get", {"role": role}).get("perm", [])
            # A permission without a key allows nothing in etcd, and is not copied.
            found[f"role {role}"] = sorted(json.dumps(perm, sort_keys=True) for perm in permissions if "key" in perm)
        return found

    def access(self, user: str, key: str) -> list[str]:
        """What a user may do with a key. The branch that does not run is authorized, too."""
        allowed = []
        for operation in ["request_range", "request_put"]:
            try:
                self.call("kv/txn", {"failure": [{operation: {"key": key}}]}, user)
                allowed.append(operation)
            except Rejected as error:
                if "permission denied" not in str(error):
                    raise
        return allowed


class Clients:
    """Random requests. Many are rejected, which leaves entries without effect in etcd's log."""

    def __init__(self, draw: random.Random) -> None:
        self.draw = draw
        self.leases: list[int] = []
        self.accepted = self.rejected = 0

    def put(self) -> Json:
        draw = self.draw
        put: Json = {"key": draw.choice(KEYS), "value": b64(draw.randbytes(draw.randrange(20))), "prev_kv": draw.random() < 0.2}
        if self.leases and draw.random() < 0.3:
            put["lease"] = draw.choice(self.leases[-3:])
        return put

    def permission(self) -> Json:
        key, end = self.draw.choice([(b"a", b"b"), (b"a", b"c"), (b"b", b"d"), (b"c0", b""), (b"", b"\0")])
        return {"key": b64(key), "range_end": b64(end), "permType": self.draw.choice(["READ", "WRITE", "READWRITE"])}

    def grant(self) -> Json:
        self.leases.append(self.draw.randrange(1, 2**62))
        return {"ID": self.leases[-1], "TTL": self.draw.randrange(10_000, 20_000)}

    def request(self) -> tuple[str, Json]:
        draw = self.draw
        user, role = draw.choice(USERS), draw.choice(USERS)
        compare = {"key": draw.choice(KEYS), "target": "VERSION", "result": "GREATER", "version": 1}
        nested = {"request_txn": {"success": [{"request_put": self.put()}]}}
        kinds: list[tuple[int, str, Callable[[], Json]]] = [
            (10, "kv/put", self.put),
            (2, "kv/deleterange", lambda: {"key": draw.choice(KEYS), "range_end": draw.choice(["", b64(b"b")])}),
            (5, "kv/txn", lambda: {"success": [{"request_put": self.put()} for _ in range(2)]}),
            (3, "kv/txn", lambda: {"compare": [compare], "success": [nested], "failure": [{"request_put": self.put()}]}),
            (1, "kv/txn", put_and_delete),
            (3, "lease/grant", self.grant),
            (1, "lease/revoke", lambda: {"ID": draw.choice(self.leases or [1])}),
            (3, "auth/role/grant", lambda: {"name": role, "perm": self.permission()}),
            (1, "auth/role/revoke", lambda: {"role": role, "key": b64(b"a"), "range_end": b64(b"b")}),
            (1, "auth/user/grant", lambda: {"user": user, "role": role}),
            (1, "auth/user/revoke", lambda: {"name": user, "role": role}),
        ]
        _, path, body = draw.choices(kinds, [weight for weight, *_ in kinds])[0]
        return path, body()

    def send(self, server: Server, count: int) -> None:
        for _ in range(count):
            path, body = self.request()
            users = ["root"] * 4 + USERS if path.startswith("auth/") else ["root", "root", "", *USERS, *USERS]
            self.attempt(server, path, body, self.draw.choice(users))

    def attempt(self, server: Server, path: str, body: Json, user: str) -> None:
        try:
            server.call(path, body, user)
            self.accepted += 1
        except Rejected:
            self.rejected += 1


def put_and_delete() -> Json:
    """One revision that puts a key and deletes it again. Only a delete without an end allows that."""
    delete = {"key": b64(b"y"), "range_end": b64(b"\0")}
    return {"success": [{"request_put": {"key": b64(b"z")}}, {"request_delete_range": delete}]}


class History:
    """An etcd, and what happens to it."""

    def __init__(self, stack: ExitStack, products: dict[str, Product], release: str, draw: random.Random) -> None:
        self.stack, self.products, self.draw = stack, products, draw
        self.quorate = products["quorate"].tool
        self.clients = Clients(draw)
        self.server = Server(stack, products[release]).start()
        for user in ["root", *USERS]:
            self.server.call("auth/user/add", {"name": user, "password": PASSWORD})
            if user != "root":
                self.server.call("auth/role/add", {"name": user})
                self.server.call("auth/role/grant", {"name": user, "perm": {"key": b64(b"a"), "range_end": b64(b"c"), "permType": "WRITE"}})
            self.server.call("auth/user/grant", {"user": user, "role": user})

    def save(self, server: Server) -> str:
        file = f"{server.dir}/snapshot.db"
        output(self.quorate, "snapshot", "save", file, f"--endpoints={server.url}", *server.login())
        return file

    def restored(self, file: str, product: Product, *flags: str) -> Server:
        server = Server(self.stack, product)
        output(product.tool, "snapshot", "restore", file, *server.founder, *flags)
        return server.start()

    def move_to(self, product: Product, *flags: str) -> None:
        file = self.save(self.server)
        self.server.kill()
        self.server = self.restored(file, product, *flags)

    def bump_flags(self) -> list[str]:
        return [f"--bump-revision={self.draw.choice([1000, 10**9])}", "--mark-compacted"]

    def restore(self) -> None:
        self.move_to(self.server.product)

    def upgrade(self) -> None:
        """etcd upgrades in place only from one minor release to the next, so this one uses a snapshot."""
        self.move_to(self.products["new"])

    def bump(self) -> None:
        """The old release's tool cannot raise the revision, so its servers get the current tool's database."""
        product = self.server.product
        if product.name == "new":
            self.move_to(product, *self.bump_flags())
            return
        file, bumped = self.save(self.server), Server(self.stack, self.products["new"])
        self.server.kill()
        output(bumped.product.tool, "snapshot", "restore", file, *bumped.founder, *self.bump_flags())
        self.server = self.restored(f"{bumped.data}/member/snap/db", product, "--skip-hash-check")

    def stay_on_quorate(self) -> None:
        product = self.server.product
        self.move_to(self.products["quorate"], *self.bump_flags())
        self.move_to(product)

    def crash(self) -> None:
        self.server.kill()
        self.server.start()

    def compact(self) -> None:
        """At a revision that a put, a deletion or both have made."""
        self.server.call("kv/put", {"key": b64(b"y")})
        path, body = self.draw.choice([("kv/put", {"key": KEYS[0]}), ("kv/deleterange", {"key": b64(b"y")}), ("kv/txn", put_and_delete())])
        revision = self.server.call(path, body)["header"]["revision"]
        self.clients.send(self.server, self.draw.choice([0, 5]))
        self.server.call("kv/compaction", {"revision": revision, "physical": True})

    def defragment(self) -> None:
        self.server.call("maintenance/defragment", {})

    def toggle_authentication(self) -> None:
        self.server.call("auth/disable" if self.server.token("root") else "auth/enable", {})

    def live(self, steps: int, upgrades: bool) -> list[str]:
        """Takes every kind of step once, and further ones up to that number. Returns their names."""
        kinds = [self.restore, self.bump, self.stay_on_quorate, self.crash, self.compact, self.defragment, self.toggle_authentication]
        plan = kinds + self.draw.choices(kinds, k=max(0, steps - len(kinds)))
        self.draw.shuffle(plan)
        if upgrades:
            plan.insert(self.draw.randrange(1, len(plan)), self.upgrade)
        for step in plan:
            self.server.call("kv/put", {"key": KEYS[0]})
            self.clients.send(self.server, 10)
            step()
        self.clients.send(self.server, self.draw.choice([0, 10]))
        return [step.__name__ for step in plan]

    def routes(self) -> Iterator[tuple[str, Json, Json]]:
        """For each route its name, the state of the source, and the state of the copy."""
        quorate, source = self.products["quorate"], self.server
        expected = source.state()
        copy = self.restored(self.save(source), quorate, "--bump-revision=0")
        yield "snapshot restore", expected, copy.state()
        file = self.save(copy)
        copy.kill()
        for release in ["old", "new"]:
            back = self.restored(file, self.products[release])
            yield f"back on the {release} etcd", expected, back.state()
            back.kill()

        copy = Server(self.stack, quorate)
        copy.spawn(self.quorate, "migrate", f"--from={source.url}", *source.login(), "--", *copy.flags)
        wait_for("the copy", lambda: "USR1" in copy.log(), PATIENCE)
        copied = self.clients.put() | {"lease": 0}
        source.call("kv/put", copied)
        revision = source.call("kv/txn", put_and_delete())["header"]["revision"]
        source.call("kv/put", copied)
        # A compaction must not overtake the copy's watch.
        wait_for("the watch", lambda: is_synced(source), PATIENCE)
        source.call("kv/compaction", {"revision": revision, "physical": True})
        expected = source.state()
        copy.member.signal(signal.SIGUSR1)
        wait_for("the switch", lambda: "Switched over" in copy.log(), PATIENCE)
        copy.wait_until_serving()
        yield "migrate", expected, copy.state()
        if "differs" in copy.log():
            raise RuntimeError(copy.log())
        copy.kill()
        output(self.quorate, "alarm", "disarm", f"--endpoints={source.url}", *source.login())

        # With this interval the last requests are only in the log.
        if not source.token("root"):
            self.toggle_authentication()
        source.kill()
        source.start("--backend-batch-interval=1h")
        self.clients.send(source, 60)
        expected = source.state()
        source.kill()
        copy = Server(self.stack, quorate)
        output(self.quorate, "import", f"--from-etcd={source.data}", *copy.founder)
        yield "import after a crash", expected, copy.start().state()


def is_synced(etcd: Server) -> bool:
    """Whether etcd has a watcher, and has sent it everything."""
    with urllib.request.urlopen(f"{etcd.url}/metrics", timeout=PATIENCE) as page:
        lines = page.read().decode().splitlines()
    return "etcd_debugging_mvcc_slow_watcher_total 0" in lines and "etcd_debugging_mvcc_watcher_total 0" not in lines


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name in ["quorate", "old_etcd", "old_etcdctl", "etcd", "etcdutl"]:
        parser.add_argument(name, type=os.path.abspath)
    parser.add_argument("--seed", type=int, default=random.randrange(2**32))
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--steps", type=int, default=8, help="events in each history, at least 7")
    args = parser.parse_args()
    products = {
        "quorate": Product("quorate", (args.quorate, "serve"), args.quorate),
        "old": Product("old", (args.old_etcd,), args.old_etcdctl),
        "new": Product("new", (args.etcd,), args.etcdutl),
    }
    began, passed, failed = time.monotonic(), 0, 0
    for seed in range(args.seed, args.seed + args.rounds):
        for release, upgrades in [("old", False), ("old", True), ("new", False)]:
            print(f"seed {seed}, beginning on the {release} etcd", flush=True)
            with ExitStack() as stack:
                history = History(stack, products, release, random.Random(f"{seed} {release} {upgrades}"))
                print(" ", ", ".join(history.live(args.steps, upgrades)), flush=True)
                for route, expected, found in history.routes():
                    wrong = [name for name in expected | found if expected.get(name) != found.get(name)]
                    print(f"  {route}: {len(expected)} answers compared, {len(wrong)} differ", flush=True)
                    for name in wrong[:3]:
                        print(f"    {name}: {expected.get(name)!s:.300}\n    but: {found.get(name)!s:.300}")
                    passed, failed = passed + (not wrong), failed + bool(wrong)
                print(f"  {history.clients.accepted} random requests accepted, {history.clients.rejected} rejected")
    print(f"{time.monotonic() - began:.0f} s\n{passed} passed, {failed} failed")
    raise SystemExit(1 if failed else 0)


if __name__ == "__main__":
    main()
