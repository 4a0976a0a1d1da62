"""Mutual exclusion under network partitions. Clients contend for one lock through every member while the holder's member is isolated.

A holder considers the lock its own from the acknowledgement of its acquire until it starts to release, or else until twice the TTL
after the start of its last acknowledged renewal. That is what Patroni assumes. These intervals must never overlap. Clients can always
reach their member, so an isolated leader that acknowledges a renewal or an acquire causes an overlap. No lock-delay adds a margin.
"""

import itertools
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from checks.protocols.consul.api import Client, Response
from checks.protocols.consul.clients_support import Part, attempt, follower, wait_until
from checks.protocols.consul.servers import Quorate
from checks.support.harness import network

TTL = 10
CONTENDERS_PER_MEMBER = 2
PAUSE = 0.1


class IsolatedQuorate(Quorate):
    """Each member runs in its own network namespace."""

    def __init__(self, binary: Path, links: network.Network) -> None:
        super().__init__(binary, 3)
        self.links = links

    def command(self, i: int) -> list[str]:
        self.addresses, self.peer_addresses, self.other_addresses = (
            [f"{host}:{port}" for host in self.links.addresses] for port in (8500, 2380, 2379)
        )
        return [*self.links.inside(self.links.spaces[i]), *super().command(i)]


@dataclass
class Tenure:
    member: int
    start: float
    end: float


@dataclass
class Contest:
    """A holder keeps the lock if its member is one of `keepers`, and otherwise hands it on."""

    keepers: set[int] = field(default_factory=set)
    tenures: list[Tenure] = field(default_factory=list)
    stopped: threading.Event = field(default_factory=threading.Event)

    def contend(self, member: int, client: Client) -> None:
        def put(target: str, body: object = None) -> Response | None:
            return attempt(client, "PUT", target, body)

        # One session for each tenure, so that a delayed release cannot end a later one.
        while not self.stopped.wait(PAUSE):
            created = put("/v1/session/create", {"TTL": f"{TTL}s", "LockDelay": "0s"})
            if not created:
                continue
            session, tenure = created.json()["ID"], None
            while not self.stopped.wait(PAUSE):
                expiry = time.monotonic() + 2 * TTL
                if tenure and member not in self.keepers:
                    tenure.end = min(tenure.end, time.monotonic())
                    put(f"/v1/kv/leader?release={session}")
                    put(f"/v1/session/destroy/{session}")
                    break
                renewal = put(f"/v1/session/renew/{session}")
                if not renewal:
                    continue
                if renewal.status == 404:
                    break
                if tenure:
                    tenure.end = expiry
                elif (acquired := put(f"/v1/kv/leader?acquire={session}")) and acquired.json():
                    tenure = Tenure(member, time.monotonic(), expiry)
                    self.tenures.append(tenure)

    def steer_to(self, member: int) -> Tenure:
        """Waits until a client of this member holds the lock and has seen that it is to keep it."""
        self.keepers = {member}
        expiry = time.monotonic() + 2 * TTL
        return wait_until(
            f"a holder on member {member}", lambda: next((t for t in self.tenures if t.member == member and t.end > expiry), None)
        )


def partitions(part: Part) -> None:
    if reason := network.missing():
        raise RuntimeError(reason)
    contest = Contest()
    with (
        network.Network("consul", 3) as links,
        links.entered(),
        part.cluster(IsolatedQuorate(part.binary(), links)) as servers,
        ThreadPoolExecutor(3 * CONTENDERS_PER_MEMBER) as pool,
    ):

        def isolate(name: str, victim: int, both_ways: bool) -> None:
            others = set(range(3)) - {victim}
            old = contest.steer_to(victim)
            contest.keepers = {victim, *others}
            for other in others:
                links.cut(other, victim)
                if both_ways:
                    links.cut(victim, other)
            new = part.eventually(f"{name}: the lock moves on", lambda: next((t for t in contest.tenures if t.start > old.start), None))
            part.check(f"{name}: the new holder is in the majority", new.member in others, new)
            part.check(f"{name}: it starts after the old holder's end ({new.start - old.end:.2f} s)", new.start >= old.end)
            links.heal()
            servers.wait_until_serving(victim)

        contenders = [pool.submit(contest.contend, i % 3, servers.client(i % 3, timeout=10)) for i in range(3 * CONTENDERS_PER_MEMBER)]
        try:
            isolate("isolated leader", servers.leader(), both_ways=True)
            isolate("isolated follower", follower(servers), both_ways=True)
            isolate("leader that can send but not receive", servers.leader(), both_ways=False)
            healed, contest.keepers = time.monotonic(), set()
            part.eventually(
                "clients of every member acquire after the partitions",
                lambda: len({tenure.member for tenure in contest.tenures if tenure.start > healed}) == 3,
            )
        finally:
            contest.stopped.set()
            for contender in contenders:
                contender.result()
    overlaps = [(a, b) for a, b in itertools.combinations(contest.tenures, 2) if max(a.start, b.start) < min(a.end, b.end)]
    part.equal(f"none of {len(contest.tenures)} tenures overlap", overlaps, [])
