"""Members and clients that use host names, while name servers fail or a name's first address is silent.

The witness's store has a name too. If that store is S3, it also holds a backup, which must keep up.
"""

import json
import time
from collections.abc import Callable

from checks.support.harness import Failed, Member, Timeout
from checks.support.harness.commands import execute, output
from checks.support.harness.names import SERVERS, Names
from checks.processes import damage
from checks.processes.deployment import Deployment
from checks.processes.faults import Faults
from checks.processes.run import Run
from checks.processes.under_load.load import loaded
from checks.processes.under_load.surroundings import HOSTS, await_redundancy, await_writes, deployment, lose_leader

BACKUP = "s3://backups/backup"
SLOW, SILENT = "while the first name server is silent", "while each name's first address is silent"


def named(run: Run, store: str | None, *flags: str) -> tuple[Names, Deployment]:
    run.use_network(HOSTS)
    return run.use_names(), deployment(run, store, [*flags, *([f"--backup-to={BACKUP}"] if store == "s3" else [])])


def await_backup(cluster: Deployment, when: str) -> None:
    """`backup status` reaches the bucket by name too."""
    if f"--backup-to={BACKUP}" not in cluster.flags:
        return
    assert cluster.witness
    variables, revision = [f"{name}={value}" for name, value in cluster.witness.variables.items()], cluster.revision()

    def is_saved() -> bool:
        done = execute("env", *variables, cluster.run.quorate, "backup", "status", f"--from={BACKUP}", "-o", "json", seconds=Timeout.seconds)
        cluster.run.log(f"backup status ended with {done.returncode}: {done.stderr}")
        return done.returncode == 0 and any((timeline["lastRevision"] or 0) >= revision for timeline in json.loads(done.stdout))

    began = time.monotonic()
    cluster.wait(f"revision {revision} in the backup {when}", is_saved, interval=1)
    cluster.run.note(f"the backup has revision {revision} after {time.monotonic() - began:.1f} s {when}")


def restart_during(run: Run, store: str | None, fault: Callable[[Names], None], when: str) -> None:
    """All members restart, and so know no address. Then the leader is lost, and no open connection helps the others."""
    names, cluster = named(run, store)
    with loaded(cluster) as (_, faults, load):
        await_redundancy(cluster, "before any fault")
        fault(names)
        faults.kill(*cluster.members)
        cluster.start_ended()
        await_redundancy(cluster, f"from a restart of all members, {when}")
        leader = cluster.leader()
        faults.reset_connections()
        lose_leader(faults, leader, when)
        load.go_on(50, f"without the leader, {when}")
        if cluster.witness:
            # Its first lookup of the store now delays its election.
            faults.kill(survivor := cluster.others(leader)[0])
            survivor.start()
            await_writes(cluster, [survivor], f"from a restart of the survivor, {when}")
        leader.start()
        await_redundancy(cluster, f"from the leader's return, {when}")
        await_backup(cluster, when)


def slow_lookups(run: Run, store: str | None) -> None:
    restart_during(run, store, Names.silence_first_server, SLOW)


def silent_addresses(run: Run, store: str | None) -> None:
    restart_during(run, store, Names.add_silent_address, SILENT)


def no_name_servers(run: Run, store: str | None) -> None:
    """Connections break while all name servers are silent, and while they refuse queries. Only the last good addresses can help."""
    names, cluster = named(run, store)
    with loaded(cluster) as (_, faults, load):
        outages: list[tuple[str, Callable[[], None], Callable[[], None]]] = [
            ("while all name servers are silent", lambda: names.silence(*SERVERS), faults.heal),
            ("while all name servers refuse queries", names.stop_servers, names.start),
        ]
        await_redundancy(cluster, "before any fault")
        for when, begin, end in run.rng.sample(outages, len(outages)):
            begin()
            faults.reset_connections()
            await_redundancy(cluster, f"from a reset of all connections, {when}")
            leader = cluster.leader()
            faults.reset_connections()
            lose_leader(faults, leader, when)
            load.go_on(50, f"without the leader, {when}")
            # The leader starts without addresses, and has to repeat its failed lookups.
            leader.start()
            leader.wait_until("it answers", lambda: cluster.status(leader))
            end()
            await_redundancy(cluster, "from the name servers' return")
        await_backup(cluster, "after the name servers' return")


def at_bootstrap(run: Run, store: str | None) -> None:
    """Lookups are slow and first addresses silent from the first start on. A member then loses its data, and joins again."""
    names, cluster = named(run, store, "--auto-rejoin")
    names.add_silent_address()
    names.silence_first_server()
    when = "with slow lookups and silent addresses"
    with loaded(cluster, learners=True):
        await_redundancy(cluster, f"from the bootstrap, {when}")
        faults, victim = Faults(cluster), cluster.choose("follower")
        faults.kill(victim)
        await_writes(cluster, cluster.others(victim), f"without a follower, {when}")
        faults.damage(victim, damage.delete_directory)
        victim.start()
        await_redundancy(cluster, f"from a start without data, {when}")
        await_backup(cluster, when)


def client_commands(run: Run) -> None:
    """`put` and `get` reach a member by name at the first attempt, with their default timeouts."""
    run.use_network(1)
    place = run.place(0, run.dir / "data")
    names = run.use_names()
    assert run.network

    def command(*words: str) -> str:
        return output(run.quorate, *words, "--endpoints", names.url(place.client_url), seconds=Timeout.seconds)

    def put_and_get(when: str) -> None:
        try:
            command("put", "key", when)
            run.expect(when in command("get", "key"), f"`get` returns what `put` has written {when}")
        except Failed as failure:
            run.expect(False, f"{when}: {failure}")

    with Member.alone([run.quorate, "serve"], place) as member:
        member.wait_until("it serves", lambda: command("put", "key", "value"), tolerate=(Failed,))
        names.silence_first_server()
        put_and_get(SLOW)
        run.network.heal()
        names.add_silent_address()
        put_and_get(SILENT)
