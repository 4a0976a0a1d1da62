"""Runs etcd's own `grpc-proxy` in front of three members of Quorate, and uses it with etcdctl.

Usage: python3 -m checks.protocols.etcd.grpc_proxy QUORATE ETCD...; ETCDCTL names another program than the one on the path.
Each ETCD gives a proxy. With --reference the members are that etcd instead, which shows that the expectations
are those of etcd.
"""

import argparse
import json
import os
import subprocess
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from checks.support.harness import Cluster, Failed, Report, free_port, missing_program, skip, wait_for
from checks.support.harness.commands import execute, output
from checks.protocols.etcd.run import program

PATIENCE = 120


class Client:
    """etcdctl with one endpoint. `stack` ends the processes that it leaves running."""

    def __init__(self, stack: ExitStack, cluster: Cluster, endpoint: str) -> None:
        self.stack, self.cluster = stack, cluster
        self.command = [program("ETCDCTL", "etcdctl"), f"--endpoints={endpoint}", "--command-timeout=60s", "--dial-timeout=60s"]

    def attempt(self, *words: str) -> subprocess.CompletedProcess[str]:
        return execute(*self.command, *words, seconds=PATIENCE)

    def __call__(self, *words: str, stdin: str = "") -> list[str]:
        """The words of the output."""
        return output(*self.command, *words, input=stdin, seconds=PATIENCE).split()

    def json(self, *words: str) -> Any:
        return json.loads(" ".join(self(*words, "-w", "json")))

    def watch(self, name: str, *words: str) -> Callable[[], list[str]]:
        """Starts a watch. The result reads the words of its output so far."""
        path = Path(self.cluster.dir, f"{name}.watch")
        with open(path, "w") as file:
            end_with(self.stack, subprocess.Popen([*self.command, "watch", *words], stdout=file, env=self.cluster.env))
        return lambda: path.read_text().split()


def end_with(stack: ExitStack, process: subprocess.Popen[bytes]) -> None:
    stack.callback(process.wait)
    stack.callback(process.kill)


def start_proxy(stack: ExitStack, cluster: Cluster, etcd: str, *flags: str) -> Client:
    address = f"127.0.0.1:{free_port()}"
    command = [etcd, "grpc-proxy", "start", f"--endpoints={','.join(cluster.endpoints)}", f"--listen-addr={address}"]
    command += [f"--advertise-client-url={address}", f"--data-dir={cluster.dir}/proxy", *flags]
    with open(f"{cluster.dir}/proxy.log", "a") as log:
        end_with(stack, subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=cluster.env))
    client = Client(stack, cluster, address)
    client("get", "ready")
    return client


def expect(found: object, expected: object) -> None:
    if found != expected:
        raise Failed(f"expected {expected!r}, found {found!r}")


def keys(proxy: Client, member: Client, etcd: str) -> None:
    proxy("put", "k", "1")
    expect(member("get", "k"), ["k", "1"])
    expect(proxy("txn", stdin='value("k") = "1"\n\nput k 2\n\n\n')[0], "SUCCESS")
    expect(proxy("get", "k"), ["k", "2"])
    expect(proxy("del", "k"), ["1"])
    proxy("compact", str(proxy.json("get", "k")["header"]["revision"]))
    expect("compacted" in proxy.attempt("get", "k", "--rev=2").stderr, True)


def watches(proxy: Client, member: Client, etcd: str) -> None:
    """The proxy merges watches of the same range into one, and moves it when its member fails."""
    start = member.json("put", "w", "0")["header"]["revision"]
    watchers = [proxy.watch(str(n), "w", f"--rev={start}") for n in range(3)]
    expected = ["PUT", "w", "0"]

    def have_all() -> bool:
        return all(len(read()) >= len(expected) for read in watchers)

    for k in range(3):
        wait_for(f"change {k}", have_all, PATIENCE)
        proxy.cluster.restart(k)
        for endpoint in proxy.cluster.endpoints:
            proxy.cluster.wait_until_healthy(endpoint)
        member("put", "w", str(k + 1))
        expected += ["PUT", "w", str(k + 1)]
    wait_for("the last change", have_all, PATIENCE)
    expect([read() for read in watchers], [expected] * 3)


def leases(proxy: Client, member: Client, etcd: str) -> None:
    lease = proxy("lease", "grant", "600")[1]
    proxy("put", "leased", "1", f"--lease={lease}")
    expect(proxy("lease", "keep-alive", "--once", lease)[-1], "TTL(600)")
    expect(proxy("lease", "timetolive", lease, "--keys")[-1], "keys([leased])")
    proxy("lease", "revoke", lease)
    expect(member("get", "leased"), [])
    expect(proxy("lock", "mutex", "echo", "locked"), ["locked"])


def maintenance(proxy: Client, member: Client, etcd: str) -> None:
    expect(len(proxy.json("endpoint", "status")), 1)
    expect(proxy("alarm", "list"), [])
    file = f"{proxy.cluster.dir}/snapshot.db"
    proxy("snapshot", "save", file)
    expect(proxy.json("snapshot", "status", file)["revision"] > 1, True)


def namespaces(proxy: Client, member: Client, etcd: str) -> None:
    """This proxy also registers itself under a lease, and lists the registered proxies as members."""
    tenant = start_proxy(proxy.stack, proxy.cluster, etcd, "--namespace=tenant/", "--resolver-prefix=proxies", "--resolver-ttl=60")
    tenant("put", "k", "1")
    expect(member("get", "tenant/k"), ["tenant/k", "1"])
    wait_for("the registration", lambda: len(tenant.json("member", "list").get("members", [])) == 1, PATIENCE)


def users(proxy: Client, member: Client, etcd: str) -> None:
    for words in ["user add root:secret", "user add ann:secret", "role add reader", "role grant-permission reader read u"]:
        proxy(*words.split())
    for words in ["user grant-role ann reader", "auth enable", "--user=root:secret put u 1"]:
        proxy(*words.split())
    expect(proxy("--user=ann:secret", "get", "u"), ["u", "1"])
    expect("permission denied" in proxy.attempt("--user=ann:secret", "put", "u", "2").stderr, True)
    expect("user name is empty" in proxy.attempt("get", "u").stderr, True)
    read = proxy.watch("user", "u", "--user=ann:secret", f"--rev={proxy.json('--user=ann:secret', 'get', 'u')['header']['revision']}")
    wait_for("the watch of a user", lambda: read() == ["PUT", "u", "1"], PATIENCE)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("quorate", type=os.path.abspath)
    parser.add_argument("etcd", type=os.path.abspath, nargs="+")
    parser.add_argument("--reference", action="store_true")
    args = parser.parse_args()
    report = Report(verbose=True)
    for etcd in args.etcd:
        if reason := missing_program(etcd):
            skip(reason)
            continue
        server = [etcd] if args.reference else [args.quorate, "serve"]
        with Cluster("proxy", server, flags=("--bcrypt-cost=4",)) as cluster, ExitStack() as stack:
            proxy, member = start_proxy(stack, cluster, etcd), Client(stack, cluster, cluster.endpoints[0])
            for check in [keys, leases, maintenance, namespaces, watches, users]:
                with report.attempt(f"{os.path.basename(etcd)}: {check.__name__}"):
                    check(proxy, member, etcd)
    raise SystemExit(report.finish())


if __name__ == "__main__":
    main()
