"""Generates one round of the comparison: several sessions that work on a small tree of their own, so that they collide often.

The generator has no model of the server. It only remembers which paths the reference has created, to aim at them. Nothing that it leaves
behind is eligible for background removal: TTLs are long, a container named `box` never gets a child, and `pinned` never loses its last.
"""

import random
from collections.abc import Callable
from typing import Any, TypeVar

from checks.protocols.zookeeper import compare_values as values
from checks.protocols.zookeeper.compare_sides import Pair
from checks.protocols.zookeeper.compare_values import ALL, CONTAINER, DAY, MAX_TTL, OPEN, TTL, TTL_SEQUENTIAL, create, login
from checks.protocols.zookeeper.wire import CREATES, Op, Reply, Request

SESSIONS = 4
T = TypeVar("T")


class Generator:
    def __init__(self, pair: Pair, root: str, seed: int) -> None:
        self.pair, self.root, self.random = pair, root, random.Random(seed)
        # The last known data version of each node that probably exists.
        self.nodes = {root: 0, f"{root}/pinned": 0}
        self.recent = [root]
        # The paths on which each session has asked for a watch, and those of the session whose step this is.
        self.watched: dict[str, list[str]] = {}
        self.own_watches: list[str] = []
        self.sessions: list[str] = []
        self.opened = 0
        # Rounds differ in character: a tree full of ACLs refuses most of what an open one would exercise.
        self.acl_rate = self.pick(0.0, 0.1, 0.4)
        self.odd_rate = self.pick(0.0, 0.03, 0.15)

    def pick(self, *choices: T) -> T:
        return self.random.choice(choices)

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def weighted(self, *choices: tuple[float, Callable[[], T]]) -> T:
        return self.random.choices([choice for _, choice in choices], [weight for weight, _ in choices])[0]()

    def run(self, steps: int) -> None:
        for _ in range(SESSIONS):
            self.open()
        pinned = (Op.CREATE_CONTAINER, f"{self.root}/pinned", None, OPEN, CONTAINER)
        self.pair.call(self.sessions[0], (Op.MULTI, pinned, create(f"{self.root}/pinned/pin")))
        for _ in range(steps):
            self.step(self.pick(*self.sessions))
        for name in self.sessions:
            self.pair.call(name, (Op.PING,))

    def step(self, name: str) -> None:
        self.own_watches = self.watched.setdefault(name, [self.root])
        self.weighted(
            (70, lambda: self.call(name, [self.request()])),
            (22, lambda: self.call(name, self.burst())),
            (3, lambda: self.authenticate(name)),
            (2, lambda: self.reconnect(name)),
            (1, lambda: self.close(name)),
            (0.5, lambda: self.provoke_close(name)),
        )

    def call(self, name: str, requests: list[Request], until_closed: bool = False) -> None:
        for request, reply in zip(requests, self.pair.call(name, *requests, until_closed=until_closed)):
            self.learn(request, reply)
            if request[0] == Op.ADD_WATCH or request[-1] is True:
                self.own_watches.append(request[1])

    def learn(self, request: Request, reply: Reply) -> None:
        if reply.error == 0 and reply.op == Op.MULTI:
            for part, (op, error, body) in zip(request[1:], reply.body):
                self.learn(part, Reply(op, None, error, body))
        elif reply.error == 0 and reply.op in CREATES:
            self.nodes[reply.body[0]] = 0
        elif reply.error == 0 and reply.op == Op.SET_DATA:
            self.nodes[request[1]] = reply.body[0].version
        elif (reply.op, reply.error) in ((Op.DELETE, 0), (Op.DELETE, -101), (Op.GET_DATA, -101)):
            self.nodes.pop(request[1], None)

    # Sessions.

    def open(self) -> None:
        self.opened += 1
        self.sessions.append(f"s{self.opened}")
        self.pair.connect(self.sessions[-1], read_only=self.pick(b"\0", b"\1", b""))

    def close(self, name: str) -> None:
        self.call(name, [*(self.burst() if self.chance(0.5) else []), (Op.CLOSE,)], until_closed=True)
        self.pair.disconnect(name)
        self.sessions.remove(name)
        if self.chance(0.3):
            self.pair.connect(name)
        self.open()

    def authenticate(self, name: str) -> None:
        # A connection has one SASL exchange.
        if self.chance(0.2):
            self.reconnect(name)
            self.pair.sasl(name, *self.pick(*values.SASL_USERS.items()))
        else:
            credentials = values.SUPER if self.chance(0.05) else self.pick(*values.CREDENTIALS)
            self.pair.call(name, (Op.AUTH, 0, "ip", b"ignored") if self.chance(0.1) else login(credentials))

    def provoke_close(self, name: str) -> None:
        request = self.pick(
            (Op.AUTH, 0, self.pick("unknown", "world", "auth", "sasl", "x509", "super", ""), b"alice:one"),
            (Op.CHECK, self.path(), -1),
            (self.pick(0, 10, 23, 99, 108, 9999, -2), bytearray(self.pick(0, 9))),
        )
        self.pair.call(name, request, until_closed=True)
        self.resume(name)

    def reconnect(self, name: str) -> None:
        self.pair.call(name, (Op.PING,))
        self.resume(name)

    def resume(self, name: str) -> None:
        self.pair.disconnect(name)
        seen = self.pair.writes
        others = [other for other in self.sessions if other != name]
        for _ in range(self.pick(0, 1, 3)):
            self.call(self.pick(*others), [self.write()])
        if self.chance(0.2):
            self.pair.connect(name, password=self.pick(bytes(16), b"", b"short"))
        self.pair.connect(name, read_only=self.pick(b"\0", b""))
        self.call(name, [self.set_watches(seen)])

    # Requests.

    def burst(self) -> list[Request]:
        requests = [self.request() for _ in range(self.pick(2, 3, 5, 8, 20))]
        # No write follows a setACL; see compare_differences.py.
        last = next((k for k, request in enumerate(requests) if request[0] == Op.SET_ACL), len(requests))
        return requests[: last + 1] + [self.read() for _ in requests[last + 1 :]]

    def request(self) -> Request:
        return self.write() if self.chance(0.45) else self.read()

    def write(self) -> Request:
        return self.weighted(
            (12, self.change),
            (4, lambda: (Op.MULTI, *(self.part() for _ in range(self.pick(0, 1, 2, 2, 3, 3, 6))))),
            (1, self.related_changes),
            (2, lambda: (Op.SET_ACL, self.path(), self.acl(2 * self.acl_rate), self.pick(-1, -1, -1, 0, 1, -2))),
        )

    def change(self) -> Request:
        path = self.path()
        return self.weighted(
            (5, self.create),
            (3, lambda: (Op.DELETE, path if path != self.root else f"{path}/a", self.version(path))),
            (3, lambda: (Op.SET_DATA, path, self.data(), self.version(path))),
        )

    def part(self) -> Request:
        if self.chance(0.8):
            return self.change()
        path = self.path()
        return (Op.CHECK, path, self.version(path))

    def related_changes(self) -> Request:
        """A multi that is likely to succeed although its operations depend on each other."""
        path = f"{self.parent()}/{self.pick('a', 'm')}"
        parts = [create(path, acl=self.acl(self.acl_rate), data=self.data())]
        for _ in range(self.pick(1, 2, 4)):
            parts += self.pick(
                [(Op.SET_DATA, path, self.data(), -1)],
                [(Op.CHECK, path, self.pick(0, 1))],
                [(Op.DELETE, path, -1), create(path, self.pick(0, 0, 1), self.acl(self.acl_rate))],
                [create(f"{path}/a", self.pick(0, 1)), (Op.DELETE, f"{path}/a", 0)],
                [create(f"{path}/n", self.pick(2, 3))],
            )
        return (Op.MULTI, *parts, *[(Op.DELETE, path, -1)] * self.chance(0.3))

    def create(self) -> Request:
        path = self.odd_path() if self.chance(self.odd_rate) else self.child()
        data, acl = self.data(), self.acl(self.acl_rate)
        if self.chance(self.odd_rate):
            return self.pick(
                (self.pick(Op.CREATE, Op.CREATE2), path, data, acl, self.pick(-1, 7, 8, 1 << 20, TTL, TTL_SEQUENTIAL)),
                (Op.CREATE_TTL, path, data, acl, self.pick(TTL, TTL_SEQUENTIAL), self.pick(0, -1, MAX_TTL + 1)),
                (Op.CREATE_TTL, path, data, acl, self.pick(0, 1, 2, 3, 7), self.pick(0, DAY)),
                (self.pick(Op.CREATE, Op.CREATE2), f"{self.parent()}/box", data, acl, CONTAINER),
                (Op.CREATE_CONTAINER, f"{self.parent()}/box", data, acl, self.pick(0, 2, TTL, 7)),
            )
        return self.weighted(
            (10, lambda: (self.pick(Op.CREATE, Op.CREATE2), path, data, acl, self.pick(0, 0, 0, 0, 1, 1, 2, 3))),
            (1, lambda: (Op.CREATE_TTL, path, data, acl, self.pick(TTL, TTL, TTL_SEQUENTIAL), self.pick(DAY, MAX_TTL))),
            (1, lambda: (Op.CREATE_CONTAINER, f"{self.parent()}/box", data, acl, CONTAINER)),
        )

    def read(self) -> Request:
        path = self.pick("/", "/zookeeper", "/zookeeper/quota") if self.chance(0.02) else self.path()
        watcher_type = self.pick(0, 6, -1) if self.chance(self.odd_rate) else self.pick(1, 2, 3, 4, 5)
        return self.weighted(
            (14, lambda: (self.pick(Op.EXISTS, Op.EXISTS, Op.GET_DATA, Op.GET_CHILDREN, Op.GET_CHILDREN2), path, self.chance(0.6))),
            (2, lambda: (Op.GET_ACL, path)),
            (1, lambda: (Op.GET_ALL_CHILDREN_NUMBER, path)),
            (1, lambda: (Op.GET_EPHEMERALS, self.pick(*[path.lstrip("\0")] * 2, self.root[:-1], f"{self.root}/", "/", "", " / ", None))),
            (1, lambda: (Op.MULTI_READ, *(self.read_part() for _ in range(self.pick(0, 1, 3, 5))))),
            (1.5, lambda: (Op.ADD_WATCH, path, self.pick(2, -1) if self.chance(self.odd_rate) else self.pick(0, 1))),
            (4, lambda: (self.pick(Op.CHECK_WATCHES, Op.REMOVE_WATCHES), self.pick(path, *self.own_watches[-3:]), watcher_type)),
            (0.3, lambda: self.set_watches(self.random.randint(0, self.pair.writes))),
            (1.5, lambda: self.pick((Op.SYNC, self.ordinary_path()), (Op.PING,), (Op.WHO_AM_I,))),
        )

    def read_part(self) -> Request:
        return (self.pick(Op.GET_DATA, Op.GET_CHILDREN), self.path(), self.chance(0.3))

    def set_watches(self, seen: int) -> Request:
        op, lists = self.pick((Op.SET_WATCHES, 3), (Op.SET_WATCHES2, 5))
        return (op, seen, *([self.ordinary_path() for _ in range(self.pick(0, 1, 3))] for _ in range(lists)))

    # Fields.

    def parent(self) -> str:
        return self.pick(self.root, *(path for path in self.nodes if path.count("/") < 4 and "/box" not in path))

    def child(self) -> str:
        self.recent = [*self.recent[-5:], f"{self.parent()}/{self.pick('a', 'b', 'ab', 'a-')}"]
        return self.recent[-1]

    def ordinary_path(self) -> str:
        if self.chance(0.5):
            return self.pick(*self.recent)
        if self.chance(0.2):
            return self.child()
        self.recent = [*self.recent[-5:], self.pick(*self.nodes)]
        return self.recent[-1]

    def odd_path(self) -> str | None:
        return self.pick(*values.ODD_PATHS) if self.chance(0.2) else self.parent() + self.pick(*values.ODD_SUFFIXES)

    def path(self) -> Any:
        return self.odd_path() if self.chance(self.odd_rate) else self.ordinary_path()

    def version(self, path: str) -> int:
        known = self.nodes.get(path, 0)
        return self.pick(-1, -1, -1, -1, known, known, known, known + 1, self.pick(-2, 0, 2**31 - 1))

    def data(self) -> bytes | None:
        return self.pick(None, b"", b"\0", self.random.randbytes(self.pick(3, 3, 12, 40)))

    def acl(self, rate: float) -> Any:
        if not self.chance(rate):
            return OPEN
        if self.chance(self.odd_rate):
            # kazoo sends every empty string as null.
            return self.pick([], [(ALL, "auth", None)], [(self.pick(0, 32, 63, -1), "world", "anyone")])
        entries = []
        for _ in range(self.pick(1, 2, 2, 3, 4)):
            identity = self.pick(*(values.ODD_IDENTITIES if self.chance(self.odd_rate) else values.IDENTITIES))
            entries.append((self.pick(ALL, self.random.randrange(32), ALL ^ 1 << self.random.randrange(5)), *identity))
        return entries + entries[:1] * self.chance(0.1)
