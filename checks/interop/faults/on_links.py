"""Connections between members that lie: they lose bytes or change them, and stay open."""

from contextlib import ExitStack
from urllib.parse import urlsplit

from checks.harness import free_port, on_loopback, wait_for
from checks.interop.faults.relay import MISHAPS, Relay


def lies(stage):
    """What a member is sent loses bytes, or is changed, and the connection stays open: it serves again soon."""
    places = on_loopback(stage.dir)
    with ExitStack() as stack:
        relays = []
        for place in places:
            place.listens = f"http://127.0.0.1:{free_port()}"
            relay = Relay(urlsplit(place.peer_url).port, urlsplit(place.listens).port)
            relays.append(stack.enter_context(relay))
        cluster, load = stack.enter_context(stage.play(places))
        for mishap in stage.random.sample(MISHAPS, len(MISHAPS)):
            for leads in (False, True):
                leader = cluster.leader()
                victim = leader if leads else stage.random.choice(cluster.others(leader))
                relay = relays[cluster.members.index(victim)]
                relay.mishap = mishap
                what = f"{victim.name}, {'leading' if leads else 'following'}: {mishap.__doc__.rstrip('.').lower()}"
                wait_for(f"something to be sent to {what}", lambda: relay.mishap is None)
                load.go_on(50, f"after this: {what}")
                wait_for(f"{victim.name} to serve after this: {what}", lambda: cluster.reads(victim))
        stage.note(f"{2 * len(MISHAPS)} connections lied")
