"""Networks that are cut: wholly, partly, in one direction, and again and again, while the clients reach everybody."""

import time
from collections.abc import Callable

from checks.support.harness import Failed, Member, skip
from checks.support.harness.commands import execute
from checks.processes.deployment import Deployment
from checks.processes.faults import Faults
from checks.processes.run import Run
from checks.processes.under_load.load import loaded


def flap(faults: Faults, leader: Member) -> None:
    run, until = faults.run, time.monotonic() + 4
    while time.monotonic() < until:
        for follower in faults.cluster.others(leader):
            for sender, receiver in ((leader, follower), (follower, leader)):
                if run.rng.random() < 0.6:
                    faults.cut([sender], [receiver])
        run.sleep(0.05, 0.6)
        faults.heal()
        run.sleep(0.05, 0.4)


def vanish(faults: Faults, members: list[Member]) -> None:
    faults.cut(members[:1], members[1:])
    faults.cut(members[1:], members[:1], clients=True)


def split_in_three(faults: Faults, members: list[Member]) -> None:
    faults.isolate(*members[:2])
    faults.isolate(members[4])


# Each gets the five members, with the leader first.
CUTS: dict[str, Callable[[Faults, list[Member]], None]] = {
    "the leader reaches only its clients": lambda faults, members: faults.isolate(members[0]),
    "the leader reaches nobody": vanish,
    "the leader is in a minority of two": lambda faults, members: faults.isolate(*members[:2]),
    "nobody has a majority": split_in_three,
    "the leader has lost one link": lambda faults, members: faults.separate(members[:1], members[1:2]),
    "only one follower reaches both halves": lambda faults, members: faults.separate(members[:2], members[2:4]),
    "the leader receives nothing": lambda faults, members: faults.cut(members[1:], members[:1]),
    "the leader cannot send": lambda faults, members: faults.cut(members[:1], members[1:]),
    "a follower receives nothing": lambda faults, members: faults.cut(members[:4], members[4:]),
    "the leader's links flap in each direction": lambda faults, members: flap(faults, members[0]),
}


def cuts(run: Run) -> None:
    """Five members in namespaces; nft drops what the cut keeps from arriving, on connections old and new."""
    run.use_network(5)
    with loaded(Deployment(run, 5, tls=True)) as (cluster, faults, load):
        for what, cut in run.rng.sample(list(CUTS.items()), len(CUTS)):
            leader = cluster.leader()
            cut(faults, [leader, *run.rng.sample(cluster.others(leader), 4)])
            if cut is not split_in_three:
                load.go_on(50, f"while {what}")
            run.sleep(1, 2.5)
            faults.heal()
            load.go_on(50, f"after this: {what}")


def all_addresses(run: Run) -> None:
    """A member at 0.0.0.0 answers over IPv4 and IPv6, with and without TLS on one port."""
    run.use_network(1)
    place = run.place(0, run.dir / "data")
    flags = ["--listen-client-urls=http://0.0.0.0:2379,https://0.0.0.0:2379", "--listen-peer-urls=http://0.0.0.0:2380", "--auto-tls"]

    def succeeds(*words: str) -> bool:
        return execute(*place.prefix, *words, seconds=60).returncode == 0

    with Member.alone([run.quorate, "serve"], place, *flags) as member:
        has_ipv6 = succeeds("sh", "-c", "ip -6 address | grep -q ::1")
        if not has_ipv6:
            skip("all-addresses: this machine has no IPv6")
        for host in ["127.0.0.1", "[::1]"][: 1 + has_ipv6]:
            for url, options in [(f"http://{host}:2379", []), (f"https://{host}:2379", ["--insecure-skip-tls-verify"])]:
                member.wait_until(f"{url} serves", lambda: succeeds(run.quorate, "put", "a", "b", "--endpoints", url, *options), 20)
            if not succeeds("bash", "-c", f"exec 3<>/dev/tcp/{host.strip('[]')}/2380"):
                raise Failed(f"the peer port refuses {host}")
