"""A cluster under faults: a certificate for each member, and the commands that observe and change it."""

import json
import os
import signal
import subprocess
from dataclasses import dataclass, replace

from checks import harness
from checks.harness import Failed, Timeout, environment, wait_for
from checks.interop.faults.credentials import Credentials

# The exit code of a read that was answered: there is no such key.
NO_KEY = 4


@dataclass
class Programs:
    """The server with its subcommand, the program with the clients, and whether they speak TLS."""

    server: list
    client: str
    tls: bool = False


class Cluster(harness.Cluster):
    """Members that were told of each other, alive as long as the `with` block. `client_prefix` is put before commands that talk to
    them; `flags` are the same for all. In the last places, `spare` of them, there is no member yet."""

    grace_seconds = 0

    def __init__(self, programs, dir, places, client_prefix=(), flags=(), spare=0):
        self.programs, self.client_prefix, self.credentials = programs, list(client_prefix), None
        super().__init__("quorate", programs.server, programs.tls, flags, len(places) - spare, dir, places, environment(("ETCD",)))
        # As they are now, whoever moves later.
        self.first = [replace(place) for place in places]

    def make_certificates(self):
        self.credentials = Credentials(os.path.join(self.dir, "certs"))
        self.client_prefix += self.credentials.client_env()

    def tls_flags(self, name, place):
        return self.credentials.member_flags(name, place.peer_url)

    def move(self, member, peer_url):
        """From its next start on the member is found elsewhere. It is told so; of the others it is told what was true at first."""
        member.place.peer_url = peer_url
        first = [(f"n{k + 1}", place) for k, place in enumerate(self.first)]
        others = [(name, place) for name, place in first if name != member.name and place.peer_url != peer_url]
        member.command = self.member(member.name, member.place, [(member.name, member.place), *others], "new").command

    def wait_until_ready(self):
        self.leader()
        self.first_term = self.term()

    def status(self):
        """By member (member id, leader's id, term) or `None`."""
        endpoints = [member.place.client_url for member in self.members]
        command = [*self.client_prefix, self.programs.client, "status", *endpoints]
        lines = self.command(command).stdout.splitlines()
        if len(lines) != len(self.members):
            raise Failed(f"{command} printed {lines}")
        return [None if line == "-" else tuple(int(word) for word in line.split()[:3]) for line in lines]

    def term(self):
        """The highest that any member knows."""
        return max((said[2] for said in self.status() if said), default=0)

    def leader(self, among=None):
        """The member that says so itself, in the highest term known."""

        def look():
            said = self.status()
            leaders = [
                (status[2], member)
                for member, status in zip(self.members, said)
                if status and status[0] == status[1] and (among is None or member in among)
            ]
            highest = max((status[2] for status in said if status), default=0)
            return next((member for term, member in leaders if term == highest), None)

        return wait_for("a leader", look)

    def operator(self, *words):
        """A command about members."""
        return [*self.client_prefix, self.programs.server[0], "member", *words, "--endpoints", ",".join(self.endpoints)]

    def command(self, words):
        """What came of a command."""
        try:
            return subprocess.run(words, capture_output=True, text=True, timeout=Timeout.seconds)
        except subprocess.TimeoutExpired:
            raise Failed(f"{words} has not ended after {Timeout.seconds} s") from None

    def listed(self):
        """The names of all members; `None` if nobody says."""
        done = self.command(self.operator("list", "-o", "json"))
        return None if done.returncode else [member.get("name") for member in json.loads(done.stdout)["members"]]

    def peer_urls(self):
        """Where the cluster has each member, by name; `None` if nobody says."""
        done = self.command(self.operator("list", "-o", "json"))
        members = [] if done.returncode else json.loads(done.stdout)["members"]
        return {member.get("name"): member.get("peerURLs") for member in members} or None

    def reads(self, member):
        """Whether this one answers a read that needs a leader."""
        command = [*self.client_prefix, self.programs.server[0], "get", "any", "--command-timeout=3s"]
        return self.command([*command, "--endpoints", member.place.client_url]).returncode in (0, NO_KEY)

    def move_leader(self, member):
        """Asks for this one to lead. Whether somebody handed over."""
        said = self.status()[self.members.index(member)]
        command = [*self.client_prefix, self.programs.client, "move-leader"]
        return said is not None and self.command([*command, str(said[0]), *self.endpoints]).returncode == 0

    def elections(self):
        return self.term() - self.first_term


def stop(member):
    """SIGSTOP."""
    member.signal(signal.SIGSTOP)


def go_on(member):
    """SIGCONT."""
    member.signal(signal.SIGCONT)
