"""Directed cases, for what the generator does not reach: the whole key space, limits, routing, and the end of a lock-delay."""

import base64
import time

from checks.protocols.consul.compare_generator import MAX_BYTES
from checks.protocols.consul.compare_sides import Difference, Pair, Side


def whole_key_space(pair: Pair) -> None:
    """Runs first, on empty servers."""
    for delete in (("DELETE", "kv/?recurse", None), ("PUT", "txn", [{"KV": {"Verb": "delete-tree"}}])):
        for key in ("a", "b/c"):
            for query in ("keys", "recurse", "keys&separator=/"):
                pair.call("GET", f"kv/?{query}")
            pair.call("PUT", f"kv/{pair.root}{key}", b"x")
        pair.call("PUT", "txn", [{"KV": {"Verb": "get-tree"}}])
        pair.block("kv/?recurse")
        pair.call(*delete)


def limits(pair: Pair) -> None:
    key = f"{pair.root}large"
    for size in (MAX_BYTES, MAX_BYTES + 1, 3_000_000):
        pair.call("PUT", f"kv/{key}?flags=1", b"x" * size)
        pair.call("GET", f"kv/{key}?raw")
    for size in (390_000, 400_000):
        pair.call("PUT", "txn", [{"KV": {"Verb": "set", "Key": key, "Value": base64.b64encode(bytes(size)).decode()}}])
    pair.call("DELETE", f"kv/{key}")
    for size in (MAX_BYTES, MAX_BYTES + 1):
        pair.call("PUT", "txn", b"[]".ljust(size))
    pair.call("PUT", "txn", [{"KV": {"Verb": "set", "Key": f"{key}{i}"}} for i in range(64)])
    pair.call("PUT", f"kv/{key}{'k' * 8000}", b"x")


def routing(pair: Pair) -> None:
    paths = "kv kv//a /kv/a kv/%2Fa session/other session/info session/list/ session/create/x catalog/datacenters kv/a?ns=x"
    for path in (*paths.split(), "status/leader?dc=x", "catalog/nodes?dc=x", "txn", "session/destroy/x", "session/renew/x"):
        pair.call("GET", path)
    for path in ("status/leader", "status/peers", "agent/self", "catalog/nodes", "catalog/datacenters", "session/info/x", "session/node/x"):
        pair.call("DELETE", path)
    pair.call("PUT", "session/create?dc=x")
    pair.call("PUT", f"kv/{pair.root}a/b?flags=1&flags=2", b"x")
    pair.call("GET", f"kv/{pair.root}?keys&seperator=/")


def keys_that_are_not_utf8(pair: Pair) -> None:
    for key in ("%FF", "%FF%FF", "%FFa", "%C3", "%E4%B8"):
        pair.call("PUT", f"kv/{pair.root}{key}", b"x")
        pair.call("GET", f"kv/{pair.root}{key}")
    pair.call("GET", f"kv/{pair.root}%FF?keys")
    pair.call("DELETE", f"kv/{pair.root}%FF?recurse")


def session_defaults(pair: Pair) -> None:
    for body in (None, b"null", b"{}", {"TTL": "10s"}):
        pair.turn = -1  # The default node is the member that takes the request, which must be n0.
        session = pair.call("PUT", "session/create", body).body["ID"]
        pair.call("PUT", f"session/destroy/{session}")


def lock_delay_ends(pair: Pair) -> None:
    def seconds_until_acquired(side: Side, delay: float) -> float:
        client, acquire = side.clients[-1], f"/v1/kv/{pair.root}lock?acquire="
        first, second = (client.put("/v1/session/create", {"LockDelay": f"{delay}s"}).json()["ID"] for _ in range(2))
        client.put(acquire + first)
        start = time.monotonic()
        client.put(f"/v1/session/destroy/{first}")
        side.servers.wait_for("the lock-delay to end", lambda: client.put(acquire + second).json() or None)
        return time.monotonic() - start

    for side in pair.sides:
        if seconds_until_acquired(side, delay=0.5) < 0.5:
            raise Difference(f"{side.servers.name} has ended the lock-delay early")


CASES = (whole_key_space, limits, routing, keys_that_are_not_utf8, session_defaults, lock_delay_ends)
