"""Generates catalog requests from a seed, compares the responses, and checks the indexes of Quorate's queries.

`normalized` removes the differences of form that compare_differences.py lists. No check runs or expires during a round.
"""

import functools
import json
import random
import re
from collections.abc import Sequence
from typing import Any

from checks.protocols.consul.api import Response
from checks.protocols.consul.compare_sides import HEADERS, Answer, Difference, Pair, Side

# Stands for the node of agent registrations. Both of its names sort before NODES.
AGENT = "@agent@"
AGENT_NODES = {"consul": "n0", "quorate": "127.0.0.1"}
NODES = ("x", "x-1", "x1")
SERVICES = ("web", "web-2", "db")
IDS = tuple(f"{name}{suffix}" for name in SERVICES for suffix in ("", "/1"))
# The only instance that moves between services. It has no checks, because Consul would leave them with the old service.
RENAMED = "renamed"
CHECKS = ("c", "c2", "t")
STATUSES = {"passing": "pass", "warning": "warn", "critical": "fail"}
TTL = {"TTL": "1h"}
SERVICE_FIELDS: dict[str, Sequence[Any]] = {
    "Tags": (None, [], ["v1"], ["v1"], ["v2", "v1"], ["V1", "é<"]),
    "Port": (0, 80, 65535),
    "Meta": (None, {}, {"k": "v"}, {"k": "", "l": "é"}),
    "Weights": (None, {"Passing": 3, "Warning": 0}),
    "TaggedAddresses": (None, {"wan": {"Address": "127.0.0.9", "Port": 1}}),
}
NODE_META = ("node-meta=rack:1", "node-meta=rack:2", "node-meta=zone", "node-meta=rack:1&node-meta=zone:a:b")
TAGS = ("tag=v1", "tag=v2", "tag=V1&tag=v2", "tag=other")
PASSING = ("passing", "passing=1", "passing=false")
# The arguments of each route, and its groups of parameters.
READS: dict[str, tuple[Sequence[str], Sequence[Sequence[str]]]] = {
    "catalog/services": ([""], [NODE_META]),
    "catalog/nodes": ([""], [NODE_META]),
    "catalog/service/": (SERVICES, [NODE_META, TAGS]),
    "catalog/node/": ([*NODES, AGENT], []),
    "catalog/node-services/": ([*NODES, AGENT], []),
    "health/service/": ([*SERVICES, "WEB"], [NODE_META, TAGS, PASSING]),
    "health/checks/": (SERVICES, [NODE_META]),
    "health/node/": ([*NODES, AGENT], []),
    "health/state/": ([*STATUSES, "any", "other"], [NODE_META]),
}
FULL_RESULTS = [f"health/service/{name}" for name in SERVICES]
BAD_CHECKS: Sequence[dict[str, Any]] = ({"TTL": "x"}, {**TTL, "Interval": "1h"}, {"TCP": "127.0.0.1:1"}, {"TTL": "-1s"})
BAD_SERVICES: Sequence[dict[str, Any]] = (
    *({"Name": ""}, {"Port": "x"}, {"Tags": "x"}, {"Address": "0.0.0.0"}, {"Weights": {"Passing": 0, "Warning": 1}}),
    *({"Meta": meta} for meta in ({"": "v"}, {"a b": "v"}, {"consul-k": "v"}, {"k" * 129: "v"}, {"k": "v" * 513})),
    *({"Check": check} for check in (*BAD_CHECKS, {**TTL, "Status": "x"})),
)
BAD_REGISTRATIONS: Sequence[dict[str, Any]] = (
    *({"Node": ""}, {"Node": 1}, {"Address": ""}, {"Datacenter": "dc2"}),
    *({"Check": {"Name": "c", field: "other"}} for field in ("Node", "ServiceID")),
)
INVALID: Sequence[tuple[str, str, object]] = (
    *(("GET", route, None) for route in READS if route.endswith("/")),
    *(("GET", f"health/service/web?{query}", None) for query in ("passing=x", "index=x", "wait=5", "dc=dc2", "stale&consistent")),
    *(("DELETE", path, None) for path in ("catalog/register", "catalog/services", "agent/checks", "agent/check/pass/c")),
    *(("PUT", f"{path}register", body) for path in ("catalog/", "catalog/de", "agent/service/", "agent/check/") for body in (None, b"{", b"{}")),
    *(("PUT", f"agent/{path}{query}", None) for path in ("maintenance", "service/maintenance/a") for query in ("", "?enable=x")),
    *(("PUT", "agent/service/register", {"Name": "web", **fields}) for fields in BAD_SERVICES),
    *(("PUT", "agent/check/register", {"Name": "c", **fields}) for fields in BAD_CHECKS),
    *(("PUT", "catalog/register", {"Node": "x", "Address": "127.0.0.4", **fields}) for fields in BAD_REGISTRATIONS),
    ("PUT", "agent/check/update/c", {"Status": "x"}),
)
INDEXES = ("CreateIndex", "ModifyIndex")
MAPS = ("Meta", "NodeMeta", "ServiceMeta", "TaggedAddresses")


