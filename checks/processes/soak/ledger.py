"""Every write that a client has sent, its outcome, and what clients have read. No two writes have the same value, so each can be found in a history."""

import enum
import itertools
import time
import zlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from checks.support.harness import Failed
from checks.processes.clients.store import Rejected, Store

# A protocol and a name.
Key = tuple[str, str]


class Outcome(enum.Enum):
    ACKNOWLEDGED = "acknowledged"
    FAILED = "failed"
    UNKNOWN = "unknown"


@dataclass(slots=True)
class Write:
    keys: tuple[Key, ...]
    # The value's fingerprint, or None for a deletion.
    value: str | None
    sent: float
    answered: float = 0
    outcome: Outcome = Outcome.UNKNOWN
    revision: int | None = None


@dataclass(slots=True)
class Read:
    key: Key
    # The value's fingerprint.
    value: str
    sent: float
    answered: float


def fingerprint(value: bytes) -> str:
    """The value's serial number and count, and a checksum of all of it."""
    return f"{value.partition(b'|')[0][:40].decode(errors='replace')}|{zlib.crc32(value):08x}"


def count_in(fingerprint: str) -> int:
    return int(fingerprint.partition("|")[0].split()[1])


class Ledger:
    def __init__(self) -> None:
        self.writes: list[Write] = []
        self.reads: list[Read] = []
        self.serials = itertools.count()

    def value(self, size: int = 0, count: int = 0) -> bytes:
        """A value that has never been used."""
        head = f"{next(self.serials)} {count}|".encode()
        return head * (1 + size // len(head))

    def record(self, store: Store, names: Sequence[str], value: bytes | None, send: Callable[[], int | None]) -> None:
        """Sends a write, and passes on its error."""
        write = Write(tuple((store.protocol, name) for name in names), None if value is None else fingerprint(value), time.monotonic())
        self.writes.append(write)
        try:
            write.revision = send()
            write.outcome = Outcome.ACKNOWLEDGED
        except Rejected:
            write.outcome = Outcome.FAILED
            raise
        finally:
            write.answered = time.monotonic()

    def read(self, store: Store, name: str) -> tuple[bytes, int]:
        """Reads a key that is never deleted."""
        sent = time.monotonic()
        if (found := store.read(name)) is None:
            raise Failed(f"{name} is missing")
        self.reads.append(Read((store.protocol, name), fingerprint(found[0]), sent, time.monotonic()))
        return found

    def summary(self, protocol: str) -> str:
        outcomes = [write.outcome for write in self.writes if write.keys[0][0] == protocol]
        return ", ".join(f"{outcomes.count(outcome):,} {outcome.value}" for outcome in Outcome)
