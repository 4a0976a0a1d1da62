"""Upgrades a three-member cluster from a release to the current binary, one member at a time, while clients write.

A first attempt stops before the last member and is rolled back. After the rollback and after the upgrade, every member must have
every acknowledged write at its revision. The second attempt is finalized under load, and the members' hashes must then agree.
`check_stopped` restarts all members at once instead, which is the only direct upgrade from a release before 0.4.0.
"""

import itertools
import subprocess
import threading
import time
from pathlib import Path
from typing import Any

from checks.support.harness import Cluster, b64, environment
from checks.protocols.etcd.backups import UNAVAILABLE, Client, wait_for

MEMBERS = range(3)
WRITERS_PER_MEMBER = 2
# Every member must acknowledge this many writes in each state of the cluster.
WRITES_PER_STEP = 100
# The store has a separate format for large values.
VALUE_BYTES = (10, 100, 1000, 100, 10, 100, 10, 6000)
PREFIX, PREFIX_END = "load/", "load0"


class Load:
    """Clients that write new keys through every member for the duration of the block."""

    def __init__(self, clients: list[Client]) -> None:
        # For each member, the keys that it acknowledged, with their values and revisions.
        self.acknowledged: list[dict[str, tuple[str, str]]] = [{} for _ in clients]
        self.stopped = threading.Event()
        writers = itertools.product(enumerate(clients), range(WRITERS_PER_MEMBER))
        self.threads = [threading.Thread(target=self.write, args=(*client, writer)) for client, writer in writers]

    def __enter__(self) -> "Load":
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stopped.set()
        for thread in self.threads:
            thread.join()

    def write(self, member: int, client: Client, writer: int) -> None:
        for serial, size in enumerate(itertools.cycle(VALUE_BYTES)):
            if self.stopped.is_set():
                return
            name = f"{PREFIX}{member}/{writer}/{serial}"
            key, value = b64(name), b64(name.ljust(size, "."))
            try:
                self.acknowledged[member][key] = value, client.post("kv/put", {"key": key, "value": value})["header"]["revision"]
            except UNAVAILABLE:
                # The outcome is unknown, so the key is neither checked nor written again.
                time.sleep(0.05)

    def await_progress(self, state: str) -> None:
        for member, writes in enumerate(self.acknowledged):
            goal = len(writes) + WRITES_PER_STEP
            wait_for(f"writes through n{member + 1} {state}", lambda: len(writes) >= goal)

    def writes(self) -> dict[str, tuple[str, str]]:
        """A copy of what has been acknowledged so far."""
        return {key: write for writes in self.acknowledged for key, write in writes.copy().items()}


def replace_binary(cluster: Cluster, member: int, binary: Path) -> None:
    server = cluster.members[member]
    if server.shut_down() != 0:
        raise RuntimeError(f"{server.name} did not shut down cleanly: {server.log_tail()}")
    server.command[0] = str(binary)
    server.start()
    cluster.wait_until_healthy(cluster.endpoints[member])


def move_leader(clients: list[Client], member: int) -> None:
    def has_moved() -> bool:
        target = clients[member].post("maintenance/status", {})["header"]["member_id"]
        for client in clients:
            if client is not clients[member] and client.leads():
                client.post("maintenance/transfer-leadership", {"targetID": target})
        return clients[member].leads()

    wait_for(f"n{member + 1} to become the leader", has_moved)


def finalize(cluster: Cluster, binary: Path) -> None:
    """The leader refuses until it has heard from every member since that member's restart."""
    command = [str(binary), "upgrade", "finalize", f"--endpoints={','.join(cluster.endpoints)}"]
    wait_for("the finalization", lambda: subprocess.run(command, env=environment(), capture_output=True, timeout=120).returncode == 0)


def local_keys(client: Client) -> dict[str, tuple[str, str]]:
    """A member answers even a linearizable read from its own store, once that has caught up."""
    keys: dict[str, tuple[str, str]] = {}
    request: dict[str, Any] = {"key": b64(PREFIX), "range_end": b64(PREFIX_END), "limit": 1000}
    while True:
        page = client.post("kv/range", request)
        keys |= {kv["key"]: (kv["value"], kv["mod_revision"]) for kv in page.get("kvs", [])}
        if not page.get("more"):
            return keys
        request["key"] = page["kvs"][-1]["key"]


def lost_writes(clients: list[Client], writes: dict[str, tuple[str, str]], when: str) -> list[str]:
    problems = []
    for member, client in enumerate(clients):
        keys = local_keys(client)
        if lost := [revision for key, (value, revision) in writes.items() if keys.get(key) != (value, revision)]:
            problems.append(f"{when}, n{member + 1} lacks {len(lost)} acknowledged writes, such as that of revision {lost[0]}")
    return problems


def final_problems(clients: list[Client], writes: dict[str, tuple[str, str]]) -> list[str]:
    problems = lost_writes(clients, writes, "after the upgrade")
    revision = max(int(revision) for _, revision in writes.values())
    hashes = [client.post("maintenance/hashkv", {"revision": revision})["hash"] for client in clients]
    if len(set(hashes)) > 1:
        problems.append(f"the members' hashes at revision {revision} differ: {hashes}")
    return problems


def check(version: str, released: Path, current: Path) -> tuple[str, list[str]]:
    """Returns a summary and the problems. Raises `RuntimeError` if a member fails or the cluster stops taking writes."""

    def upgrade(members: range) -> None:
        for member in members:
            replace_binary(cluster, member, current)
            # Each version replicates to the other. The last member is the leader when it is stopped.
            for leader in (member, MEMBERS[-1]):
                move_leader(clients, leader)
                load.await_progress(f"with {member + 1} upgraded and n{leader + 1} as the leader")

    with Cluster("quorate", [str(released), "serve"]) as cluster:
        clients = [Client(cluster, member, user=None) for member in MEMBERS]
        with Load(clients) as load:
            load.await_progress("before the upgrade")
            upgrade(MEMBERS[:-1])
            for member in MEMBERS[:-1]:
                # The first catches up from the current version, and the second from the release.
                move_leader(clients, member + 1)
                replace_binary(cluster, member, released)
                load.await_progress(f"with n{member + 1} rolled back")
            problems = lost_writes(clients, load.writes(), "after the rollback")
            upgrade(MEMBERS)
            finalize(cluster, current)
            # A new leader writes the first entry of its term in the new formats.
            move_leader(clients, MEMBERS[0])
            load.await_progress("after the finalization")
        writes = load.writes()
        return f"{len(writes)} acknowledged writes", problems + final_problems(clients, writes)


def check_stopped(version: str, released: Path, current: Path) -> tuple[str, list[str]]:
    """The members stop under load, so their logs differ in length, and the last is killed."""
    with Cluster("quorate", [str(released), "serve"]) as cluster:
        clients = [Client(cluster, member, user=None) for member in MEMBERS]
        with Load(clients) as load:
            load.await_progress("before the upgrade")
            for server in cluster.members[:-1]:
                if server.shut_down() != 0:
                    raise RuntimeError(f"{server.name} did not shut down cleanly: {server.log_tail()}")
            cluster.members[-1].kill()
            for server in cluster.members:
                server.command[0] = str(current)
                server.start()
            load.await_progress("after the restart")
            finalize(cluster, current)
            for member in MEMBERS:
                move_leader(clients, member)
                load.await_progress(f"after the finalization, with n{member + 1} as the leader")
        writes = load.writes()
        return f"{len(writes)} acknowledged writes", final_problems(clients, writes)
