"""Host names for a `Network`: two dnsmasq servers on hosts of their own, a resolver configuration that uses them, and their failures.

The configuration is mounted in a new mount namespace, so only the calling thread and the programs that it starts see it. Each fault is
confirmed with the C library's resolver.
"""

import os
import signal
import socket
import subprocess
import time
from contextlib import suppress
from pathlib import Path
from typing import Self
from urllib.parse import urlsplit

from checks.support.harness.commands import output
from checks.support.harness.network import CLIENTS, Network
from checks.support.harness.skipping import missing_program
from checks.support.harness.waiting import Failed, wait_for

SERVERS = ["10.213.0.251", "10.213.0.252"]
# This host answers ARP requests and drops everything else, so a connection attempt gets no error.
SILENT = "10.213.0.250"
# How long glibc waits for one name server by default.
RESOLVER_SECONDS = 5
CONFIGURATION = {
    "resolv.conf": "".join(f"nameserver {server}\n" for server in SERVERS),
    "nsswitch.conf": "hosts: files dns\n",
    # Otherwise glibc would sort the address that is nearest to the caller's first. musl keeps the server's order.
    "gai.conf": f"precedence ::ffff:{SILENT}/128 100\nprecedence ::/0 40\n",
}


def missing() -> str | None:
    return missing_program("dnsmasq", "dig", "mount")


def name_of(address: str) -> str:
    return f"host{address.rpartition('.')[2]}.quorate.test"


def resolve(name: str) -> list[str]:
    """The addresses in the order in which a program would try them. Empty if the lookup fails."""
    with suppress(socket.gaierror):
        return [str(found[4][0]) for found in socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)]
    return []


class Names:
    """Each place of the network has a name for the duration of a `with` block. The thread must be on the clients' host."""

    def __init__(self, network: Network, dir: Path) -> None:
        self.network, self.dir = network, dir
        self.servers: list[subprocess.Popen[bytes]] = []
        # The addresses that precede each name's own.
        self.decoys: list[str] = []

    def __enter__(self) -> Self:
        self.dir.mkdir()
        os.unshare(os.CLONE_NEWNS)
        output("mount", "--make-rprivate", "/")
        for file, text in CONFIGURATION.items():
            (self.dir / file).write_text(text)
            output("mount", "--bind", self.dir / file, f"/etc/{file}")
        self.prefixes = [self.network.add_host(server) for server in SERVERS]
        for prefix in self.prefixes:
            # Otherwise a host whose server has stopped would refuse only a few queries, and be silent about the rest.
            output(*prefix, "tee", "/proc/sys/net/ipv4/icmp_ratelimit", input="0")
        output(*self.network.add_host(SILENT), "nft", "add rule inet faults arriving drop")
        self.write_records()
        try:
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def url(self, url: str) -> str:
        """Replaces the URL's address with its name."""
        address = str(urlsplit(url).hostname)
        return url.replace(address, name_of(address))

    def write_records(self) -> None:
        lines = [f"{address} {name_of(own)}\n" for own in self.network.addresses for address in [*self.decoys, own]]
        (self.dir / "records").write_text("".join(lines))

    def await_records(self) -> None:
        own = self.network.addresses[0]
        wait_for(f"the name servers to answer; see {self.dir}/log", lambda: resolve(name_of(own)) == [*self.decoys, own])

    def start(self) -> None:
        """The servers never forward a query."""
        options = ["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/#/", "--no-round-robin"]
        with open(self.dir / "log", "a") as log:
            for prefix in self.prefixes:
                command = [*prefix, "dnsmasq", *options, f"--addn-hosts={self.dir}/records"]
                self.servers.append(subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log))
        for prefix in self.prefixes:
            wait_for(f"dnsmasq to listen; see {self.dir}/log", lambda: output(*prefix, "ss", "--udp", "--listening", "--no-header"))
        self.await_records()

    def kill(self) -> None:
        while self.servers:
            server = self.servers.pop()
            server.kill()
            server.wait()

    # Faults

    def silence(self, *servers: str) -> None:
        """These servers get no queries until the network is healed."""
        for server in servers:
            self.network.drop([*self.network.addresses, CLIENTS], server)

    def silence_first_server(self) -> None:
        """Each lookup of glibc then takes five seconds. musl asks all servers at once, and is not delayed."""
        self.silence(SERVERS[0])
        began = time.monotonic()
        self.await_records()
        if time.monotonic() - began < RESOLVER_SECONDS - 0.5:
            raise Failed("a lookup did not wait for the first name server")

    def stop_servers(self) -> None:
        """Lookups fail at once, until the next `start`."""
        self.kill()
        if found := resolve(name_of(self.network.addresses[0])):
            raise Failed(f"a lookup found {found} without a name server")

    def add_silent_address(self) -> None:
        """It becomes the first address of every name. Both servers must be reachable."""
        self.decoys = [SILENT]
        self.write_records()
        for server in self.servers:
            server.send_signal(signal.SIGHUP)
        self.await_records()
        # glibc has sorted that answer, which musl would not.
        for address in SERVERS:
            query = ["dig", "-r", "+short", f"@{address}", name_of(self.network.addresses[0])]
            wait_for(f"{address} to answer with {SILENT} first", lambda: output(*query).split()[:1] == [SILENT])
        with suppress(TimeoutError), socket.create_connection((SILENT, 2379), timeout=0.2):
            raise Failed(f"{SILENT} has answered")
