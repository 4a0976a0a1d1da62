"""An etcd client on the JSON gateway, which logs in with a password. Its sessions are leases."""

import base64
import json
import random
from collections.abc import Generator, Sequence
from contextlib import suppress
from typing import Any

from checks.support.harness import Failed, b64
from checks.processes.clients.store import Conflict, Expired, Http, NoSpace, Rejected, Store, Target, Unavailable, Unknown

PORT = 2379
PASSWORD = "soak-password"
ERRORS: dict[str, type[Unavailable]] = {
    "etcdserver: no leader": Rejected,
    "etcdserver: too many requests": Rejected,
    "etcdserver: rpc not supported for learner": Rejected,
    "etcdserver: member has not caught up with the cluster yet": Rejected,
    "etcdserver: member's disk is full": Rejected,
    "etcdserver: invalid auth token": Rejected,
    "etcdserver: revision of auth store is old": Rejected,  # A role changes when the service checks begin.
    "etcdserver: mvcc: database space exceeded": NoSpace,
    "etcdserver: requested lease not found": Expired,
    "etcdserver: leader changed": Unknown,
    "etcdserver: request timed out": Unknown,
    "etcdserver: server stopped": Unknown,
}
Json = dict[str, Any]


def prefix_range(prefix: str) -> Json:
    return {"key": b64(prefix), "range_end": b64(prefix[:-1] + chr(ord(prefix[-1]) + 1))}


# A range of all keys leaves out the other keyspaces.
ALL_ROWS = ({"key": "AA==", "range_end": "AA=="}, prefix_range("__quorate/"))


def decode(kv: Json) -> tuple[str, bytes]:
    return base64.b64decode(kv["key"]).decode(errors="surrogateescape"), base64.b64decode(kv.get("value", ""))


class Etcd(Store):
    protocol = "etcd"
    row_prefix = "etcd/"
    session_seconds = 8

    def __init__(self, target: Target, rng: random.Random, user: str | None = "etcd") -> None:
        super().__init__(target, rng)
        self.http, self.user = Http(target, PORT, rng), user
        self.headers: dict[str, str] = {}
        self.lease = ""

    def disconnect(self) -> None:
        self.http.close()

    def log_in(self) -> None:
        self.http.connect()
        if self.user and self.http.requests == 0:
            self.headers = {}
            try:
                self.headers = {"Authorization": self.post("auth/authenticate", {"name": self.user, "password": PASSWORD})["token"]}
            except Unknown as error:
                raise Rejected(f"cannot log in: {error}") from None

    def parse(self, path: str, text: bytes) -> Json:
        message: Json = json.loads(text)
        if "error" not in message and "code" not in message:
            return dict(message.get("result", message))
        self.disconnect()
        # A stream nests its error.
        reason = (message["error"] if isinstance(message.get("error"), dict) else message)["message"]
        kind = next((kind for start, kind in ERRORS.items() if reason.startswith(start)), Failed)
        raise kind(f"etcd's {path}: {reason}")

    def post(self, path: str, body: Json) -> Json:
        with self.http.request("POST", f"/v3/{path}", json.dumps(body).encode(), self.headers) as response:
            return self.parse(path, response.read())

    def call(self, path: str, body: Json) -> Json:
        self.log_in()
        return self.post(path, body)

    def watch(self, keys: Json, revision: int, *more_keys: Json) -> Generator[Json, None, None]:
        """The responses of a watch that starts at this revision. It never ends without an error."""
        self.log_in()
        body = "\n".join(json.dumps({"create_request": each | {"start_revision": revision}}) for each in (keys, *more_keys)).encode()
        try:
            with self.http.request("POST", "/v3/watch", body, self.headers) as response:
                while (line := response.readline()).endswith(b"}\n"):
                    yield self.parse("watch", line)
                if response.status != 200 and line:
                    self.parse("watch", line)
        finally:
            self.disconnect()
        raise Unknown("the watch stream ended")

    def key(self, name: str) -> Json:
        return {"key": b64(self.row_prefix + name)}

    def txn(self, compare: list[Json], puts: list[Json]) -> int:
        reply = self.call("kv/txn", {"compare": compare, "success": [{"request_put": put} for put in puts]})
        if not reply.get("succeeded"):
            raise Conflict
        return int(reply["header"]["revision"])

    def read(self, name: str) -> tuple[bytes, int] | None:
        found = self.call("kv/range", self.key(name)).get("kvs")
        return (decode(found[0])[1], int(found[0]["mod_revision"])) if found else None

    def read_all(self) -> dict[str, bytes]:
        found = self.call("kv/range", prefix_range(self.row_prefix)).get("kvs", [])
        return {key.removeprefix(self.row_prefix): value for key, value in map(decode, found)}

    def create(self, name: str, value: bytes) -> int:
        return self.swap(name, value, 0)

    def put(self, name: str, value: bytes) -> int:
        return int(self.call("kv/put", self.key(name) | {"value": b64(value)})["header"]["revision"])

    def put_all(self, names: Sequence[str], value: bytes) -> int:
        return self.txn([], [self.key(name) | {"value": b64(value)} for name in names])

    def swap(self, name: str, value: bytes, version: int, lease: str = "0") -> int:
        unchanged = self.key(name) | {"target": "MOD", "result": "EQUAL", "mod_revision": version}
        return self.txn([unchanged], [self.key(name) | {"value": b64(value), "lease": lease}])

    def pad_log(self, size: int) -> None:
        """A transaction whose condition fails adds to the log, but not to the store or the history."""
        with suppress(Conflict):
            self.swap("padding", bytes(size), 1)

    def delete(self, name: str) -> int:
        reply = self.call("kv/deleterange", self.key(name))
        if not int(reply.get("deleted", 0)):
            raise Conflict
        return int(reply["header"]["revision"])

    def open_session(self) -> None:
        self.lease = self.call("lease/grant", {"TTL": self.session_seconds})["ID"]

    def renew_session(self) -> None:
        if int(self.call("lease/keepalive", {"ID": self.lease}).get("TTL", 0)) <= 0:
            raise Expired

    def close_session(self) -> None:
        self.call("lease/revoke", {"ID": self.lease})

    def lock(self, name: str, value: bytes) -> int:
        return self.swap(name, value, 0, self.lease)
