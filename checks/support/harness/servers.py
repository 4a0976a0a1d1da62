"""Adapts the launcher to the checks that compare Quorate with ZooKeeper or Consul, whose servers are configured differently."""

import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from pathlib import Path

from checks.support.harness import Cluster, Member, Place, free_ports, member_flags
from checks.support.harness.waiting import T

HOST = "127.0.0.1"
TIMEOUT = 120


class Servers(Cluster, ABC):
    """Members that serve ZooKeeper's or Consul's protocol for the duration of a `with` block. Members are numbered from 0.

    `addresses` ("host:port"), `data_directories` and `logs` have one entry for each member, and do not change on a restart.
    """

    name: str
    grace_seconds, first_number = 0, 0

    def __init__(self, size: int) -> None:
        super().__init__(self.name, [], size=size)
        self.size, self.directory = size, Path(self.dir)
        self.addresses = [f"{HOST}:{port}" for port in free_ports(size)]
        self.peer_addresses = [place.peer_url.removeprefix("http://") for place in self.places]
        self.other_addresses = [place.client_url.removeprefix("http://") for place in self.places]
        self.data_directories = [Path(place.data_dir) for place in self.places]
        self.logs = [Path(member.log) for member in self.members]

    @abstractmethod
    def command(self, i: int) -> list[str]:
        """Writes the member's configuration, if it has any, and returns its command line."""

    @abstractmethod
    def role(self, i: int) -> str | None:
        """Either "leader" or "follower", or None while the member does not serve. May raise OSError instead."""

    def serve_command(self, binary: Path, i: int) -> list[str]:
        """`quorate serve` for a member, with etcd's API on its address in `other_addresses`."""
        peers = [
            (member.name, Place(f"http://{client}", f"http://{peer}", member.place.data_dir))
            for member, client, peer in zip(self.members, self.other_addresses, self.peer_addresses)
        ]
        return [str(binary), "serve", *member_flags(*peers[i], peers)]

    def prepare(self, member: Member) -> None:
        member.command = self.command(self.members.index(member))

    def wait_until_ready(self) -> None:
        for i in range(self.size):
            self.wait_until_serving(i)

    @property
    def processes(self) -> dict[int, subprocess.Popen[bytes]]:
        """Those that the check has not ended."""
        return {i: member.process for i, member in enumerate(self.members) if not member.killed}

    @property
    def connect_string(self) -> str:
        return ",".join(self.addresses)

    def start(self, i: int, wait: bool = True) -> None:
        """Starts a member with the data that it has. Waiting until it serves requires a quorum."""
        assert i not in self.processes, f"member {i} is already running"
        self.prepare(self.members[i])
        self.members[i].start()
        if wait:
            self.wait_until_serving(i)

    def kill(self, i: int) -> None:
        """Sends SIGKILL, and waits for the process to exit."""
        self.members[i].kill()

    def leader(self) -> int:
        """Waits until a running member is the leader. A single member counts as one."""
        return self.wait_for("a leader", lambda: next((i for i in self.processes if self.current_role(i) == "leader"), None))

    def wait_until_serving(self, i: int) -> None:
        self.wait_for(f"member {i} to serve", lambda: self.current_role(i))

    def current_role(self, i: int) -> str | None:
        try:
            return self.role(i)
        except OSError:
            return None

    def wait_for(self, what: str, poll: Callable[[], T | None]) -> T:
        """Polls until the result is not None. Fails early if a member exits by itself."""
        deadline = time.monotonic() + TIMEOUT
        while (result := poll()) is None:
            for i, process in self.processes.items():
                if process.poll() is not None:
                    raise RuntimeError(f"{self.name} member {i} exited with code {process.returncode}:\n{self.log_tail(i)}")
            if time.monotonic() > deadline:
                raise RuntimeError(f"{self.name}: timed out waiting for {what}:\n" + "\n".join(map(self.log_tail, self.processes)))
            time.sleep(0.05)
        return result

    def log_tail(self, i: int) -> str:
        return self.members[i].log_tail()