def is_built_in(item: Any) -> bool:
    return isinstance(item, dict) and (item.get("CheckID") == "serfHealth" or item.get("Service") == "consul")


def normalized(value: Any, agent: str) -> Any:
    if isinstance(value, list):
        return [normalized(item, agent) for item in value if not is_built_in(item)]
    if not isinstance(value, dict):
        return value
    if agent == AGENT_NODES["quorate"]:
        for check in value.get("Checks", ()):
            if check["ServiceID"] and check["ServiceTags"] != value["Service"]["Tags"]:
                raise Difference(f"a check does not have the tags of its instance: {value}")
    value = {key: normalized(item, agent) for key, item in value.items() if key not in (*INDEXES, "ContentHash", "consul")}
    value |= {key: {} for key in MAPS if key in value and value[key] is None}
    value |= {key: {} for key in ("Proxy", "ServiceProxy", "Definition") if key in value and agent == AGENT_NODES["consul"]}
    if "CheckID" in value:
        del value["ServiceTags"]
    if value.get("Services") == []:
        value["Services"] = None
    if value.get("Node") == agent:
        return {key: item for key, item in value.items() if key not in ("ID", "Meta", "NodeMeta", "TaggedAddresses")} | {"Node": AGENT}
    return value


@functools.lru_cache
def comparable(path: str, encoded: bytes, agent: str) -> Any:
    body, route = normalized(json.loads(encoded), agent), path.partition("?")[0]
    if route == "catalog/services":
        return {name: sorted(tags) for name, tags in body.items()}
    if route.startswith("health/service/") and "passing" in path:
        return sorted(body, key=lambda item: (item["Node"]["Node"], item["Service"]["ID"]))
    if route == "catalog/nodes":
        return [node for node in body if node["Node"] in NODES]
    if route.startswith("catalog/") and route.endswith(AGENT) and not (body and body["Services"]):
        return None
    return body


def answer(side: Side, path: str, response: Response) -> Answer:
    headers = {name: name.startswith("x-consul") or response.headers[name] for name in HEADERS if name in response.headers}
    if response.status == 200 and response.body:
        return Answer(200, headers, comparable(path, response.body, AGENT_NODES[side.servers.name]), False)
    return Answer(response.status, {"allow": headers.get("allow")}, side.text(response.text), False)


