"""The acknowledged writes, and the two safety checks: no write is lost, and no two members answer differently."""

import re
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from checks.support.harness import Failed, Member, b64
from checks.processes.clients.etcd import decode
from checks.processes.damage import PIVOT
from checks.processes.deployment import Deployment

# A write's key is its marker. Its value repeats the marker, since a sector's checksum may interrupt one copy.
MARKER = re.compile(rb"<write [a-z0-9]+>")


def put(cluster: Deployment, member: Member, key: bytes, value: bytes) -> bool:
    return bool(cluster.attempt("kv/put", {"key": b64(key), "value": b64(value)}, member))


def read(cluster: Deployment, member: Member, serializable: bool = False) -> dict[bytes, bytes] | None:
    response = cluster.attempt("kv/range", {"key": "AA==", "range_end": "AA==", "serializable": serializable}, member)
    return {key.encode(): value for key, value in map(decode, response.get("kvs", []))} if response else None


def markers(files: Iterable[Path]) -> set[bytes]:
    found: set[bytes] = set()
    for file in files:
        with suppress(FileNotFoundError, IsADirectoryError):
            if file.name != "ballast":
                found.update(MARKER.findall(file.read_bytes()))
    return found


class Ledger:
    def __init__(self, cluster: Deployment) -> None:
        self.cluster, self.count = cluster, 0
        # The writes that must survive.
        self.acknowledged: set[bytes] = set()

    def write(self, count: int = 6, seconds: float = 3) -> None:
        """Writes through any member that accepts it, and gives up after `seconds`."""
        deadline, done = time.monotonic() + seconds, list[bytes]()
        while len(done) <= count and time.monotonic() < deadline:
            self.count += 1
            key, voters = b"<write %d>" % self.count, [member for member in self.cluster.voters if member.running()]
            if voters and put(self.cluster, voters[self.count % len(voters)], key, key * 3):
                done.append(key)
            else:
                time.sleep(0.05)
        # The last write only tells the members that the others are committed. Raft may replace it if a majority loses it, which
        # docs/internals/histories.md lists as a limit.
        self.acknowledged.update(done[:-1])
        self.cluster.run.log(f"  {len(done)} writes acknowledged, up to {done[-1:]}")

    def files(self) -> list[Path]:
        while True:
            with suppress(FileNotFoundError):
                return list((self.cluster.run.dir / "disks").rglob("*"))

    @contextmanager
    def damage(self) -> Iterator[None]:
        """Excuses the writes whose last copy disappears within the block."""
        before = markers(self.files())
        yield
        lost = (self.acknowledged & before) - markers(self.files())
        self.acknowledged -= lost
        self.cluster.run.log(f"  the fault destroyed the last copy of {len(lost)} writes")

    def check_writes(self, member: Member) -> None:
        """Kept data counts once `doctor` has reported it, and the operator has moved it out of the data directory. Remains in the
        free space of a live store or log do not count."""
        served = read(self.cluster, member)
        if served is None:
            raise Failed(f"(4) {member.name} no longer serves")
        lacking = {key for key in self.acknowledged if served.get(b"pivot" if key == PIVOT else key) != key * 3}
        if lost := lacking and lacking - markers(file for file in self.files() if not any(it.data in file.parents for it in self.cluster.members)):
            raise Failed(f"(1) acknowledged writes are neither served nor kept: {b' '.join(sorted(lost)).decode()}")

    def check_answers(self, is_repaired: bool = False) -> None:
        """A write with an unknown outcome may commit between two reads, so only answers that a second round repeats are compared."""
        members = [member for member in self.cluster.voters + self.cluster.clones if member.running()]
        first = [(member, answer) for member in members if (answer := read(self.cluster, member)) is not None]
        stable = [(member, answer) for member, answer in first if read(self.cluster, member) == answer]
        for (one, ours), (other, theirs) in zip(stable, stable[1:]):
            keys = {key for key, _ in ours.items() ^ theirs.items() if is_repaired or key != b"pivot"}
            if keys:
                raise Failed(f"(2) {one.name} and {other.name} give different linearizable answers for {b' '.join(sorted(keys)).decode()}")
