"""Follows "Replace a member" in the manual."""

import shutil
import signal
import subprocess
from contextlib import suppress
from typing import Self

from checks.support.harness import Failed, Member, Place, environment
from checks.processes.clients.store import Unavailable
from checks.processes.faults import Faults

# How `member replace` may end before its time: killed, told that a step is not possible now, or nobody answers.
EARLY = [-signal.SIGKILL, 1, 3]
NOT_ADDED = "the cluster has no member with this peer address"


class Replacement:
    """Runs `member replace`. With `retries`, the command may end early, and is repeated until it succeeds."""

    def __init__(self, faults: Faults, old: Member, place: Place, dead: bool, retries: bool) -> None:
        self.faults, self.cluster, self.old, self.dead, self.early = faults, faults.cluster, old, dead, EARLY if retries else []
        self.new, self.log = self.cluster.newcomer(place), faults.run.dir / f"replace-{old.name}.log"
        # Whether it was seen that the old member is gone.
        self.gone = False

    def __enter__(self) -> Self:
        self.faults.declare([self.new], "unreachable-cluster")
        self.old.expect_removal()
        if self.dead:
            self.faults.kill(self.old)
            self.cluster.members = self.cluster.others(self.old)
        self.begin()
        return self

    def __exit__(self, *_: object) -> None:
        self.interrupt()

    def begin(self) -> None:
        command = self.cluster.command("member", "replace", self.old.name, "--name", self.new.name, "--peer-urls", self.new.place.peer_url)
        with open(self.log, "a") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log, env=environment())

    def interrupt(self) -> bool:
        """kill -9 of the command. Whether it was at work."""
        at_work = self.process.poll() is None
        self.process.kill()
        self.process.wait()
        return at_work

    def is_done(self) -> bool:
        """Whether it is. The new member is started as soon as the command asks for it, and the command when it has ended before its time."""
        members, code = self.cluster.members, self.process.poll()
        if code not in (None, 0, *self.early) or "panicked at" in self.said():
            raise Failed(f"member replace has ended with {code}: {self.said()[-2000:]}")
        if self.new not in members and f"Start {self.new.name} now" in self.said():
            self.new.start()
            members.append(self.new)
        if self.new in members:
            self.new.joins()
        if not self.gone and self.old.was_removed():
            self.see_gone()
        if code in self.early:
            self.begin()
        return code == 0

    def see_gone(self) -> None:
        """Who ends as one that was removed must have been. Asked as soon as it has ended; perhaps nobody answers yet."""
        listed = self.cluster.peer_urls()
        if listed and self.old.name in listed:
            raise Failed(f"{self.old.name} has ended as if it were removed, and is a member still: {self.old.log_tail()}")
        self.gone = bool(listed)

    def said(self) -> str:
        return self.log.read_text(errors="replace")

    def finish(self) -> None:
        """Waits until it is done. The old member must notice, if only when it is started again."""
        try:
            self.cluster.wait(f"{self.new.name} instead of {self.old.name}", self.is_done)
        except Failed as failed:
            raise Failed(f"{failed}: {self.said()[-2000:]}") from None
        if self.dead and "--auto-rejoin" in self.old.command:
            self.expect_waiting()
        else:
            if self.dead:
                self.old.start()
            code = self.old.wait_for_end()
            if not self.old.was_removed():
                raise Failed(f"{self.old.name}, which was removed, has ended with {code}: {self.old.log_tail()}")
        self.old.check()
        self.cluster.members = self.cluster.others(self.old)
        shutil.rmtree(self.old.place.data_dir)

    def expect_waiting(self) -> None:
        """With automatic rejoin, a member that was removed while it was down waits to be added again. It must not add itself."""
        old, cluster = self.old, self.cluster
        old.judge.explain("removed-while-down")
        old.start()
        old.wait_until("the cluster's refusal", lambda: NOT_ADDED in old.log_text(old.began_at))
        if cluster.probe(old, "/livez") is None or cluster.probe(old, "/readyz") is not None:
            raise Failed(f"{old.name}, which was removed, must be live and not ready: {old.log_tail()}")
        with suppress(Unavailable):
            reply = cluster.request("kv/range", {"key": "AA==", "serializable": True}, old, 2)
            raise Failed(f"{old.name}, which was removed, has served a read: {reply}")
        if old.name in cluster.wait("the member list", cluster.peer_urls):
            raise Failed(f"{old.name}, which was removed, is a member again: {old.log_tail()}")
        if code := old.shut_down():
            raise Failed(f"{old.name} has ended with {code} after SIGTERM: {old.log_tail()}")
