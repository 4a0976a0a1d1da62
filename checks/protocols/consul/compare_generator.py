"""Generates requests from a seed. A round uses few keys and sessions, so that conditions and locks both succeed and fail often."""

import base64
import json
import random
import time
from collections.abc import Sequence
from typing import Any, TypeVar
from urllib.parse import quote

from checks.protocols.consul.compare_sides import Pair

T = TypeVar("T")
MAX_BYTES = 512 * 1024
MAX_U64 = 2**64 - 1
UNKNOWN_SESSION = "00000000-0000-4000-8000-000000000000"
BAD_SESSIONS = ("", "x", UNKNOWN_SESSION, UNKNOWN_SESSION[:-1], "z" + UNKNOWN_SESSION[1:])
COMMON_KEYS = ("a", "a/b", "a/b/c", "ab", "b", "lock")
RARE_KEYS = ("", "a/", "a.", "a0", "a/c", "a::b::c", "b/", "b/x/y/z", "é/世界", "a b+c", 'q?"#%&<>\\', "\U0001f600", "~")
# A URL cannot express these.
TXN_KEYS = ("a//b", "a/../b", "a\x00", "a\n\x7f", "\u2028\u00a0", "e\u0301")
# The last two resemble the header with which Quorate stores flags and locks.
VALUES = (b"", b"", b"x", b"x", b"y", b"\x00\xff\n", b'{"a":"<b>"}', b"#consul ", b"#consul 1 2 -\nx")
BAD_NUMBERS = ("", "x", "-1", "%2B1", "1.0", "0x1", "007", str(MAX_U64 + 1), "%22%C3%A9")
READ_OPTIONS = ("stale", "consistent", "pretty", "dc=dc1", "dc=", "index=0", "index=", "wait=1s", "token=t", "cached", "max_stale=5s")
BAD_OPTIONS = (
    *("index=x", "index=-1", f"index={MAX_U64 + 1}", "wait=5", "wait=x", "wait=1d", "wait=.s", "max_stale=x", "dc=dc2", "dc=DC1"),
    *("stale&consistent", "cached&consistent", "max_stale=1s&consistent"),
)
READ_VERBS = ("get", "get-tree", "check-index", "check-session", "check-not-exists")
WRITE_VERBS = ("set", "set", "set", "cas", "cas", "lock", "lock", "unlock", "delete", "delete-cas", "delete-tree")
BAD_FIELDS: dict[str, Sequence[Any]] = {
    "Verb": ("", "SET", "other", 1, None),
    "Key": ("", 1, None),
    "Value": ("!", "eA", "e\nA==", "eB==", "", 5, None, {}),
    "Flags": (-1, "1", 1.5, MAX_U64 + 1, None),
    "Index": (-1, "1", None),
    "Session": (*BAD_SESSIONS, 1, None),
    "Other": (1,),
}
SESSION_FIELDS: dict[str, Sequence[Any]] = {
    "Name": ("", "a<b", "é\n", "n" * 2000, 5, None),
    "Node": ("n0", "n0", "", "other", None),
    "Behavior": ("", "release", "delete", "DELETE", "other", 1, None),
    "TTL": ("", "0", "0s", "1h", "3600.5s", "1h30m", "600000ms", "24h", "9s", "9999ms", "24h1s", "-1s", "x", "10", 10, None),
    "LockDelay": (0, 1, 999, 1000, 1.5, 2e10, 10**11, "0", "0s", "1ms", "1.5us", "15.0s", "61s", "1h", "", "5", "x", None),
    "Checks": ([], ["serfHealth"], ["other"], "x"),
    "NodeChecks": ([], ["serfHealth"], ["other"]),
    "ServiceChecks": (None,),
    "ID": (UNKNOWN_SESSION,),
    "Other": ([1],),
}
# Sessions that take locks have no lock-delay or this one, and a round ends long before it does.
LOCK_DELAY_SECONDS = 60


