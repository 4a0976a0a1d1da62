"""Certificates that a cluster gets, or that are replaced, while it serves."""

import os

from checks.harness import Member, free_ports, wait_for
from checks.harness.certificates import Authority
from checks.harness.network import Network
from checks.interop.faults.cluster import NO_KEY, Cluster
from checks.interop.faults.credentials import Credentials
from checks.interop.faults.stage import Stage


def renewals(stage: Stage) -> None:
    """All certificates are renewed, and then their authority, while links are cut and members are killed."""
    with Network(f"renewals-{stage.seed}", 3) as network:
        places = network.places(stage.dir)
        with stage.play(places, client_prefix=network.inside(network.hub)) as (cluster, load):
            credentials = cluster.credentials
            old, new = credentials.authority, Authority(credentials.dir, "authority-2")
            old.issue("former")
            for member in cluster.members:
                member.judge.explain("replaced-certificate")

            def change_authority() -> None:
                credentials.authority = new
                credentials.renew()

            for what, change in [
                ("everybody has a new certificate", credentials.renew),
                ("another authority is trusted, too", lambda: credentials.trust(old, new)),
                ("that one has signed all certificates", change_authority),
                ("the first one is not trusted any more", lambda: credentials.trust(new)),
            ]:
                change()
                leader = cluster.leader()
                for other in cluster.others(leader):
                    network.cut_both(cluster.members.index(leader), cluster.members.index(other))
                load.go_on(50, f"without the leader, since {what}")
                network.heal()
                victim = stage.random.choice(cluster.members)
                victim.kill()
                load.go_on(50, f"without {victim.name}, since {what}")
                victim.start()
                for member in cluster.members:
                    wait_for(f"{member.name} to serve, since {what}", lambda: cluster.reads(member))
            for member in cluster.members:
                what = f"{member.name} to refuse a former certificate"
                wait_for(what, lambda: refuses_former(cluster, member))


def from_plain(stage: Stage) -> None:
    """A cluster without TLS gets it under load, one member after the other, as docs/operations/security.md says."""
    with stage.play() as (cluster, load):
        credentials = Credentials(os.path.join(stage.dir, "certs"))
        names = [member.name for member in cluster.members]
        # All at once, so that none is given out twice.
        urls = [f"https://127.0.0.1:{port}" for port in free_ports(2 * len(names))]
        secure, peers = dict(zip(names, urls)), dict(zip(names, urls[len(names) :]))
        for listens in (False, True):
            for member in cluster.members:
                member.kill()
                if listens:
                    cluster.move(member, peers[member.name])
                clients = f"{member.place.client_url},{secure[member.name]}"
                flags = credentials.member_flags(member.name, member.place.peer_url)
                member.command += [*flags, f"--listen-client-urls={clients}"]
                member.start()
                wait_for(f"{member.name} to serve", lambda: cluster.reads(member))
                load.go_on(50, f"with {member.name} {'behind' if listens else 'able to use'} TLS")
        places = {member.name: [member.place.peer_url] for member in cluster.members}
        wait_for(f"the members to be listed at {places}", lambda: cluster.peer_urls() == places)
        for name, url in secure.items():
            read = [*credentials.client_env(), stage.programs.server[0], "get", "any", "--endpoints", url]
            wait_for(f"{name} to serve over TLS", lambda: cluster.command(read).returncode in (0, NO_KEY))


def refuses_former(cluster: Cluster, member: Member) -> bool:
    """Whether this member lets nobody in whose certificate the first authority has signed."""
    words = ["get", "any", "--command-timeout=3s", "--endpoints", member.place.client_url]
    former = cluster.credentials.client_env("former")
    refused = cluster.command([*cluster.client_prefix, *former, cluster.programs.server[0], *words])
    return refused.returncode != 0 and "certificate" in refused.stderr
