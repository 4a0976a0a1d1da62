"""Certificates that a cluster gets, or that are replaced, while it serves."""

import os

from checks.support.harness import Member, free_ports
from checks.support.harness.certificates import Authority
from checks.support.harness.commands import execute
from checks.processes.credentials import Credentials
from checks.processes.deployment import NO_KEY, Deployment
from checks.processes.run import Run
from checks.processes.under_load.load import loaded


def renewals(run: Run) -> None:
    """All certificates are renewed, and then their authority, while links are cut and members are killed."""
    run.use_network(3)
    with loaded(Deployment(run, tls=True)) as (cluster, faults, load):
        credentials = cluster.credentials
        old, new = credentials.authority, Authority(credentials.dir, "authority-2")
        old.issue("former")

        def change_authority() -> None:
            credentials.authority = new
            faults.renew_certificates()

        for what, change in [
            ("everybody has a new certificate", faults.renew_certificates),
            ("another authority is trusted, too", lambda: credentials.trust(old, new)),
            ("that one has signed all certificates", change_authority),
            ("the first one is not trusted any more", lambda: credentials.trust(new)),
        ]:
            change()
            faults.isolate(cluster.leader())
            load.go_on(50, f"without the leader, since {what}")
            faults.heal()
            victim = run.rng.choice(cluster.members)
            faults.kill(victim)
            load.go_on(50, f"without {victim.name}, since {what}")
            victim.start()
            for member in cluster.members:
                cluster.wait(f"{member.name} to serve, since {what}", lambda: cluster.serves(member))
        for member in cluster.members:
            what = f"{member.name} to refuse a former certificate"
            cluster.wait(what, lambda: refuses_former(cluster, member))


def from_plain(run: Run) -> None:
    """A cluster without TLS gets it under load, one member after the other, as docs/operations/security.md says."""
    with loaded(Deployment(run)) as (cluster, faults, load):
        credentials = Credentials(os.path.join(run.dir, "certs"))
        names = [member.name for member in cluster.members]
        # All at once, so that none is given out twice.
        urls = [f"https://127.0.0.1:{port}" for port in free_ports(2 * len(names))]
        secure, peers = dict(zip(names, urls)), dict(zip(names, urls[len(names) :]))
        for listens in (False, True):
            for member in cluster.members:
                if listens:
                    faults.move(member, peers[member.name])
                else:
                    faults.kill(member)
                clients = f"{member.place.client_url},{secure[member.name]}"
                flags = credentials.member_flags(member.name, member.place.host)
                member.command += [flag for flag in (*flags, f"--listen-client-urls={clients}") if flag not in member.command]
                member.start()
                cluster.wait(f"{member.name} to serve", lambda: cluster.serves(member))
                load.go_on(50, f"with {member.name} {'behind' if listens else 'able to use'} TLS")
        cluster.await_addresses()
        for name, url in secure.items():
            read = [*credentials.client_env(), run.quorate, "get", "any", "--endpoints", url]
            cluster.wait(f"{name} to serve over TLS", lambda: execute(*read).returncode in (0, NO_KEY))


def refuses_former(cluster: Deployment, member: Member) -> bool:
    """Whether this member lets nobody in whose certificate the first authority has signed."""
    words = ["get", "any", "--command-timeout=3s", "--endpoints", member.place.client_url]
    former = cluster.credentials.client_env("former")
    refused = execute(*former, cluster.run.quorate, *words)
    return refused.returncode != 0 and "certificate" in refused.stderr
