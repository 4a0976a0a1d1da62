"""The intended differences between Consul 1.7.3 and Quorate. The other cases avoid them, or compare in a way that tolerates them.

Each entry of DIFFERENCES has a probe and the result on both servers, so it fails when it no longer holds. These have no probe:

- Indexes have other values, but the same order. The index of a missing key or an empty prefix need not rise with other keys.
- Errors in JSON, UUIDs and sizes begin with the same text, but do not go on with Go's details or a link to Consul's documentation.
- The refusal of an unprintable path has a message, a redirect has no body, and an error never has the X-Consul headers.
- The Content-Type of a raw value is not guessed.
- A session ID in upper case names the same lock holder. Consul finds the session, but compares holders as text.
- agent/self, catalog/nodes, status/leader and status/peers describe other servers, so the client checks cover them instead.

In the catalog:

- The node of agent registrations has no ID, metadata or tagged addresses, and exists only while something is registered on it.
- CreateIndex and ModifyIndex are not compared. X-Consul-Index is checked by rules: see `CatalogGenerator.check_index`.
- Empty maps are {} instead of null, Proxy is always {}, so is Definition without a probe, and there is no ContentHash.
- The tags in catalog/services are sorted, and catalog/node-services has [] instead of null for a node without instances.
- A check has the current name and tags of its instance. Consul keeps those from the check's last registration.
- `passing` keeps the order of the instances, and enabling maintenance again replaces its reason.
- A node's ID need not be a UUID. A missing service name or ID is always 400, and an invalid initial status has only one message.
- An agent call for an ID that only another node has is 404, with a message that names the parameter `node`.
- The output of a TTL check is stored only with a change of status.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

from checks.protocols.consul.api import Client
from checks.protocols.consul.compare_sides import Difference, Pair

KEY = "known_differences/key"


class KnownDifference(NamedTuple):
    reason: str
    probe: Callable[[Client], Any]
    consul: Any
    quorate: Any


def txn_status(verb: str, count: int = 1) -> Callable[[Client], int]:
    return lambda client: client.put("/v1/txn", [{"KV": {"Verb": verb, "Key": KEY}}] * count).status


def node_checks(fields: dict[str, Any]) -> Callable[[Client], Any]:
    """The checks of a session with these fields, or the status of the refusal."""

    def probe(client: Client) -> Any:
        created = client.put("/v1/session/create", fields)
        return client.get(f"/v1/session/info/{created.json()['ID']}").json()[0]["NodeChecks"] if created.status == 200 else created.status

    return probe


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


def status(method: str, path: str, body: object = None) -> Callable[[Client], int]:
    return lambda client: client.request(method, f"/v1/{path}", body).status


def nodes_after_change_of_address(client: Client) -> list[str]:
    for address in ("127.0.0.2", "127.0.0.3"):
        client.put("/v1/agent/service/register", {"Name": "moved", "Address": address})
    nodes = [instance["Node"] for instance in client.get("/v1/catalog/service/moved").json()]
    for node in nodes:
        client.put(f"/v1/agent/service/deregister/moved?node={node}")
    return nodes


DIFFERENCES = (
    KnownDifference("Later versions of Consul allow 128 operations", txn_status("delete", 128), 413, 200),
    KnownDifference("Neither allows more", txn_status("delete", 129), 413, 413),
    KnownDifference("Later versions of Consul have get-or-empty", txn_status("get-or-empty"), 409, 200),
    KnownDifference("Consul reports a ModifyIndex that it does not store if a write changes nothing", reports_stored_index, False, True),
    KnownDifference("Consul's blocking queries can miss the deletion of a shorter prefix", index_rises_with_deleted_parent, False, True),
    KnownDifference("Without agents, an address names the node", nodes_after_change_of_address, ["n0"], ["127.0.0.2", "127.0.0.3"]),
    KnownDifference("Members are not a service", lambda client: list(client.get("/v1/catalog/services").json()), ["consul"], []),
    KnownDifference("There is no serfHealth check", lambda client: len(client.get("/v1/health/node/n0").json()), 1, 0),
    KnownDifference("An unsupported parameter is an error", status("GET", "health/service/web?filter=Service.Port==1"), 200, 400),
    KnownDifference("Sessions cannot depend on service checks", node_checks({"ServiceChecks": [{"ID": "other"}]}), 500, 501),
    KnownDifference("An unknown API may be one of a later version", lambda client: client.get("/v1/other").status, 404, 501),
    KnownDifference("A null field is always the same as an absent one", node_checks({"Checks": None}), [], ["serfHealth"]),
)


def known_differences(pair: Pair) -> None:
    for difference in DIFFERENCES:
        for side in pair.sides:
            expected = getattr(difference, side.servers.name)
            if (actual := difference.probe(side.clients[0])) != expected:
                raise Difference(f"{difference.reason}: expected {expected} from {side.servers.name}, received {actual}")
