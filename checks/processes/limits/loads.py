"""The data, and the loads on it. The routes come from the server's source, so a new one gets its large requests by itself."""

import re
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain

from checks.support.harness import ROOT, b64
from checks.processes.limits import scripts, streams
from checks.processes.limits.heavy import Behavior, Clients
from checks.processes.limits.requests import LEASE, VALUE, admin, consul_txn, etcd, gateway, is_for_etcd, keys
from checks.processes.limits.scripts import LONG_KEY, LONG_KEYS
from checks.processes.limits.wire import Grpc, Http, Request, ZooKeeper, field, jute, znodes

CRATES = ROOT / "crates"
GRANT = gateway("lease/grant", ID=LEASE, TTL=3600)
SLOW = (Behavior.SLOW, Behavior.NOT_READING)


@dataclass
class Repeated:
    """Clients that repeat their requests. One member with the `data` gets all these loads in turn."""

    name: str
    requests: Sequence[Request]
    # Some client must receive this many bytes, or the load has not done what its name says.
    expected: int = 400_000
    clients: int = 300
    behaviors: Sequence[Behavior] = (Behavior.PROMPT, Behavior.STALLING, Behavior.VANISHING)
    # Whether the clients that stall do so within their request, and not before the response.
    is_upload: bool = False
    setup: Callable[[], Iterable[Request]] = tuple
    # Each is sent twice a second meanwhile.
    triggers: Sequence[Request] = ()
    # Root's, if the setup enables authentication.
    password: str = ""

    @property
    def is_for_etcd(self) -> bool:
        return any(map(is_for_etcd, self.requests))


@dataclass
class Scripted:
    """A script that runs once, however long that takes, on a new member."""

    name: str
    script: Callable[[Clients], Awaitable[None]]
    setup: Callable[[], Iterable[Request]] = tuple
    flags: Sequence[str] = ()
    is_for_etcd: bool = True
    # "full-disk" or "full-quota". The member must then reject writes, so the light client sends none.
    fault: str = ""


Load = Repeated | Scripted


def data() -> Iterator[Request]:
    yield GRANT
    yield from keys(b"list/%0100d", 20_000, 2000, LEASE)
    yield gateway("kv/put", key=b"large", value=VALUE)
    yield gateway("election/campaign", name=b"office", lease=LEASE, value=VALUE)
    yield consul_txn(("set", "large", VALUE[:350_000]))
    for at in range(60):
        yield consul_txn(*(("set", f"tree/{at // 10}/{at}/{n}", VALUE[:1000]) for n in range(50)))
    yield znodes([b"/large"], VALUE)
    yield znodes([b"/list", b"/ephemeral", *(b"/list/%0100d" % n for n in range(15_000))])


def declared(files: str, pattern: str) -> list[str]:
    found = [match for file in sorted(CRATES.glob(files)) for match in re.findall(pattern, file.read_text(), re.M | re.S)]
    assert found, f"no routes in {files}"
    return found


def grpc_methods() -> Iterator[str]:
    for text in declared("proto/**/*.proto", r"^package (.*)"):
        for service, methods in re.findall(r"^service (\w+) \{(.*?)^\}", text, re.M | re.S):
            yield from (f"/{text.split(';')[0]}.{service}/{name}" for name in re.findall(r"rpc (\w+)", methods))
    yield from (f"/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo" for version in ("v1", "v1alpha"))
    yield from declared("admin/src/wire.rs", r'GRPC_METHOD: &str = "(.*?)"')


