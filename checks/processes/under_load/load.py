"""The client program at work, and the check of the history that it records."""

from collections.abc import Iterator
from contextlib import closing, contextmanager

from checks.support.harness import Failed, Timeout
from checks.support.harness.commands import Dialog, execute
from checks.processes.deployment import Deployment
from checks.processes.faults import Faults

# What is counted: calls that were answered, refused and left open, and acknowledged writes.
ANSWERED, REFUSED, OPEN, WRITES = range(4)
# Bytes of a value, large enough for the store to be written every few seconds, and for the log to need new files.
LARGE = 20_000
# The exit code for `Wrong`.
WRONG = 3


class Wrong(Failed):
    """The history is not one of a correct store, or the members do not hold the same."""


class Load(Dialog):
    """Clients that keep sending requests to all members."""

    def __init__(self, cluster: Deployment, *options: str) -> None:
        self.cluster = cluster
        super().__init__(self.program("load", "--seed", str(cluster.run.seed), *options, *cluster.endpoints))

    def program(self, command: str, *words: str) -> list[str]:
        cluster = self.cluster
        return cluster.as_client(cluster.run.options.client, command, f"{cluster.dir}/history", "--patience", str(Timeout.seconds), *words)

    def counted(self, kind: int) -> int:
        return int(self.ask("count").split()[kind])

    def go_on(self, calls: int, why: str, kind: int = WRITES) -> None:
        """Waits until so many more writes were acknowledged, or calls of another kind were counted."""
        self.cluster.run.log(f"{calls} answers {why}")
        target = self.counted(kind) + calls
        self.cluster.wait(f"{calls} more answers {why}", lambda: self.counted(kind) >= target)

    def stop(self) -> None:
        """Ends the clients, and waits until the watchers have seen all. What was under way stays open in the history."""
        self.ask("stop")
        if self.process.wait(Timeout.seconds):
            raise Failed(f"the load ended badly: {self.close()}")

    def verify(self, *words: str) -> list[str]:
        """Takes options and endpoints, and returns the check's report."""
        done = execute(*self.program("verify", *words), seconds=600 + 10 * Timeout.seconds)
        if done.returncode:
            raise (Wrong if done.returncode == WRONG else Failed)(f"{done.stdout[-2000:]}{done.stderr[-3000:]}")
        return done.stdout.splitlines()


@contextmanager
def loaded(cluster: Deployment, value_bytes: int = 0, doctor: bool = False, learners: bool = False) -> Iterator[tuple[Deployment, Faults, Load]]:
    """Runs the cluster under load, and checks it when the faults are over. With `learners`, members may lack a vote for a time."""
    with cluster, closing(Load(cluster, "--value-bytes", str(value_bytes))) as load:
        first_term = cluster.term()
        load.go_on(100, "before any fault")
        yield cluster, Faults(cluster), load
        load.go_on(200, "after all faults")
        load.stop()
        for line in load.verify(*["--doctor"] * doctor, *["--learners"] * learners, *cluster.endpoints):
            # Indented lines are details.
            (cluster.run.log if line.startswith(" ") else cluster.run.note)(line)
        cluster.run.note(f"{cluster.term() - first_term} terms begun by elections")
