"""Programs that discover the instances of the service `web`, while these register, fail and recover and the members restart."""

import json
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from checks.protocols.consul.api import Client
from checks.protocols.consul.clients_catalog import Catalog, agent, disrupt, statuses
from checks.protocols.consul.clients_support import Part, consul_template_binary, request, sampled
from checks.protocols.consul.servers import CACHE, Servers, conda
from checks.support.harness import free_port
from checks.support.harness.servers import HOST
from checks.protocols.zookeeper import harness
from checks.protocols.zookeeper.servers import classpath

SPRING = (
    "org.springframework.boot:spring-boot-starter-web:4.2.0",
    "org.springframework.boot:spring-boot-starter-actuator:4.2.0",
    "org.springframework.cloud:spring-cloud-starter-consul-config:5.1.0",
    "org.springframework.cloud:spring-cloud-starter-consul-discovery:5.1.0",
)
TEMPLATE = """\
{{ range service "web" }}{{ .Address }}:{{ .Port }} {{ end }}
{{ range services }}{{ if eq .Name "web" }}{{ .Tags | join "," }}{{ end }}{{ end }}
{{ range service "c.web|any" }}{{ .ID }}={{ .Status }}{{ end }}
"""

# The addresses of the instances that a program considers healthy, or None if it does not answer.
View = Callable[[], set[str] | None]
# Runs a program against the member at an address. Its own final checks run at the end of the block.
Program = Callable[[Part, Servers, str], AbstractContextManager[View]]


class Instance:
    """An HTTP server that answers with its name, as a comment that Prometheus can scrape. /health has the status code `health`."""

    def __init__(self, stack: ExitStack, name: str) -> None:
        self.name, self.health, self.port = name, 200, free_port()
        self.address = f"{HOST}:{self.port}"
        instance = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.send_response_only(instance.health if self.path == "/health" else 200)
                self.send_header("Content-Type", "text/plain; version=0.0.4")
                self.end_headers()
                self.wfile.write(f"# {name}\n".encode())

            def handle(self) -> None:
                with suppress(ConnectionError):
                    super().handle()

        server = stack.enter_context(ThreadingHTTPServer((HOST, self.port), Handler))
        threading.Thread(target=server.serve_forever).start()
        stack.callback(server.shutdown)

    def register(self, servers: Servers) -> None:
        # A stall on a busy machine must not fail the check.
        check = {"HTTP": f"http://{self.address}/health", "Interval": "1s", "Timeout": "1m"}
        agent(servers, "service/register", {"Name": "web", "ID": self.name, "Tags": [self.name], "Port": self.port, "Check": check})


def get(address: str, target: str) -> Any:
    """The JSON of a successful response, or else None."""
    with suppress(OSError), Client(address) as client:
        if (response := client.get(target)).status == 200:
            return response.json()
    return None


@contextmanager
def prometheus(part: Part, _: Servers, consul: str) -> Iterator[View]:
    address = f"{HOST}:{free_port()}"
    job = {
        "job_name": "web",
        "scrape_interval": "2s",
        "consul_sd_configs": [{"server": consul, "refresh_interval": "1s"}],
        "relabel_configs": [{"source_labels": ["__meta_consul_service", "__meta_consul_health"], "regex": "web;passing", "action": "keep"}],
    }
    (part.directory / "prometheus.yml").write_text(json.dumps({"scrape_configs": [job]}))

    def targets(field: Callable[[Any], str]) -> set[str] | None:
        reply = get(address, "/api/v1/targets")
        return reply and set(map(field, reply["data"]["activeTargets"]))

    flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=metrics", f"--web.listen-address={address}"]
    # Debian builds Prometheus without consul_sd_configs.
    with part.background("prometheus", [conda("prometheus", "prometheus=2.34.0") / "prometheus", *flags]):
        yield lambda: targets(lambda target: target["labels"]["instance"])
        part.eventually("prometheus scrapes its targets", lambda: targets(lambda target: target["health"]) == {"up"})


@contextmanager
def traefik(part: Part, _: Servers, consul: str) -> Iterator[View]:
    api, entry = f"{HOST}:{free_port()}", f"{HOST}:{free_port()}"
    settings = {
        "global": {"checkNewVersion": False, "sendAnonymousUsage": False},
        "entryPoints": {"traefik": {"address": api}, "web": {"address": entry}},
        "api": {"insecure": True, "dashboard": False},
        "providers": {"consulCatalog": {"endpoint": {"address": consul}, "watch": True, "defaultRule": "Path(`/{{ .Name }}`)"}},
    }
    (part.directory / "traefik.yml").write_text(json.dumps(settings))

    def view() -> set[str]:
        service = get(api, "/api/http/services/web@consulcatalog")
        return {server["url"].removeprefix("http://") for server in service["loadBalancer"]["servers"]} if service else set()

    with part.background("traefik", [conda("traefik", "traefik=3.7") / "traefik", "--configFile=traefik.yml"]):
        yield view
        with Client(entry) as client:
            part.equal("traefik routes to the healthy instances", {client.get("/web").text for _ in range(8)}, {"# b\n", "# d\n"})


