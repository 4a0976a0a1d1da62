"""Directed cases of the comparison: what is too slow, too large or too rare to generate. Each begins with the open session `a`."""

import time
from collections.abc import Callable
from typing import Any

from checks.protocols.zookeeper import compare_values as values
from checks.protocols.zookeeper.compare_sides import CLOSED, Pair, Side
from checks.protocols.zookeeper.compare_values import ALL, CONTAINER, DAY, EPHEMERAL, EPHEMERAL_SEQUENTIAL, OPEN, READ, SEQUENTIAL, TTL, create, login
from checks.protocols.zookeeper.wire import MAX_FRAME, TIMEOUT, Connection, Notification, Op, ProtocolError, Request, encode, encode_body

READS = (Op.EXISTS, Op.GET_DATA, Op.GET_CHILDREN, Op.GET_CHILDREN2)


def handshakes(pair: Pair, root: str) -> None:
    for k, timeout in enumerate([-1, 0, 3999, 4000, 12_345, 40_000, 40_001, 2**31 - 1]):
        pair.connect(f"t{k}", timeout=timeout, read_only=b"\0"[: k % 2])
        # On a busy machine, a short session may expire on one side only.
        if timeout > 12_345:
            pair.call(f"t{k}", (Op.CLOSE,), until_closed=True)

    def attempt(side: Side, session: int, zxid: int, read_only: bytes) -> list[Any]:
        connection = Connection(side.servers.addresses[0])
        observed = [connection.handshake(10_000, session, bytes(16), zxid, read_only), connection.receive()]
        connection.close()
        return observed

    pair.both(("unknown session",), lambda side: attempt(side, 12345, 0, b"\0"))
    pair.both(("unknown session, short handshake",), lambda side: attempt(side, -12345, 0, b""))
    pair.both(("client is ahead",), lambda side: attempt(side, 0, 2**62, b"\0"))


def session_move(pair: Pair, root: str) -> None:
    """The previous connection is still open. It must not write, and its watches and identities stay behind."""
    pair.call("a", login("alice:one"))
    pair.call("a", create(f"{root}/e", EPHEMERAL), (Op.GET_CHILDREN, root, True))

    def move(side: Side) -> list[Any]:
        old = side.sessions["a"].connection
        observed = side.connect("a")
        old.send([create(f"{root}/stale")])
        observed.append(old.receive() or CLOSED)
        old.close()
        return observed

    pair.both(("move",), move)
    pair.call("a", (Op.WHO_AM_I,), (Op.GET_EPHEMERALS, "/"), create(f"{root}/f", EPHEMERAL), (Op.GET_CHILDREN2, root, False))


def close_with_ephemerals(pair: Pair, root: str) -> None:
    pair.connect("b")
    pair.call("a", create(f"{root}/d"), *(create(f"{root}{parent}/e", EPHEMERAL_SEQUENTIAL) for parent in ["", "/d"] * 10))
    for name in "ab":
        pair.call(name, (Op.ADD_WATCH, root, 1), (Op.ADD_WATCH, f"{root}/d", 0), (Op.GET_CHILDREN, root, True))
    pair.call("a", (Op.CLOSE,), until_closed=True)
    pair.call("b", (Op.GET_CHILDREN2, root, False), (Op.GET_CHILDREN2, f"{root}/d", False), create(f"{root}/d/", SEQUENTIAL))


def odd_paths(pair: Pair, root: str) -> None:
    for path in [*values.ODD_PATHS, *(root + suffix for suffix in values.ODD_SUFFIXES)]:
        writes = [create(path), create(path, SEQUENTIAL), (Op.SET_DATA, path, b"x", -1), (Op.DELETE, path, -1)]
        pair.call("a", *((op, path, True) for op in READS), (Op.GET_ACL, path), (Op.GET_ALL_CHILDREN_NUMBER, path))
        if path.isascii():
            pair.call("a", (Op.SYNC, path))
        pair.call("a", *writes, *((Op.MULTI, write) for write in writes), (Op.MULTI, (Op.CHECK, path, -1)), (Op.SET_ACL, path, OPEN, -1))


