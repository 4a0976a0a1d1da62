"""Clusters to check: three `quorate serve` processes, or three of a real etcd, on free ports of the loopback address."""

import json
import os
import shutil
import signal
import ssl
import subprocess
import tempfile
import time
import urllib.request

from certificates import Authority
from ports import free_ports

PATIENCE = 60


class Cluster:
    """Three servers, alive as long as the `with` block. Both kinds take the same flags, which is a check of its own."""

    def __init__(self, kind: str, command: list[str], tls: bool = False, flags: tuple[str, ...] = ()) -> None:
        self.kind = kind
        self.command = command
        self.flags = flags
        self.tls = tls
        self.scheme = "https" if tls else "http"
        # For requests from here, and for those of etcdctl.
        self.context: ssl.SSLContext | None = None
        self.client_env: dict[str, str] = {}

    def __enter__(self):
        self.dir = tempfile.mkdtemp(prefix=f"interop-{self.kind}-")
        self.processes = []
        self.env = {name: value for name, value in os.environ.items() if not name.startswith("ETCD")}
        if self.tls:
            self.make_certificates()
        ports = free_ports(6)
        self.endpoints = [f"{self.scheme}://127.0.0.1:{port}" for port in ports[:3]]
        peers = [f"{self.scheme}://127.0.0.1:{port}" for port in ports[3:]]
        members = ",".join(f"n{k + 1}={url}" for k, url in enumerate(peers))
        for k in range(3):
            self.start(f"n{k + 1}", self.endpoints[k], peers[k], members, "new")
        try:
            for endpoint in self.endpoints:
                self.wait_until_healthy(endpoint)
        except BaseException:
            self.__exit__(None, None, None)
            raise
        return self

    def make_certificates(self) -> None:
        """One authority, and one certificate for all members and clients."""
        authority = Authority(self.dir)
        cert, key = authority.issue("node", "127.0.0.1")
        self.context = ssl.create_default_context(cafile=authority.cert)
        self.context.load_cert_chain(cert, key)
        self.client_env = {"ETCDCTL_CACERT": authority.cert, "ETCDCTL_CERT": cert, "ETCDCTL_KEY": key}

    def curl_options(self) -> list[str]:
        files = {"cacert": "ca.crt", "cert": "node.crt", "key": "node.key"} if self.tls else {}
        return [word for option, name in files.items() for word in (f"--{option}", f"{self.dir}/{name}")]

    def tls_flags(self) -> list[str]:
        if not self.tls:
            return []
        files = {"cert-file": "node.crt", "key-file": "node.key", "trusted-ca-file": "ca.crt"}
        return [f"--{side}{flag}={self.dir}/{name}" for side in ["", "peer-"] for flag, name in files.items()]

    def start(self, name, client, peer, members, state):
        """Starts a member, and does not wait for it."""
        flags = [
            f"--name={name}",
            f"--data-dir={self.dir}/{name}",
            f"--listen-client-urls={client}",
            f"--advertise-client-urls={client}",
            f"--listen-peer-urls={peer}",
            f"--initial-advertise-peer-urls={peer}",
            f"--initial-cluster={members}",
            "--initial-cluster-token=interop",
            f"--initial-cluster-state={state}",
            *self.tls_flags(),
            *self.flags,
        ]
        self.processes.append(self.run(name, self.command + flags))
        return self.processes[-1]

    def run(self, name: str, command: list[str]) -> subprocess.Popen[bytes]:
        with open(f"{self.dir}/{name}.log", "a") as log:
            return subprocess.Popen(command, stdout=log, stderr=log, stdin=subprocess.DEVNULL, env=self.env)

    def restart(self, k: int) -> None:
        """Kills a member, starts it again, and waits until it serves.

        An etcd that is asked to end may end watches with an error that clients take for final."""
        process = self.processes[k]
        process.kill()
        process.wait()
        self.processes[k] = self.run(f"n{k + 1}", process.args)
        self.wait_until_healthy(self.endpoints[k])

    def wait_until_healthy(self, endpoint):
        deadline = time.monotonic() + PATIENCE
        while True:
            try:
                with urllib.request.urlopen(endpoint + "/health", timeout=2, context=self.context) as answer:
                    if json.load(answer)["health"] == "true":
                        return
            except (OSError, ValueError, KeyError):
                pass
            for k, process in enumerate(self.processes):
                # Who uses the cluster may have killed some.
                if process.poll() not in (None, -signal.SIGKILL):
                    raise RuntimeError(f"{self.kind} n{k + 1} ended: {self.log_tail(k)}")
            if time.monotonic() > deadline:
                raise RuntimeError(f"{self.kind} at {endpoint} is not healthy: {self.log_tail(0)}")
            time.sleep(0.05)

    def log_tail(self, k):
        with open(f"{self.dir}/n{k + 1}.log") as log:
            return log.read()[-2000:]

    def __exit__(self, *_):
        for process in self.processes:
            if process.poll() is None:
                process.send_signal(signal.SIGTERM)
        deadline = time.monotonic() + 10
        for process in self.processes:
            try:
                process.wait(max(0.1, deadline - time.monotonic()))
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        shutil.rmtree(self.dir, ignore_errors=True)
