"""Members whose standard error is a full pipe that nobody reads. They must serve and vote, and afterwards account for every line.

A member logs one line for each role that is added through it. That produces lines of a known number and size.
"""

import itertools
import json
from collections.abc import Iterator
from contextlib import contextmanager

from checks.support.harness import Member
from checks.support.harness.log_pipe import LogPipe
from checks.processes.deployment import Deployment
from checks.processes.faults import Faults
from checks.processes.run import Run
from checks.processes.under_load.load import Load, loaded
from checks.processes.under_load.surroundings import HOSTS, await_redundancy, await_writes, deployment, lose_leader

DROPPED = "log lines were dropped"
# Together 3 MB, which is more than a member queues.
FLOOD_LINES, FLOOD_LINE_BYTES = 100, 30_000


class BlockedLogs:
    def __init__(self, cluster: Deployment, faults: Faults, load: Load, pipes: dict[Member, LogPipe]) -> None:
        self.cluster, self.faults, self.load, self.pipes = cluster, faults, load, pipes
        self.numbers = itertools.count()
        # What identifies each line that the member with the blocked log must account for.
        self.marks: list[str] = []

    def log_line(self, member: Member, size: int = 0) -> str:
        """Returns the line's mark."""

        def attempt() -> str | None:
            # A failed attempt may have added its role.
            mark = f"line-{next(self.numbers)}-"
            return mark if self.cluster.attempt("auth/role/add", {"name": mark.ljust(size, "x")}, member, 5) else None

        return self.cluster.wait(f"{member.name} to answer a request that it logs", attempt)

    @contextmanager
    def blocked(self, member: Member, may_drop: bool) -> Iterator[None]:
        offset, self.marks = len(member.log_text().encode()), []
        with self.faults.blocked_log(self.pipes[member]):
            yield

        def is_accounted_for() -> tuple[int, int] | None:
            text = member.log_text(offset).rpartition("\n")[0]
            missing = sum(mark not in text for mark in self.marks)
            dropped = sum(int(json.loads(line)["count"]) for line in text.splitlines() if DROPPED in line)
            return (missing, dropped) if missing <= dropped else None

        # No further request is sent, because the report must not depend on a later line.
        missing, dropped = self.cluster.wait(f"{member.name} to log or count all {len(self.marks)} lines", is_accounted_for, interval=0.2)
        claim = f"{member.name} has logged {len(self.marks) - missing} of {len(self.marks)} lines, and reports {dropped} dropped lines"
        self.cluster.run.expect(may_drop or not dropped, claim)
        mark = self.log_line(member)
        self.cluster.wait(f"{member.name} to log again", lambda: mark in member.log_text(offset))

    def of_leader(self) -> None:
        """The leader has more to log than it can queue."""
        leader, when = self.cluster.leader(), "while the leader's log is blocked"
        self.cluster.run.note(f"blocking the log of the leader {leader.name}")
        with self.blocked(leader, may_drop=True):
            self.marks += [self.log_line(leader, FLOOD_LINE_BYTES) for _ in range(FLOOD_LINES)]
            await_writes(self.cluster, self.cluster.members, when)
            self.load.go_on(50, when)
            self.cluster.wait(f"/livez {when}", lambda: self.cluster.probe(leader, "/livez"))

    def of_voter(self) -> None:
        """The follower's first lines are about the lost leader and the election. They are few, so none may be dropped."""
        leader, when = self.cluster.leader(), "while a follower's log is blocked"
        follower = self.cluster.run.rng.choice(self.cluster.others(leader))
        self.cluster.run.note(f"blocking the log of the follower {follower.name}")
        with self.blocked(follower, may_drop=False):
            lose_leader(self.faults, leader, when)
            self.marks += [self.log_line(follower) for _ in range(5)]
            self.load.go_on(50, when)
            leader.start()
            await_writes(self.cluster, self.cluster.members, f"from the leader's return, {when}")


def blocked(run: Run, store: str | None) -> None:
    run.use_network(HOSTS)
    cluster = deployment(run, store)
    pipes = {member: run.cleanup.enter_context(LogPipe(member)) for member in cluster.members}
    with loaded(cluster) as (_, faults, load):
        logs = BlockedLogs(cluster, faults, load, pipes)
        for part in run.rng.sample([logs.of_leader, logs.of_voter], 2):
            await_redundancy(cluster, "with all logs read")
            part()
