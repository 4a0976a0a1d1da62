"""Runs kazoo's own tests, unmodified, against a running cluster. Usage: kazoo_suite.py ADDRESSES TLS_ADDRESSES

The working directory has `ca.crt`, `client.crt` and `client.key`. Results and requests use the protocol of `harness.py`.
"""

import os
import sys
from pathlib import Path
from typing import Any

import kazoo.testing.harness  # type: ignore[import-not-found,import-untyped,unused-ignore]
import pytest  # type: ignore[import-not-found,unused-ignore]

# The other modules test kazoo's helpers and its handlers for gevent and eventlet.
MODULES = "barrier cache client connection counter election lease lock partitioner party queue sasl watchers".split()
EXCLUDED = {
    "TestClientConstructor": "uses no server, and tries addresses that are not ours",
    "TestReconfig": "Quorate does not support reconfig",
    "TestReadOnlyMode": "Quorate does not support read-only mode",
    "TestSASLGSSAPIAuthentication": "Quorate does not support Kerberos",
}
EXPECTED = 236

# pytest redirects the standard streams while a test runs.
OUTPUT, INPUT = os.fdopen(os.dup(1), "w", buffering=1), os.fdopen(os.dup(0))


class Member:
    """Stands in for kazoo's `ManagedZooKeeper`."""

    def __init__(self, address: str, secure_address: str) -> None:
        self.address, self.secure_address, self.running = address, secure_address, True

    def stop(self) -> None:
        self.request("kill", running=False)

    def run(self) -> None:
        self.request("start", running=True)

    def request(self, action: str, running: bool) -> None:
        if self.running != running:
            print("request", action, self.address, file=OUTPUT)
            INPUT.readline()
            self.running = running


class Cluster(list[Member]):
    """Stands in for kazoo's `ZookeeperCluster`."""

    def start(self) -> None:
        for member in self:
            member.run()

    def terminate(self) -> None:
        """Called after each test class. Every test has a chroot of its own, so one cluster can serve them all."""

    def get_logs(self) -> list[str]:
        return []

    def get_ssl_client_configuration(self) -> dict[str, bytes]:
        files = {"client_key": "client.key", "client_cert": "client.crt", "ca_cert": "ca.crt"}
        return {name: Path(file).read_bytes() for name, file in files.items()}


class Plugin:
    """Selects the tests and reports their results. A skipped test counts as a failure."""

    def __init__(self) -> None:
        self.results = 0

    def pytest_collection_modifyitems(self, items: list[Any]) -> None:
        for name, reason in EXCLUDED.items():
            print(f"note excluded {name} ({sum(item.cls.__name__ == name for item in items)}): {reason}", file=OUTPUT)
        items[:] = [item for item in items if item.cls.__name__ not in EXCLUDED]

    def pytest_runtest_logreport(self, report: Any) -> None:
        name = report.nodeid.partition("::")[2]
        self.results += report.when == "call"
        if not report.passed:
            errors = [line[1:].strip() for line in report.longreprtext.splitlines() if line.startswith("E ")]
            print(f"FAIL {name}: {report.outcome}: {' '.join(errors) or report.longreprtext.splitlines()[-1]}", file=OUTPUT)
        elif report.when == "call":
            print(f"ok {name}", file=OUTPUT)


def main() -> None:
    os.dup2(2, 1)
    cluster = Cluster(map(Member, sys.argv[1].split(","), sys.argv[2].split(",")))
    kazoo.testing.harness.get_global_cluster = lambda: cluster
    # With these, the tests would not ask the server for its version.
    os.environ.pop("CI", None)
    os.environ.pop("ZOOKEEPER_VERSION", None)
    plugin = Plugin()
    pytest.main(["-p", "no:cacheprovider", "--durations=10", "--pyargs", *(f"kazoo.tests.test_{name}" for name in MODULES)], [plugin])
    if plugin.results != EXPECTED:
        print(f"FAIL {plugin.results} tests ran, expected {EXPECTED}", file=OUTPUT)
    sys.stdout.flush()
    print("done", file=OUTPUT)


if __name__ == "__main__":
    main()