class CatalogGenerator:
    def __init__(self, pair: Pair, seed: int) -> None:
        self.pair, self.random, self.subject = pair, random.Random(seed), pair.sides[1]
        # The subject's last response to each query, and its normalized body.
        self.seen: dict[str, tuple[Response, Any]] = {}
        self.reason = self.random.choice(("", "&reason=r"))
        self.watched = [*FULL_RESULTS, "catalog/services", "health/state/any", *(self.query() for _ in range(4))]

    def run(self, steps: int) -> None:
        weights = {
            self.read: 40, self.read_agent: 6, self.invalid: 6, self.register: 16, self.deregister: 6, self.register_service: 7,
            self.register_check: 4, self.deregister_on_agent: 4, self.heartbeat: 7, self.maintenance: 4,
        }
        try:
            self.read_state()
            for action in self.random.choices(list(weights), list(weights.values()), k=steps):
                action()
        finally:
            self.clean_up()

    def clean_up(self) -> None:
        for side in self.pair.sides:
            with side.servers.client() as client:
                for node in NODES:
                    client.put("/v1/catalog/deregister", {"Node": node})
                for kind in ("service", "check"):
                    for name in client.get(f"/v1/agent/{kind}s").json():
                        client.put(f"/v1/agent/{kind}/deregister/{name}")

    def compare(self, method: str, path: str, body: object = None) -> Answer:
        sides = [(side, side.clients[self.pair.turn % len(side.clients)]) for side in self.pair.sides]
        for side, client in sides:
            client.send(method, f"/v1/{path.replace(AGENT, AGENT_NODES[side.servers.name])}", body)
        responses = [side.receive(client) for side, client in sides]
        expected, actual = (answer(side, path, response) for side, response in zip(self.pair.sides, responses))
        if expected != actual:
            raise Difference(f"{method} /v1/{path}\nexpected {str(expected)[:3000]}\nreceived {str(actual)[:3000]}")
        if "x-consul-index" in actual.headers and self.subject.servers.name == "quorate":
            self.check_index(re.sub(r"[?&](stale|consistent)$", "", path), responses[1], actual.body)
        return actual

    def check_index(self, query: str, response: Response, result: Any) -> None:
        previous, previous_result = self.seen.get(query, (response, result))
        self.seen[query] = response, result
        if response.index < max(previous.index, 1):
            problem = "has fallen"
        elif response.index == previous.index and response.body != previous.body:
            problem = "has not risen with a change"
        elif response.index > previous.index and query in FULL_RESULTS and result == previous_result:
            problem = "has risen without a change"
        else:
            return
        raise Difference(f"GET /v1/{query}: X-Consul-Index {problem}\n{previous.index} {previous.text}\n{response.index} {response.text}")

    def read_state(self) -> None:
        """Moves to the next member. These reads are linearizable, which makes the stale reads that follow predictable."""
        self.pair.turn += 1
        for query in self.watched:
            self.compare("GET", query)

    def call(self, method: str, path: str, body: object = None) -> None:
        if method != "GET":
            self.pair.history.append(f"{method} /v1/{path} {json.dumps(body, default=bytes.decode)}")
        route = "/".join(path.partition("?")[0].split("/")[:2])
        self.pair.counts[f"{method} {route}", self.compare(method, path, body).status] += 1

    def write(self, path: str, body: object = None) -> None:
        """Also blocks a query on Quorate, which must return if the write changes its result."""
        query, servers = self.random.choice(self.watched), self.subject.servers
        with servers.client(servers.size - 1) as blocked:
            if before := self.seen.get(query):
                target = query.replace(AGENT, AGENT_NODES["quorate"])
                blocked.send("GET", f"/v1/{target}{'&' if '?' in target else '?'}index={before[0].index}")
            self.call("PUT", path, body)
            self.read_state()
            if before and (now := self.seen[query][0].body) != before[0].body:
                if not blocked.readable(30) or self.subject.receive(blocked).body != now:
                    raise Difference(f"the blocked query /v1/{query} has missed the change")
                self.pair.counts["blocking, catalog", 200] += 1

    def some(self, **fields: Sequence[Any]) -> dict[str, Any]:
        return {name: self.random.choice(values) for name, values in fields.items() if self.random.random() < 0.5}

    def query(self, *more: Sequence[str]) -> str:
        route = self.random.choice([*READS, "health/service/", "health/service/"])
        arguments, groups = READS[route]
        parameters = [self.random.choice(group) for group in (*groups, *more) if self.random.random() < 0.3]
        return f"{route}{self.random.choice(arguments)}?{'&'.join(parameters)}".rstrip("?")

    def read(self) -> None:
        self.call("GET", self.query(("stale", "consistent")))

    def read_agent(self) -> None:
        self.call("GET", self.random.choice(("agent/services", "agent/checks", f"agent/service/{self.on_agent('service')[0]}")))

    def invalid(self) -> None:
        self.call(*self.random.choice(INVALID))
        self.read_state()

    def check_fields(self) -> dict[str, Any]:
        return self.some(Status=[*STATUSES, "passing", ""], Notes=["n"])

    def service(self, name_field: str) -> dict[str, Any]:
        name = self.random.choice(SERVICES)
        return {name_field: name, **self.some(ID=[f"{name}/1"], **SERVICE_FIELDS)}

    def register(self) -> None:
        pick = self.random.choice
        service = self.service("Service") | self.some(Address=["127.0.0.5"], EnableTagOverride=[True], ID=[RENAMED, ""])
        own = service.get("ID") or service["Service"]
        owners = ["" if own == RENAMED else own] * 5 + ["", pick(IDS)]
        checks = [
            {"Name": name, "ServiceID": pick(owners), **self.check_fields(), **self.some(CheckID=[f"{name}:id"], Output=["o", "p"])}
            for name in self.random.sample(CHECKS, 3)
        ]
        body = {"Node": pick(NODES), "Address": pick(("127.0.0.2", "127.0.0.3")), "Service": pick((service, service, service, None))}
        body |= self.some(NodeMeta=[{"rack": "1"}, {"rack": "2", "zone": ""}, {"rack": "1", "zone": "a:b"}], SkipNodeUpdate=[True])
        body |= self.some(TaggedAddresses=[{"wan": "127.0.0.9"}], Datacenter=["dc1"], Check=checks[:1], Checks=[[], checks[1:]])
        for _ in range(pick((1, 1, 1, 2))):
            self.write("catalog/register", body)

    def deregister(self) -> None:
        self.write("catalog/deregister", {"Node": self.random.choice(NODES), **self.some(ServiceID=[*IDS, RENAMED], CheckID=CHECKS)})

    def register_service(self) -> None:
        pick = self.random.choice
        checks = [{**TTL, **self.check_fields(), **self.some(Name=["named"])} for _ in range(3)]
        body = self.service("Name") | self.some(Address=["127.0.0.1"])
        body |= self.some(Check=checks[:1], Checks=[checks[1:2], checks[1:]])
        for _ in range(pick((1, 1, 1, 2))):
            self.write(f"agent/service/register{pick(('', '?replace-existing-checks=true'))}", body)

    def on_agent(self, kind: str) -> tuple[str, dict[str, Any]]:
        """The ID and the fields of one of the agent's services or checks, or of a missing one."""
        return self.random.choice([*self.compare("GET", f"agent/{kind}s").body.items(), ("other", {})])

    def register_check(self) -> None:
        fields = self.some(ID=CHECKS, ServiceID=[self.on_agent("service")[0]])
        self.write("agent/check/register", {"Name": self.random.choice(CHECKS), **TTL, **self.check_fields(), **fields})

    def deregister_on_agent(self) -> None:
        kind = self.random.choice(("service", "check"))
        self.write(f"agent/{kind}/deregister/{self.on_agent(kind)[0]}")

    def heartbeat(self) -> None:
        (name, check), status = self.on_agent("check"), self.random.choice(list(STATUSES))
        output = check["Output"] if check.get("Status") == status else self.random.choice(("", "o", "p"))
        if self.random.random() < 0.5:
            self.write(f"agent/check/update/{name}", {"Status": status, "Output": output})
        else:
            self.write(f"agent/check/{STATUSES[status]}/{name}?note={output}")

    def maintenance(self) -> None:
        path = self.random.choice(("maintenance", f"service/maintenance/{self.on_agent('service')[0]}"))
        self.write(f"agent/{path}?enable={self.random.choice(('true', '1', 'false', '0'))}{self.reason}")