def system_nodes(pair: Pair, root: str) -> None:
    for path in ["/", "/zookeeper", "/zookeeper/quota", "/zookeeper/config"]:
        pair.call("a", *((op, path, False) for op in READS), (Op.GET_ACL, path), (Op.GET_ALL_CHILDREN_NUMBER, path))
        pair.call("a", create(path), (Op.DELETE, path, -1), (Op.MULTI, (Op.CHECK, path, 0)))
    pair.call("a", (Op.SET_DATA, "/zookeeper/config", b"x", -1), (Op.SET_ACL, "/zookeeper/config", OPEN, -1), create("/zookeeper/config/a"))
    pair.call("a", (Op.RECONFIG, None, "3", None, -1), (Op.ADD_WATCH, "/", 0), (Op.ADD_WATCH, "/", 1))
    pair.call("a", (Op.SET_DATA, "/", b"x", -1), (Op.GET_DATA, "/", False), (Op.SET_ACL, "/", OPEN, -1))
    pair.call("a", create("/zookeeper/own"), (Op.GET_CHILDREN2, "/zookeeper", False), (Op.DELETE, "/zookeeper/own", 0))
    for reply in pair.call("a", create("/", SEQUENTIAL)):
        pair.call("a", (Op.DELETE, reply.body[0], 0))


def identities(pair: Pair, root: str) -> None:
    pair.connect("b")
    pair.sasl("b", "alice", values.SASL_USERS["alice"])
    pair.connect("s")
    pair.sasl("s", "super", values.SASL_USERS["super"])
    for credentials in values.CREDENTIALS:
        pair.call("b", login(credentials))
    for k, identity in enumerate([*values.IDENTITIES, *values.ODD_IDENTITIES]):
        path = f"{root}/{k}"
        pair.call("b", create(path, acl=[(ALL, *identity), (READ, "world", "anyone")]), (Op.GET_ACL, path), (Op.SET_DATA, path, b"", -1))
        for name in "as":
            pair.call(name, (Op.GET_ACL, path), (Op.SET_DATA, path, b"", -1))
    for name, user, password in [("c", "alice", "wrong"), ("d", "nobody", "one")]:
        pair.connect(name)
        pair.sasl(name, user, password)


def permissions(pair: Pair, root: str) -> None:
    """Every operation and notification under every combination of permissions."""
    pair.connect("b")
    pair.call("b", login(values.SUPER))
    pair.call("a", (Op.ADD_WATCH, root, 1))
    for bits in range(32):
        path = f"{root}/{bits}"
        acl = [(bits, "world", "anyone"), (ALL, "digest", values.digest("bob:two"))]
        pair.call("a", (Op.EXISTS, path, True), (Op.ADD_WATCH, path, 0))
        pair.call("b", create(path, acl=acl), create(f"{path}/a"), (Op.SET_DATA, path, b"", -1))
        pair.call("a", *((op, path, True) for op in READS), (Op.GET_ACL, path), (Op.GET_ALL_CHILDREN_NUMBER, path))
        pair.call("a", (Op.SET_WATCHES, 0, [path], [path], [path]), (Op.MULTI, (Op.CHECK, path, -1)))
        pair.call("a", (Op.SET_DATA, path, b"", -1), create(f"{path}/b"), (Op.DELETE, f"{path}/a", -1), (Op.SET_ACL, path, acl, -1))
        pair.call("b", (Op.DELETE, f"{path}/a", -1), (Op.DELETE, f"{path}/b", -1), (Op.DELETE, path, -1))


def large_requests(pair: Pair, root: str) -> None:
    def of_size(size: int) -> Request:
        return (Op.SET_DATA, root, bytes(size - 8 - len(encode_body((Op.SET_DATA, root, b"", -1)))), -1)

    pair.call("a", of_size(MAX_FRAME), (Op.GET_DATA, root, False))
    pair.call("a", (Op.MULTI, *(create(f"{root}/n", SEQUENTIAL) for _ in range(2000))), (Op.GET_CHILDREN2, root, False))
    paths = [f"{root}/n{k:010}" for k in range(1000, 3000)]
    pair.call("a", (Op.SET_WATCHES2, pair.writes, paths, paths, paths, paths, paths), (Op.DELETE, paths[999], -1), create(paths[-1]))
    pair.call("a", of_size(MAX_FRAME + 1), until_closed=True)
    pair.disconnect("a")
    pair.connect("a")
    pair.call("a", *(request for k in range(200) for request in [(Op.SET_DATA, root, b"%d" % k, -1), (Op.GET_DATA, root, True)]))


