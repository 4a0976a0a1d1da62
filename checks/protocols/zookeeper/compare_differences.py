"""The known differences between ZooKeeper 3.9.6 and Quorate. The other cases avoid them, or compare in a way that tolerates them.

Each entry of DIFFERENCES has a probe and the result on both servers, so it fails when it no longer holds. These have no probe:

- Lists that ZooKeeper leaves in hash order are in a fixed order: children, ephemeral nodes, identities, the expansion of the scheme `auth`,
  and the notifications from closing a session.
- ZooKeeper may check a write that is pipelined behind setACL against the old ACL. Quorate uses the new one.
- ZooKeeper answers authentication requests and unknown opcodes ahead of earlier requests. Quorate answers in order.
- ZooKeeper appends a body to the error of a multiRead that contains writes or a null path. Quorate appends none.
- createTTL with a negative TTL and flags without a TTL passes ZooKeeper's validation, but cannot be applied. Quorate refuses it.
- A ZooKeeper ensemble lists its members in /zookeeper/config. In Quorate the node is empty, as in a standalone ZooKeeper.
- Quorate refuses a multiRead that would visit more than five million rows, and a read whose result does not fit in its memory limit.
- Containers and TTL nodes are removed, and sessions expire, on different schedules.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

from checks.protocols.zookeeper.compare_sides import CLOSED, Pair, Side
from checks.protocols.zookeeper.compare_values import ALL, EPHEMERAL, create, login
from checks.protocols.zookeeper.wire import Op, Request

Probe = Callable[[Side], Any]
ROOT = "/known_differences"


class KnownDifference(NamedTuple):
    reason: str
    probe: Probe
    zookeeper: Any
    quorate: Any


def error(*requests: Request) -> Probe:
    """The error code of the last request."""

    def probe(side: Side) -> Any:
        last = [side.call("probe", request) for request in requests][-1][0]
        return last if last == CLOSED else last.error

    return probe


def zxids_consumed(action: Probe) -> Probe:
    def probe(side: Side) -> int:
        side.call("probe", (Op.SET_DATA, ROOT, b"", -1))
        action(side)
        side.call("probe", (Op.SET_DATA, ROOT, b"", -1))
        return side.writes[-1] - side.writes[-2] - 1

    return probe


def resume(side: Side) -> None:
    side.sessions["probe"].connection.close()
    side.connect("probe")


def ping_is_current(side: Side) -> bool:
    side.call("a", (Op.SET_DATA, ROOT, b"", -1))
    # Not through `call`, which may add a sync.
    connection = side.sessions["probe"].connection
    connection.send([(Op.PING,)])
    reply = connection.receive()
    return reply is not None and reply.zxid >= side.writes[-1]


def after_wrong_password(side: Side) -> Any:
    side.connect("probe", password=bytes(16))
    return error((Op.PING,))(side)


def multi_on_large_acl(side: Side) -> int:
    side.call("probe", create(f"{ROOT}/large", acl=[(ALL, "world", "anyone"), (ALL, "sasl", "x" * 15_000)]))
    reply = side.call("probe", (Op.MULTI, *[(Op.CHECK, f"{ROOT}/large", -1)] * 10))[0]
    return min(code for _, code, _ in reply.body)


DIFFERENCES = [
    KnownDifference(
        "A zxid is a revision of the store, which a failed write does not change.",
        zxids_consumed(error(create(ROOT))), zookeeper=1, quorate=0,
    ),
    KnownDifference(
        "Neither does a multi that only checks.",
        zxids_consumed(error((Op.MULTI, (Op.CHECK, ROOT, -1)))), zookeeper=1, quorate=0,
    ),
    KnownDifference(
        "Resuming a session is a write, which fences the previous connection.",
        zxids_consumed(resume), zookeeper=0, quorate=1,
    ),
    KnownDifference(
        "Replies that do not read the store (ping, auth, SASL, whoAmI, add/check/removeWatches, refusals) repeat the last reply's zxid.",
        ping_is_current, zookeeper=True, quorate=False,
    ),
    KnownDifference(
        "ZooKeeper closes a session's connection before it checks the password of another. Knowing an ID should not be enough for that.",
        after_wrong_password, zookeeper=CLOSED, quorate=0,
    ),
    KnownDifference(
        "ZooKeeper stores the root under the empty path too, by accident of its implementation. Client libraries refuse that path.",
        error((Op.EXISTS, "", False)), zookeeper=0, quorate=-101,
    ),
    KnownDifference(
        "A null path or ACL identity is read as empty. ZooKeeper reports its NullPointerException as a marshalling error.",
        error((Op.EXISTS, None, False)), zookeeper=-5, quorate=-101,
    ),
    KnownDifference(
        "Likewise a null ACL within a multi fails that operation, not the request.",
        error((Op.MULTI, create(f"{ROOT}/a", acl=None))), zookeeper=-5, quorate=0,
    ),
    KnownDifference(
        "sync returns its path unchanged. ZooKeeper re-encodes characters that no valid path has.",
        lambda side: side.call("probe", (Op.SYNC, "/\udcff"))[0].body, zookeeper=["/\ufffd"], quorate=["/\udcff"],
    ),
    KnownDifference(
        "getEphemerals treats a blank prefix as the root. For ZooKeeper, control characters are blank too.",
        lambda side: len(side.call("probe", create(f"{ROOT}/e", EPHEMERAL), (Op.GET_EPHEMERALS, "\0"))[-1].body[0]),
        zookeeper=1, quorate=0,
    ),
    KnownDifference(
        "ZooKeeper's internal deleteContainer is an unknown opcode, so it gets an error before the connection is closed.",
        error((Op.DELETE_CONTAINER, ROOT)), zookeeper=CLOSED, quorate=-6,
    ),
    KnownDifference(
        "An x509 identity in an ACL is not parsed as a distinguished name. One that is invalid matches no client.",
        error(create(f"{ROOT}/x509", acl=[(ALL, "x509", "CN=a,")])), zookeeper=-114, quorate=0,
    ),
    KnownDifference(
        "An ACL is limited to 16 KiB, because each change of the node or its children rewrites it.",
        error(create(f"{ROOT}/long", acl=[(ALL, "sasl", "x" * 17_000)])), zookeeper=0, quorate=-114,
    ),
    KnownDifference(
        "A connection's identities are limited to 16 KiB, because each write carries them into the log.",
        error(login("x" * 17_000 + ":password")), zookeeper=0, quorate=-115,
    ),
    KnownDifference(
        "A connection has at most 32 identities, including its address, because a check compares each with each ACL entry.",
        error(*(login(f"user{k}:password") for k in range(32))), zookeeper=0, quorate=-115,
    ),
    KnownDifference(
        "The operations of a multi may handle 32 KiB of ACLs, plus 1 KiB each. This bounds the work of applying it.",
        multi_on_large_acl, zookeeper=0, quorate=-8,
    ),
    KnownDifference(
        "Quotas are not supported, and must not appear to be set.",
        error(create("/zookeeper/quota/a")), zookeeper=0, quorate=-6,
    ),
]  # fmt: skip


def known_differences(pair: Pair, root: str) -> None:
    """Must be the last case: it leaves the two trees different."""
    assert root == ROOT
    for known in DIFFERENCES:
        pair.connect("probe")
        observed = pair.observe(lambda side: [known.probe(side)])
        for side, (result,) in zip(pair.sides, observed):
            if result != (expected := getattr(known, side.servers.name)):
                raise pair.difference(known.reason, f"{side.servers.name:>9}: {result!r}, expected {expected!r}")
            side.sessions.pop("probe").connection.close()
