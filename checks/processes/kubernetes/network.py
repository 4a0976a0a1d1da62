"""The pod network: a bridge without a route to the outside, a network namespace for each pod, and the cluster's DNS."""

import ipaddress
import itertools
import os
import random
import socket
import struct
import threading
from collections.abc import Callable
from pathlib import Path

from checks.processes.kubernetes.support import Json, run

IS_IPV6 = "QUORATE_TEST_IPV6" in os.environ
FAMILY = socket.AF_INET6 if IS_IPV6 else socket.AF_INET
GATEWAY, SERVICES = ("fd00:214::1", "fd00:215::/112") if IS_IPV6 else ("10.214.0.1", "10.215.0.0/16")
# Without `nodad`, an IPv6 address is unusable at first.
PREFIX = "/64 nodad" if IS_IPV6 else "/16"
DOMAIN = ".svc.cluster.local"
_numbers = itertools.count(1)


def in_url(address: str) -> str:
    return f"[{address}]" if IS_IPV6 else address


def resolv_conf(namespace: str) -> str:
    return f"nameserver {GATEWAY}\nsearch {namespace}{DOMAIN} svc.cluster.local cluster.local\noptions ndots:5\n"


def create(directory: Path) -> None:
    """Sets up the network and mount namespaces of this process."""
    commands = f"link set lo up\nlink add name pods type bridge\naddress add {GATEWAY}{PREFIX} dev pods\n"
    # Without an address of its own, a bridge changes it when pods come and go.
    run("ip", "-batch", "-", stdin=commands + "link set pods address 02:00:00:00:00:01 up\n")
    (directory / "resolv.conf").write_text(resolv_conf("default"))
    run("mount", "--bind", directory / "resolv.conf", "/etc/resolv.conf")


class Sandbox:
    """A pod's network namespace. Each has a new address."""

    def __init__(self, file: Path) -> None:
        number = next(_numbers)
        self.file, self.link = file, f"pod{number}"
        self.address = str(ipaddress.ip_address(GATEWAY) + number)
        file.touch()
        run("unshare", f"--net={file}", "true")
        link = f"link add name {self.link} type veth peer name eth0 netns {file}\nlink set {self.link} master pods up\n"
        run("ip", "-batch", "-", stdin=link)
        inside = f"link set lo up\naddress add {self.address}{PREFIX} dev eth0\nlink set eth0 up\n"
        run("nsenter", f"--net={file}", "ip", "-batch", "-", stdin=inside)

    def close(self) -> None:
        run("ip", "link", "delete", self.link)


class Dns:
    """Resolves SERVICE.NAMESPACE and POD.SERVICE.NAMESPACE from the EndpointSlices.

    There is no kube-proxy, so a Service resolves to its ready pods instead of its cluster address.
    """

    def __init__(self, slices: Callable[[str], list[Json]]) -> None:
        self.slices = slices
        self.socket = socket.socket(FAMILY, socket.SOCK_DGRAM)
        self.socket.bind((GATEWAY, 53))
        threading.Thread(target=self.serve, daemon=True).start()

    def addresses(self, name: str) -> list[str]:
        labels = name.removesuffix(DOMAIN).split(".")
        if not name.endswith(DOMAIN) or len(labels) not in (2, 3):
            return []
        *pod, service, namespace = labels
        found = [
            endpoint["addresses"][0]
            for piece in self.slices(namespace)
            if piece["metadata"]["labels"]["kubernetes.io/service-name"] == service
            for endpoint in piece["endpoints"] or []
            if endpoint["conditions"]["ready"] and pod in ([], [endpoint.get("hostname")])
        ]
        return random.sample(found, len(found))

    def serve(self) -> None:
        while True:
            query, client = self.socket.recvfrom(512)
            labels, at = [], 12
            while length := query[at]:
                labels.append(query[at + 1 : at + 1 + length].decode())
                at += 1 + length
            found = self.addresses(".".join(labels))
            kind, size = (28, 16) if IS_IPV6 else (1, 4)
            records = found if query[at + 1 : at + 3] == kind.to_bytes(2) else []
            header = struct.pack("!5H", 0x8580 if found else 0x8583, 1, len(records), 0, 0)
            answers = [struct.pack("!3HIH", 0xC00C, kind, 1, 0, size) + socket.inet_pton(FAMILY, address) for address in records]
            self.socket.sendto(query[:2] + header + query[12 : at + 5] + b"".join(answers), client)
