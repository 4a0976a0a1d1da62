"""Processes that are killed, and processes that are stopped and go on later as if no time had passed."""

from collections.abc import Sequence

from checks.processes.deployment import Deployment
from checks.processes.run import Run
from checks.processes.under_load.load import loaded


def kills(run: Run) -> None:
    """kill -9 of the leader, of anybody at any moment, and of all at once."""
    with loaded(Deployment(run, tls=True)) as (cluster, faults, load):
        for _ in range(3):
            leader = cluster.leader()
            faults.kill(leader)
            load.go_on(50, f"without {leader.name}, which led")
            leader.start()
            load.go_on(run.rng.randrange(200), f"with {leader.name} back")
        for _ in range(3):
            run.sleep(0, 1)
            victim = run.rng.choice(cluster.members)
            faults.kill(victim)
            run.sleep(0, 1)
            victim.start()
        for _ in range(2):
            load.go_on(100, "before all are killed")
            for member in run.rng.sample(cluster.members, 3):
                faults.kill(member)
            cluster.start_ended()
            load.go_on(100, "after all were killed")


def pauses(run: Run) -> None:
    """SIGSTOP and SIGCONT: of the leader for longer than an election takes, of a follower, of a majority, of all."""
    pause_and_go_on(run, doctor=True)


def pauses_with_leases(run: Run) -> None:
    """The same with reads that rely on the leader's clock: it must not believe in its lease after it was stopped."""
    pause_and_go_on(run, flags=["--lease-reads"])


def pause_and_go_on(run: Run, doctor: bool = False, flags: Sequence[str] = ()) -> None:
    with loaded(Deployment(run, flags=flags), doctor=doctor) as (cluster, faults, load):
        for _ in range(3):
            leader = cluster.leader()
            faults.pause(leader)
            load.go_on(50, f"without {leader.name}, which led")
            # Long enough for clients to have asked the stopped leader, which knows nothing of all this.
            run.sleep(1, 2)
            faults.resume(leader)
            load.go_on(50, f"with {leader.name} back")
        follower = cluster.choose("follower")
        faults.pause(follower)
        load.go_on(50, "without a follower")
        run.sleep(1, 2)
        faults.resume(follower)
        for count in (2, 3):
            stopped = run.rng.sample(cluster.members, count)
            faults.pause(*stopped)
            run.sleep(1.5, 3)
            for member in stopped:
                faults.resume(member)
                run.sleep(0, 0.5)
            load.go_on(50, f"after {count} of 3 were stopped")