def malformed_requests(pair: Pair, root: str) -> None:
    pair.call("a", (Op.EXISTS, bytearray(encode_body((Op.EXISTS, root, False)) + b"surplus")))
    for request in [create(f"{root}/a"), (Op.GET_DATA, root, False), (Op.MULTI, create(f"{root}/a")), (Op.SET_ACL, root, OPEN, -1)]:
        pair.call("a", (request[0], bytearray(encode_body(request)[:-1])), (Op.PING,))
    pair.call("a", (Op.MULTI, create(f"{root}/a"), (Op.GET_DATA, root, False)), (Op.MULTI, (Op.SET_ACL, root, OPEN, -1)))
    pair.call("a", (Op.MULTI_READ, (Op.EXISTS, root, False)))
    pair.call("a", create(f"{root}/a", acl=None), (Op.SET_ACL, root, None, -1))
    pair.call("a", (Op.AUTH, bytearray(3)), until_closed=True)
    for frame in [encode("i", [-1]), encode("i", [2**31 - 1]), encode("d", [b"abc"])]:
        pair.disconnect("a")
        pair.connect("a")
        for side in pair.sides:
            side.sessions["a"].connection.write(frame)
        pair.both(("frame", frame), lambda side: side.receive("a", until_closed=True))


def background_removal(pair: Pair, root: str) -> None:
    """An emptied container, an expired TTL node and an abandoned session's node are removed. Their look-alikes are not."""
    pair.call("a", *((Op.CREATE_CONTAINER, f"{root}/{name}", b"", OPEN, CONTAINER) for name in ["emptied", "unused", "occupied"]))
    pair.call("a", create(f"{root}/emptied/a"), create(f"{root}/occupied/a"), (Op.CREATE_TTL, f"{root}/long", b"", OPEN, TTL, DAY))
    pair.call("a", (Op.MULTI, (Op.CREATE_TTL, f"{root}/parent", b"", OPEN, TTL, 1), create(f"{root}/parent/a")))

    def abandon(side: Side) -> list[Any]:
        """From here on the order of changes, and therefore the zxids, depend on timers."""
        side.call("a", (Op.ADD_WATCH, root, 1))
        side.connect("b", timeout=12_000)
        ttl = (Op.CREATE_TTL, f"{root}/short", b"", OPEN, TTL, 500)
        replies = side.call("b", (Op.MULTI, create(f"{root}/ephemeral", EPHEMERAL), ttl, (Op.DELETE, f"{root}/emptied/a", -1)))
        side.sessions["b"].connection.close()
        return [reply.error for reply in replies]

    def await_removal(side: Side) -> list[Any]:
        events: list[tuple[int, str]] = []
        deadline = time.monotonic() + TIMEOUT
        while len(events) < 6:
            if time.monotonic() > deadline:
                raise ProtocolError(f"only these notifications arrived: {events}")
            # The other side's session must not expire while this one waits.
            for other in pair.sides:
                messages = other.call("a", (Op.PING,))
                seen[other] += [(message.type, message.path) for message in messages if isinstance(message, Notification)]
            events = seen[side]
            time.sleep(0.05)
        children, stat = side.call("a", (Op.GET_CHILDREN2, root, False))[-1].body
        return [sorted(events), children, stat.cversion, stat.children, *side.connect("b")]

    seen: dict[Side, list[tuple[int, str]]] = {side: [] for side in pair.sides}
    pair.both(("abandon",), abandon)
    pair.both(("await removal",), await_removal)


CASES: list[Callable[[Pair, str], None]] = [
    handshakes,
    session_move,
    close_with_ephemerals,
    odd_paths,
    system_nodes,
    identities,
    permissions,
    large_requests,
    malformed_requests,
    background_removal,
]
