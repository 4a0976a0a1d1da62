"""The data, and the loads on it. The routes come from the server's source, so a new one gets its large requests by itself."""

import random
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from checks.support.harness import ROOT, b64
from checks.processes.limits.wire import Grpc, Http, Request, ZooKeeper, field, jute, znodes

CRATES = ROOT / "crates"
VALUE = random.Random(1).randbytes(1_000_000)
LEASE = 7


@dataclass
class Load:
    name: str
    requests: Sequence[Request]
    # Some client must receive this many bytes, or the load has not done what its name says.
    expected: int = 400_000
    clients: int = 300
    # Whether the clients that stall do so within their request, and not before the response.
    is_upload: bool = False
    setup: Sequence[Request] = ()
    # Sent twice a second meanwhile.
    trigger: Request | None = None
    # Its requests are sent once, however long that takes, to a new member without data.
    # With a trigger, every client sends the request, and the trigger follows once.
    is_single: bool = False
    # It gets a new member with the data. This is for a load whose larger form is a known failure: it would exceed the limit now and then,
    # depending on how much the allocator has kept from earlier loads.
    is_isolated: bool = False


def gateway(call: str, **body: object) -> Http:
    return Http("client", "POST", f"/v3/{call}", {name: b64(it) if isinstance(it, bytes) else it for name, it in body.items()})


def admin(call: str, **body: object) -> Http:
    return Http("client", "POST", f"/admin/v1/{call}", body)


def etcd(method: str, message: bytes = b"") -> Grpc:
    return Grpc(f"/etcdserverpb.{method}", message)


def consul_txn(*operations: tuple[str, str, bytes]) -> Http:
    return Http("consul", "PUT", "/v1/txn", [{"KV": {"Verb": verb, "Key": key, "Value": b64(value)}} for verb, key, value in operations])


def keys(pattern: bytes, count: int, size: int, lease: int = 0) -> Iterator[Request]:
    rest = field(2, VALUE[:size]) + field(3, lease)
    for at in range(0, count, 125):
        yield etcd("KV/Txn", b"".join(field(2, field(2, field(1, pattern % n) + rest)) for n in range(at, at + 125)))


def data() -> Iterator[Request]:
    yield gateway("lease/grant", ID=LEASE, TTL=3600)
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


def uploads() -> Iterator[Load]:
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
        yield Load(f"large requests, {len(requests)} {family} routes", requests, 1, max(450, 3 * len(requests)), is_upload=True)


