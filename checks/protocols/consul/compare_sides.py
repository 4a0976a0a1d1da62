"""Sends each request to both servers and compares the responses in a form that does not depend on the server.

Session IDs and indexes differ, so requests and responses use names instead: `@s12@` is the session that write number 12 created, and
`@i12@` is the index of that write. The state is read after every write, so an index is named as soon as it exists. Equal names therefore
imply that the indexes of the two servers are in the same order. X-Consul-Index is checked by rules: see `Side.check_index`.
"""

import json
import re
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, NamedTuple
from urllib.parse import parse_qs, unquote, urlsplit

from checks.protocols.consul.api import Client, Response
from checks.protocols.consul.servers import Servers

UUID = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")
HEADERS = ("allow", "location", "content-type", "x-consul-knownleader", "x-consul-index", "x-consul-lastcontact")
# What follows these comes from Go's libraries or links to Consul's documentation.
UNCOMPARED_TAIL = re.compile(r"(^Failed to parse body: |^Request decode failed: |Invalid UUID|too large, max size: \d+ bytes).*", re.DOTALL)


class Difference(Exception):
    pass


class Answer(NamedTuple):
    status: int
    headers: dict[str, Any]
    body: Any
    indented: bool


def query_of(target: str) -> str:
    """The target without the options that have no effect on the result."""
    path, _, query = target.partition("?")
    options = parse_qs(query, keep_blank_values=True)
    names = ("keys", "recurse", "raw", "separator", "seperator")
    return f"{path}?" + "&".join(f"{name}={options[name][0]}" for name in names if name in options)


class Side:
    """One server, with its values for the names."""

    def __init__(self, servers: Servers) -> None:
        self.servers = servers
        self.clients = [servers.client(i) for i in range(servers.size)]
        self.values: dict[str, str] = {}
        self.names: dict[str, str] = {}
        self.newest = 0
        self.queries: dict[str, tuple[int, Any]] = {}

    def send(self, client: Client, method: str, target: str, body: object = None) -> None:
        if body is not None and not isinstance(body, bytes):
            body = re.sub(r'"(@i\d+@)"|(@s\d+@)', lambda match: self.values[match[1] or match[2]], json.dumps(body)).encode()
        client.send(method, re.sub(r"@[is]\d+@", lambda match: self.values[match[0]], target), body)

    def receive(self, client: Client) -> Response:
        try:
            return client.receive()
        except OSError as error:
            raise Difference(f"{self.servers.name} does not respond: {error!r}") from error

    def index_name(self, index: int, write: int) -> str:
        name = f"@i{write}@"
        if str(index) not in self.names and index > self.newest and name not in self.values:
            self.values[name], self.names[str(index)] = str(index), name
        return self.names.get(str(index), f"{index}, which is not the index of any write")

    def end_write(self, write: int, stored: bool) -> None:
        """Forgets the index of a write that left no entry. Quorate uses it again if the write had no effect."""
        if (index := self.values.get(f"@i{write}@")) is None:
            return
        if stored:
            self.newest = int(index)
        else:
            del self.names[index], self.values[f"@i{write}@"]

    def text(self, text: str) -> str:
        text = UUID.sub(lambda match: self.names.get(match[0], match[0]), UNCOMPARED_TAIL.sub(r"\1", text))
        return re.sub(r"(?<=index )(\d+) != (\d+)$", lambda match: self.index_mismatch(*match.groups()), text)

    def index_mismatch(self, current: str, given: str) -> str:
        return f"{self.names.get(current, 'new' if int(current) > self.newest else current)} != {self.names.get(given, given)}"

    def named(self, value: Any, write: int, key: str = "") -> Any:
        if isinstance(value, dict):
            return {key: self.named(item, write, key) for key, item in value.items()}
        if isinstance(value, list):
            return [self.named(item, write) for item in value]
        if key in ("CreateIndex", "ModifyIndex"):
            return self.index_name(value, write)
        return self.text(value) if isinstance(value, str) else value

    def answer(self, target: str, response: Response, write: int) -> Answer:
        headers: dict[str, Any] = {name: response.headers[name] for name in HEADERS if name in response.headers}
        for name in headers.keys() & {"x-consul-index", "x-consul-lastcontact"}:
            headers[name] = "a number" if headers[name].isdigit() else headers[name]
        if response.status == 500:
            # Consul adds the headers of a read to some errors.
            headers = {name: value for name, value in headers.items() if not name.startswith("x-consul")}
        if response.status == 301:
            location = urlsplit(headers.get("location", ""))
            return Answer(301, {"location": (unquote(location.path), parse_qs(location.query, keep_blank_values=True))}, None, False)
        if response.status == 400 and response.body in (b"", b"Unprintable character in the path"):
            return Answer(400, {}, None, False)
        if headers.get("content-type") != "application/json":
            if response.status == 200 or not response.body:
                headers.pop("content-type", None)  # Consul guesses the type of a raw value.
                return Answer(response.status, headers, response.body, False)
            return Answer(response.status, headers, self.text(response.text), False)
        body = response.json()
        if target.startswith("/v1/session/create") and UUID.fullmatch(body.get("ID", "")):
            self.values[f"@s{write}@"], self.names[body["ID"]] = body["ID"], f"@s{write}@"
        if target.startswith(("/v1/session/list", "/v1/session/node/")):
            if body != sorted(body, key=lambda session: session["ID"]):
                raise Difference(f"{self.servers.name} does not sort sessions by ID")
            body.sort(key=lambda session: session["CreateIndex"])
        return Answer(response.status, headers, self.named(body, write), response.body.endswith(b"\n"))

    def check_index(self, target: str, response: Response, answer: Answer) -> None:
        """Checks the rules on which blocking queries rely."""
        query, index, result = query_of(target), response.index, (answer.status, answer.body)
        entries = [entry for entry in response.json() if isinstance(entry, dict)] if isinstance(answer.body, list) else []
        modified = max((entry["ModifyIndex"] for entry in entries), default=1)
        previous_index, previous_result = self.queries.get(query, (0, None))
        self.queries[query] = index, result
        if index < modified:
            problem = f"is below {modified}"
        elif entries and query.startswith("/v1/kv/") and "recurse" not in query and index != modified:
            problem = f"is not the key's ModifyIndex, {modified}"
        elif self.servers.name == "consul" and answer.status == 404 and ("recurse" in query or "keys" in query):
            return  # Consul's index for a prefix can fall when a shorter prefix is deleted.
        elif index < previous_index:
            problem = f"has fallen from {previous_index}"
        elif index == previous_index and result != previous_result:
            problem = "has not changed with the result"
        else:
            return
        raise Difference(f"{self.servers.name}: X-Consul-Index {index} {problem}")


