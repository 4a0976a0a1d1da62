"""The Python examples of docs/using-the-store.md. checks/processes/manual runs them and compares them with the page."""
# etcd3 has no type annotations.
# mypy: disable-error-code="import-not-found, import-untyped"

# example: connect
import os

import etcd3

host, port = os.environ["ETCDCTL_ENDPOINTS"].split(",")[0].split(":")
client = etcd3.client(host, int(port), timeout=60)

# example: keys
client.put("/app/color", "red")
listing = client.get_prefix_response("/app/")
for kv in listing.kvs:
    print(kv.key.decode(), "=", kv.value.decode())

# example: transactions
seen = listing.kvs[0].mod_revision
for color in ["green", "blue"]:
    succeeded, _ = client.transaction(
        compare=[client.transactions.mod("/app/color") == seen],
        success=[client.transactions.put("/app/color", color)],
        failure=[],
    )
    print("stored" if succeeded else "conflict for", color)

# example: watches
events, cancel = client.watch_prefix("/app/", start_revision=listing.header.revision + 1)
event = next(events)
print(event.key.decode(), "changed to", event.value.decode())
cancel()

# example: leases
lease = client.lease(60)
client.put("/workers/a", "ready", lease=lease)
if lease.refresh()[0].TTL > 0:
    print("renewed")
lease.revoke()
print("keys left:", client.get_response("/workers/a").count)

# example: locks
lock = client.lock("report", ttl=60)
if lock.acquire(timeout=60):
    succeeded, _ = client.transaction(
        compare=[client.transactions.value(lock.key) == lock.uuid],
        success=[client.transactions.put("/report", "done")],
        failure=[],
    )
    if succeeded:
        print("written under the lock")
    lock.release()
# end of examples
