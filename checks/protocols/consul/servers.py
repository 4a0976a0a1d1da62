"""Servers to check, on free loopback ports: real Consul servers and a Quorate cluster behind one interface, and programs from conda-forge."""

import fcntl
import json
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path

from checks.protocols.consul.api import Client
from checks.support.harness import ROOT, free_ports
from checks.support.harness import servers as base
from checks.support.harness.servers import HOST
from checks.protocols.zookeeper.servers import download

CACHE = ROOT / "target" / "consul"
CONSUL = "consul=1.7.3"


def conda(directory: str, *packages: str) -> Path:
    """The `bin` directory of an environment in the cache with these conda-forge packages, installed on first use."""
    environment = CACHE / directory
    installed, wanted = environment / "installed", " ".join(packages)

    def install() -> None:
        shutil.rmtree(environment, ignore_errors=True)
        command = ["micromamba", "create", "-y", "-q", "-p", str(environment), "-c", "conda-forge", *packages]
        run = subprocess.run(command, capture_output=True, text=True, stdin=subprocess.DEVNULL, check=False)
        if run.returncode != 0:
            raise RuntimeError(f"micromamba cannot install {wanted}:\n{run.stdout[-2000:]}{run.stderr[-2000:]}")

    CACHE.mkdir(parents=True, exist_ok=True)
    with open(CACHE / f"{directory}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not installed.exists() or installed.read_text() != wanted:
            download(install)
            installed.write_text(wanted)
    return environment / "bin"


def consul_binary() -> Path:
    return conda("server", CONSUL) / "consul"


class Servers(base.Servers):
    """Members named n0, n1, ... that serve Consul's HTTP API at `addresses` ("host:port") for the duration of a `with` block."""

    def __init__(self, members: int) -> None:
        super().__init__(members)
        self.dns_ports = free_ports(members)

    def client(self, i: int = 0, timeout: float = 60) -> Client:
        return Client(self.addresses[i], timeout)


class Consul(Servers):
    """Consul servers with `raft_multiplier = 1`. `settings` replace top-level entries of their configuration."""

    name = "consul"

    def __init__(self, members: int = 1, settings: Mapping[str, object] | None = None) -> None:
        super().__init__(members)
        self.binary, self.settings = consul_binary(), settings or {}

    def command(self, i: int) -> list[str]:
        listeners = {"http": self.addresses[i], "server": self.peer_addresses[i], "serf_lan": self.other_addresses[i]}
        ports = {name: int(address.rpartition(":")[2]) for name, address in listeners.items()}
        settings = {
            "server": True,
            "node_name": f"n{i}",
            "data_dir": str(self.data_directories[i]),
            "bootstrap_expect": self.size,
            "bind_addr": HOST,
            "client_addr": HOST,
            "advertise_addr": HOST,
            "ports": {**ports, "dns": self.dns_ports[i], "grpc": -1, "https": -1, "serf_wan": -1},
            "retry_join": [address for k, address in enumerate(self.other_addresses) if k != i],
            "retry_interval": "1s",
            "disable_update_check": True,
            "performance": {"raft_multiplier": 1},
            "limits": {"http_max_conns_per_client": 100_000},
            "dns_config": {"allow_stale": False},
            "log_level": "warn",
        }
        configuration = self.directory / f"n{i}.json"
        configuration.write_text(json.dumps({**settings, **self.settings}))
        return [str(self.binary), "agent", f"-config-file={configuration}"]

    def role(self, i: int) -> str | None:
        with self.client(i, timeout=5) as client:
            # A session cannot be created until the leader has registered the node and its health check.
            checks = client.get(f"/v1/health/node/n{i}")
            if checks.status != 200 or [check["Status"] for check in checks.json()] != ["passing"]:
                return None
            leader = client.get("/v1/status/leader")
        return "leader" if leader.status == 200 and leader.json() == self.peer_addresses[i] else "follower"


class Quorate(Servers):
    """`quorate serve` with the Consul port and any other `flags`. `endpoints` are the members' etcd URLs, which also serve /metrics."""

    name = "quorate"

    def __init__(self, binary: str | Path, members: int = 1, flags: Sequence[str] = ()) -> None:
        super().__init__(members)
        self.binary, self.flags = Path(binary).resolve(), list(flags)

    def command(self, i: int) -> list[str]:
        ports = [f"--listen-consul-urls=http://{self.addresses[i]}", f"--listen-consul-dns={HOST}:{self.dns_ports[i]}"]
        return [*self.serve_command(self.binary, i), *ports, *self.flags]

    def role(self, i: int) -> str | None:
        with self.client(i, timeout=5) as client:
            # The status is 500 until there is a leader and the cluster has reached the feature level.
            if client.get("/v1/kv/ready").status == 500:
                return None
        with Client(self.other_addresses[i], timeout=5) as client:
            reply = client.request("POST", "/v3/maintenance/status", {})
        if reply.status != 200:
            return None
        status = reply.json()
        return "leader" if status.get("leader") == status["header"]["member_id"] else "follower"
