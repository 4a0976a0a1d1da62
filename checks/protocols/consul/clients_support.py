"""What the parts of `clients` share: a cluster for each part, programs that run in the background, and waiting for conditions."""

import os
import signal
import subprocess
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar, cast

from checks.protocols.consul.api import Client, Response
from checks.protocols.consul.servers import CACHE, Consul, Quorate, Servers
from checks.support.harness import Report, environment, wait_for
from checks.protocols.zookeeper import harness

# Seconds after which something is taken never to happen. No check depends on anything being faster than this.
TIMEOUT = 180
# Variables that would direct a client to another server, or give it credentials.
FOREIGN_PREFIXES = ("CONSUL", "VAULT", "NOMAD", "TF_", "PATRONI", "PG", "ETCD", "QUORATE")
# For clients that do not retry: a stall on a busy machine must not cause an election. A killed leader is still replaced at once.
STABLE_LEADER = ("--election-timeout=5000",)
CONSUL_TEMPLATE = "github.com/hashicorp/consul-template@v0.41.1"
GO_ENVIRONMENT = {**os.environ, "GOTOOLCHAIN": "local", "CGO_ENABLED": "0"}

T = TypeVar("T")
Command = Sequence[str | Path]


@dataclass
class Part:
    """What a part runs with. `quorate` is None if it is to run against Consul."""

    quorate: Path | None
    report: Report
    directory: Path

    def cluster(self, servers: Servers | None = None, flags: Sequence[str] = ()) -> AbstractContextManager[Servers]:
        """Runs `servers`, or else three members. `flags` apply only to Quorate."""
        servers = servers or (Quorate(self.quorate, 3, flags) if self.quorate else Consul(3))
        return cast(AbstractContextManager[Servers], harness.running(servers, self.directory))

    def binary(self) -> Path:
        if not self.quorate:
            raise RuntimeError("this part cannot run against Consul")
        return self.quorate.resolve()

    def check(self, name: str, passed: bool, detail: object = "") -> None:
        self.report.check(name, passed, repr(detail)[:1000])

    def equal(self, name: str, actual: object, expected: object) -> None:
        self.check(name, actual == expected, actual)

    def eventually(self, name: str, poll: Callable[[], T | None]) -> T:
        """A check that passes when `poll` returns a true value. Its failure ends the part."""
        result = wait_until(name, poll)
        self.report.ok(name)
        return result

    def environment(self, variables: Mapping[str, str] | None = None) -> dict[str, str]:
        return {**environment(FOREIGN_PREFIXES), "HOME": str(self.directory), **(variables or {})}

    def run(self, command: Command, stdin: bytes = b"", variables: Mapping[str, str] | None = None) -> subprocess.CompletedProcess[bytes]:
        environment = self.environment(variables)
        return subprocess.run(command, input=stdin, capture_output=True, timeout=TIMEOUT, cwd=self.directory, env=environment)

    def output(self, command: Command, stdin: bytes = b"", variables: Mapping[str, str] | None = None) -> bytes:
        """The standard output of a command that must succeed."""
        result = self.run(command, stdin, variables)
        if result.returncode != 0:
            text = (result.stdout[-1000:] + result.stderr[-2000:]).decode(errors="replace")
            raise RuntimeError(f"{' '.join(map(str, command))} exited with code {result.returncode}:\n{text}")
        return result.stdout

    def refused(self, name: str, result: subprocess.CompletedProcess[bytes], *fragments: str) -> None:
        text = (result.stdout + result.stderr).decode(errors="replace")
        self.check(name, result.returncode != 0 and all(fragment in text for fragment in fragments), (result.returncode, text))

    @contextmanager
    def background(
        self, name: str, command: Command, variables: Mapping[str, str] | None = None, **options: Any
    ) -> Iterator[subprocess.Popen[bytes]]:
        """A program that logs to NAME.log. Its process group is killed at the end of the block."""
        options.update(cwd=self.directory, env=self.environment(variables), start_new_session=True)
        with open(self.directory / f"{name}.log", "a") as log:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, **options)
        try:
            yield process
        finally:
            if process.returncode is None:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
                process.wait()


def wait_until(what: str, poll: Callable[[], T | None]) -> T:
    return wait_for(what, poll, TIMEOUT, interval=0.1)


@contextmanager
def sampled(poll: Callable[[], T]) -> Iterator[list[T]]:
    """Collects the results of `poll` for the duration of the block."""
    samples: list[T] = []
    stopped = threading.Event()

    def observe() -> None:
        while not stopped.wait(0.25):
            samples.append(poll())

    with ThreadPoolExecutor(1) as pool:
        observer = pool.submit(observe)
        try:
            yield samples
        finally:
            stopped.set()
            observer.result()


def consul_template_binary() -> Path:
    def install(path: Path) -> None:
        harness.run_tool(["go", "install", CONSUL_TEMPLATE], env={**GO_ENVIRONMENT, "GOBIN": str(path)})

    return harness.installed(CACHE / "consul-template", CONSUL_TEMPLATE, install) / "consul-template"


def follower(servers: Servers) -> int:
    return (servers.leader() + 1) % servers.size


def attempt(client: Client, method: str, target: str, body: object = None) -> Response | None:
    """None if the outcome is unknown."""
    with suppress(OSError):
        response = client.request(method, target, body)
        if response.status in (200, 404):
            return response
        if response.status != 500:
            raise RuntimeError(f"{method} {target}: {response.status} {response.text!r}")
    return None


def request(servers: Servers, member: int, method: str, target: str, body: object = None) -> Response:
    """Repeats a request while the member is down or has no leader, so it must be safe to execute twice."""
    with servers.client(member) as client:
        return wait_until(f"{method} {target}", lambda: attempt(client, method, target, body))


def holder(servers: Servers, member: int, key: str) -> str | None:
    """The session that holds a key."""
    response = request(servers, member, "GET", f"/v1/kv/{key}?consistent")
    return response.json()[0].get("Session") if response.status == 200 else None


def gated(name: str) -> str:
    """A shell command that creates the file NAME.started, and then waits until NAME.finish exists."""
    return f"touch {name}.started; until test -e {name}.finish; do sleep 0.1; done"
