"""What the scenarios on name servers, packet sizes and logs share: a cluster that survives the loss of one member, with or without a witness."""

import time
from collections.abc import Sequence

from checks.support.harness import Member, b64
from checks.processes import witness_stores
from checks.processes.deployment import Deployment
from checks.processes.faults import Faults
from checks.processes.run import Run
from checks.processes.under_load.on_witness import Scene

HOSTS = 3


def deployment(run: Run, store: str | None, flags: Sequence[str] = ()) -> Deployment:
    """Three members, or two and a witness in this kind of store, on a network of `HOSTS`. They are not started yet."""
    if not store:
        return Deployment(run, HOSTS, flags=flags)
    witness = run.cleanup.enter_context(witness_stores.running(store, run))
    return Deployment(run, HOSTS - 1, flags=[f"--initial-witness={witness.url}", *flags], witness=witness)


def writes(cluster: Deployment, member: Member, size: int = 10, seconds: float = 2) -> bool:
    """Whether the member acknowledges an entry of this size. The entry deletes nothing, since the load must explain every revision."""
    return bool(cluster.attempt("kv/deleterange", {"key": b64("?" * size)}, member, seconds))


def await_writes(cluster: Deployment, members: Sequence[Member], when: str) -> None:
    began = time.monotonic()
    for member in members:
        cluster.wait(f"{member.name} to take a write {when}", lambda: writes(cluster, member))
    cluster.run.note(f"writes succeed after {time.monotonic() - began:.1f} s {when}")


def await_redundancy(cluster: Deployment, when: str) -> None:
    """Waits until the cluster would survive the loss of any member."""
    await_writes(cluster, cluster.members, when)
    if cluster.witness:
        Scene(cluster, cluster.witness).wait_until_whole()


def lose_leader(faults: Faults, leader: Member, when: str) -> None:
    """The leader stays down. The next election needs the vote of every other member, and that of the witness if there is one."""
    faults.kill(leader)
    await_writes(faults.cluster, faults.cluster.others(leader), f"without the leader, {when}")
