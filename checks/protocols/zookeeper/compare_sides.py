"""Runs each step on two servers, and compares what their clients observe.

Values that legitimately differ are replaced on each side separately. A zxid becomes the number of the successful write that produced it,
a time becomes the number of the write during which it was taken, and a session ID becomes the session's name. Lists are sorted only where
ZooKeeper iterates over a hash table. Everything else, including the position of notifications among replies, must be equal.
"""

import hashlib
import itertools
import re
import time
from bisect import bisect_right
from collections import Counter, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from checks.support.harness.servers import Servers
from checks.protocols.zookeeper.wire import CREATES, MULTIS, TIMEOUT, Connection, Notification, Op, ProtocolError, Reply, Request, Stat

CLOSED = "connection closed"
MARSHALLING_ERROR = -5
WRITES = (*CREATES, Op.DELETE, Op.SET_DATA, Op.SET_ACL, Op.CLOSE)
# ZooKeeper queues these behind earlier requests. It answers the others at once, so they cannot be pipelined.
QUEUED = set(Op) - {Op.AUTH, Op.SASL, Op.CHECK, Op.DELETE_CONTAINER, Op.ERROR}
# The replies to other requests may carry an older zxid; see compare_differences.py.
READ_THE_STORE = QUEUED - {Op.PING, Op.WHO_AM_I, Op.ADD_WATCH, Op.CHECK_WATCHES, Op.REMOVE_WATCHES, Op.RECONFIG}
CLOCK_SLACK_MS = 1000


class Difference(Exception):
    pass


@dataclass
class Session:
    id: int
    password: bytes
    connection: Connection
    last_zxid: int = 0
    # The number of writes that the session's member is known to have applied.
    synced: int = -1


def is_write(reply: Reply) -> bool:
    return reply.error == 0 and (reply.op in WRITES or reply.op == Op.MULTI and any(result[0] in WRITES for result in reply.body))


