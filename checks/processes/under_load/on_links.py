"""Connections between members that lie: they lose bytes or change them, and stay open."""


from checks.support.harness import free_port
from checks.processes.deployment import Deployment
from checks.processes.relay import MISHAPS, Relay
from checks.processes.run import Run
from checks.processes.under_load.load import loaded


def lies(run: Run) -> None:
    """What a member is sent loses bytes, or is changed, and the connection stays open: it serves again soon."""
    cluster, relays = Deployment(run), {}
    for member in cluster.members:
        port = free_port()
        member.set_flag("--listen-peer-urls", f"http://127.0.0.1:{port}")
        relays[member] = run.cleanup.enter_context(Relay(int(member.place.peer_url.rpartition(":")[2]), port))
    with loaded(cluster) as (_, _, load):
        for mishap in run.rng.sample(MISHAPS, len(MISHAPS)):
            for role in ("follower", "leader"):
                victim = cluster.choose(role)
                relay = relays[victim]
                relay.mishap = mishap
                what = f"{victim.name}, the {role}: {mishap.__name__}"
                cluster.wait(f"something to be sent to {what}", lambda: relay.mishap is None)
                load.go_on(50, f"after this: {what}")
                cluster.wait(f"{victim.name} to serve after this: {what}", lambda: cluster.serves(victim))
        run.note(f"{2 * len(MISHAPS)} connections lied")
