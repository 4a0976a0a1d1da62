"""Uses all that the package etcd3gw offers, which speaks JSON. How it is called and what it prints:
`table.py`."""

import queue
import sys
import threading
from urllib.parse import urlsplit

from etcd3gw.client import Etcd3Client as Client

from checks.support.harness import b64
from checks.protocols.etcd.clients.said import PATIENCE, Wrong, check, expect, refusal, saw


def keys(client: Client) -> None:
    expect(True, client.put("kv/a", "1"))
    expect([b"1"], client.get("kv/a"))
    expect((False, True), (client.create("kv/a", "2"), client.create("kv/b", "2")))
    expect((False, True), (client.replace("kv/a", "2", "3"), client.replace("kv/a", "1", "3")))
    saw("with metadata", client.get("kv/a", metadata=True))
    expect([True, False], [client.delete("kv/a"), client.delete("kv/a")])
    saw("delete a prefix", client.delete_prefix("kv/"))
    saw("no key", refusal(lambda: client.put("", "1")))


def ranges(client: Client) -> None:
    for n in range(4):
        client.put(f"r/{n}", str(9 - n))
    saw("all", client.get_all())
    for target in ("key", "version", "create", "mod", "value"):
        for order in ("ascend", "descend"):
            saw(f"{order} by {target}", client.get_prefix("r/", sort_order=order, sort_target=target))


def transactions(client: Client) -> None:
    client.put("t/a", "1")
    compare = {"key": b64("t/a"), "result": "EQUAL", "target": "VALUE", "value": b64("1")}
    change = {"request_put": {"key": b64("t/a"), "value": b64("2")}}
    read = {"request_range": {"key": b64("t/a")}}
    for _ in range(2):
        saw(
            "transaction",
            client.transaction({"compare": [compare], "success": [change, read], "failure": [read]}),
        )
    saw("nonsense", refusal(lambda: client.transaction({"compare": [{"key": 1}]})))


def watches(client: Client) -> None:
    first = int(client.get("t/a", metadata=True)[0][1]["mod_revision"])
    events, cancel = client.watch_prefix("t/", start_revision=first)
    saw("history", next(events))
    client.put("t/b", "1")
    saw("put", next(events))
    client.delete("t/b")
    saw("delete", next(events))
    cancel()
    seen: queue.Queue[object] = queue.Queue()
    once = lambda: seen.put(client.watch_once("t/a", timeout=PATIENCE, start_revision=first, prev_kv=True))
    threading.Thread(target=once, daemon=True).start()
    saw("once", seen.get(timeout=PATIENCE))


def leases(client: Client) -> None:
    lease = client.lease(100)
    client.put("l/a", "1", lease=lease)
    expect((100, [b"l/a"]), (lease.refresh(), lease.keys()))
    if not 90 < lease.ttl() <= 100:
        raise Wrong(f"{lease.ttl()} s are left")
    expect(True, lease.revoke())
    expect([], client.get("l/a"))
    saw("revoke again", refusal(lease.revoke))


def locks(client: Client) -> None:
    with client.lock("one", ttl=30) as lock:
        expect((True, 30), (lock.is_acquired(), lock.refresh()))
        expect(False, client.lock("one").acquire())
    expect(False, lock.is_acquired())


def members(client: Client) -> None:
    saw("members", sorted((member["name"], sorted(member)) for member in client.members()))


def maintenance(client: Client) -> None:
    status = client.status()
    saw("status", (status["version"], sorted(status)))


def main() -> None:
    url = urlsplit(sys.argv[1])
    client = Client(host=url.hostname, port=url.port, timeout=PATIENCE)
    check("kv", lambda: keys(client))
    check("ranges", lambda: ranges(client))
    check("txn", lambda: transactions(client))
    check("watch", lambda: watches(client))
    check("lease", lambda: leases(client))
    check("lock", lambda: locks(client))
    check("members", lambda: members(client))
    check("maintenance", lambda: maintenance(client))


if __name__ == "__main__":
    main()
