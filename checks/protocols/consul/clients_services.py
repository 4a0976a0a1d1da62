"""Ordinary operations on services: loading an agent's files, balancing through HAProxy's DNS discovery, and a cut in the network."""

import json
import socket
from contextlib import suppress

from checks.protocols.consul.clients_catalog import Catalog, agent
from checks.protocols.consul.clients_support import Part, request
from checks.protocols.consul.servers import Servers
from checks.support.harness import free_ports
from checks.support.harness.servers import HOST
from checks.protocols.zookeeper.harness import replace_leader

HAPROXY = """\
global
  stats socket unix@stats
defaults
  timeout connect 5s
  timeout client 5s
  timeout server 5s
resolvers consul
  nameserver member {host}:{dns}
  accepted_payload_size 8192
  hold valid 1s
frontend web
  bind {host}:{port}
  default_backend web
backend web
  server-template web 50 _web._tcp.service.consul resolvers consul resolve-opts allow-dup-ip resolve-prefer ipv4 init-addr none
"""
DEFINITIONS = {
    "a.hcl": """
        datacenter = "dc1"
        service {
          name = "web"
          port = 80
          meta { Build_ID = "7" }
          check { ttl = "1h" }
        }
        service {
          name = "backup"
        }
    """,
    "b.json": json.dumps({"checks": [
        {"name": "port", "service_id": "web", "tcp": "localhost:1", "interval": "1s"},
        {"name": "age", "service_id": "backup", "args": ["true"], "interval": "1s"},
        {"name": "disk", "ttl": "1h", "status": "passing"},
    ]}),
    "notes.txt": "ignored",
}


def passing(servers: Servers, name: str) -> int:
    return len(request(servers, 0, "GET", f"/v1/health/service/{name}?passing").json())


def register(part: Part) -> None:
    files = part.directory / "consul.d"
    files.mkdir()
    for name, text in DEFINITIONS.items():
        (files / name).write_text(text)
    with part.cluster(Catalog(part.binary())) as servers:
        command = [str(part.binary()), "register", str(files), f"--http-addr={servers.addresses[0]}"]
        (files / "c.hcl").write_text("check {")
        part.refused("a broken file stops everything", part.run(command), "c.hcl")
        (files / "c.hcl").write_text("a = " + "[" * 9000)
        part.refused("so does one that is nested deeply", part.run(command), "c.hcl")
        (files / "c.hcl").unlink()
        part.refused("a dry run reports", part.run([*command, "--dry-run"]), "Can register service web with 2 checks", "a check with args needs")
        part.equal("neither registers", request(servers, 0, "GET", "/v1/catalog/services").json(), {})
        part.refused("a service with a script is left out", part.run(command), "Left out service backup", "Registered check disk", "datacenter")
        part.equal("the others are registered", list(request(servers, 0, "GET", "/v1/catalog/services").json()), ["web"])
        (web,) = request(servers, 0, "GET", "/v1/health/service/web").json()
        part.equal("with all checks", [check["CheckID"] for check in web["Checks"]], ["disk", "port", "service:web"])
        part.equal("and metadata", web["Service"]["Meta"], {"Build_ID": "7"})


def haproxy(part: Part) -> None:
    def in_service() -> int:
        with suppress(OSError), socket.socket(socket.AF_UNIX) as stats:
            stats.connect(str(part.directory / "stats"))
            stats.sendall(b"show servers state\n")
            return sum(line.split()[5:6] == ["2"] for line in stats.makefile())
        return 0

    with part.cluster(Catalog(part.binary())) as servers:
        (part.directory / "haproxy.cfg").write_text(HAPROXY.format(host=HOST, dns=servers.dns_ports[0], port=free_ports(1)[0]))
        for number in range(1, 41):
            agent(servers, "service/register", {"Name": "web", "ID": f"w{number}", "Address": f"127.0.1.{number}", "Port": 80})
        with part.background("haproxy", ["haproxy", "-db", "-f", "haproxy.cfg"]):
            part.eventually("HAProxy has all 40 servers in service", lambda: in_service() == 40)
            agent(servers, "service/maintenance/w1?enable=true")
            part.eventually("and follows a maintenance", lambda: in_service() == 39)


def cut_off(part: Part) -> None:
    (port,) = free_ports(1)
    with part.cluster(Catalog(part.binary())) as servers:

        def quorate(command: str) -> str:
            return " ".join(part.run([part.binary(), command, f"--endpoints={','.join(servers.endpoints)}"]).stdout.decode().split())

        def add(name: str, number: int, target: str) -> None:
            check = {"TCP": target, "Interval": "1s", "DeregisterCriticalServiceAfter": "1m"}
            agent(servers, "service/register", {"Name": name, "ID": f"{name}{number}", "Port": number, "Check": check})

        with socket.create_server((HOST, 0), backlog=1000) as near:
            add("near", 99, f"{HOST}:{near.getsockname()[1]}")
            for number in range(1, 13):
                add("far", number, f"{HOST}:{port}")
            part.eventually("unreachable instances are removed", lambda: not request(servers, 0, "GET", "/v1/catalog/service/far").json())
            part.eventually("events names them", lambda: "as unreachable" in quorate("events"))
            part.eventually("doctor counts them", lambda: "have removed 12 instances" in quorate("doctor"))
            agent(servers, "service/deregister/far1")
            add("near", 2, f"{HOST}:{near.getsockname()[1]}")
            part.eventually("a new instance replaces the one at its port", lambda: "whose address a newer one" in quorate("events"))
            replace_leader(servers)
            with socket.create_server((HOST, port), backlog=1000):
                part.eventually("the others return under a new leader", lambda: passing(servers, "far") == 10)
