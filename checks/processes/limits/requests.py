"""Builds the requests of the heavy clients."""

import random
from collections.abc import Iterator

from checks.support.harness import b64
from checks.processes.limits.wire import Grpc, Http, Request, field

VALUE = random.Random(1).randbytes(1_000_000)
LEASE = 7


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


def is_for_etcd(request: Request) -> bool:
    return request.port in ("client", "metrics") and not (isinstance(request, Http) and request.path.startswith("/admin/"))
