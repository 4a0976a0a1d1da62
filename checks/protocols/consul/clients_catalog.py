"""What the parts that use service discovery share: a cluster with checks and DNS, and restarts that must change no status."""

import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from checks.protocols.consul.clients_support import STABLE_LEADER, TIMEOUT, Part, request, wait_until
from checks.protocols.consul.servers import Quorate, Servers
from checks.support.harness import free_ports
from checks.support.harness.servers import HOST
from checks.protocols.zookeeper.harness import replace_leader

CHECK_NETWORKS = "--consul-check-networks=127.0.0.0/8"
# Longer than the interval or TTL of any client's check.
SETTLING_TIME = "6s"


class Catalog(Quorate):
    """Three members that run HTTP and TCP checks and serve DNS."""

    def __init__(self, binary: Path) -> None:
        super().__init__(binary, 3, [CHECK_NETWORKS, *STABLE_LEADER])

    def resolves(self, part: Part, name: str, service: str, *ports: int) -> None:
        """Checks that every member comes to answer with exactly these instances, over UDP and TCP."""

        def answers(dns_port: int, transport: str) -> bool:
            dig = ["dig", "-r", f"@{HOST}", "-p", str(dns_port), "+short", transport, f"{service}.service.consul"]
            srv, a = (part.run([*dig, kind]).stdout.decode().split() for kind in ("SRV", "A"))
            return sorted(srv[2::4]) == sorted(map(str, ports)) and a == [HOST]

        part.eventually(f"dig finds {name}", lambda: all(answers(port, flag) for port in self.dns_ports for flag in ("+notcp", "+tcp")))


def agent(servers: Servers, path: str, body: object = None) -> None:
    request(servers, 0, "PUT", f"/v1/agent/{path}", body)


def statuses(servers: Servers) -> dict[str, tuple[str, int]]:
    """The status and ModifyIndex of each check. The index reveals a change that has been reversed since."""
    checks = request(servers, 0, "GET", "/v1/health/state/any?consistent").json()
    return {check["CheckID"]: (check["Status"], check["ModifyIndex"]) for check in checks}


def rolling_restart(servers: Servers) -> None:
    for i in range(servers.size):
        if code := servers.members[i].shut_down(TIMEOUT):
            raise RuntimeError(f"member {i} exited with code {code} after SIGTERM:\n{servers.log_tail(i)}")
        servers.start(i)


def disrupt(part: Part, servers: Servers, after_kill: Callable[[], None] = lambda: None) -> None:
    """Kills the leader, and then restarts every member. Neither may change any check."""

    def survive(name: str, action: Callable[[Servers], None]) -> None:
        before = statuses(servers)
        action(servers)
        # When this TTL expires, the new leader has been running checks for long enough to get them wrong.
        agent(servers, "service/register", {"Name": "timer", "Check": {"TTL": SETTLING_TIME, "Status": "passing"}})
        part.eventually(f"a TTL expires after {name}", lambda: statuses(servers)["service:timer"][0] == "critical")
        agent(servers, "service/deregister/timer")
        after = statuses(servers)
        part.check(f"no status changes in {name}", bool(before) and after == before, (before, after))

    survive("a leader kill", replace_leader)
    after_kill()
    survive("a rolling restart", rolling_restart)


@contextmanager
def abandoned_instance(part: Part, servers: Servers) -> Iterator[None]:
    """Checks DeregisterCriticalServiceAfter, whose minimum of one minute passes during the block."""

    def is_registered() -> bool:
        return bool(request(servers, 0, "GET", "/v1/catalog/service/abandoned?consistent").json())

    start = time.monotonic()
    check = {"TCP": f"{HOST}:{free_ports(1)[0]}", "Interval": "1s", "DeregisterCriticalServiceAfter": "1m"}
    agent(servers, "service/register", {"Name": "abandoned", "Check": check})
    part.check("a critical instance is registered", is_registered())
    yield
    wait_until("the critical instance is deregistered", lambda: not is_registered())
    elapsed = time.monotonic() - start
    part.check("it is deregistered after at least a minute", elapsed >= 60, elapsed)


def https(part: Part) -> None:
    (port,), certificate = free_ports(1), part.directory / "self-signed.pem"
    request_line = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -subj /CN=web -addext subjectAltName=DNS:web"
    part.output(["openssl", *request_line.split(), "-out", certificate])
    named, unverified = {"TLSServerName": "web"}, {"TLSSkipVerify": True}
    cases: list[tuple[Path | None, Mapping[str, object], str]] = [
        (certificate, named, "200 OK"),
        (certificate, {}, "not valid for name"),
        (None, named, "invalid peer certificate"),
        (None, unverified, "200 OK"),
        (part.directory / "missing", named, "cannot read SSL_CERT_FILE"),
    ]
    with part.background("web", ["openssl", "s_server", "-www", "-accept", f"{HOST}:{port}", "-cert", certificate, "-key", "key.pem"]):
        for trusted, options, output in cases:
            servers = Quorate(part.binary(), 1, [CHECK_NETWORKS])
            if trusted:
                servers.env["SSL_CERT_FILE"] = str(trusted)
            with part.cluster(servers):
                agent(servers, "service/register", {"Name": "web", "Check": {"HTTP": f"https://{HOST}:{port}/", "Interval": "1s", **options}})
                part.eventually(f"{options}: {output}", lambda: output in request(servers, 0, "GET", "/v1/agent/checks").text)