class Side:
    """The sessions of one round on one server."""

    def __init__(self, servers: Servers) -> None:
        self.servers = servers
        self.addresses = itertools.cycle(servers.addresses)
        self.sessions: dict[str, Session] = {}
        self.names: dict[int, str] = {}
        # The zxid of each successful write, and when it was sent and answered.
        self.writes: list[int] = []
        self.periods: list[tuple[float, float]] = []
        self.times: dict[int, int] = {}
        self.closes: set[str] = set()
        self.sent_at = 0.0
        self.hidden_replies = 0

    def connect(self, name: str, timeout: int = 40_000, read_only: bytes = b"\0", password: bytes | None = None) -> list[Any]:
        """Opens the session on the next member, or resumes it there. Its previous connection is left to the caller."""
        old = self.sessions.get(name)
        id, own_password, zxid = (old.id, old.password, old.last_zxid) if old else (0, bytes(16), 0)
        address, deadline = next(self.addresses), time.monotonic() + TIMEOUT
        while True:
            connection = Connection(address)
            if reply := connection.handshake(timeout, id, own_password if password is None else password, zxid, read_only):
                break
            connection.close()
            # A member refuses a client that is ahead of it.
            if self.servers.size == 1 or time.monotonic() > deadline:
                return [CLOSED]
            time.sleep(0.01)
        if reply.timeout == 0:
            closed = connection.receive() or CLOSED
            connection.close()
            return [reply, closed]
        self.names.setdefault(reply.session, name)
        self.sessions[name] = Session(reply.session, reply.password, connection, zxid)
        unchanged = old is None or (reply.session, reply.password) == (id, own_password)
        return [reply._replace(session=self.names[reply.session], password=len(reply.password)), unchanged]

    def send(self, name: str, requests: Sequence[Request]) -> None:
        session = self.sessions[name]
        self.sent_at = time.time()
        self.hidden_replies = int(self.servers.size > 1 and session.synced < len(self.writes) and requests[0][0] in QUEUED)
        session.connection.send([(Op.SYNC, "/")] * self.hidden_replies + [self.localize(request) for request in requests])

    def localize(self, request: Request) -> Request:
        """The generator gives the zxid in setWatches as the number of a write."""
        if request[0] in (Op.SET_WATCHES, Op.SET_WATCHES2) and isinstance(request[1], int):
            return (request[0], self.writes[request[1] - 1] if request[1] else 0, *request[2:])
        return request

    def receive(self, name: str, until_closed: bool = False) -> list[Any]:
        """Everything up to the last outstanding reply."""
        session = self.sessions[name]
        messages: list[Reply | Notification] = []
        closed = False
        while not closed and (session.connection.pending or until_closed):
            message = session.connection.receive()
            if message is None:
                closed = True
            elif isinstance(message, Reply) and self.hidden_replies and message.error == 0:
                self.hidden_replies -= 1
            else:
                messages.append(message)
                self.record(session, message)
        session.synced = len(self.writes)
        return self.sort_closes([self.normalize(message) for message in messages]) + [CLOSED] * closed

    def call(self, name: str, *requests: Request) -> list[Any]:
        self.send(name, requests)
        return self.receive(name)

    def record(self, session: Session, message: Reply | Notification) -> None:
        if not isinstance(message, Reply):
            return
        if 0 < message.zxid < session.last_zxid:
            raise ProtocolError(f"the zxid went back from {session.last_zxid}: {message}")
        session.last_zxid = max(session.last_zxid, message.zxid)
        if is_write(message):
            if self.writes and message.zxid <= self.writes[-1]:
                raise ProtocolError(f"a write after zxid {self.writes[-1]} has no new zxid: {message}")
            self.writes.append(message.zxid)
            self.periods.append((self.sent_at * 1000 - CLOCK_SLACK_MS, time.time() * 1000 + CLOCK_SLACK_MS))
            if message.op == Op.CLOSE:
                self.closes.add(self.zxid(message.zxid))

    def zxid(self, zxid: int) -> Any:
        if zxid <= 0:
            return zxid
        number = bisect_right(self.writes, zxid)
        if number == 0:
            return "before this round"
        return f"#{number}" if self.writes[number - 1] == zxid else f"{self.servers.name}'s unknown zxid {zxid}"

    def time(self, milliseconds: int, zxid: int) -> Any:
        number = bisect_right(self.writes, zxid)
        if number == 0:
            return "before this round" if milliseconds else 0
        earliest, latest = self.periods[number - 1]
        plausible = earliest <= milliseconds <= latest and self.times.setdefault(zxid, milliseconds) == milliseconds
        return f"#{number}" if plausible else f"{self.servers.name}'s implausible time {milliseconds}"

    def normalize(self, message: Reply | Notification) -> Reply | Notification:
        if isinstance(message, Notification):
            return message._replace(zxid=self.zxid(message.zxid))
        # Failed writes and handshakes may consume zxids, so a header is compared by the last successful write that it covers.
        zxid = f"#{bisect_right(self.writes, message.zxid)}" if message.zxid > 0 else message.zxid
        if message.op not in READ_THE_STORE or message.error == MARSHALLING_ERROR:
            zxid = None
        return message._replace(zxid=zxid, body=self.normalize_body(message.op, message.body))

    def normalize_body(self, op: int, body: list[Any]) -> list[Any]:
        if op in MULTIS:
            return [(part, error, self.normalize_body(part, fields)) for part, error, fields in body]
        if body and op in (Op.GET_CHILDREN, Op.GET_CHILDREN2, Op.GET_EPHEMERALS, Op.WHO_AM_I):
            body = [sorted(body[0]), *body[1:]]
        if body and op == Op.GET_ACL:
            # The scheme `auth` expands to the connection's identities in hash order.
            runs = itertools.groupby(body[0], lambda entry: entry[0] if entry[1] in ("digest", "sasl") else entry)
            body = [[entry for _, run in runs for entry in sorted(run)], body[1]]
        return [self.normalize_stat(field) if isinstance(field, Stat) else field for field in body]

    def normalize_stat(self, stat: Stat) -> Stat:
        return stat._replace(
            czxid=self.zxid(stat.czxid),
            mzxid=self.zxid(stat.mzxid),
            pzxid=self.zxid(stat.pzxid),
            ctime=self.time(stat.ctime, stat.czxid),
            mtime=self.time(stat.mtime, stat.mzxid),
            owner=self.names.get(stat.owner, stat.owner),
        )

    def sort_closes(self, messages: list[Any]) -> list[Any]:
        """Closing a session deletes its ephemeral nodes in hash order."""
        runs = itertools.groupby(messages, lambda item: isinstance(item, Notification) and item.zxid in self.closes and item.zxid)
        return [message for close, run in runs for message in (sorted(run) if close else run)]

    def sasl(self, name: str, user: str, password: str) -> list[Any]:
        """DIGEST-MD5 as in RFC 2831. Returns the final error code, and whether the server proved that it knows the password."""

        def md5(text: str) -> str:
            return hashlib.md5(text.encode()).hexdigest()

        challenge = dict(re.findall(r'(\w+)="([^"]*)"', self.call(name, (Op.SASL, b""))[-1].body[0].decode()))
        realm, nonce, uri = challenge["realm"], challenge["nonce"], "zookeeper/zk-sasl-md5"
        key = hashlib.md5(bytes.fromhex(md5(f"{user}:{realm}:{password}")) + f":{nonce}:client".encode()).hexdigest()
        response, proof = (md5(f"{key}:{nonce}:00000001:client:auth:{md5(f'{method}:{uri}')}") for method in ("AUTHENTICATE", ""))
        token = f'charset=utf-8,username="{user}",realm="{realm}",nonce="{nonce}",nc=00000001,cnonce="client",digest-uri="{uri}"'
        reply = self.call(name, (Op.SASL, f"{token},maxbuf=65536,response={response},qop=auth".encode()))[-1]
        if reply == CLOSED or reply.error:
            return [reply, *self.receive(name, until_closed=True)]
        return [reply._replace(body=[reply.body == [f"rspauth={proof}".encode()]])]


