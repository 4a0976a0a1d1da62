"""Two Patroni nodes: no failover when the store's members restart. When the primary dies, DNS follows a failover without two primaries."""

import json
import os
import pwd
import shutil
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

from checks.protocols.consul.clients_catalog import Catalog, abandoned_instance, disrupt
from checks.protocols.consul.clients_support import Part, follower, holder, request, sampled, wait_until
from checks.protocols.consul.servers import CACHE
from checks.support.harness import free_ports
from checks.support.harness.servers import HOST
from checks.protocols.zookeeper import harness

REQUIREMENTS = Path(__file__).resolve().parent / "programs/patroni/requirements.txt"
# Patroni requires loop_wait + 2 * retry_timeout <= ttl, and asks for a session with half of this TTL.
TIMING = {"ttl": 40, "loop_wait": 2, "retry_timeout": 19}
LEADER_KEY = "service/check/leader"
# PostgreSQL does not run as root, and another user may have no access to root's interpreter or to the checkout.
ACCOUNT = pwd.getpwnam("nobody") if os.geteuid() == 0 else None
PYTHON = "/usr/bin/python3" if ACCOUNT else sys.executable


def postgresql_programs() -> Path:
    versions = list(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    if not versions:
        raise RuntimeError("PostgreSQL is not installed in /usr/lib/postgresql")
    return max(versions).parent


class Node:
    """Patroni and its PostgreSQL server."""

    def __init__(self, part: Part, name: str, consul: str) -> None:
        self.part, self.name, self.programs = part, name, postgresql_programs()
        self.port, api_port = free_ports(2)
        self.data = part.directory / name
        api, database = f"{HOST}:{api_port}", f"{HOST}:{self.port}"
        configuration = {
            "scope": "check",
            "name": name,
            "consul": {"host": consul, "register_service": bool(part.quorate)},
            "restapi": {"listen": api, "connect_address": api},
            "watchdog": {"mode": "off"},
            "bootstrap": {"dcs": {**TIMING, "postgresql": {"use_pg_rewind": True}}, "initdb": ["no-sync", {"locale": "C"}]},
            "postgresql": {
                "listen": database,
                "connect_address": database,
                "data_dir": str(self.data),
                "bin_dir": str(self.programs),
                "pgpass": str(part.directory / f"{name}.pgpass"),
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
                "pg_hba": [f"host all,replication all {HOST}/32 trust"],
                "parameters": {"unix_socket_directories": "", "shared_buffers": "16MB", "fsync": "off"},
                "basebackup": [{"checkpoint": "fast"}, "no-sync"],
            },
        }
        (part.directory / f"{name}.yml").write_text(json.dumps(configuration))

    @contextmanager
    def running(self) -> Iterator[None]:
        """At the end of the block, both crash: Patroni cannot release its lock, and PostgreSQL writes no checkpoint."""
        account: dict[str, Any] = {"user": ACCOUNT.pw_uid, "group": ACCOUNT.pw_gid, "extra_groups": []} if ACCOUNT else {}
        variables = {"PYTHONPATH": str(self.part.directory / "packages")}
        try:
            with self.part.background(self.name, [PYTHON, "-m", "patroni", f"{self.name}.yml"], variables, **account):
                yield
        finally:
            # PostgreSQL is in a process group of its own. Unlike SIGKILL, SIGQUIT leaves no shared memory behind.
            pid_file = self.data / "postmaster.pid"
            with suppress(FileNotFoundError, ProcessLookupError):
                # The number is negative in single-user mode, which Patroni uses for crash recovery.
                if (pid := int(pid_file.read_text().partition("\n")[0] or 0)) > 0:
                    os.kill(pid, signal.SIGQUIT)
                    wait_until(f"PostgreSQL on {self.name} stops", lambda: not pid_file.exists())

    def query(self, statement: str) -> str | None:
        """None if the server is down or the statement fails."""
        result = self.part.run([self.programs / "psql", "-XAtq", "-h", HOST, "-p", str(self.port), "-U", "postgres", "-c", statement])
        return result.stdout.decode().strip() if result.returncode == 0 else None

    def is_primary(self) -> bool:
        return self.query("SELECT pg_is_in_recovery()") == "f"


def patroni(part: Part) -> None:
    pip = [sys.executable, "-m", "pip", "--python", PYTHON, "install", "--quiet", "--disable-pip-version-check", "-r", str(REQUIREMENTS)]
    version = part.output([PYTHON, "--version"]).decode() + REQUIREMENTS.read_text()
    packages = harness.installed(CACHE / "patroni", version, lambda path: harness.run_tool([*pip, "--target", path]))
    shutil.copytree(packages, part.directory / "packages")
    if ACCOUNT:
        os.chown(part.directory, ACCOUNT.pw_uid, ACCOUNT.pw_gid)

    catalog = Catalog(part.quorate) if part.quorate else None
    with part.cluster(catalog) as servers, ExitStack() as first_running, ExitStack() as second_running:
        member = follower(servers)
        # The primary's own member is the one that is killed first.
        first, second = Node(part, "first", servers.addresses[servers.leader()]), Node(part, "second", servers.addresses[member])

        def leader_name() -> str:
            return request(servers, member, "GET", f"/v1/kv/{LEADER_KEY}?raw").text

        def primaries() -> set[str]:
            return {node.name for node in (first, second) if node.is_primary()}

        def replicate(name: str, primary: Node, replica: Node, row: int) -> None:
            part.equal(f"{name}: the primary accepts a write", primary.query(f"INSERT INTO rows VALUES ({row})"), "")
            part.eventually(f"{name}: the replica has every row", lambda: replica.query("SELECT count(*) FROM rows") == str(row))
            if catalog:
                catalog.resolves(part, f"the primary {name}", "primary.check", primary.port)
                catalog.resolves(part, f"the replica {name}", "replica.check", replica.port)

        first_running.enter_context(first.running())
        part.eventually("the first node becomes the primary", lambda: leader_name() == "first" and first.is_primary())
        first.query("CREATE TABLE rows (id int)")
        second_running.enter_context(second.running())
        replicate("at the start", first, second, 1)

        session = holder(servers, member, LEADER_KEY)
        with sampled(primaries) as samples, ExitStack() as waiting:
            if catalog:
                disrupt(part, servers)
                waiting.enter_context(abandoned_instance(part, servers))
            else:
                harness.replace_leader(servers)
            # The session outlasts this period only if the new leader accepts its renewals.
            end = time.monotonic() + TIMING["ttl"] + 2 * TIMING["loop_wait"]
            wait_until("a whole TTL has passed", lambda: time.monotonic() > end)
        part.equal("the primary is undisturbed by the restarts", {tuple(sample) for sample in samples}, {("first",)})
        part.equal("its session still holds the lock", holder(servers, member, LEADER_KEY), session)
        replicate("after the restarts", first, second, 2)

        with sampled(primaries) as samples:
            first_running.close()
            harness.replace_leader(servers)
            part.eventually("the replica is promoted", second.is_primary)
            part.equal("it holds the lock", leader_name(), "second")
            if catalog:
                # The dead primary is still registered with its tag. Only its check excludes it.
                catalog.resolves(part, "only the new primary", "primary.check", second.port)
            # Its data directory is still that of a primary.
            first_running.enter_context(first.running())
            replicate("after the failover", second, first, 3)
            part.equal("the old primary is a replica", first.query("SELECT pg_is_in_recovery()"), "t")
        part.check(f"never two primaries in {len(samples)} samples", max(map(len, samples)) == 1, samples)
