"""Runs third-party Consul clients, each against a new cluster of three members whose leader is killed or isolated during the work.

  cli              the consul command: kv, export and import in both directions, lock, services, catalog and maint
  auth             the consul command with a token, over TLS
  go               the Go client's Lock and Semaphore under contention; requires Go
  ttl              sessions last twice their TTL, and lock-delays are honoured
  https            HTTPS checks of a service with a self-signed certificate
  register         `quorate register` loads an agent's files
  haproxy          server-template finds 40 instances through DNS; requires haproxy
  cut-off          instances that were removed as unreachable return
  partitions       never two lock holders while a member is isolated; requires root, ip and nft
  opentofu         the consul backend, with locking and a state over 512 KiB
  consul-template  templates follow changes and deletions; requires Go
  prometheus       consul_sd_configs follows registrations and health
  discovery        so do Traefik's catalog provider, consul-template and Spring Cloud Consul; requires Go and Maven
  patroni          DNS follows a PostgreSQL failover, and a critical instance is deregistered; requires dig and Debian's postgresql package
  vault            two Vault servers with high availability and service registration; requires dig

The last four also restart every member in turn. With --consul, service discovery is omitted: there, an instance depends on its agent.
"""

from collections.abc import Callable
from pathlib import Path

from checks.support.harness import Report
from checks.protocols.consul import clients_discovery as discovery
from checks.protocols.consul.clients_catalog import https
from checks.protocols.consul.clients_cli import auth, cli
from checks.protocols.consul.clients_opentofu import opentofu
from checks.protocols.consul.clients_partitions import partitions
from checks.protocols.consul.clients_patroni import patroni
from checks.protocols.consul.clients_services import cut_off, haproxy, register
from checks.protocols.consul.clients_support import GO_ENVIRONMENT, Part, consul_template_binary, follower, request
from checks.protocols.consul.clients_ttl import ttl
from checks.protocols.consul.clients_vault import vault
from checks.protocols.consul.servers import CACHE
from checks.protocols.zookeeper import harness

TEMPLATE = """\
key {{ key "app/name" }}
default {{ keyOrDefault "app/optional" "none" }}
ls{{ range ls "app/pool" }} {{ .Key }}={{ .Value }}{{ end }}
tree{{ range tree "app/pool" }} {{ .Key }}={{ .Value }}{{ end }}
"""


def go(part: Part) -> None:
    program = CACHE / "go-client"
    harness.run_tool(["go", "build", "-buildvcs=false", "-o", program, "."], cwd=Path(__file__).parent / "programs/go", env=GO_ENVIRONMENT)
    with part.cluster() as servers:
        harness.run_program(part.report, part.directory, [str(program), *servers.addresses], harness.server_actions(servers))


def consul_template(part: Part) -> None:
    program = consul_template_binary()
    (part.directory / "template").write_text(TEMPLATE)
    outputs = [part.directory / name for name in ("leader.out", "follower.out")]
    keys: dict[str, str] = {}

    def expected() -> str:
        pool = [f" {key.removeprefix('pool/')}={value}" for key, value in sorted(keys.items()) if key.startswith("pool/")]
        children = "".join(entry for entry in pool if "/" not in entry)
        return f"key {keys['name']}\ndefault {keys.get('optional', 'none')}\nls{children}\ntree{''.join(pool)}\n"

    with part.cluster() as servers:

        def write(key: str, value: str | None) -> None:
            if value is None:
                request(servers, servers.leader(), "DELETE", f"/v1/kv/app/{key}")
                del keys[key]
            else:
                request(servers, servers.leader(), "PUT", f"/v1/kv/app/{key}", value.encode())
                keys[key] = value

        def rendered(name: str) -> None:
            part.eventually(f"templates follow {name}", lambda: all(path.exists() and path.read_text() == expected() for path in outputs))

        def command(member: int, output: Path) -> list[str]:
            retries = ["-consul-retry-attempts=0", "-consul-retry-max-backoff=1s"]
            return [str(program), f"-consul-addr={servers.addresses[member]}", f"-template=template:{output}", *retries]

        leader = servers.leader()
        with (
            part.background("leader", command(leader, outputs[0])),
            part.background("follower", command(follower(servers), outputs[1])),
        ):
            write("name", "first")
            rendered("the first key")
            for key in ("pool/a", "pool/b", "pool/deep/c", "optional"):
                write(key, "1")
            rendered("new keys")
            # The index of the prefix must rise although its remaining keys are older.
            write("pool/deep/c", None)
            rendered("the deletion of the newest key")

            servers.kill(leader)
            write("name", "second")
            write("pool/a", None)
            write("optional", None)
            servers.start(leader)
            rendered("changes and deletions while the leader was down")

            harness.replace_leader(servers)
            write("pool/b", "2")
            rendered("a change after a second kill")
            write("pool/b", None)
            rendered("the deletion of the last key")


PARTS: dict[str, Callable[[Part], None]] = {
    "cli": cli,
    "auth": auth,
    "go": go,
    "ttl": ttl,
    "https": https,
    "register": register,
    "haproxy": haproxy,
    "cut-off": cut_off,
    "partitions": partitions,
    "opentofu": opentofu,
    "consul-template": consul_template,
    "prometheus": lambda part: discovery.follow(part, discovery.prometheus),
    "discovery": lambda part: discovery.follow(part, discovery.traefik, discovery.consul_template, discovery.spring),
    "patroni": patroni,
    "vault": vault,
}
QUORATE_ONLY = ("auth", "https", "register", "haproxy", "cut-off", "partitions", "prometheus", "discovery")


def main(argv: list[str]) -> int:
    options = harness.parser("clients", __doc__, "consul")
    options.epilog = f"--consul omits {', '.join(QUORATE_ONLY)}."
    options.add_argument("--only", nargs="+", choices=PARTS, metavar="PART", help="the parts to run (default: all)")
    arguments = options.parse_args(argv)
    report = Report(arguments.verbose)
    for name in arguments.only or [name for name in PARTS if arguments.quorate or name not in QUORATE_ONLY]:
        with report.part(name) as directory:
            PARTS[name](Part(arguments.quorate, report, directory))
    return report.finish()
