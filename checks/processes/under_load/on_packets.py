"""A leader whose large packets are lost while its heartbeats arrive, as with a wrong MTU. The cluster must settle, and take large writes."""

import time

from checks.support.harness import Timeout
from checks.processes.deployment import Deployment
from checks.processes.run import Run
from checks.processes.under_load.load import loaded
from checks.processes.under_load.surroundings import HOSTS, await_redundancy, deployment, writes

# An entry of this size needs a full packet.
LARGE = 3000
# Several times the few seconds that leadership needs to move to a member and to leave it again.
STABLE_SECONDS = 15


def await_stability(cluster: Deployment, seconds: float, when: str) -> None:
    """Waits until one term has lasted for `seconds`, in which its leader has acknowledged one large write after the other."""
    first_term = term = cluster.term()
    began = since = time.monotonic()

    def is_stable() -> bool:
        nonlocal term, since
        leader = cluster.current_leader()
        has_written = leader is not None and writes(cluster, leader, LARGE, 5)
        previous, term = term, cluster.term()
        if term != previous or not has_written:
            cluster.run.log(f"term {term}, leader {leader and leader.name}, large write acknowledged: {has_written}")
            since = time.monotonic()
        return time.monotonic() - since >= seconds

    try:
        cluster.wait(f"{seconds} s without an election or a failed write {when}", is_stable, 2 * Timeout.seconds, 0.2)
    finally:
        cluster.run.note(f"{term - first_term} elections, and the last disruption after {since - began:.1f} s {when}")


def of_leader(run: Run, store: str | None) -> None:
    """All clients write large values, so the member also fails to forward their requests once it is a follower."""
    run.use_network(HOSTS)
    with loaded(deployment(run, store), value_bytes=LARGE) as (cluster, faults, load):
        await_redundancy(cluster, "before any fault")
        with faults.lost_large_packets(cluster.leader()):
            await_stability(cluster, STABLE_SECONDS / 3, "while the first leader's large packets are lost")
            load.go_on(50, "while large packets are lost")
        await_redundancy(cluster, "from the link's repair")


def of_preferred(run: Run, store: str | None) -> None:
    """The member has a high priority. The clients' values are small, so as a follower it keeps up, and is offered leadership again."""
    run.use_network(HOSTS)
    cluster = deployment(run, store)
    preferred = run.rng.choice(cluster.members)
    preferred.set_flag("--election-priority", "high")

    def await_preferred() -> None:
        cluster.wait(f"{preferred.name} to lead", lambda: cluster.current_leader() is preferred, 2 * Timeout.seconds, 0.2)

    with loaded(cluster) as (_, faults, load):
        await_preferred()
        await_redundancy(cluster, "before any fault")
        with faults.lost_large_packets(preferred):
            await_stability(cluster, STABLE_SECONDS, "while the preferred leader's large packets are lost")
            load.go_on(50, "while large packets are lost")
        await_redundancy(cluster, "from the link's repair")
        await_preferred()