class Generator:
    def __init__(self, pair: Pair, seed: int) -> None:
        self.pair, self.random = pair, random.Random(seed)
        self.ended_sessions: list[str] = []
        self.old_indexes: list[str] = []

    def run(self, steps: int) -> None:
        weights = {
            self.get: 22, self.put: 26, self.delete: 7, self.txn: 24, self.blocking: 6,
            self.create_session: 2, self.destroy_session: 2, self.use_session: 4, self.odd_session: 3, self.malformed: 4,
        }
        deadline = time.monotonic() + LOCK_DELAY_SECONDS / 2
        for action in self.random.choices(list(weights), list(weights.values()), k=steps):
            if time.monotonic() < deadline:
                (action if self.pair.sessions else self.create_session)()

    def chance(self, percent: float) -> bool:
        return self.random.random() * 100 < percent

    def pick(self, choices: Sequence[T]) -> T:
        return self.random.choice(choices)

    def key(self) -> str:
        return self.pair.root + self.pick(COMMON_KEYS if self.chance(80) else RARE_KEYS)

    def prefix(self) -> str:
        key = self.key()
        return key[: self.random.randint(len(self.pair.root), len(key))] if self.chance(50) else key

    def value(self) -> bytes:
        return self.pick(VALUES) if self.chance(80) else self.random.randbytes(self.random.randrange(300))

    def flags(self) -> int:
        return self.pick((0, 1, 1, 2**53 + 1, 2**63, MAX_U64))

    def index(self, key: str) -> str | int:
        if (entry := self.pair.entries.get(key)) and self.chance(70):
            self.old_indexes.append(entry["ModifyIndex"])
            return str(entry["ModifyIndex" if self.chance(90) else "CreateIndex"])
        choices: list[str | int] = [0, 0, 0, MAX_U64, *self.old_indexes[-3:]]
        return self.pick(choices)

    def session(self, key: str = "") -> str:
        if (holder := self.pair.entries.get(key, {}).get("Session")) and self.chance(60):
            return str(holder)
        if self.chance(88):
            return str(self.pick(self.pair.sessions)["ID"])
        return self.pick([*BAD_SESSIONS, *self.ended_sessions[-3:]])

    def path(self, path: str, options: Sequence[str] = (), extra: Sequence[str] = READ_OPTIONS) -> str:
        options = [*options, *([self.pick(extra)] if self.chance(20) else []), *([self.pick(BAD_OPTIONS)] if self.chance(2) else [])]
        self.random.shuffle(options)
        return f"{path}?{'&'.join(options)}" if options else path

    def kv(self, key: str) -> str:
        return "kv/" + quote(key, safe="/+:" if self.chance(90) else "")

    def query(self) -> tuple[str, list[str]]:
        if self.chance(40):
            return self.kv(self.key()), self.pick(([], [], [], ["raw"], ["separator=/"]))
        separator = f"separator={self.pick(('/', '/', '/', '', 'b', '::', '/b', '%C3%A9'))}"
        forms = ("recurse", "recurse=false", "keys", f"keys&{separator}", f"keys&{separator}", "recurse&raw", "keys&recurse")
        return self.kv(self.prefix()), self.pick(forms).split("&")

    def get(self) -> None:
        self.pair.call("GET", self.path(*self.query()))

    def put(self) -> None:
        key = self.key()
        conditions = [f"cas={self.index(key)}", f"acquire={self.session(key)}", f"release={self.session(key)}"]
        options = self.pick(([], [], [], conditions[:1], conditions[:1], conditions[1:2], conditions[1:2], conditions[2:]))
        options += [f"flags={self.flags()}"] if self.chance(25) else []
        self.pair.call("PUT", self.path(self.kv(key), options), self.value())

    def delete(self) -> None:
        key = self.key()
        path, options = self.pick(((key, []), (key, []), (key, [f"cas={self.index(key)}"]), (self.prefix(), ["recurse"])))
        self.pair.call("DELETE", self.path(self.kv(path), options))

    def operation(self, verbs: Sequence[str]) -> dict[str, Any]:
        verb = self.pick(verbs)
        key = self.prefix() if verb.endswith("tree") else self.key() if self.chance(95) else self.pair.root + self.pick(TXN_KEYS)
        if verb in ("get", "check-index", "check-session", "unlock") and self.pair.entries and self.chance(80):
            key = self.pick(list(self.pair.entries))
        fields: dict[str, Any] = {"Verb": verb, "Key": key}
        if verb in ("set", "cas", "lock", "unlock") or self.chance(5):
            fields |= {"Value": base64.b64encode(self.value()).decode(), "Flags": self.flags() if self.chance(25) else 0}
        if verb in ("cas", "delete-cas", "check-index") or self.chance(5):
            fields["Index"] = self.index(key)
        if verb in ("lock", "unlock", "check-session") or self.chance(5):
            fields["Session"] = self.session(key)
        # Consul 1.7.3 can hang or crash after a transaction has deleted several trees and then the empty prefix.
        if self.chance(3) and verb != "delete-tree":
            name = self.pick(list(BAD_FIELDS))
            fields[name] = self.pick(BAD_FIELDS[name])
        return {"KV": fields} if self.chance(95) else {"kv": {name.lower(): value for name, value in fields.items()}}

    def txn(self) -> None:
        verbs = self.pick((READ_VERBS, READ_VERBS + WRITE_VERBS, WRITE_VERBS, ("set", "set", "delete", "get-tree", "delete-tree")))
        operations = [self.operation(verbs) if self.chance(99) else {} for _ in range(self.pick((1, 1, 1, 2, 2, 2, 3, 3, 4, 6, 12)))]
        self.pair.call("PUT", self.path("txn", extra=("consistent", "pretty", "dc=dc1", f"index={MAX_U64}")), operations)

    def blocking(self) -> None:
        path, options = self.query()
        path = f"{path}?{'&'.join(options)}"
        if self.chance(15):
            path = self.pick(("session/list", "session/node/n0", f"session/info/{self.pick(self.pair.sessions)['ID']}"))
        if len(self.pair.blocked) < 3 and self.chance(60):
            self.pair.block(path)
        else:
            self.pair.wait_briefly(path, *self.pick(((-1, "10m"), (0, "2ms"), (1000, "0.002s"))))

    def create_session(self) -> None:
        delay = f"{LOCK_DELAY_SECONDS}s" if self.chance(25) else "0s"
        fields = {"Node": "n0", "LockDelay": delay, "Behavior": self.pick(("release", "delete")), "TTL": self.pick(("", "1h"))}
        self.pair.call("PUT", "session/create", fields)

    def destroy_session(self) -> None:
        self.ended_sessions.append(self.session())
        self.pair.call("PUT", f"session/destroy/{self.ended_sessions[-1]}")

    def use_session(self) -> None:
        if self.chance(40):
            self.pair.call("PUT", self.path(f"session/renew/{self.session()}"))
        else:
            path = self.pick((f"info/{self.session()}", f"info/{self.session()}", "list", "node/n0", "node/other", "node/"))
            self.pair.call("GET", self.path(f"session/{path}"))

    def odd_session(self) -> None:
        """Its lock-delay is arbitrary, so it is destroyed before it can take a lock."""
        fields = {name: self.pick(SESSION_FIELDS[name]) for name in self.random.sample(list(SESSION_FIELDS), self.random.randint(1, 3))}
        if "Checks" in fields:
            fields.pop("NodeChecks", None)
        # The default is the member that takes the request.
        if fields.get("Node") is None and self.pair.sides[1].servers.size > 1:
            fields["Node"] = "n0"
        if self.chance(20):
            fields = {name.lower(): value for name, value in fields.items()}
        if (answer := self.pair.call("PUT", "session/create", fields)).status == 200:
            self.pair.call("PUT", f"session/destroy/{answer.body['ID']}")

    def malformed(self) -> None:
        key, number = self.kv(self.key()), self.pick(BAD_NUMBERS)
        valid = json.dumps([{"KV": {"Verb": "set", "Key": self.key(), "Value": "eA=="}}]).encode()
        conflict = "&".join(self.random.sample(("cas=0", "acquire=x", "release=a%20b", "flags=1"), 3))
        requests = (
            ("PUT", f"{key}?flags={number}", b"x"),
            (self.pick(("PUT", "DELETE")), f"{key}?cas={number.replace('007', '000')}", b"x"),
            ("PUT", f"{key}?{conflict}", b"x"),
            ("DELETE", f"{key}?recurse&cas=0", None),
            (self.pick(("GET", "PUT", "DELETE")), f"kv/?{self.pick(('', 'raw', 'cas=0'))}", None),
            (self.pick(("GET", "PUT", "DELETE")), key + self.pick(("//x", "/./x", "/x/../y?raw", "/.", "%2F%2F", "%00", "%0A")), None),
            (self.pick(("POST", "HEAD", "PATCH", "OPTIONS")), self.pick((key, "txn", "session/create", "session/list")), None),
            ("PUT", "txn", valid[: self.random.randrange(len(valid))]),
            ("PUT", "txn", self.pick((b"[]", b"null", b"{}", b"[1]", b'[{"KV":null}]', b'[{"KV":{}}]', b'[{"Other":{}}]', b"\xff"))),
            ("PUT", "session/create", self.pick((b"{", b"[]", b" ", b"1", b'{"TTL":}'))),
            ("PUT", *self.pick(((key, bytes(MAX_BYTES + 1)), ("txn", valid.ljust(MAX_BYTES + 1))))),
        )
        self.pair.call(*self.pick(requests))
