"""Members and clients that find their cluster by DNS, as `--discovery-srv` says. Needs root: the name server and the file that
names it are those of a namespace of its own.

Usage: python3 -m checks.protocols.etcd.discovery QUORATE [ETCD]

With a real etcd the same set-up runs on that, too."""

import os
import pathlib
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time

from checks.support.harness import Failed, Member, Place, Report, member_flags, missing_program, skip, wait_for
from checks.support.harness.commands import output

DOMAIN = "example.org"
HOSTS = {f"n{k}.{DOMAIN}": f"127.0.1.{k}" for k in (1, 2, 3)}
SERVICES = {f"_etcd-server._tcp.{DOMAIN}": 2380, f"_etcd-client._tcp.{DOMAIN}": 2379}
INSIDE = "QUORATE_DISCOVERY_INSIDE"
A, SRV = 1, 33


def encoded(name: str) -> bytes:
    """A name as it is in a packet."""
    return b"".join(bytes([len(part)]) + part.encode() for part in name.split(".")) + b"\0"


def answer(question: bytes) -> bytes:
    """What the name server says."""
    end, parts = 12, []
    while question[end]:
        parts.append(question[end + 1 : end + 1 + question[end]].decode())
        end += 1 + question[end]
    name, kind = ".".join(parts).lower(), struct.unpack(">H", question[end + 1 : end + 3])[0]
    records = []
    if kind == A and name in HOSTS:
        records = [socket.inet_aton(HOSTS[name])]
    if kind == SRV and name in SERVICES:
        records = [struct.pack(">HHH", 0, 0, SERVICES[name]) + encoded(host) for host in HOSTS]
    is_known = name in HOSTS or name in SERVICES
    head = question[:2] + struct.pack(">HHHHH", 0x8180 | (0 if is_known else 3), 1, len(records), 0, 0)
    body = question[12 : end + 5]
    return head + body + b"".join(b"\xc0\x0c" + struct.pack(">HHIH", kind, 1, 60, len(data)) + data for data in records)


def serve_names() -> None:
    """Runs the name server as long as this process lives."""
    server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    server.bind(("127.0.0.1", 53))

    def run() -> None:
        while True:
            question, client = server.recvfrom(512)
            server.sendto(answer(question), client)

    threading.Thread(target=run, daemon=True).start()


def said(command: list[str]) -> str:
    """What a command prints, once it succeeds."""
    return wait_for("a command to succeed", lambda: [output(*command)], 300, interval=0.5, tolerate=(Failed,))[0]


def check(report: Report, kind: str, server: list[str], client: list[str], directory: pathlib.Path) -> None:
    """Founds a cluster whose members know each other's addresses only from DNS, and asks it in the same way."""
    members = []
    for k, (host, address) in enumerate(HOSTS.items(), 1):
        place = Place(f"http://{host}:2379", f"http://{host}:2380", f"{directory}/{kind}-{k}", listens=f"http://{address}:2380")
        member = Member(f"m{k}", place, [*server, *member_flags(f"m{k}", place), f"--discovery-srv={DOMAIN}"], f"{place.data_dir}.log")
        member.set_flag("--initial-cluster", None)
        member.set_flag("--listen-client-urls", f"http://{address}:2379")
        member.start()
        members.append(member)
    try:
        said([*client, "put", "found", "by name", f"--discovery-srv={DOMAIN}"])
        got = said([*client, "get", "found", f"--discovery-srv={DOMAIN}"])
        assert "by name" in got, got
        for _ in range(60):
            listed = said([*client, "member", "list", f"--discovery-srv={DOMAIN}"])
            if all(f"m{k}" in listed for k in (1, 2, 3)):
                break
            time.sleep(0.5)
        assert all(f"m{k}" in listed and f"http://n{k}.{DOMAIN}:2380" in listed for k in (1, 2, 3)), listed
    except BaseException:
        for k in (1, 2, 3):
            print((directory / f"{kind}-{k}.log").read_text()[-2000:])
        raise
    finally:
        for member in members:
            member.kill()
    report.ok(f"three members of {kind} find each other, and clients find them")


def gateway(report: Report, etcd: pathlib.Path, quorate: str, directory: pathlib.Path) -> None:
    """`etcd gateway` passes clients on to the members that DNS names."""
    address = HOSTS[f"n2.{DOMAIN}"]
    member = Member.alone([quorate, "serve"], Place(f"http://{address}:2379", f"http://{address}:2380", f"{directory}/alone"))
    member.start()
    flags = [f"--discovery-srv={DOMAIN}", "--insecure-discovery", "--listen-addr=127.0.0.1:23790"]
    passing = subprocess.Popen([etcd, "gateway", "start", *flags], stderr=subprocess.DEVNULL)
    try:
        said([quorate, "put", "a", "b", "--endpoints=127.0.0.1:23790"])
    finally:
        member.kill()
        passing.kill()
        passing.wait()
    report.ok("a gateway finds the members")


def main() -> None:
    """Runs all checks, in a namespace of their own."""
    arguments = sys.argv[1:]
    if INSIDE not in os.environ:
        if reason := "namespaces need root" if os.geteuid() else missing_program("unshare", "ip"):
            return skip(reason)
        command = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
        os.environ[INSIDE] = "1"
        os.execvp("unshare", [*command, sys.executable, *sys.orig_argv[1:]])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    quorate = os.path.abspath(arguments[0])
    report = Report(verbose=True)
    with tempfile.TemporaryDirectory() as name:
        directory = pathlib.Path(name)
        resolver = directory / "resolv.conf"
        resolver.write_text("nameserver 127.0.0.1\n")
        subprocess.run(["mount", "--bind", resolver, os.path.realpath("/etc/resolv.conf")], check=True)
        serve_names()
        links = [directory / link for link in ("etcd", "etcdctl")]
        for link in links:
            link.symlink_to(quorate)
        check(report, "quorate", [quorate, "serve"], [str(links[1])], directory)
        gateway(report, links[0], quorate, directory)
        if len(arguments) > 1:
            check(report, "etcd", [os.path.abspath(arguments[1])], [str(links[1])], directory)
        else:
            skip("the comparison with etcd needs the argument ETCD")
    sys.exit(report.finish())


if __name__ == "__main__":
    main()