def uploads() -> Iterator[Repeated]:
    """A large request for every route."""
    text, padding = b'{"padding":"%s"}' % (b"p" * len(VALUE)), field(99, VALUE)
    calls = re.findall(r'"([a-z/-]+)"', declared("etcd/src/gateway.rs", r"fn is_known.*?/// The caller")[0])
    pages = [re.sub(r"\{.*", "x", path) for path in declared("server/src/**/*.rs", r'\.route\(\s*"(.*?)"')]
    consul = declared("consul/src/routes.rs", r'\(\s*"(/v1/[a-z/]+)"')
    families: dict[str, Sequence[Request]] = {
        "gRPC": [Grpc(path, padding) for path in grpc_methods()],
        "gateway": [Http("client", "POST", f"/v3/{call}", text) for call in calls],
        "admin": [Http("client", "POST", f"/admin/v1/{call}", text) for call in declared("admin/src/*.rs", r'^    "([a-z/]+)"[^\n]* -> ')],
        "page": [Http(port, "GET", path, text) for path in pages for port in ("client", "metrics")],
        "Consul": [Http("consul", verb, re.sub("/$", "/x", path), text[:500_000]) for path in consul for verb in ("GET", "PUT")],
        "ZooKeeper": [ZooKeeper([(op, jute(b"/x") + jute(VALUE) + bytes(8))]) for op in (*range(1, 23), *range(100, 108))],
    }
    for family, requests in families.items():
        yield Repeated(f"large requests, {len(requests)} {family} routes", requests, 1, max(450, 3 * len(requests)), is_upload=True)


def downloads() -> Iterator[Repeated]:
    """The routes whose responses grow with the data."""
    span, large, office = field(1, b"list/") + field(2, b"list0"), field(1, b"large"), field(1, b"office")
    put = etcd("KV/Put", large + field(2, VALUE))
    yield Repeated("lists", [etcd("KV/Range", span), etcd("KV/Txn", field(2, field(1, span)))])
    yield Repeated("lists, JSON", [gateway("kv/range", key=b"list/", range_end=b"list0")])
    yield Repeated("lists, streamed", [etcd("KV/RangeStream", span)])
    yield Repeated("a large value", [etcd("KV/Range", large), gateway("kv/range", key=b"large")])
    yield Repeated("writes that read", [etcd("KV/Txn", field(2, field(2, field(1, b"x"))) + field(2, field(1, large)))])
    yield Repeated("watchers", [etcd("Watch/Watch", field(1, large))], triggers=[put])
    yield Repeated("watchers, JSON", [gateway("watch", create_request={"key": b64(b"large")})], triggers=[put])
    yield Repeated("watchers beside lists", [etcd("Watch/Watch", field(1, large))], triggers=[put, *[etcd("KV/Range", span)] * 20])
    yield Repeated("watchers of history", [etcd("Watch/Watch", field(1, span + field(3, 1)))])
    lease_keys = etcd("Lease/LeaseTimeToLive", field(1, LEASE) + field(2, 1))
    yield Repeated("a lease's keys", [lease_keys, gateway("lease/timetolive", ID=LEASE, keys=True), etcd("Lease/LeaseLeases")])
    for method in ("Leader", "Observe"):
        both: list[Request] = [Grpc(f"/v3electionpb.Election/{method}", office), gateway(f"election/{method.lower()}", name=b"office")]
        yield Repeated(f"election: {method}", both)
    yield Repeated("snapshots", [etcd("Maintenance/Snapshot"), gateway("maintenance/snapshot")])
    yield Repeated("hashes", [etcd("Maintenance/Hash"), etcd("Maintenance/HashKV")], 1)
    yield Repeated("admin: values", [admin("keys/get", key=b64(b"large")), admin("keys/list", prefix=b64(b"list/"))], 10_000)
    scans = [admin(call) for call in ("leases", "du", "locks", "doctor")]
    scans += [admin("history", key="", prefix=True), admin("revert/preview", prefix=b64(b"list/"), to_revision=1)]
    yield Repeated("admin: scans", [*scans, admin("keys/search", contains=b64(b"99")), admin("revert/keys", prefix=b64(b"list/"))], 1000)
    yield Repeated("metrics", [Http("metrics", "GET", "/metrics")], 10_000)
    yield Repeated("Consul: lists", [Http("consul", "GET", f"/v1/kv/{what}") for what in ("tree/?recurse", "tree/?keys", "large?raw")])
    yield Repeated("Consul: writes that read", [consul_txn(("set", "x", b""), ("get-tree", "tree/0/", b""), ("get", "large", b""))])
    # The index is never reached, so each change wakes all queries, which read and wait again.
    blocking = Http("consul", "GET", f"/v1/kv/tree/0/?recurse&index={1 << 40}&wait=2s")
    change = Http("consul", "PUT", "/v1/kv/tree/0/x?flags=1")
    yield Repeated("Consul: blocking queries", [blocking], clients=1500, triggers=[change])
    yield Repeated("ZooKeeper: a large node", [ZooKeeper([(4, jute(b"/large") + b"\0")] * 3)])
    yield Repeated("ZooKeeper: children", [ZooKeeper([(8, jute(b"/list") + b"\0")])])