@dataclass
class Blocked:
    """A blocking query in progress, with a connection and the index that it waits to exceed for each side."""

    target: str
    answer: Answer
    indexes: list[int]
    clients: list[Client] = field(default_factory=list)
    saw_deleted_tree: bool = False

    def waiting(self, index: int, wait: str = "10m") -> str:
        return f"{self.target}{'&' if '?' in self.target else '?'}index={index}&wait={wait}"


class Pair:
    """The reference and the subject during one case, whose keys begin with `root`. Members of a cluster take requests in turn."""

    def __init__(self, reference: Servers, subject: Servers, root: str, counts: Counter[tuple[str, int]]) -> None:
        self.sides, self.root, self.counts = (Side(reference), Side(subject)), root, counts
        self.turn = self.writes = 0
        self.entries: dict[str, dict[str, Any]] = {}
        self.sessions: list[dict[str, Any]] = []
        self.blocked: list[Blocked] = []
        self.history: deque[str] = deque(maxlen=6)

    def close(self) -> None:
        for clients in [side.clients for side in self.sides] + [query.clients for query in self.blocked]:
            for client in clients:
                client.close()

    def call(self, method: str, path: str, body: object = None) -> Answer:
        """Compares a request for /v1/`path`. After anything but a GET, also compares the state and the blocked queries."""
        target = f"/v1/{path}"
        self.history.append(f"{method} {target[:300]} {'' if body is None else str(body)[:900]}")
        if method == "GET":
            if "stale" in target:
                self.read_state()  # A linearizable read on the same member makes the result predictable.
            else:
                self.turn += 1
            answer = self.compare(method, target, body)
        else:
            self.turn, self.writes = self.turn + 1, self.writes + 1
            answer = self.compare(method, target, body)
            self.turn += 1
            self.read_state(sessions=path.startswith("session/"))
            stored = any(item["ModifyIndex"] == f"@i{self.writes}@" for item in (*self.entries.values(), *self.sessions))
            for side in self.sides:
                side.end_write(self.writes, stored)
            self.check_blocked(deleted_tree="recurse" in path or "delete-tree" in str(body))
        route = re.match(r"session/\w*|\w*", path)
        self.counts[f"{method} {route and route[0]}", answer.status] += 1
        return answer

    def read_state(self, sessions: bool = False) -> None:
        self.entries = {entry["Key"]: entry for entry in self.compare("GET", f"/v1/kv/{self.root}?recurse").body or ()}
        if sessions:
            self.sessions = self.compare("GET", "/v1/session/list").body

    def compare(self, method: str, target: str, body: object = None, adapt: Callable[[int], str] | None = None) -> Answer:
        """`adapt` gives the target for each side, if they differ."""
        clients = [side.clients[self.turn % len(side.clients)] for side in self.sides]
        for i, (side, client) in enumerate(zip(self.sides, clients)):
            side.send(client, method, adapt(i) if adapt else target, body)
        responses = [side.receive(client) for side, client in zip(self.sides, clients)]
        expected, actual = (side.answer(target, response, self.writes) for side, response in zip(self.sides, responses))
        if target.startswith("/v1/txn") and expected.status == actual.status == 200 and method == "PUT":
            self.correct_unchanged_writes(expected, actual)
        if expected != actual:
            raise Difference(f"{method} {target[:300]}\nexpected {str(expected)[:1500]}\nreceived {str(actual)[:1500]}")
        if "x-consul-index" in actual.headers:
            before = [side.queries.get(query_of(target)) for side in self.sides]
            for side, response in zip(self.sides, responses):
                side.check_index(target, response, actual)
            unaffected = before[0] == (responses[0].index, (200, actual.body)) and target.startswith("/v1/kv/")
            if unaffected and before[1] and before[1][0] != responses[1].index:
                raise Difference(f"GET {target}: X-Consul-Index has risen because of other keys")
        return actual

    def correct_unchanged_writes(self, expected: Answer, actual: Answer) -> None:
        """Consul reports a new ModifyIndex for a write that changes nothing, but keeps the old one. Quorate reports the one it keeps."""
        for theirs, ours in zip(expected.body["Results"], actual.body.get("Results") or ()):
            theirs, ours = theirs["KV"], ours["KV"]
            stored = self.entries.get(ours["Key"], {})
            if theirs["ModifyIndex"] == f"@i{self.writes}@" and {**ours, "Value": None} == {**stored, "Value": None}:
                theirs["ModifyIndex"] = ours["ModifyIndex"]

    def observe(self, target: str) -> Blocked:
        answer = self.compare("GET", target)
        return Blocked(target, answer, [side.queries[query_of(target)][0] for side in self.sides])

    def wait_briefly(self, path: str, offset: int, wait: str) -> None:
        """Compares a blocking query whose index is `offset` away from the current one."""
        self.history.append(f"GET /v1/{path} with the index {offset:+} and wait={wait}")
        query = self.observe(f"/v1/{path}")
        answer = self.compare("GET", query.target, adapt=lambda i: query.waiting(query.indexes[i] + offset, wait))
        self.counts["blocking, no write", answer.status] += 1

    def block(self, path: str) -> None:
        """Starts a blocking query, which is checked after every write until its result changes."""
        self.history.append(f"GET /v1/{path} blocks")
        query = self.observe(f"/v1/{path}")
        self.blocked.append(query)
        for side, index in zip(self.sides, query.indexes):
            query.clients.append(side.servers.client(self.turn % side.servers.size))
            side.send(query.clients[-1], "GET", query.waiting(index))

    def check_blocked(self, deleted_tree: bool) -> None:
        for query in list(self.blocked):
            now = self.observe(query.target)
            query.saw_deleted_tree |= deleted_tree
            for side, client, old, new in zip(self.sides, query.clients, query.indexes, now.indexes):
                if side.servers.name == "consul" and query.saw_deleted_tree:
                    continue  # Consul can miss such a deletion, and later changes too.
                if now.answer != query.answer and new > old:
                    self.await_change(side, client, query, now.answer)
                elif new == old and client.readable(0):
                    raise Difference(f"{side.servers.name}: the blocked query {query.target} has returned without a change")
            if now.answer != query.answer:
                self.counts["blocking, woken", now.answer.status] += 1
                self.blocked.remove(query)
                for client in query.clients:
                    client.close()

    def await_change(self, side: Side, client: Client, query: Blocked, expected: Answer) -> None:
        # An earlier write may have raised the index without changing the result. A client then asks again with that index.
        for _ in range(100):
            response = side.receive(client)
            if (answer := side.answer(query.target, response, self.writes)) != query.answer:
                break
            side.send(client, "GET", query.waiting(response.index))
        if answer != expected:
            raise Difference(f"{side.servers.name}: the blocked query {query.target}\nexpected {expected}\nreceived {answer}")
        side.check_index(query.target, response, answer)
