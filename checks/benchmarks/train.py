"""The training run for profile-guided optimization. Usage: python3 -m checks.benchmarks.train INSTRUMENTED_BINARY

Three members on loopback serve a mix of all protocols, first in plain text and then with TLS and client threads. Code that never runs
here is optimized for size, so the mix includes maintenance. Most loads have few clients, because most clusters run far below saturation.
"""

import contextlib
import http.client
import json
import os
import ssl
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from checks.support.harness import Cluster, free_ports
from checks.protocols.zookeeper.compare_values import OPEN, PERSISTENT
from checks.protocols.zookeeper.wire import Connection, Op, Reply

KEYS = "--key-size=40 --key-space=30000"
# Arguments of `quorate bench`, each with its number of operations. The loads of one line run together.
PHASES = [
    {"put --sequential --value-size=400 --clients=60": 30_000},
    {"put --value-size=150 --clients=1": 6000},
    {"range --clients=1": 10_000},
    {"put --value-size=700 --rate=300": 3000, "txn --value-size=2500 --rate=150": 1500, "range --rate=600": 6000},
    {"watch --watchers=4 --rate=300": 3000, "txn --value-size=500 --rate=300": 3000, "lease --rate=20": 200},
    {"range --clients=40": 30_000, "txn --clients=30": 10_000, "range --serializable --clients=4": 10_000},
    {"range --limit=300 --clients=1": 200, "put --value-size=20000 --clients=4": 1000, "connect --clients=4": 200},
]


def zookeeper_client(port: int, name: int) -> None:
    with contextlib.closing(Connection(f"127.0.0.1:{port}")) as connection:

        def call(*request: object) -> None:
            connection.send([request])
            if not isinstance(reply := connection.receive(), Reply) or reply.error:
                raise RuntimeError(f"the ZooKeeper request {request} failed: {reply}")

        connection.handshake(30_000, 0, bytes(16), 0, b"\0")
        value, any_version = os.urandom(60), -1
        call(Op.CREATE, f"/{name}", value, OPEN, PERSISTENT)
        for number in range(300):
            call(Op.CREATE, f"/{name}/{number}", value, OPEN, PERSISTENT)
            call(Op.SET_DATA, f"/{name}/{number // 2}", value, any_version)
            call(Op.GET_DATA, f"/{name}/{number // 2}", False)
        for number in range(50):
            call(Op.GET_CHILDREN, f"/{name}", False)
            call(Op.DELETE, f"/{name}/{number}", any_version)


def http_client(port: int, requests: list[tuple[str, str, str]]) -> None:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        for method, path, body in requests * 600:
            connection.request(method, path, body.encode())
            response = connection.getresponse()
            content = response.read()
            if response.status != 200:
                raise RuntimeError(f"{method} {path} failed: {content!r}")


def together(work: list[Callable[[], object]]) -> None:
    with ThreadPoolExecutor(len(work)) as pool:
        list(pool.map(lambda each: each(), work))


class Training(Cluster):
    grace_seconds = 120

    def __init__(self, binary: Path, directory: str, secure: bool) -> None:
        self.binary = binary
        flags = [f"--client-threads={4 if secure else 1}"]
        super().__init__("training", [str(binary), "serve"], secure, flags, dir=directory)
        self.ports = {"client": [int(url.rpartition(":")[2]) for url in self.endpoints], "consul": free_ports(3), "zookeeper": free_ports(3)}
        if not secure:
            for member, consul, zookeeper in zip(self.members, self.ports["consul"], self.ports["zookeeper"]):
                member.set_flag("--listen-consul-urls", f"http://127.0.0.1:{consul}")
                member.set_flag("--listen-zookeeper-urls", f"tcp://127.0.0.1:{zookeeper}")

    def make_certificates(self) -> None:
        """The build does not require openssl."""
        self.run("cert create . --member node=127.0.0.1 --client load")
        self.context = ssl.create_default_context(cafile=f"{self.dir}/ca.crt")
        self.context.load_cert_chain(f"{self.dir}/load.crt", f"{self.dir}/load.key")

    def run(self, arguments: str) -> bytes:
        return subprocess.run([self.binary, *arguments.split()], cwd=self.dir, stdout=subprocess.PIPE, check=True, timeout=600).stdout

    def client(self, arguments: str, members: int = 3) -> bytes:
        tls = "--cacert=ca.crt --cert=load.crt --key=load.key" if self.tls else ""
        return self.run(f"{arguments} {tls} --dial-timeout=30s --endpoints={','.join(self.endpoints[:members])}")

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        with self:
            self.client("endpoint health --command-timeout=60s")
            yield
        # A process writes its profile when it exits.
        for member in self.members:
            if member.process.returncode:
                raise RuntimeError(f"{member.name} exited with {member.process.returncode}: {member.log_tail()}")

    def bench(self, load: str, total: int) -> None:
        report = json.loads(self.client(f"bench {load} {KEYS} --total={total // (3 if self.tls else 1)} --timeout=60s -o json"))
        if report["errors"]:
            raise RuntimeError(f"bench {load} failed: {report['errors']}")

    def other_protocols(self) -> None:
        consul = [("PUT", "/v1/kv/app/leader", "x" * 300), ("GET", "/v1/kv/app/leader", ""), ("GET", "/v1/kv/app?recurse", "")]
        gateway = [("POST", "/v3/kv/put", '{"key": "YXBw", "value": "b25l"}'), ("POST", "/v3/kv/range", '{"key": "YXBw"}')]
        together([partial(zookeeper_client, port, name) for name, port in enumerate(self.ports["zookeeper"] * 8)])
        together([partial(http_client, port, consul) for port in self.ports["consul"] * 2])
        together([partial(http_client, port, gateway) for port in self.ports["client"]])

    def maintain(self) -> None:
        revision = json.loads(self.client("del --prefix /bench/" + "0" * 35 + "1 -o json"))["header"]["revision"]
        for command in ("get --prefix /bench/0", "endpoint hashkv", f"compaction {revision}", "defrag", "snapshot save snapshot"):
            self.client(f"{command} --command-timeout=300s", members=1)
        self.run("snapshot restore snapshot --data-dir=restored")
        self.client("user add trainer:secret")


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    # The builder's own settings must not point the training at a real cluster.
    for name in [name for name in os.environ if name.startswith(("ETCD", "QUORATE"))]:
        del os.environ[name]
    for secure in (False, True):
        with tempfile.TemporaryDirectory() as directory:
            cluster = Training(Path(sys.argv[1]).resolve(), directory, secure)
            with cluster.running():
                for phase in PHASES:
                    together([partial(cluster.bench, load, total) for load, total in phase.items()])
                if not secure:
                    cluster.other_protocols()
            with cluster.running():
                cluster.maintain()


if __name__ == "__main__":
    main()