class Pair:
    """The reference and the server under test. Each method returns what the reference's client observed, or raises Difference."""

    def __init__(self, reference: Servers, subject: Servers, counts: Counter[tuple[str, Any]]) -> None:
        self.sides = Side(reference), Side(subject)
        # How often each operation had each error code, and how often each type of notification arrived.
        self.counts = counts
        self.trace: deque[tuple[Any, ...]] = deque(maxlen=6)

    @property
    def writes(self) -> int:
        return len(self.sides[0].writes)

    def observe(self, action: Callable[[Side], list[Any]]) -> list[list[Any]]:
        observed = []
        for side in self.sides:
            try:
                observed.append(action(side))
            except (ProtocolError, OSError) as error:
                raise self.difference(f"{side.servers.name}: {error!r}") from error
        return observed

    def both(self, description: tuple[Any, ...], action: Callable[[Side], list[Any]]) -> list[Any]:
        self.trace.append(description)
        expected, actual = self.observe(action)
        for position, messages in enumerate(itertools.zip_longest(expected, actual, fillvalue="nothing")):
            if messages[0] != messages[1]:
                replies = sum(isinstance(message, Reply) for message in expected[:position])
                lines = [f"{side.servers.name:>9}: {message!r:.1500}" for side, message in zip(self.sides, messages)]
                raise self.difference(f"after {replies} equal replies in the last step:", *lines)
        for message in expected:
            if isinstance(message, Reply):
                self.counts[repr(message.op), message.error] += 1
            elif isinstance(message, Notification):
                self.counts["notification", message.type] += 1
        return expected

    def difference(self, *lines: str) -> Difference:
        return Difference("\n".join([*(f"{step!r:.2500}" for step in self.trace), *lines]))

    def connect(self, name: str, **options: Any) -> list[Any]:
        return self.both(("connect", name, options), lambda side: side.connect(name, **options))

    def call(self, name: str, *requests: Request, until_closed: bool = False) -> list[Reply]:
        """Pipelines the requests. Notifications that have arrived since the session's previous step are compared too."""
        if requests[0][0] not in QUEUED or until_closed and requests[-1][0] != Op.CLOSE:
            self.call(name, (Op.PING,))
        for side in self.sides:
            side.send(name, requests)
        observed = self.both((name, *requests), lambda side: side.receive(name, until_closed))
        return [message for message in observed if isinstance(message, Reply)]

    def disconnect(self, name: str) -> None:
        for side in self.sides:
            side.sessions[name].connection.close()

    def sasl(self, name: str, user: str, password: str) -> list[Any]:
        self.call(name, (Op.PING,))
        return self.both(("sasl", name, user, password), lambda side: side.sasl(name, user, password))
