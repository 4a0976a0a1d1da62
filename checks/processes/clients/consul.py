"""A Consul client over TLS, whose token names a user."""

import base64
import json
import random
import re
from collections.abc import Sequence
from typing import Any

from checks.support.harness import Failed, b64
from checks.processes.clients.etcd import PASSWORD
from checks.processes.clients.store import Conflict, Expired, Http, NoSpace, Rejected, Store, Target, Unavailable, Unknown

PORT = 8500
PREFIX = "consul/"
TTL_SECONDS = 10
# By status and a part of the text. The first match counts.
ERRORS: dict[tuple[int, str], type[Unavailable]] = {
    (500, "may or may not have taken effect"): Unknown,
    (500, "server stopped"): Unknown,
    (500, "database space exceeded"): NoSpace,
    (500, "invalid session"): Expired,
    (500, "upgrade every member"): Rejected,
    (500, "No cluster leader"): Rejected,
    (500, "leader changed"): Rejected,
    (500, "request timed out"): Rejected,
    (500, "not supported for learner"): Rejected,
    (500, "has not caught up"): Rejected,
    (500, "disk is full"): Rejected,
    (429, "too many requests"): Rejected,
}
ROW_HEADER = re.compile(rb"#consul \d+ \d+ (\S+)\n")


def split_row(row: bytes) -> tuple[bytes, bool]:
    """The value in a row of the store, and whether a session holds it."""
    header = ROW_HEADER.match(row)
    return (row[header.end() :], header[1] != b"-") if header else (row, False)


class Consul(Store):
    protocol = "Consul"
    row_prefix = f"__quorate/consul/kv/{PREFIX}"
    session_seconds = 2 * TTL_SECONDS

    def __init__(self, target: Target, rng: random.Random) -> None:
        super().__init__(target, rng)
        self.http = Http(target, PORT, rng)
        self.session = ""
        # The X-Consul-Index of the last response.
        self.index = 0

    def disconnect(self) -> None:
        self.http.close()

    def call(self, method: str, path: str, body: bytes = b"", may_be_missing: bool = False) -> Any:
        with self.http.request(method, f"/v1/{path}", body, {"X-Consul-Token": f"consul:{PASSWORD}"}) as response:
            text = response.read().decode()
        self.index = int(response.headers.get("X-Consul-Index", 0))
        if response.status == 200:
            # Only the agent's calls have no response body.
            return None if path.startswith("agent/") else json.loads(text)
        if response.status == 404 and may_be_missing:
            return []
        self.disconnect()
        kind = next((kind for (status, part), kind in ERRORS.items() if response.status == status and part in text), Failed)
        raise kind(f"Consul's {method} {path}: {response.status} {text}")

    def write(self, method: str, path: str, value: bytes = b"") -> None:
        if not self.call(method, f"kv/{PREFIX}{path}", value):
            raise Conflict

    def entries(self, path: str) -> dict[str, tuple[bytes, int]]:
        found = self.call("GET", f"kv/{PREFIX}{path}", may_be_missing=True)
        return {entry["Key"].removeprefix(PREFIX): (base64.b64decode(entry["Value"] or ""), entry["ModifyIndex"]) for entry in found}

    def read(self, name: str) -> tuple[bytes, int] | None:
        return self.entries(name).get(name)

    def read_all(self) -> dict[str, bytes]:
        return {name: value for name, (value, _) in self.entries("?recurse").items()}

    def create(self, name: str, value: bytes) -> None:
        self.swap(name, value, 0)

    def put(self, name: str, value: bytes) -> None:
        self.write("PUT", f"{name}?flags={self.rng.choice((0, 7))}", value)

    def put_all(self, names: Sequence[str], value: bytes) -> int:
        operations = [{"KV": {"Verb": "set", "Key": PREFIX + name, "Value": b64(value)}} for name in names]
        return int(self.call("PUT", "txn", json.dumps(operations).encode())["Results"][0]["KV"]["ModifyIndex"])

    def swap(self, name: str, value: bytes, version: int) -> None:
        self.write("PUT", f"{name}?cas={version}", value)

    def delete(self, name: str) -> None:
        self.write("DELETE", name)

    def open_session(self) -> None:
        session = {"TTL": f"{TTL_SECONDS}s", "LockDelay": "200ms", "Behavior": self.rng.choice(("release", "delete"))}
        self.session = self.call("PUT", "session/create", json.dumps(session).encode())["ID"]

    def renew_session(self) -> None:
        if not self.call("PUT", f"session/renew/{self.session}", may_be_missing=True):
            raise Expired

    def close_session(self) -> None:
        self.call("PUT", f"session/destroy/{self.session}")

    def lock(self, name: str, value: bytes) -> None:
        self.write("PUT", f"{name}?acquire={self.session}", value)
