"""A ZooKeeper client over TLS, which takes its session from member to member. Only its certificate has access to its nodes."""

import random
from collections.abc import Sequence
from typing import Any

from checks.support.harness import Failed
from checks.processes.clients.store import REQUESTS_PER_CONNECTION, TIMEOUT, Conflict, Expired, NoSpace, Rejected, Store, Target, Unavailable, Unknown
from checks.protocols.zookeeper.wire import Connection, Notification, Op, Reply

PORT = 2181
ROOT = "/soak"
ACL = [(31, "x509", "CN=client")]
SESSION_MS = 12_000
PERSISTENT, EPHEMERAL = 0, 1
NO_NODE, BAD_VERSION, NODE_EXISTS = -101, -103, -110
CONNECTION_LOSS, SESSION_EXPIRED, SESSION_MOVED, QUOTA_EXCEEDED = -4, -112, -118, -125
ERRORS: dict[int, type[Unavailable]] = {
    CONNECTION_LOSS: Unknown,
    SESSION_MOVED: Unknown,
    SESSION_EXPIRED: Expired,
    QUOTA_EXCEEDED: NoSpace,
}


class ZooKeeper(Store):
    protocol = "ZooKeeper"
    row_prefix = f"__quorate/zk/data{ROOT}/"
    # As long as ZooKeeper's own client trusts a silent connection.
    session_seconds = SESSION_MS / 1000 * 2 / 3

    def __init__(self, target: Target, rng: random.Random) -> None:
        super().__init__(target, rng)
        self.connection: Connection | None = None
        self.session, self.password, self.zxid = 0, bytes(16), 0
        self.notifications = 0

    def disconnect(self) -> None:
        if self.connection:
            self.connection.close()
        self.connection = None

    def forget_session(self) -> None:
        self.disconnect()
        self.session, self.password = 0, bytes(16)

    def connect(self) -> Connection:
        if self.connection and self.connection.xid < REQUESTS_PER_CONNECTION:
            return self.connection
        self.disconnect()
        host = self.rng.choice(self.target.hosts())
        try:
            self.connection = Connection(f"{host}:{PORT}", TIMEOUT, self.target.context)
            reply = self.connection.handshake(SESSION_MS, self.session, self.password, self.zxid, b"\0")
        except OSError:
            reply = None
        if reply is None or self.connection is None:
            self.disconnect()
            raise Rejected(f"no ZooKeeper session on {host}")
        if reply.timeout <= 0:
            self.forget_session()
            raise Expired
        self.session, self.password = reply.session, reply.password
        return self.connection

    def call(self, *request: Any, conflict: int | None = None) -> Reply:
        """`conflict` is the error with which this request's condition fails."""
        connection = self.connect()
        try:
            connection.send([request])
            while isinstance(reply := connection.receive(), Notification):
                self.notifications += 1
        except OSError:
            reply = None
        if reply is None:
            self.disconnect()
            raise Unknown("lost the ZooKeeper connection")
        error = reply.error
        if reply.op == Op.MULTI and not error:
            error = next((code for _, code, _ in reply.body if code), 0)
        if not error:
            if reply.zxid < self.zxid:
                raise Failed(f"the zxid fell from {self.zxid} to {reply.zxid}")
            self.zxid = reply.zxid
            return reply
        if error == SESSION_EXPIRED:
            self.forget_session()
        elif error in (CONNECTION_LOSS, SESSION_MOVED):
            self.disconnect()
        raise (Conflict if error == conflict else ERRORS.get(error, Failed))(f"ZooKeeper's {request[0]!r}: error {error}")

    def create_root(self) -> None:
        try:
            self.call(Op.CREATE, ROOT, b"", ACL, PERSISTENT, conflict=NODE_EXISTS)
        except Conflict:
            pass

    def read(self, name: str) -> tuple[bytes, int] | None:
        self.call(Op.SYNC, ROOT)
        try:
            value, stat = self.call(Op.GET_DATA, f"{ROOT}/{name}", False, conflict=NO_NODE).body
        except Conflict:
            return None
        return value, stat.version

    def read_all(self) -> dict[str, bytes]:
        self.call(Op.SYNC, ROOT)
        return {name: self.call(Op.GET_DATA, f"{ROOT}/{name}", False).body[0] for name in self.call(Op.GET_CHILDREN, ROOT, False).body[0]}

    def create(self, name: str, value: bytes, mode: int = PERSISTENT) -> int:
        return int(self.call(Op.CREATE2, f"{ROOT}/{name}", value, ACL, mode, conflict=NODE_EXISTS).body[1].czxid)

    def put(self, name: str, value: bytes) -> int:
        return int(self.call(Op.SET_DATA, f"{ROOT}/{name}", value, -1).body[0].mzxid)

    def put_all(self, names: Sequence[str], value: bytes) -> int:
        return int(self.call(Op.MULTI, *[(Op.SET_DATA, f"{ROOT}/{name}", value, -1) for name in names]).zxid)

    def swap(self, name: str, value: bytes, version: int) -> int:
        return int(self.call(Op.SET_DATA, f"{ROOT}/{name}", value, version, conflict=BAD_VERSION).body[0].mzxid)

    def delete(self, name: str) -> int:
        return int(self.call(Op.DELETE, f"{ROOT}/{name}", -1, conflict=NO_NODE).zxid)

    def open_session(self) -> None:
        self.forget_session()
        self.connect()

    def renew_session(self) -> None:
        self.call(Op.PING)

    def close_session(self) -> None:
        self.call(Op.CLOSE)
        self.forget_session()

    def lock(self, name: str, value: bytes) -> int:
        return self.create(name, value, EPHEMERAL)
