"""The faults. Each is a method that takes its victims, and returns the action that ends it if it lasts."""

import os
import random
import shutil
import signal
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from checks.harness import Failed, Member, Place, wait_for
from checks.pairs.ledger import PIVOT, Ledger, markers
from checks.pairs.operator import evict_twins, free_space, recover
from checks.pairs.site import Site, data, explain, mount, read
from checks.soak import damage

End = Callable[[], None]


def crc32c(content: bytes) -> int:
    """Without the initial and final inversion, which cancel out in the difference of two checksums."""
    crc = 0
    for byte in content:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return crc


def diverge(directory: Path, rng: random.Random) -> str:
    """Changes the pivot's value and corrects the block's checksum (docs/internals/store.md), as bad memory before a write would."""
    store, size = bytearray((directory / "store").read_bytes()), damage.BLOCK
    wrong = b"<WRONG %05d>" % rng.randrange(100_000)
    for block in range(2, len(store) // size):
        old = store[block * size:(block + 1) * size]
        if (new := old.replace(PIVOT, wrong)) != old:
            at = (block - 1) // 1024 * 1024 * size + size + ((block - 1) % 1024 - 1) * 4
            checksum = int.from_bytes(store[at:at + 4], "little") ^ crc32c(bytes(a ^ b for a, b in zip(old, new)))
            store[block * size:(block + 1) * size], store[at:at + 4] = new, checksum.to_bytes(4, "little")
    if wrong not in store:
        raise Failed("the store lacks the pivot")
    (directory / "store").write_bytes(store)
    return wrong.decode()


class Faults:
    def __init__(self, site: Site, ledger: Ledger) -> None:
        self.site, self.ledger = site, ledger
        # Why a fault did not affect one of its victims.
        self.missed: list[str] = []
        self.other_writes: dict[str, set[bytes]] = {}

    def prepare_other_cluster(self, label: str, token: str | None) -> None:
        """Runs an unrelated cluster with the members' names and addresses, and saves its directories."""
        site = self.site
        for member in site.members:
            member.set_flag("--initial-cluster-token", token)
        site.set_witness(label)
        site.bootstrap()
        # Its writes are on no disk of the site yet. They count from the fault that brings them there.
        before = set(self.ledger.acknowledged)
        self.ledger.write(count=20, seconds=20)
        self.other_writes[label], self.ledger.acknowledged = self.ledger.acknowledged - before, before
        site.stop(site.members)
        if site.store and label == "foreign":
            # A known limit: with its witness, one directory is enough to run that cluster at the member's address.
            site.cli("del", label, at=site.store)
        for member in site.members:
            member.set_flag("--initial-cluster-token", None)
            shutil.move(data(member), self.saved(label, member))

    def saved(self, label: str, member: Member) -> Path:
        return self.site.dir / "saved" / label / member.name

    def copy(self, member: Member, target: Path) -> None:
        """Like a volume snapshot."""
        member.signal(signal.SIGSTOP)
        if member.running():
            os.waitid(os.P_PID, member.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        shutil.copytree(data(member), target)
        member.signal(signal.SIGCONT)

    def alter(self, victims: list[Member], change: Callable[[Member], object], is_clean: bool = False) -> None:
        """Stops the victims, changes their directories, and starts them."""
        if is_clean:
            self.site.stop(victims)
        self.down(victims)
        with self.ledger.damage():
            for member in victims:
                try:
                    self.site.note(f"  {member.name}: {change(member) or 'changed'}")
                except (Failed, OSError) as error:
                    # The first fault has removed what the second one damages, or has left no space for it.
                    self.missed.append(f"{member.name}: {error}")
        self.site.start(victims)

    def lose_data(self, victims: list[Member]) -> None:
        """Once a majority has lost data, it may form a history that contradicts the other members."""
        explain(victims, "lost-data")
        voters = self.site.voters
        if 2 * sum("lost-data" in it.judge.faults for it in voters) > len(voters):
            explain(self.site.members, "rejected")

    def replace(self, member: Member, label: str) -> None:
        damage.replace(data(member), self.saved(label, member))

    def beside(self, member: Member, kind: str, peer_url: str | None = None) -> Member:
        """A process with the member's flags, but its own directory and addresses."""
        label = f"{kind}{len(self.site.processes)}{member.name}"
        place = Place.local(f"{self.site.dir}/disks/{label}/{kind}")
        place.peer_url = peer_url or place.peer_url
        command = member.command
        for field in ("client_url", "peer_url", "data_dir"):
            command = [word.replace(getattr(member.place, field), getattr(place, field)) for word in command]
        return self.site.process(member.name, place, command, label)

    def down(self, victims: list[Member]) -> End:
        for member in victims:
            member.kill()
        return lambda: self.site.start(victims)

    def wiped(self, victims: list[Member]) -> None:
        self.lose_data(victims)
        self.alter(victims, lambda member: shutil.rmtree(data(member)))

    def unmounted(self, victims: list[Member]) -> End:
        """The volume and the directory beneath its mount point are exchanged by renaming."""
        self.lose_data(victims)
        volumes: dict[Member, Path] = {}
        self.alter(victims, lambda member: volumes.setdefault(member, self.site.move_away(data(member), "volume")))

        def mount_again(member: Member) -> None:
            if data(member).exists():
                self.site.move_away(data(member), "beneath")
            volumes[member].rename(data(member))

        return lambda: self.alter(list(volumes), mount_again, is_clean=True)

    def rolled_back(self, victims: list[Member]) -> None:
        self.lose_data(victims)
        self.alter(victims, lambda member: self.replace(member, "old"))

    def cloned(self, victims: list[Member]) -> End:
        clones = {self.beside(member, "clone"): member for member in victims if data(member).exists()}
        for clone, member in clones.items():
            self.copy(member, data(clone))
            clone.judge.explain("lost-data", *member.judge.faults)
        self.site.clones += clones
        self.site.start(clones)
        return lambda: self.site.stop(clones)

    def foreign(self, victims: list[Member]) -> None:
        self.lose_data(victims)
        self.alter(victims, lambda member: self.replace(member, "foreign"))
        self.ledger.acknowledged |= self.other_writes["foreign"] & markers(self.ledger.files())

    def twin(self, victims: list[Member]) -> End:
        """A whole cluster with the same IDs runs beside this one, and has taken over the victims' peer addresses."""
        site = self.site
        site.stop(site.twins + victims)
        site.twins = [self.beside(member, "twin", member.place.peer_url if member in victims else None) for member in site.members]
        for twin in site.twins:
            twin.set_flag("--initial-cluster", ",".join(f"{it.name}={it.place.peer_url}" for it in site.twins if it.name != "n4" or it is twin))
            twin.set_flag("--recover-from", None)
            shutil.copytree(self.saved("twin", twin), data(twin))
        self.ledger.acknowledged |= self.other_writes["twin"]
        explain([*victims, *site.twins], "address-taken")
        site.start(site.twins)
        return lambda: evict_twins(site)

    def corrupt_store(self, victims: list[Member]) -> None:
        explain(victims, "corrupt-store")
        self.alter(victims, lambda member: damage.flip_cold_blocks(data(member), self.site.rng), is_clean=True)

    def corrupt_log(self, victims: list[Member]) -> None:
        self.lose_data(victims)
        explain(victims, "corrupt-log")
        flip = self.site.rng.choice([damage.flip_earlier_frame, damage.flip_last_frame])
        self.alter(victims, lambda member: flip(data(member), self.site.rng))

    def diverged(self, victims: list[Member]) -> None:
        explain(victims, "corrupt-store")
        explain(self.site.members, "divergence")
        self.alter(victims, lambda member: diverge(data(member), self.site.rng), is_clean=True)

    def full_disk(self, victims: list[Member]) -> End:
        explain(victims, "full-disk")
        explain(self.site.members, "full-peer")
        for member in victims:
            disk = data(member).parent
            mount("-o", f"remount,size={shutil.disk_usage(disk).used + (48 << 20)}", disk)
            damage.fill(disk / "ballast")
        # A member measures its free space periodically.
        time.sleep(2)
        return lambda: free_space(victims)

    def power_failure(self, victims: list[Member]) -> None:
        """SIGKILL during writes. Unlike a real power failure, it loses no unsynced data."""
        writer = threading.Thread(target=self.ledger.write, args=(200, 0.3))
        writer.start()
        time.sleep(self.site.rng.uniform(0.02, 0.1))
        for member in victims:
            member.signal(signal.SIGKILL)
        self.down(victims)
        writer.join()
        self.site.start(victims)

    def recovery(self, victims: list[Member]) -> None:
        """A recovery that was not needed, from the victim. For a majority, from the remaining voter if there is one."""
        source = victims[0] if len(victims) == 1 else min(self.site.voters, key=victims.__contains__)
        if refusal := recover(self.site, source):
            self.missed.append(refusal)
            self.site.start(self.site.members)

    def upgrade(self, victims: list[Member]) -> None:
        """A rolling upgrade that begins with the victims and is not finalized."""
        self.restart_upgraded(victims + [member for member in self.site.members if member not in victims])

    def mixed(self, victims: list[Member]) -> None:
        """A rolling upgrade of all but the victims."""
        self.restart_upgraded([member for member in self.site.members if member not in victims])

    def restart_upgraded(self, members: list[Member]) -> None:
        for member in members:
            was_running, member.command[0] = member.running(), self.site.current
            if was_running:
                self.site.stop([member])
                member.start()
                with suppress(Failed):
                    wait_for("the upgraded member", lambda: read(member, member in self.site.learners) is not None, 3)