@contextmanager
def consul_template(part: Part, _: Servers, consul: str) -> Iterator[View]:
    (part.directory / "template").write_text(TEMPLATE)
    output = part.directory / "rendered"
    flags = [f"-consul-addr={consul}", f"-template=template:{output}", "-consul-retry-attempts=0", "-consul-retry-max-backoff=1s"]
    with part.background("consul-template", [consul_template_binary(), *flags]):
        yield lambda: set(output.read_text().splitlines()[0].split()) if output.exists() else None
        part.eventually("consul_template renders tags and status", lambda: output.read_text().splitlines()[1:] == ["b,c,d", "c=critical"])


@contextmanager
def spring(part: Part, servers: Servers, consul: str) -> Iterator[View]:
    jars, port = classpath(*SPRING), free_port()
    address = f"{HOST}:{port}"
    source = Path(__file__).resolve().parent / "programs/spring/Application.java"
    classes = harness.installed(
        CACHE / "spring", jars + source.read_text(), lambda path: harness.run_tool(["javac", "-proc:none", "-cp", jars, "-d", path, source])
    )
    discovery = {"prefer-ip-address": True, "ip-address": HOST, "query-passing": True, "health-check-interval": "1s"}
    settings = {
        "server": {"address": HOST, "port": port},
        "spring.application.name": "shop",
        "spring.config.import": f"consul:{consul}",
        "spring.cloud.consul": {"host": HOST, "port": consul.rpartition(":")[2]},
        # Spring watches its prefixes one after another, by default for 55 seconds each.
        "spring.cloud.consul.config.watch.wait-time": 2,
        # /actuator/health calls the application's member, so it is really DOWN while that member restarts.
        "spring.cloud.consul.discovery": {**discovery, "health-check-path": "/actuator/health/ping"},
        "management.endpoint.health.show-details": "always",
    }
    (part.directory / "application.yml").write_text(json.dumps(settings))

    def configure(greeting: str) -> None:
        request(servers, 0, "PUT", "/v1/kv/config/shop/greeting", greeting.encode())

    def is_registered(query: str) -> bool:
        return bool(request(servers, 0, "GET", f"/v1/health/service/shop?{query}").json())

    def works(when: str, greeting: str) -> None:
        part.eventually(f"spring has its configuration {when}", lambda: get(address, "/greeting") == [greeting])
        health = part.eventually(f"spring is UP {when}", lambda: get(address, "/actuator/health"))
        part.equal("its health includes Consul", [health["components"][name]["status"] for name in ("consul", "discoveryComposite")], ["UP"] * 2)
        part.eventually(f"spring passes its check {when}", lambda: is_registered("passing"))

    configure("first")
    with part.background("spring", [*harness.java(part.directory, f"{classes}{os.pathsep}{jars}"), "shop.Application"]) as process:
        works("at the start", "first")
        yield lambda: None if (found := get(address, "/instances")) is None else set(found)
        configure("second")
        works("after the restarts", "second")
        process.terminate()
        part.eventually("spring deregisters when it stops", lambda: not is_registered("consistent"))


def follow(part: Part, *programs: Program) -> None:
    with part.cluster(Catalog(part.binary())) as servers, ExitStack() as stack:
        a, b, c, d = (Instance(stack, name) for name in "abcd")
        # The programs' own member is the one that is killed.
        consul = servers.addresses[servers.leader()]
        views = {program.__name__: stack.enter_context(program(part, servers, consul)) for program in programs}

        def followed(change: str, *healthy: Instance) -> None:
            for name, view in views.items():
                part.eventually(f"{name} follows {change}", lambda: view() == {instance.address for instance in healthy})

        for instance in (a, b, c):
            instance.register(servers)
        followed("registrations", a, b, c)
        _, index = statuses(servers)["service:b"]
        b.health = 503
        followed("a failure", a, c)
        part.check("a change of status raises the check's index", statuses(servers)["service:b"][1] > index)

        with sampled(lambda: {name: view() for name, view in views.items()}) as samples:
            disrupt(part, servers)
        for name in views:
            seen = {frozenset(found) for sample in samples if (found := sample[name]) is not None}
            part.equal(f"{name} sees no change during the restarts", seen, {frozenset((a.address, c.address))})

        b.health, c.health = 200, 503
        followed("a recovery and a failure after the restarts", a, b)
        agent(servers, "service/deregister/a")
        d.register(servers)
        followed("the replacement of an instance", b, d)
