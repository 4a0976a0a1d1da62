"""Lets clients that we did not write work with certificates, users and roles, on a real etcd and on Quorate.

All work at the same time, each on keys of its own: `etcdctl`, Go's clientv3, Rust's etcd-client and Python's
etcd3. They log in, write, are refused, renew a lease and watch. Meanwhile the password is set anew, which
revokes their tokens, and members are killed and come back. A check that is wrong fails against etcd, too.

Usage: python3 -m checks.protocols.etcd.clients QUORATE CLIENT-PROGRAM
The environment may name other programs than those on the path: ETCD, ETCDCTL.

Each client's program is called with the directory of the certificates and the endpoints. It prints
`ok CHECK`, `FAILED CHECK: WHY`, `skipped CHECK: WHY`, or `wait for EVENT`: it then reads a line, which comes
when the event has happened. A check about which it says nothing counts as a failure.
"""

import importlib.util
import json
import os
import subprocess
import sys
import threading

from checks.support.harness import Cluster, Report, skip
from checks.support.harness.certificates import Authority
from checks.protocols.etcd.clients import programs
from checks.protocols.etcd.clients.programs import Client, Missing
from checks.protocols.etcd.run import program

# What each program checks.
CHECKS = 10
# Seconds for all checks of a program. Each has a limit of its own.
PATIENCE = 600
# The certificate `carol` names a user, `guest` names none. What is outside of /jobs/ is only for root.
SETUP = """
role add jobs
role grant-permission jobs readwrite /jobs/ --prefix
user add root:root's
user grant-role root root
user add alice:alice's
user grant-role alice jobs
user add carol --no-password
user grant-role carol jobs
auth enable
"""


class Events:
    """What happens while the clients work: each once, when all that still work wait for it."""

    def __init__(self, happen: dict[str, object], clients: int) -> None:
        self.happen, self.working = happen, clients
        self.waiting: dict[str, int] = {}
        self.changed = threading.Condition()

    def wait_for(self, event: str) -> None:
        with self.changed:
            self.waiting[event] = self.waiting.get(event, 0) + 1
            self.changed.notify_all()
            self.changed.wait_for(lambda: event not in self.waiting)

    def leave(self) -> None:
        """One has ended."""
        with self.changed:
            self.working -= 1
            self.changed.notify_all()

    def run(self) -> None:
        """Lets them happen until all clients have ended."""
        with self.changed:
            while self.working:
                for event, count in list(self.waiting.items()):
                    if count == self.working:
                        self.happen[event]()
                        del self.waiting[event]
                        self.changed.notify_all()
                self.changed.wait()


class Run:
    """One program at work. `passed`, `skipped` and `failures` say how it went."""

    def __init__(self, client: Client, certs: str, endpoints: list[str], events: Events) -> None:
        self.client, self.events = client, events
        self.passed, self.skipped, self.failures = 0, [], []
        # `timeout` ends a program that hangs.
        command = ["timeout", str(PATIENCE), *client.command, certs, *endpoints]
        pipe = subprocess.PIPE
        env = os.environ | client.env
        self.process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True, env=env)
        self.thread = threading.Thread(target=self.follow)
        self.thread.start()

    def follow(self) -> None:
        errors: list[str] = []
        reader = threading.Thread(target=lambda: errors.extend(self.process.stderr))
        reader.start()
        try:
            for line in self.process.stdout:
                self.hear(line.strip())
        finally:
            code = self.process.wait()
            reader.join()
            self.events.leave()
        if self.passed + len(self.skipped) + len(self.failures) != CHECKS or (code and not self.failures):
            self.failures.append(f"ended with {code} after {self.passed} checks: {''.join(errors)[-1000:]}")

    def hear(self, line: str) -> None:
        if line.startswith("ok "):
            self.passed += 1
        elif line.startswith("skipped "):
            self.skipped.append(line)
        elif line.startswith("wait for "):
            self.events.wait_for(line.removeprefix("wait for "))
            try:
                print("happened", file=self.process.stdin, flush=True)
            except BrokenPipeError:
                # It has ended, which is noticed by what it did not check.
                pass
        else:
            self.failures.append(line.removeprefix("FAILED "))


def check(report: Report, kind: str, command: list[str], etcdctl: str, clients: list[Client]) -> None:
    """All clients on a cluster of this kind."""
    with Cluster(kind, command, tls=True, flags=("--client-cert-auth",)) as cluster:
        authority = Authority(cluster.dir)
        for name in ("guest", "carol"):
            authority.issue(name)

        def operate(line: str, typed: str = "", at: str = ",".join(cluster.endpoints)) -> str:
            said = [etcdctl, "--dial-timeout=60s", "--command-timeout=60s", "--endpoints", at, *line.split()]
            env = {"ETCDCTL_API": "3", **cluster.client_env}
            return subprocess.check_output(said, input=typed, text=True, timeout=90, env=env)

        def set_password() -> None:
            operate("--user root:root's user passwd alice --interactive=false", "alice's\n")
            # A member that does not know of it yet refuses tokens from others. A read waits until it does.
            for endpoint in cluster.endpoints:
                operate("--user root:root's get any", at=endpoint)

        def restart_followers() -> None:
            # An election may refuse the login that clientv3 needs to watch again, and it gives up then.
            for k in followers:
                cluster.restart(k)

        for line in SETUP.strip().splitlines():
            operate(line)
        status = [one["Status"] for one in json.loads(operate("--user root:root's endpoint status -w json"))]
        followers = [k for k in range(3) if status[k]["header"]["member_id"] != status[k]["leader"]]
        # No client talks to the leader, so the restarts break every connection.
        endpoints = [cluster.endpoints[k] for k in followers]
        events = Events({"new password": set_password, "restarts": restart_followers}, len(clients))
        runs = [Run(client, cluster.dir, endpoints, events) for client in clients]
        events.run()
        for run in runs:
            run.thread.join()
            print(f"{run.client.name} against {kind}: {run.passed} passed, {len(run.failures)} failed")
            for reason in run.skipped:
                skip(f"{run.client.name} against {kind}: {reason.removeprefix('skipped ')}")
            for failure in run.failures:
                report.fail(failure)
            report.passed += run.passed


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    quorate, rust = map(os.path.abspath, sys.argv[1:])
    etcdctl = program("ETCDCTL", "etcdctl")
    clients = [
        Client("etcdctl", [sys.executable, "-m", f"{__package__}.with_etcdctl"], {"ETCDCTL": etcdctl}),
        Client("etcd-client (Rust)", [rust, "secured"]),
    ]
    if importlib.util.find_spec("etcd3"):
        clients.append(Client("etcd3 (Python)", [sys.executable, "-m", f"{__package__}.with_etcd3"]))
    else:
        skip("etcd3: install what clients/requirements.txt names")
    try:
        clients.append(Client("clientv3 (Go)", programs.go(os.path.dirname(rust))))
    except Missing as lacking:
        skip(f"clientv3: {lacking}")
    report = Report()
    for kind, command in [("etcd", [program("ETCD", "etcd")]), ("quorate", [quorate, "serve"])]:
        check(report, kind, command, etcdctl, clients)
    sys.exit(report.finish())


if __name__ == "__main__":
    main()
