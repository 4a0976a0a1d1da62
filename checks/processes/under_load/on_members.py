"""Members that come and go while everything else goes wrong as well."""

from contextlib import suppress

from checks.support.harness import Failed, Member, Place, free_port
from checks.processes.clients.store import Unavailable
from checks.processes.deployment import Deployment
from checks.processes.faults import Faults
from checks.processes.replacement import Replacement
from checks.processes.run import Run
from checks.processes.under_load.load import LARGE, Load, loaded
from checks.processes.under_load.trouble import Trouble

STEPS = 12


def replacements(run: Run) -> None:
    """Each member is replaced by a new one, leading, following or dead, while links are cut and processes stopped and killed."""
    run.use_network(4)
    with loaded(Deployment(run, spare=1, tls=True), LARGE, learners=True) as (cluster, faults, load):
        first, free, trouble = cluster.leader(), cluster.places[-1], Trouble(faults)
        others = run.rng.sample(cluster.others(first), 2)
        for old in (first, *others):
            kills, moves = list[bool](), list[bool]()
            with Replacement(faults, old, free, dead=old is others[0], retries=True) as replacement:
                trouble.play(STEPS, lambda: kills.append(replacement.interrupt()), lambda: moves.extend(move_leader(cluster, it) for it in trouble.one()),
                             after_each=replacement.is_done)
                # It may have been removed already.
                led = old is first and old.running() and (cluster.leader() is old or move_leader(cluster, old))
                replacement.finish()
            run.note(f"{old.name}, {'leading' if led else 'not leading'}: the command was killed {sum(kills)} times, leadership moved {sum(moves)} times")
            load.go_on(50, f"with {replacement.new.name} instead of {old.name}")
            free = old.place
        # All members are asked for all they have in the end, and one is expected in each place.
        cluster.wait("one more member", lambda: is_added(faults, free))
        cluster.wait("it to join", cluster.members[-1].joins)


def moves(run: Run) -> None:
    """Members come back at other addresses, one, two at once and all, and at last some at those that others had; nobody tells the cluster."""
    with loaded(Deployment(run, tls=True)) as (cluster, faults, load):
        for count in (1, 2, 2):
            movers = run.rng.sample(cluster.members, count)
            for member in movers:
                faults.move(member, f"{cluster.scheme}://127.0.0.1:{free_port()}")
            cluster.start_ended()
            run.note(f"{' and '.join(member.name for member in movers)} moved")
            settle(cluster, load)
        one, other = run.rng.sample(cluster.members, 2)
        urls = [one.place.peer_url, other.place.peer_url]
        for member, url in zip((one, other), reversed(urls)):
            faults.move(member, url)
        cluster.start_ended()
        settle(cluster, load)
        # The log tells everybody the way now, whatever the flags say.
        faults.kill(*cluster.members)
        cluster.start_ended()
        settle(cluster, load)


def settle(cluster: Deployment, load: Load) -> None:
    """Everybody serves, and is listed where it is."""
    for member in cluster.members:
        cluster.wait(f"{member.name} to serve", lambda: cluster.serves(member))
    cluster.await_addresses()
    load.go_on(50, "after they moved")


def move_leader(cluster: Deployment, member: Member) -> bool:
    """Whether a leader has handed over to this member."""
    status = cluster.status(member)
    for asked in cluster.members if status else []:
        with suppress(Unavailable, Failed):
            cluster.request("maintenance/transfer-leadership", {"targetID": status["header"]["member_id"]}, asked, 2)
            return True
    return False


def is_added(faults: Faults, place: Place) -> bool:
    """Whether there is one more member, with a vote. The answer to an attempt may be lost."""
    cluster, new = faults.cluster, faults.cluster.newcomer(place)
    added = cluster.cli("member", "add", new.name, "--peer-urls", place.peer_url)
    if added.returncode and "Peer URLs already exists" not in added.stderr:
        return False
    faults.declare([new], "unreachable-cluster")
    new.start()
    cluster.members.append(new)
    return True