def slow_readers() -> Iterator[Repeated]:
    """The large downloads again, for clients that read slowly or not at all."""
    loads = {load.name: load for load in downloads()}
    families = {
        "lists": ["lists", "lists, JSON", "lists, streamed", "snapshots"],
        "values": ["a large value", "writes that read", "a lease's keys", "election: Leader", "election: Observe"],
        "watchers": ["watchers", "watchers, JSON", "watchers of history"],
        "admin": ["admin: values"],
        "Consul": ["Consul: lists", "Consul: writes that read"],
        "ZooKeeper": ["ZooKeeper: a large node", "ZooKeeper: children"],
    }
    for family, names in families.items():
        requests = [request for name in names for request in loads[name].requests]
        # If an application does not read, its gRPC library still drains the socket, and flow control stops the stream.
        requests += [replace(request, window=65535) for request in requests if isinstance(request, Grpc)]
        triggers = [trigger for name in names for trigger in loads[name].triggers]
        yield Repeated(f"slow readers: {family}", requests, behaviors=SLOW, triggers=triggers)
    # Only a tenth of the watchers share each event.
    watches = [etcd("Watch/Watch", field(1, field(1, b"part%d/" % n) + field(2, b"part%d0" % n))) for n in range(10)]
    puts = [put for n in range(10) for put in keys(b"part%d/%%d" % n, 125, 3000)]
    yield Repeated("slow readers: ordinary puts", watches, behaviors=SLOW, triggers=puts)
    # The watchers fill the pool for events, so the observers cannot share theirs.
    proclaim = gateway("kv/put", key=b"office/%x" % LEASE, value=VALUE, lease=LEASE)
    observers = [*loads["election: Observe"].requests] * 10
    yield Repeated("slow readers: observers", [*observers, *watches], behaviors=SLOW, triggers=[*puts, proclaim])


def crowds() -> Iterator[Scripted]:
    """Many clients that wait for one small change."""
    value = VALUE[:1000]
    observe, campaign = Grpc("/v3electionpb.Election/Observe", field(1, b"office")), gateway("election/campaign", name=b"office", lease=LEASE, value=value)
    yield Scripted("election: 6,000 observers", partial(scripts.wait_together, 6000, observe, campaign, len(value)), lambda: [GRANT])
    # The key's index is below 10 until the change.
    writes = [consul_txn(("set", f"key{n}", b"")) for n in range(10)]
    query, change = Http("consul", "GET", "/v1/kv/key0?index=10&wait=10m"), consul_txn(("set", "key0", value))
    queries = partial(scripts.wait_together, 12_000, query, change, len(value))
    yield Scripted("Consul: 12,000 blocking queries", queries, lambda: writes, is_for_etcd=False)


def large_revisions() -> Iterator[Scripted]:
    for count in (4000, 24_000):
        name = f"watchers of a delete of {count * 2 // 1000} MB"
        yield Scripted(name, partial(scripts.watch_delete, count), partial(keys, b"old/%08d", count, 2000))
    yield Scripted("delete and compact", scripts.delete_and_compact, lambda: keys(b"old/%08d", 180_000, 1))
    yield Scripted("JSON watchers catch up", partial(scripts.catch_up, 1000), lambda: keys(b"old/%08d", 1000, 1000))


