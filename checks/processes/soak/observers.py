"""Clients that wait for changes: an etcd watch, a ZooKeeper watch and Consul's blocking queries."""

import time
from contextlib import closing
from typing import NamedTuple

from checks.support.harness import Failed
from checks.processes.clients.consul import Consul
from checks.processes.clients.etcd import Etcd, Json, decode, prefix_range
from checks.processes.clients.store import Unknown
from checks.processes.clients.zookeeper import ROOT, ZooKeeper
from checks.processes.soak.ledger import Key, count_in, fingerprint
from checks.processes.soak.workloads import COUNTER, Load
from checks.protocols.zookeeper.wire import Connection, Op

# A stream is resumed on another member after this many seconds.
STREAM_SECONDS = 20


class Change(NamedTuple):
    revision: int
    key: Key
    # The value's fingerprint, or None for a deletion.
    value: str | None


class EtcdWatcher:
    """Records all events, which are compared with the archive's history at the end."""

    def __init__(self, load: Load, store: Etcd) -> None:
        self.load, self.store = load, store
        self.changes: list[Change] = []
        self.revision = 0
        # The revisions that were compacted before they were delivered.
        self.compacted: list[range] = []

    def step(self) -> bool:
        deadline = time.monotonic() + STREAM_SECONDS
        with closing(self.store.watch(prefix_range(Etcd.row_prefix), self.revision + 1)) as responses:
            for response in responses:
                self.accept(response)
                if self.load.stopped.is_set() or time.monotonic() > deadline or response.get("canceled"):
                    break
        return False

    def accept(self, response: Json) -> None:
        if compacted := int(response.get("compact_revision", 0)):
            self.compacted.append(range(self.revision + 1, compacted + 1))
            self.revision = compacted
        elif response.get("canceled"):
            reason = response.get("cancel_reason", "")
            raise (Unknown if "invalid auth token" in reason or "no leader" in reason else Failed)(f"the watch was cancelled: {reason}")
        elif events := response.get("events"):
            revisions = [int(event["kv"]["mod_revision"]) for event in events]
            if revisions[0] <= self.revision or revisions != sorted(revisions):
                raise Failed(f"the watch delivered revisions {revisions} after {self.revision}")
            for revision, event in zip(revisions, events):
                key, value = decode(event["kv"])
                name = key.removeprefix(Etcd.row_prefix)
                self.changes.append(Change(revision, (Etcd.protocol, name), None if event.get("type") == "DELETE" else fingerprint(value)))
            self.revision = revisions[-1]
            self.load.advance("etcd watch")


class ZooKeeperWatcher:
    """Reads the counter with a watch. On one connection, exactly one notification must precede each read that shows a change."""

    def __init__(self, store: ZooKeeper) -> None:
        self.store = store
        self.connection: Connection | None = None
        self.version = 0

    def step(self) -> bool:
        self.store.notifications = 0
        version = self.store.call(Op.GET_DATA, f"{ROOT}/{COUNTER}", True).body[1].version
        was_watching = self.store.connection is self.connection
        if version < self.version or (was_watching and self.store.notifications != (version > self.version)):
            raise Failed(f"{self.store.notifications} notifications between the versions {self.version} and {version}")
        self.connection, self.version = self.store.connection, version
        return self.store.notifications > 0


class ConsulWatcher:
    """Follows the counter, as a key or as a prefix. The client gives up long before the wait time, so only a wake-up is progress."""

    def __init__(self, load: Load, store: Consul, option: str) -> None:
        self.load, self.store, self.option = load, store, option
        self.index, self.count = 0, 0

    def step(self) -> bool:
        acknowledged = self.load.counts[Consul.protocol]
        value, _ = self.store.entries(f"{COUNTER}?{self.option}&index={self.index}&wait=5m")[COUNTER]
        index, count = self.store.index, count_in(fingerprint(value))
        if count < max(acknowledged, self.count) or index < self.index or (index == self.index and count != self.count):
            raise Failed(f"count {count} at index {index} follows {self.count} at {self.index}; {acknowledged} was acknowledged")
        # Unless the client was up to date, the query did not have to block.
        was_woken = acknowledged <= self.count < count
        self.index, self.count = index, count
        return was_woken
