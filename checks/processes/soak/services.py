"""Services whose health the cluster checks while its members fail.

One instance is always healthy, and its checks must never change. The other fails and recovers in turn, each time as soon as the catalog
shows its status. That counts as progress, so both a failure and a recovery must be noticed after every disruption.
"""

import json
import threading
from contextlib import closing, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from checks.support.harness import Failed, free_port, wait_for
from checks.support.harness.network import CLIENTS
from checks.processes.clients.consul import Consul
from checks.processes.clients.etcd import Json, prefix_range
from checks.processes.clients.store import NoSpace, retry
from checks.processes.deployment import Deployment
from checks.processes.soak.workloads import Load

CHECK_NETWORKS = f"{CLIENTS}/32"
# A fault lasts up to 30 seconds. Neither it nor a busy machine may exhaust these limits.
TIMING, TTL = {"Interval": "1s", "Timeout": "60s"}, "120s"


class Instances(ThreadingHTTPServer):
    request_queue_size = 128
    is_failing = False


class Health(BaseHTTPRequestHandler):
    server: Instances

    def handle(self) -> None:
        # A member may be killed during its check.
        with suppress(ConnectionError):
            super().handle()

    def do_GET(self) -> None:
        self.send_response(503 if self.path == "/failing" and self.server.is_failing else 200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, format: str, *args: object) -> None:
        pass


def statuses(client: Consul, service: str) -> dict[str, tuple[str, int]]:
    """Each check's status and index. The index reveals a change that was undone between two reads."""
    checks = client.call("GET", f"health/checks/{service}?consistent")
    return {check["CheckID"]: (check["Status"], check["ModifyIndex"]) for check in checks}


class Services:
    def __init__(self, cluster: Deployment, load: Load) -> None:
        self.cluster, self.load, self.port = cluster, load, free_port()
        self.instances = Instances((CLIENTS, self.port), Health)
        threading.Thread(target=self.instances.serve_forever, daemon=True).start()
        self.healthy: dict[str, tuple[str, int]] = {}
        self.failures_noticed = 0
        cluster.call("auth/role/grant", {"name": "consul", "perm": prefix_range("_service/") | {"permType": "READWRITE"}})

    def client(self) -> Consul:
        return Consul(self.cluster.target, self.load.rng())

    def register(self, name: str, *more_checks: Json) -> None:
        checks = [{"CheckID": name, "HTTP": f"http://{CLIENTS}:{self.port}/{name}", **TIMING}, *more_checks]
        body, client = json.dumps({"Name": name, "Address": CLIENTS, "Port": self.port, "Checks": checks}).encode(), self.client()
        with closing(client.http):
            retry(f"the registration of {name}", lambda: client.call("PUT", "agent/service/register", body))

    def read(self, name: str) -> dict[str, tuple[str, int]]:
        client = self.client()
        with closing(client.http):
            return retry(f"the checks of {name}", lambda: statuses(client, name))

    def start(self) -> None:
        tcp = {"CheckID": "tcp", "TCP": f"{CLIENTS}:{self.port}", **TIMING}
        self.register("healthy", tcp, {"CheckID": "ttl", "TTL": TTL, "Status": "passing"})
        self.register("failing")
        wait_for("the first checks", lambda: [status for status, _ in self.read("healthy").values()] == ["passing"] * 3)
        self.healthy = self.read("healthy")
        first = self.client()
        self.load.start("healthy instance", first, lambda: self.stay_healthy(first), pause=0.5)
        second = self.client()
        self.load.start("failing instance", second, lambda: self.alternate(second), pause=0.2)

    def stay_healthy(self, client: Consul) -> bool:
        try:
            client.call("PUT", "agent/check/pass/ttl")
        except NoSpace as error:
            raise Failed(f"a full quota must not stop heartbeats: {error}") from None
        if (found := statuses(client, "healthy")) != self.healthy:
            raise Failed(f"its checks changed from {self.healthy} to {found}")
        return True

    def alternate(self, client: Consul) -> bool:
        is_failing = self.instances.is_failing
        if statuses(client, "failing")["failing"][0] != ("critical" if is_failing else "passing"):
            return False
        self.failures_noticed += is_failing
        self.instances.is_failing = not is_failing
        return True

    def verdict(self) -> tuple[bool, str]:
        is_met = self.read("healthy") == self.healthy and self.failures_noticed > 0
        return is_met, f"the healthy instance never changed its status, and {self.failures_noticed} failures of the other were noticed"
