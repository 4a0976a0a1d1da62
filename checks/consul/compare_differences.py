"""The intended differences between Consul 1.7.3 and Quorate. The other cases avoid them, or compare in a way that tolerates them.

Each entry of DIFFERENCES has a probe and the result on both servers, so it fails when it no longer holds. These have no probe:

- Indexes have other values, but the same order. The index of a missing key or an empty prefix need not rise with other keys.
- JSON errors and size errors begin with the same text, but do not go on to name Go's types or to link to Consul's documentation.
- A redirect has no body, a raw value's Content-Type is not guessed, and an error never has the X-Consul headers.
- agent/self, catalog/nodes, status/leader and status/peers describe other servers, so the client checks cover them instead.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

from api import Client
from compare_sides import Difference, Pair

KEY = "known_differences/key"


class KnownDifference(NamedTuple):
    reason: str
    probe: Callable[[Client], Any]
    consul: Any
    quorate: Any


def txn_status(verb: str, count: int = 1) -> Callable[[Client], int]:
    return lambda client: client.put("/v1/txn", [{"KV": {"Verb": verb, "Key": KEY}}] * count).status


def reports_stored_index(client: Client) -> bool:
    results = [client.put("/v1/txn", [{"KV": {"Verb": "set", "Key": KEY}}]).json()["Results"] for _ in range(2)]
    return bool(results[1][0]["KV"]["ModifyIndex"] == client.get(f"/v1/kv/{KEY}").index)


def index_rises_with_deleted_parent(client: Client) -> bool:
    client.put(f"/v1/kv/{KEY}/a/1")
    client.delete(f"/v1/kv/{KEY}/a/1")
    client.put(f"/v1/kv/{KEY}/a/2")
    before = client.get(f"/v1/kv/{KEY}/a/?recurse").index
    client.delete(f"/v1/kv/{KEY}/?recurse")
    return client.get(f"/v1/kv/{KEY}/a/?recurse").index > before


DIFFERENCES = (
    KnownDifference("Later versions of Consul allow 128 operations", txn_status("delete", 128), 413, 200),
    KnownDifference("Neither allows more", txn_status("delete", 129), 413, 413),
    KnownDifference("Later versions of Consul have get-or-empty", txn_status("get-or-empty"), 409, 200),
    KnownDifference("Consul reports a ModifyIndex that it does not store if a write changes nothing", reports_stored_index, False, True),
    KnownDifference("Consul's blocking queries can miss the deletion of a shorter prefix", index_rises_with_deleted_parent, False, True),
    KnownDifference("Service discovery is out of scope", lambda client: client.get("/v1/catalog/services").status, 200, 501),
)


def known_differences(pair: Pair) -> None:
    for difference in DIFFERENCES:
        for side in pair.sides:
            expected = getattr(difference, side.servers.name)
            if (actual := difference.probe(side.clients[0])) != expected:
                raise Difference(f"{difference.reason}: expected {expected} from {side.servers.name}, received {actual}")
