"""A network that can be cut: each member in a network namespace of its own, all joined by a bridge in yet another one, where the clients
are. Cuts are made where packets come in, so each direction is cut for itself, and connections that exist are cut like new ones.
"""

import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Self

from checks.support.harness import Failed, Place, missing_program
from checks.support.harness.commands import execute, output

# A link with too small an MTU loses the packets of more than 1,400 bytes.
RULES = """
table inet faults {
    set unheard { type ipv4_addr; }
    set small_mtu { type ipv4_addr; }
    counter large {}
    chain arriving {
        type filter hook input priority 0; policy accept;
        ip saddr @unheard drop
        ip saddr @small_mtu meta length > 1400 counter name large drop
    }
}
"""
CLIENTS = "10.213.0.254"


def missing() -> str | None:
    """Why there can be no such network here; `None` if there can."""
    if os.geteuid() != 0:
        return "network namespaces need root"
    if reason := missing_program("ip", "nft", "ss"):
        return reason
    try:
        with Network("probe", 1):
            return None
    except Failed as failed:
        return f"no network namespaces or no nft here: {failed}"


class Network:
    """`count` namespaces, as long as the `with` block."""

    def __init__(self, name: str, count: int) -> None:
        unique = f"quorate-{os.getpid()}-{name}"
        self.hub = f"{unique}-hub"
        self.spaces = [f"{unique}-{k + 1}" for k in range(count)]
        self.addresses = [f"10.213.0.{k + 1}" for k in range(count)]
        self.made: list[str] = []
        # The namespace of each address, including those of hosts that were added later.
        self.hosts: dict[str, str] = {}
        # The namespaces that drop packets.
        self.filtering: set[str] = set()

    def __enter__(self) -> Self:
        try:
            self.make(self.hub)
            output("ip", "-n", self.hub, "link", "add", "bridge", "type", "bridge")
            output("ip", "-n", self.hub, "address", "add", f"{CLIENTS}/24", "dev", "bridge")
            output("ip", "-n", self.hub, "link", "set", "bridge", "up")
            for space, address in zip(self.spaces, self.addresses):
                self.join(space, address)
        except BaseException:
            self.__exit__()
            raise
        return self

    def make(self, space: str) -> None:
        output("ip", "netns", "add", space)
        self.made.append(space)
        output("ip", "-n", space, "link", "set", "lo", "up")

    def join(self, space: str, address: str) -> None:
        self.make(space)
        port = f"port{len(self.hosts)}"
        self.hosts[address] = space
        output("ip", "-n", self.hub, "link", "add", port, "type", "veth", "peer", "name", "eth0", "netns", space)
        output("ip", "-n", self.hub, "link", "set", port, "master", "bridge", "up")
        output("ip", "-n", space, "address", "add", f"{address}/24", "dev", "eth0")
        output("ip", "-n", space, "link", "set", "eth0", "up")
        output("ip", "netns", "exec", space, "nft", "-f", "-", input=RULES)

    def add_host(self, address: str) -> list[str]:
        """Adds a host that is no place for a member. Returns the prefix of its commands."""
        self.join(f"{self.hub}-{address}", address)
        return self.inside(self.hosts[address])

    def __exit__(self, *_: object) -> None:
        for space in self.made:
            execute("ip", "netns", "del", space)

    def inside(self, space: str) -> list[str]:
        """What a command begins with that runs there."""
        return ["ip", "netns", "exec", space]

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Moves this thread, and the threads and processes that it starts, to the clients' namespace."""
        with open("/proc/thread-self/ns/net") as original, open(f"/run/netns/{self.hub}") as target:
            os.setns(target)
            try:
                yield
            finally:
                os.setns(original)

    def place(self, host: int, data_dir: str) -> Place:
        return Place(f"http://{self.addresses[host]}:2379", f"http://{self.addresses[host]}:2380", data_dir, self.inside(self.spaces[host]))

    def drop(self, senders: list[str], receiver: str, only_large: bool = False) -> None:
        """From now on the receiver gets no packets from these addresses, or no large ones. The other direction stays."""
        space = self.hosts[receiver]
        self.filtering.add(space)
        output(*self.inside(space), "nft", f"add element inet faults {'small_mtu' if only_large else 'unheard'} {{ {', '.join(senders)} }}")

    def large_packets_lost(self, receiver: str) -> int:
        listing = json.loads(output(*self.inside(self.hosts[receiver]), "nft", "--json", "list counter inet faults large"))
        return int(listing["nftables"][-1]["counter"]["packets"])

    def reset_connections(self, host: str) -> int:
        """Resets the host's TCP connections, except those of clients, and returns their number. It needs a kernel with INET_DIAG_DESTROY."""
        killed = output(*self.inside(self.hosts[host]), "ss", "--kill", "--tcp", "--numeric", "--no-header", f"not dst {CLIENTS}")
        return len(killed.splitlines())

    def cut(self, sender: int, receiver: int) -> None:
        self.drop([self.addresses[sender]], self.addresses[receiver])

    def heal(self) -> None:
        while self.filtering:
            output(*self.inside(self.filtering.pop()), "nft", "flush set inet faults unheard; flush set inet faults small_mtu")
