"""Uses all that the package etcd3 offers. How it is called and what it prints: `table.py`.

It logs in over TLS only, which `with_etcd3.py` checks.
"""

import io
import queue
import sys
from urllib.parse import urlsplit

import etcd3

from checks.protocols.etcd.clients.said import PATIENCE, Wrong, check, expect, refusal, saw, until_done

Client = etcd3.Etcd3Client


def pairs(found: object) -> list[tuple[bytes, bytes, int, int, int]]:
    """Values with all that the package says of their keys."""
    return [(value, meta.key, meta.create_revision, meta.mod_revision, meta.version) for value, meta in found]


def keys(client: Client) -> None:
    saw("put", client.put("kv/a", "1").header.revision)
    saw("put with the previous pair", client.put("kv/a", "2", prev_kv=True))
    value, meta = client.get("kv/a")
    expect(b"2", value)
    saw("get", pairs([(value, meta)]))
    expect((None, None), client.get("kv/none"))
    expect((False, True), (client.put_if_not_exists("kv/a", "3"), client.put_if_not_exists("kv/b", "3")))
    expect((False, True), (client.replace("kv/a", "1", "4"), client.replace("kv/a", "2", "4")))
    saw("delete", client.delete("kv/a", prev_kv=True, return_response=True))
    expect(False, client.delete("kv/a"))
    saw("delete a prefix", client.delete_prefix("kv/"))
    saw("no key", refusal(lambda: client.put("", "1")))
    client.compact(2, physical=True)
    saw("compact again", refusal(lambda: client.compact(2)))


def ranges(client: Client) -> None:
    for n in range(5):
        client.put(f"r/{n}", str(9 - n))
    saw("prefix", pairs(client.get_prefix("r/")))
    saw("prefix, keys only", pairs(client.get_prefix("r/", keys_only=True)))
    saw("range", pairs(client.get_range("r/1", "r/3")))
    for target in ("key", "version", "create", "mod", "value"):
        for order in ("ascend", "descend"):
            saw(f"{order} by {target}", pairs(client.get_prefix("r/", sort_order=order, sort_target=target)))
    saw("all", pairs(client.get_all()))
    saw("serializable", client.get_response("r/1", serializable=True).count)


def transactions(client: Client) -> None:
    client.put("t/a", "1")
    txn = client.transactions
    compares = [
        txn.value("t/a") == "1",
        txn.value("t/a") > "1",
        txn.version("t/a") < 2,
        txn.create("t/none") == 0,
        txn.mod("t/a") != 0,
    ]
    for compare in compares:
        inner = txn.txn([txn.version("t/b") == 0], [txn.put("t/b", "2")], [txn.delete("t/b", prev_kv=True)])
        done, answers = client.transaction(
            [compare], [txn.get("t/a"), inner], [txn.put("t/c", "3", prev_kv=True)]
        )
        saw(f"compare {compare}", (done, [pairs(one) if isinstance(one, list) else one for one in answers]))


def watches(client: Client) -> None:
    first = client.put("w/a", "1").header.revision
    client.delete("w/a")
    seen, cancel = client.watch_prefix("w/", start_revision=first, prev_kv=True)
    client.put("w/b", "2")
    for _ in range(3):
        event = next(seen)
        saw("event", (type(event).__name__, event.key, event.value, event.mod_revision, event.prev_value))
    cancel()
    once = client.watch_once("w/a", timeout=PATIENCE, start_revision=first)
    expect(b"1", once.value)
    noted: queue.Queue[etcd3.watch.WatchResponse] = queue.Queue()
    watch = client.add_watch_callback("w/c", noted.put)
    client.put("w/c", "1")
    saw("called back", [type(event).__name__ for event in noted.get(timeout=PATIENCE).events])
    client.cancel_watch(watch)


def leases(client: Client) -> None:
    lease = client.lease(100)
    client.put("l/a", "1", lease=lease)
    expect([100], [answer.TTL for answer in lease.refresh()])
    expect((100, [b"l/a"]), (lease.granted_ttl, list(lease.keys)))
    if not 90 < lease.remaining_ttl <= 100:
        raise Wrong(f"{lease.remaining_ttl} s are left")
    chosen = client.lease(100, lease_id=77)
    expect(77, chosen.id)
    saw("the same id again", refusal(lambda: client.lease(100, lease_id=77)))
    lease.revoke()
    expect((None, None), client.get("l/a"))
    saw("revoke again", refusal(lease.revoke))


def locks(client: Client) -> None:
    with client.lock("one", ttl=30) as lock:
        expect(True, lock.is_acquired())
        expect([30], [answer.TTL for answer in lock.refresh()])
        expect(False, client.lock("one").acquire(timeout=0.1))
    expect(False, lock.is_acquired())


def members(client: Client) -> None:
    saw(
        "members",
        sorted((member.name, len(member.peer_urls), len(member.client_urls)) for member in client.members),
    )
    # etcd takes no member before all have been connected for some time.
    added = until_done(
        lambda: client.add_member(["http://127.0.0.1:1"]), (etcd3.exceptions.ConnectionFailedError,)
    )
    client.update_member(added.id, ["http://127.0.0.1:2"])
    saw("the new one", [member.name for member in client.members if member.id == added.id])
    client.remove_member(added.id)
    saw("remove it again", refusal(lambda: client.remove_member(added.id)))


def maintenance(client: Client) -> None:
    status = client.status()
    saw("version", status.version)
    expect(True, status.db_size > 0 and status.leader.id > 0)
    client.hash()
    client.defragment()
    saw("alarm", [alarm.alarm_type for alarm in client.create_alarm()])
    saw("alarms", [alarm.alarm_type for alarm in client.list_alarms()])
    saw("refused meanwhile", refusal(lambda: client.put("m/a", "1")))
    saw("disarmed", [alarm.alarm_type for alarm in client.disarm_alarm()])
    client.put("m/a", "1")


def snapshots(client: Client) -> None:
    file = io.BytesIO()
    client.snapshot(file)
    # Pages of the file, and a checksum behind them.
    expect(32, len(file.getvalue()) % 512)


def main() -> None:
    url = urlsplit(sys.argv[1])
    client = etcd3.client(host=url.hostname, port=url.port, timeout=PATIENCE)
    check("kv", lambda: keys(client))
    check("ranges", lambda: ranges(client))
    check("txn", lambda: transactions(client))
    check("watch", lambda: watches(client))
    check("lease", lambda: leases(client))
    check("lock", lambda: locks(client))
    check("members", lambda: members(client))
    check("maintenance", lambda: maintenance(client))
    check("snapshot", lambda: snapshots(client))


if __name__ == "__main__":
    main()