def one_slow_client() -> Iterator[Scripted]:
    old = partial(keys, b"old/%08d")
    yield Scripted("streams: slow readers under a quota", streams.write_beside_slow_readers, partial(old, 3500, 2000), [f"--quota-backend-bytes={streams.QUOTA}"])
    yield Scripted("streams: cancels beside a progress request", partial(streams.cancel_beside_progress_request, 20_000))
    yield Scripted("streams: overlapping ranges", partial(streams.delete_under_overlapping_ranges, 5000), partial(old, 9000, 1))
    yield Scripted("streams: keys with a long prefix", partial(streams.delete_watched_deep_keys, 20_000), partial(keys, streams.DEEP_KEY, 20_000, 1))
    yield Scripted("streams: 20,000 watchers resume", partial(streams.resume_watchers, 20_000), partial(old, 20_000, 500))
    yield Scripted("streams: watchers created one by one", partial(streams.create_one_by_one, 3000))
    yield Scripted("streams: paused on a shared connection", streams.pause_streams_of_one_connection, partial(old, 10_000, 2000), is_for_etcd=False)
    children = znodes([b"/list", *(b"/list/%08d" % n for n in range(12_000))])
    listing = partial(streams.list_children_beside_slow_list, 12_000)
    yield Scripted("streams: ZooKeeper beside a slow list", listing, lambda: chain([children], old(15_000, 2000)), is_for_etcd=False)


def large_commands() -> Iterator[Scripted]:
    """Small requests that touch more keys than fit in memory."""
    yield Scripted("end of a session with 180,000 nodes", partial(scripts.end_zookeeper_session, 180_000), is_for_etcd=False)
    yield Scripted("end of a Consul session", partial(scripts.end_consul_session, 120_000), is_for_etcd=False)
    long_keys = partial(keys, LONG_KEY, LONG_KEYS, 1)
    yield Scripted("200 bulk deletes at once", scripts.delete_ranges, long_keys, ["--max-txn-ops=200"])
    # etcd exits when its disk is full.
    yield Scripted("bulk delete on a full disk", scripts.delete_on_full_disk, long_keys, is_for_etcd=False, fault="full-disk")
    deletes, longer_keys = partial(scripts.small_deletes_on_full_disk, 50_000), partial(keys, b"old/%08d" + b"k" * 3988, 50_000, 1)
    yield Scripted("small deletes on a full disk", deletes, longer_keys, is_for_etcd=False, fault="full-disk")
    yield Scripted("keys of a large lease", scripts.list_lease, lambda: chain([GRANT], long_keys(LEASE)))
    yield Scripted("recovery from a full quota", scripts.recover_quota, flags=[f"--quota-backend-bytes={8 << 20}"], fault="full-quota")


def all_loads() -> Iterator[Load]:
    yield from uploads()
    yield from downloads()
    yield from slow_readers()
    yield Repeated("unfinished headers", [Http(port, "GET", "/") for port in ("client", "consul", "metrics")], 1, 900, is_upload=True)
    nodes = [b"/ephemeral/%08d" % n for n in range(28_000)]
    yield Repeated("end of a large session", [znodes(nodes, ephemeral=True)], clients=1)
    deletes = [gateway("kv/deleterange", key=b"old/", range_end=end) for end in (b"old/00080000", b"old0")]
    yield Repeated("large deletes", deletes, 1, 2, setup=lambda: keys(b"old/%08d", 600_000, 10))
    # This is the last load of the shared member, because it enables authentication.
    root = [gateway("auth/user/add", name="root", password="secret"), gateway("auth/user/grant", user="root", role="root")]
    logins = [gateway("auth/authenticate", name="ann", password="p" * size) for size in (10, len(VALUE))]
    yield Repeated("wrong passwords", logins, 1, is_upload=True, setup=lambda: [*root, gateway("auth/enable")], password="secret")
    yield from crowds()
    yield from large_revisions()
    yield from one_slow_client()
    yield from large_commands()
