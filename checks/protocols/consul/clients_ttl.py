"""Lower bounds on the life of a session and on lock-delays, with and without a change of leader.

Each duration is measured from before the request that starts it until after the response that shows its end. A slow machine can
therefore only lengthen it.
"""

import time
from concurrent.futures import ThreadPoolExecutor

from checks.protocols.consul.clients_support import Part, follower, holder, request, wait_until
from checks.protocols.consul.servers import Servers
from checks.protocols.zookeeper.harness import replace_leader

TTL = 10


class Lock:
    """A key that a new session holds, through one member."""

    def __init__(self, servers: Servers, member: int, key: str, **session: str) -> None:
        self.servers, self.member, self.key = servers, member, key
        self.since = time.monotonic()
        self.session = self.create_session(session)
        if not self.acquire(self.session):
            raise RuntimeError(f"cannot acquire {key}")

    def create_session(self, settings: dict[str, str]) -> str:
        # Without checks, because Consul also ends the sessions of a node that is killed.
        return request(self.servers, self.member, "PUT", "/v1/session/create", {"Checks": [], **settings}).json()["ID"]

    def acquire(self, session: str) -> bool:
        return request(self.servers, self.member, "PUT", f"/v1/kv/{self.key}?acquire={session}").json()

    def restart_clock(self, action: str) -> None:
        """Renews or destroys the session."""
        self.since = time.monotonic()
        if request(self.servers, self.member, "PUT", f"/v1/session/{action}/{self.session}").status != 200:
            raise RuntimeError(f"cannot {action} the session of {self.key}")

    def seconds_until_released(self) -> float:
        wait_until(f"the release of {self.key}", lambda: holder(self.servers, self.member, self.key) != self.session)
        return time.monotonic() - self.since

    def seconds_until_acquired(self) -> float:
        rival = self.create_session({})
        wait_until(f"another session acquires {self.key}", lambda: self.acquire(rival))
        return time.monotonic() - self.since


def ttl(part: Part) -> None:
    def at_least(name: str, bound: int, seconds: float) -> None:
        part.check(f"{name}: at least {bound} s (measured {seconds:.2f} s)", seconds >= bound)

    with ThreadPoolExecutor(8) as pool, part.cluster() as servers:
        member = follower(servers)

        # A new leader restarts every timer, which would hide an early expiry. So the first round has no kill.
        abandoned = Lock(servers, member, "abandoned", TTL=f"{TTL}s")
        deleted = Lock(servers, member, "deleted", TTL=f"{TTL}s", Behavior="delete", LockDelay="2s")
        renewed = Lock(servers, member, "renewed", TTL=f"{TTL}s")
        destroyed = Lock(servers, member, "destroyed", LockDelay="2s")
        permanent = Lock(servers, member, "permanent")
        expiry, expiry_and_delay = pool.submit(abandoned.seconds_until_released), pool.submit(deleted.seconds_until_acquired)
        destroyed.restart_clock("destroy")
        at_least("lock-delay after a destroy", 2, destroyed.seconds_until_acquired())
        renewed.restart_clock("renew")
        at_least("a session that is renewed once", 2 * TTL, renewed.seconds_until_released())
        at_least("a session that is never renewed", 2 * TTL, expiry.result())
        at_least("expiry and lock-delay of a deleted key", 2 * TTL + 2, expiry_and_delay.result())

        abandoned = Lock(servers, member, "abandoned-before-kill", TTL=f"{TTL}s")
        destroyed = Lock(servers, member, "destroyed-before-kill", LockDelay="15s")
        destroyed.restart_clock("destroy")
        expiry, delay = pool.submit(abandoned.seconds_until_released), pool.submit(destroyed.seconds_until_acquired)
        replace_leader(servers)
        at_least("lock-delay across a kill", 15, delay.result())
        at_least("a session across a kill", 2 * TTL, expiry.result())
        part.equal("a session without a TTL keeps its lock", holder(servers, member, "permanent"), permanent.session)
