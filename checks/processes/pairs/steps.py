"""The faults of a case, with the restarts and the bookkeeping around them. Each is a method that takes its victims, and returns the action that ends it if it lasts."""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from checks.support.harness import Failed, Member, wait_for
from checks.processes import damage
from checks.processes.damage import Missed
from checks.processes.deployment import Deployment
from checks.processes.faults import Faults
from checks.processes.pairs.ledger import Ledger, markers, read
from checks.processes.pairs.operator import recover

End = Callable[[], None]


class Steps:
    def __init__(self, cluster: Deployment, ledger: Ledger) -> None:
        self.cluster, self.ledger, self.faults, self.saved = cluster, ledger, Faults(cluster), cluster.run.dir / "saved"
        # The members that have not recovered from the first fault.
        self.unrepaired: list[Member] = []
        # The writes of the other clusters, which count from the fault that brings them onto a disk.
        self.other_writes: dict[str, set[bytes]] = {}

    @contextmanager
    def striking(self, *victims: Member) -> Iterator[None]:
        """A fault may miss only if the first one has stopped its victim, removed what it damages, or left no space for it."""
        try:
            yield
        except (Missed, OSError) as error:
            if not any(member in self.unrepaired for member in victims):
                raise
            self.cluster.run.note(f"the second fault had no effect: {error}")
            self.cluster.run.count("second faults that the first one preempted on a member")

    def alter(self, victims: list[Member], change: Callable[[Member], object], is_clean: bool = False) -> None:
        """Stops the victims, changes their directories, and starts them."""
        if is_clean:
            self.cluster.stop(victims)
        for member in victims:
            member.kill()
        with self.ledger.damage():
            for member in victims:
                with self.striking(member):
                    change(member)
        self.cluster.start(victims)

    def down(self, victims: list[Member]) -> End:
        with self.striking(*victims):
            self.faults.kill(*victims)
        return lambda: self.cluster.start(victims)

    def wiped(self, victims: list[Member]) -> None:
        self.alter(victims, lambda member: self.faults.damage(member, damage.delete_directory))

    def unmounted(self, victims: list[Member]) -> End:
        """The volume and the directory beneath its mount point are exchanged by renaming."""
        volumes: dict[Member, Path] = {}
        self.alter(victims, lambda member: volumes.setdefault(member, self.faults.unmount(member)))

        def mount_again(member: Member) -> None:
            if member.data.exists():
                damage.move_away(member.data, "beneath")
            volumes[member].rename(member.data)

        return lambda: self.alter(list(volumes), mount_again, is_clean=True)

    def rolled_back(self, victims: list[Member]) -> None:
        self.alter(victims, lambda member: self.faults.replace_data(member, self.saved / "old" / member.name))

    def cloned(self, victims: list[Member]) -> End:
        clones = []
        for member in victims:
            with self.striking(member):
                clones.append(self.faults.clone(member))
        self.cluster.start(clones)
        return lambda: self.cluster.stop(clones)

    def foreign(self, victims: list[Member]) -> None:
        self.alter(victims, lambda member: self.faults.replace_data(member, self.saved / "foreign" / member.name))
        self.ledger.acknowledged |= self.other_writes["foreign"] & markers(self.ledger.files())

    def twin(self, victims: list[Member]) -> End:
        self.faults.twin(victims, self.saved / "twin")
        self.ledger.acknowledged |= self.other_writes["twin"]
        return self.faults.evict_twins

    def corrupt_store(self, victims: list[Member]) -> None:
        self.alter(victims, lambda member: self.faults.damage(member, damage.flip_cold_blocks), is_clean=True)

    def corrupt_log(self, victims: list[Member]) -> None:
        flip = self.cluster.run.rng.choice([damage.flip_earlier_frame, damage.flip_last_frame])
        self.alter(victims, lambda member: self.faults.damage(member, flip))

    def diverged(self, victims: list[Member]) -> None:
        self.alter(victims, lambda member: self.faults.damage(member, damage.diverge), is_clean=True)

    def full_disk(self, victims: list[Member]) -> End:
        for member in victims:
            self.faults.fill_disk(member)
        # A member measures its free space periodically.
        time.sleep(2)
        return lambda: self.faults.free_disk(*victims)

    def power_failure(self, victims: list[Member]) -> None:
        """SIGKILL during writes. Unlike a real power failure, it loses no unsynced data."""
        writer = threading.Thread(target=self.ledger.write, args=(200, 0.3))
        writer.start()
        self.cluster.run.sleep(0.02, 0.1)
        self.down(victims)
        writer.join()
        self.cluster.start(victims)

    def recovery(self, victims: list[Member]) -> None:
        """A recovery that was not needed, from the victim. For a majority, from the remaining voter if there is one."""
        source = victims[0] if len(victims) == 1 else min(self.cluster.voters, key=victims.__contains__)
        if refusal := recover(self.cluster, source):
            with self.striking(source):
                raise Missed(refusal)
            self.cluster.start(self.cluster.members)

    def upgrade(self, victims: list[Member]) -> None:
        """A rolling upgrade that begins with the victims and is not finalized."""
        self.restart_upgraded(victims + [member for member in self.cluster.members if member not in victims])

    def mixed(self, victims: list[Member]) -> None:
        """A rolling upgrade of all but the victims."""
        self.restart_upgraded([member for member in self.cluster.members if member not in victims])

    def restart_upgraded(self, members: list[Member]) -> None:
        for member in members:
            was_running, member.command[0] = member.running(), self.cluster.run.quorate
            if was_running:
                self.cluster.stop([member])
                member.start()
                with suppress(Failed):
                    wait_for("the upgraded member", lambda: read(self.cluster, member, member in self.cluster.learners) is not None, 3)
