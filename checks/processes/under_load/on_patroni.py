"""PostgreSQL on two hosts. Each has Patroni and one member, and a third has the witness."""

import json
import os
import shutil
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path

from checks.protocols.consul.clients_patroni import ACCOUNT, PYTHON, REQUIREMENTS, postgresql_programs
from checks.support.harness import Failed, Member, environment, wait_for
from checks.processes.run import Run
from checks.processes.under_load.on_witness import scene


def missing() -> str | None:
    try:
        postgresql_programs()
    except RuntimeError as error:
        return str(error)
    return None


class Database(Member):
    """Patroni and its PostgreSQL server, on the host of a member, which is the only one that it asks."""

    def __init__(self, dir: Path, member: Member, host: str) -> None:
        assert ACCOUNT, "network namespaces need root"
        name, api, database = f"pg-{member.name}", f"{host}:8008", f"{host}:5432"
        self.host, self.files = host, dir / name
        configuration = {
            "scope": "check",
            "name": name,
            "etcd3": {"host": f"{host}:2379", "use_proxies": True},
            "restapi": {"listen": api, "connect_address": api},
            "watchdog": {"mode": "off"},
            "bootstrap": {"dcs": {"ttl": 20, "loop_wait": 2, "retry_timeout": 6, "postgresql": {"use_pg_rewind": True}},
                          "initdb": ["no-sync", "data-checksums", {"locale": "C"}]},
            "postgresql": {
                "listen": database, "connect_address": database, "data_dir": str(self.files), "bin_dir": str(postgresql_programs()),
                "pgpass": f"{self.files}.pgpass",
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
                "pg_hba": ["host all,replication all samenet trust"],
                "parameters": {"unix_socket_directories": "", "shared_buffers": "16MB", "fsync": "off"},
                "basebackup": [{"checkpoint": "fast"}, "no-sync"],
            },
        }
        (dir / f"{name}.yml").write_text(json.dumps(configuration))
        as_user = ["setpriv", f"--reuid={ACCOUNT.pw_uid}", f"--regid={ACCOUNT.pw_gid}", "--clear-groups"]
        variables = environment() | {"PYTHONPATH": str(dir / "packages"), "HOME": str(dir), "no_proxy": "*"}
        super().__init__(name, member.place, [*as_user, PYTHON, "-m", "patroni", f"{name}.yml"], dir / f"{name}.log", cwd=dir, env=variables)

    def kill(self) -> None:
        super().kill()
        with suppress(FileNotFoundError, ProcessLookupError, ValueError):
            os.kill(abs(int((self.files / "postmaster.pid").read_text().partition("\n")[0])), signal.SIGQUIT)

    def query(self, statement: str) -> str | None:
        """Runs on its own host. None if the server is down or the statement fails."""
        psql = [str(postgresql_programs() / "psql"), "-XAtq", "-h", self.host, "-U", "postgres", "-c", statement]
        done = subprocess.run([*self.place.prefix, *psql], capture_output=True, text=True, timeout=60)
        return None if done.returncode else done.stdout.strip()

    def is_primary(self) -> bool:
        return self.query("SELECT pg_is_in_recovery()") == "f"


def failover(run: Run) -> None:
    """The host with Patroni's primary and with the leader is cut off: the other takes over, and there are never two primaries."""
    assert ACCOUNT
    dir = Path(run.dir, "patroni")
    pip = [sys.executable, "-m", "pip", "--python", PYTHON, "install", "--quiet", "--disable-pip-version-check", "--root-user-action=ignore"]
    subprocess.run([*pip, "-r", str(REQUIREMENTS), "python-etcd", "--target", str(dir / "packages")], check=True)
    os.chmod(run.dir, 0o755)
    shutil.chown(dir, ACCOUNT.pw_uid, ACCOUNT.pw_gid)
    with scene(run, "etcd", 2, is_initial=True, has_load=False) as it, ExitStack() as stack:
        hosts = [half[0] for half in it.halves()]
        first, second = (Database(dir, member, member.place.host) for member in hosts)

        def replicate(primary: Database, replica: Database, row: int) -> None:
            primary.query(f"INSERT INTO rows VALUES ({row})")
            replica.wait_until(f"it has {row} rows", lambda: replica.query("SELECT count(*) FROM rows") == str(row), 120)

        def has_taken_over() -> bool:
            # In this order, a primary that is demoted between the two queries is not counted.
            is_promoted = second.is_primary()
            if is_promoted and first.is_primary():
                raise Failed("both are primaries")
            return is_promoted

        stack.enter_context(first).wait_until("it is the primary", first.is_primary)
        first.query("CREATE TABLE rows (id int)")
        stack.enter_context(second)
        replicate(first, second, 1)
        it.cut_off(hosts[0])
        began = time.monotonic()
        wait_for("the replica's promotion", has_taken_over, interval=0.1)
        run.note(f"the replica is promoted after {time.monotonic() - began:.1f} s, with a TTL of 20 s")
        it.faults.heal()
        replicate(second, first, 2)
        has_taken_over()
