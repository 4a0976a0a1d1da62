"""Registers generated instances on both sides, and compares the answers to generated DNS queries. Needs dig.

These differences are intended, and not compared: the names in SRV records, which stand for their addresses; the authority section; the
number of records in a datagram without EDNS; TXT records; and the answer for instances with both host names and IP addresses. Consul also
prefers `lan_ipv6` in SRV records, and follows an alias to its addresses, whichever type was asked for.
"""

import random
import re
import subprocess
from typing import Any

from checks.protocols.consul.compare_sides import Difference, Pair
from checks.protocols.consul.servers import Servers
from checks.support.harness.servers import HOST

NODES: dict[str, dict[str, Any]] = {
    "d1": {"Address": "127.0.0.2"},
    "d2": {"Address": "127.0.0.3", "TaggedAddresses": {"lan_ipv6": "::1"}},
}
ADDRESSES: tuple[dict[str, Any], ...] = ({}, {"Address": "127.0.0.4"}, {"Address": "127.0.0.5"}, {"Address": "::1"})
TAGGED = {"Address": "127.0.0.6", "TaggedAddresses": {"lan_ipv6": {"Address": "::1", "Port": 80}}}
ALIASES = {"alias": "plain.service.consul", "chain": "alias.service.consul", "tagged": "v1.plain.service.consul", "outside": "localhost"}
SERVICES = ("web", "db", "many")
FORMS = ("{name}.service", "{name}.service.dc1", "{tag}.{name}.service", "_{name}._{tag}.service", "_{name}._tcp.service.dc1")
OTHER_TYPES = ("SSHFP", "TYPE4000")
TYPES = ("A", "A", "AAAA", "SRV", "SRV", *OTHER_TYPES)
Answer = tuple[str, list[str]]


def registrations(pick: random.Random) -> list[dict[str, Any]]:
    bodies = []
    for number, name in enumerate([*pick.choices(SERVICES[:2], k=8), *["many"] * 40, "plain", "plain", "dual", "both", *ALIASES]):
        choices = {"plain": ADDRESSES[1:3], "dual": ADDRESSES[:1], "both": (TAGGED,)}.get(name, ADDRESSES)
        address = {"Address": ALIASES[name]} if name in ALIASES else pick.choice(choices)
        tags, weights = pick.sample(("v1", "V2"), pick.randrange(3)), {"Passing": pick.randint(1, 9), "Warning": pick.randrange(2)}
        service = {"ID": f"i{number}", "Service": name, "Port": 1000 + number, "Tags": tags, "Weights": weights, **address}
        check = {"Name": f"c{number}", "ServiceID": service["ID"], "Status": pick.choice(("passing", "passing", "warning", "critical"))}
        node = "d2" if name == "dual" else pick.choice(list(NODES)) if address else "d1"
        bodies.append({"Node": node, **NODES[node], "Service": service, "Check": check})
    return bodies


def parse(response: str) -> Answer:
    """The status, and the sorted records."""
    sections = dict(re.findall(r";; (ANSWER|ADDITIONAL) SECTION:\n(.*?)(?:\n\n|\Z)", response, re.DOTALL))
    answers, extras = ([line.lower().split() for line in sections.get(name, "").splitlines()] for name in ("ANSWER", "ADDITIONAL"))
    for record in answers:
        if record[3] == "srv" and re.search(r"\.(addr|node)\.", record[-1]):
            record[-1] = ",".join(sorted({extra[4] for extra in extras if extra[0] == record[-1] and extra[3] in ("a", "aaaa")}))
    return "".join(re.findall(r"status: (\w+)", response)), sorted({" ".join(record) for record in answers})


def ask(servers: Servers, queries: list[str]) -> list[Answer]:
    lines = "".join(f"@{HOST} -p {servers.dns_ports[0]} +bufsize=8192 +ignore +nocookie +time=30 {query}\n" for query in queries)
    output = subprocess.run(["dig", "-r", "-f", "-"], input=lines, capture_output=True, text=True, timeout=300, check=True).stdout
    return [parse(response) for response in output.split(";; Got answer:")[1:]]


def compare_dns(seed: int, pair: Pair) -> None:
    pick = random.Random(seed)
    bodies, queries = registrations(pick), []
    for _ in range(150):
        name = pick.choice(FORMS).format(name=pick.choice((*SERVICES, *ALIASES, "WEB", "none")), tag=pick.choice(("v1", "v2", "other")))
        queries.append(f"{pick.choice(('+tcp', '+notcp'))} -q {name}.consul -t {pick.choice(TYPES)}")
    queries += [f"{name}.service.consul {kind}" for name in ("dual", "both") for kind in ("A", "AAAA")]
    results = []
    for side in pair.sides:
        with side.servers.client() as client:
            statuses = {client.put("/v1/catalog/register", body).status for body in bodies}
            results.append(ask(side.servers, queries))
            statuses |= {client.put("/v1/catalog/deregister", {"Node": node}).status for node in NODES}
        if statuses != {200}:
            raise Difference(f"{side.servers.name} has refused a registration: {statuses}")
    for query, expected, actual in zip(queries, *results, strict=True):
        if query.endswith("AAAA"):
            expected = expected[0], [record for record in expected[1] if " in a " not in record]
        elif query.endswith(OTHER_TYPES):
            expected = expected[0], [record for record in expected[1] if record.startswith(f"{query.split()[2].lower()}. 0 in cname")]
        if expected != actual:
            raise Difference(f"dig {query}\nexpected {expected}\nreceived {actual}")
        pair.counts[f"DNS {expected[0]}", 200] += 1
