"""What the migration check and its fixture generator share: old releases of ZooKeeper, a synchronous client, and a dump of the tree."""

import time
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from checks.protocols.zookeeper.compare_values import digest
from checks.protocols.zookeeper.servers import QUICK_JVM, ZOOKEEPER, ZooKeeper, classpath
from checks.protocols.zookeeper.wire import TIMEOUT, Connection, Op, Reply, Request, Stat

LATEST = ZOOKEEPER[0].rpartition(":")[2]
OPEN = [(31, "world", "anyone")]
# Long enough that no session expires during a check.
SESSION_TIMEOUT_MS = 600_000
SUPER_LOGIN = b"super:secret"
SUPER_DIGEST = digest(SUPER_LOGIN.decode())
QUOTA, CONFIG = "/zookeeper/quota", "/zookeeper/config"


class Release(ZooKeeper):
    """Servers of the given release, with a superuser. `properties` are Java system properties."""

    def __init__(self, version: str, settings: Mapping[str, str], properties: Mapping[str, str], size: int = 1) -> None:
        properties = {"zookeeper.DigestAuthenticationProvider.superDigest": SUPER_DIGEST, "file.encoding": "UTF-8", **properties}
        options = [*QUICK_JVM, *(f"-D{name}={value}" for name, value in properties.items())]
        settings = {"maxSessionTimeout": str(SESSION_TIMEOUT_MS), "preAllocSize": "1024", **settings}
        super().__init__(size, jvm_options=options, force_sync=False, settings=settings)
        self.version = version

    def command(self, i: int) -> list[str]:
        command = super().command(i)
        command[command.index("-cp") + 1] = classpath(f"org.apache.zookeeper:zookeeper:{self.version}", *ZOOKEEPER[1:])
        return command


class Session:
    """A new session, or the continuation of `previous`. It is authenticated as the superuser."""

    def __init__(self, address: str, previous: "Session | None" = None) -> None:
        known = (previous.id, previous.password, previous.zxid) if previous else (0, bytes(16), 0)
        deadline = time.monotonic() + TIMEOUT
        # A server closes the connection while it has no leader, and Quorate also until it has reached the feature level.
        while True:
            self.connection = Connection(address)
            handshake = self.connection.handshake(SESSION_TIMEOUT_MS, *known, b"\0")
            if handshake is not None or time.monotonic() > deadline:
                break
            self.connection.close()
            time.sleep(0.05)
        if handshake is None or handshake.timeout == 0:
            raise ConnectionRefusedError(f"{address} refused session {known[0]:#x}")
        self.id: int = handshake.session
        self.password: bytes = handshake.password
        self.timeout: int = handshake.timeout
        self.zxid: int = known[2]
        self.call(Op.AUTH, 0, "digest", SUPER_LOGIN)

    def pipeline(self, requests: Sequence[Request]) -> list[Reply]:
        """Sends the requests in batches, and returns their replies."""
        replies: list[Reply] = []
        for start in range(0, len(requests), 100):
            self.connection.send(requests[start : start + 100])
            while self.connection.pending:
                if not isinstance(reply := self.connection.receive(), Reply):
                    raise ConnectionResetError("the server closed the connection")
                self.zxid = max(self.zxid, reply.zxid)
                replies.append(reply)
        return replies

    def call(self, *request: Any, error: int = 0) -> list[Any]:
        """Returns the fields of the reply, which must have the given error code."""
        [reply] = self.pipeline([request])
        if reply.error != error:
            raise RuntimeError(f"{request} returned error {reply.error}")
        return reply.body

    def close(self) -> None:
        self.call(Op.CLOSE)
        self.connection.close()


class Node(NamedTuple):
    data: bytes | None
    stat: Stat
    acl: list[tuple[int, str, str]]


def dump(address: str) -> dict[str, Node]:
    """All nodes, as the server reports them."""
    session, tree, level = Session(address), {}, ["/"]
    while level:
        reads = [read for path in level for read in ((Op.GET_DATA, path, False), (Op.GET_ACL, path), (Op.GET_CHILDREN, path, False))]
        replies = session.pipeline(reads)
        for read, reply in zip(reads, replies):
            if reply.error:
                raise RuntimeError(f"{read} returned error {reply.error}")
        children = []
        for path, data, acl, names in zip(level, replies[0::3], replies[1::3], replies[2::3]):
            tree[path] = Node(data.body[0], data.body[1], acl.body[0])
            children += [f"{path.rstrip('/')}/{name}" for name in names.body[0]]
        level = children
    session.close()
    return tree


def as_imported(tree: Mapping[str, Node]) -> dict[str, Node]:
    """ZooKeeper's tree with the documented changes of an import: no quotas, and an empty configuration."""
    result = {path: node for path, node in tree.items() if not path.startswith(f"{QUOTA}/")}

    def add_children(path: str, count: int) -> None:
        stat = result[path].stat
        result[path] = result[path]._replace(stat=stat._replace(children=stat.children + count, cversion=stat.cversion - count))

    add_children(QUOTA, -result[QUOTA].stat.children)
    if CONFIG not in result:
        add_children("/zookeeper", 1)
    result[CONFIG] = Node(b"", Stat._make([0] * len(Stat._fields))._replace(aversion=-1), [(1, "world", "anyone")])
    return result