def downloads() -> Iterator[Load]:
    """The routes whose responses grow with the data."""
    span, large, office = field(1, b"list/") + field(2, b"list0"), field(1, b"large"), field(1, b"office")
    put = etcd("KV/Put", large + field(2, VALUE))
    yield Load("lists", [etcd("KV/Range", span), etcd("KV/Txn", field(2, field(1, span)))])
    yield Load("lists, JSON", [gateway("kv/range", key=b"list/", range_end=b"list0")])
    yield Load("lists, streamed", [etcd("KV/RangeStream", span)])
    yield Load("a large value", [etcd("KV/Range", large), gateway("kv/range", key=b"large")])
    yield Load("writes that read", [etcd("KV/Txn", field(2, field(2, field(1, b"x"))) + field(2, field(1, large)))])
    yield Load("watchers", [etcd("Watch/Watch", field(1, large))], trigger=put)
    yield Load("watchers, JSON", [gateway("watch", create_request={"key": b64(b"large")})], trigger=put)
    yield Load("watchers of history", [etcd("Watch/Watch", field(1, span + field(3, 1)))])
    lease_keys = etcd("Lease/LeaseTimeToLive", field(1, LEASE) + field(2, 1))
    yield Load("a lease's keys", [lease_keys, gateway("lease/timetolive", ID=LEASE, keys=True), etcd("Lease/LeaseLeases")])
    for method in ("Leader", "Observe"):
        both: list[Request] = [Grpc(f"/v3electionpb.Election/{method}", office), gateway(f"election/{method.lower()}", name=b"office")]
        yield Load(f"election: {method}", both, is_isolated=method == "Observe")
    yield Load("snapshots", [etcd("Maintenance/Snapshot"), gateway("maintenance/snapshot")])
    yield Load("hashes", [etcd("Maintenance/Hash"), etcd("Maintenance/HashKV")], 1)
    yield Load("admin: values", [admin("keys/get", key=b64(b"large")), admin("keys/list", prefix=b64(b"list/"))], 10_000)
    scans = [admin(call) for call in ("leases", "du", "locks", "doctor")]
    scans += [admin("history", key="", prefix=True), admin("revert/preview", prefix=b64(b"list/"), to_revision=1)]
    yield Load("admin: scans", [*scans, admin("keys/search", contains=b64(b"99")), admin("revert/keys", prefix=b64(b"list/"))], 1000)
    yield Load("metrics", [Http("metrics", "GET", "/metrics")], 10_000)
    yield Load("Consul: lists", [Http("consul", "GET", f"/v1/kv/{what}") for what in ("tree/?recurse", "tree/?keys", "large?raw")])
    yield Load("Consul: writes that read", [consul_txn(("set", "x", b""), ("get-tree", "tree/0/", b""), ("get", "large", b""))])
    # The index is never reached, so each change wakes all queries, which read and wait again.
    blocking = Http("consul", "GET", f"/v1/kv/tree/0/?recurse&index={1 << 40}&wait=2s")
    change = Http("consul", "PUT", "/v1/kv/tree/0/x?flags=1")
    yield Load("Consul: blocking queries", [blocking], clients=1500, trigger=change, is_isolated=True)
    yield Load("ZooKeeper: a large node", [ZooKeeper([(4, jute(b"/large") + b"\0")] * 3)])
    yield Load("ZooKeeper: children", [ZooKeeper([(8, jute(b"/list") + b"\0")])])


def crowds() -> Iterator[Load]:
    """Many clients that wait for one small change."""
    value = VALUE[:1000]
    observe, grant = Grpc("/v3electionpb.Election/Observe", field(1, b"office")), gateway("lease/grant", ID=LEASE, TTL=3600)
    campaign = gateway("election/campaign", name=b"office", lease=LEASE, value=value)
    yield Load("election: 6,000 observers", [observe], len(value), 6000, setup=[grant], trigger=campaign, is_single=True)
    # The key's index is below 10 until the change.
    writes = [consul_txn(("set", f"key{n}", b"")) for n in range(10)]
    query, change = Http("consul", "GET", "/v1/kv/key0?index=10&wait=10m"), consul_txn(("set", "key0", value))
    yield Load("Consul: 12,000 blocking queries", [query], len(value), 12_000, setup=writes, trigger=change, is_single=True)


def all_loads() -> Iterator[Load]:
    yield from uploads()
    yield from downloads()
    yield from crowds()
    yield Load("unfinished headers", [Http(port, "GET", "/") for port in ("client", "consul", "metrics")], 1, 900, is_upload=True)
    nodes = [b"/ephemeral/%08d" % n for n in range(28_000)]
    yield Load("end of a large session", [znodes(nodes, ephemeral=True)], clients=1, is_isolated=True)
    # Enough nodes that the verdict does not depend on the build: 120,000 come within 2 % of the default limit.
    workers = [b"/e/worker-%08d" % n for n in range(180_000)]
    session = [znodes([b"/e"]), znodes(workers, b"x" * 20, ephemeral=True)]
    yield Load("end of a session with 180,000 nodes", session, sum(map(len, workers)), is_single=True)
    deletes = [gateway("kv/deleterange", key=b"old/", range_end=end) for end in (b"old/00080000", b"old0")]
    yield Load("large deletes", deletes, 1, 2, setup=list(keys(b"old/%08d", 600_000, 10)))
    # This comes last, because it enables authentication.
    root = [gateway("auth/user/add", name="root", password="secret"), gateway("auth/user/grant", user="root", role="root")]
    logins = [gateway("auth/authenticate", name="ann", password="p" * size) for size in (10, len(VALUE))]
    yield Load("wrong passwords", logins, 1, is_upload=True, setup=[*root, gateway("auth/enable")])
