"""The client threads, and the writers and lock holders, which are the same for all protocols. Their live data is bounded."""

import random
import threading
import time
import traceback
from collections import Counter, deque
from collections.abc import Callable
from contextlib import suppress

from checks.support.harness import Failed
from checks.processes.clients.store import Conflict, Expired, NoSpace, Store, Unavailable
from checks.processes.soak.ledger import Ledger, count_in, fingerprint

COUNTER, LOCK = "counter", "lock"
REGISTERS = [f"register-{number}" for number in range(12)]
ITEMS_PER_WRITER = 20
# The store has a separate format for values from 4 KiB.
VALUE_BYTES = (0, 0, 200, 200, 1000, 6000)
# The share of locks whose holder falls silent, so that its session has to expire.
ABANDONED = 0.03


class Load:
    """Runs each workload's step in a thread, again and again, and collects what the threads share."""

    def __init__(self, seed: int) -> None:
        self.seed, self.ledger = seed, Ledger()
        self.stopped, self.mutex = threading.Event(), threading.Lock()
        self.threads: list[threading.Thread] = []
        self.failures: list[str] = []
        self.progress: Counter[str] = Counter()
        # For each protocol, the highest count that was acknowledged.
        self.counts: Counter[str] = Counter()
        # While the quota is filled on purpose, the protocols that were refused a write. Otherwise None.
        self.out_of_space: set[str] | None = None

    def rng(self) -> random.Random:
        """For the thread that is started next."""
        return random.Random(f"{self.seed} client {len(self.threads)}")

    def start(self, activity: str, store: Store, step: Callable[[], bool], pause: float) -> None:
        """`step` returns whether it made progress."""
        name = f"{store.protocol} {activity}"
        self.progress[name] += 0

        def repeat() -> None:
            while not self.stopped.wait(pause):
                refused = self.out_of_space
                try:
                    if step():
                        self.advance(name)
                except NoSpace as error:
                    if refused is None and (refused := self.out_of_space) is None:
                        raise Failed(f"the store ran out of space by itself: {error}") from None
                    refused.add(store.protocol)
                except Unavailable:
                    pass

        def run() -> None:
            try:
                repeat()
            except Exception as error:
                self.failures.append(f"{name}: {error if isinstance(error, Failed) else traceback.format_exc()}")
            finally:
                store.disconnect()

        self.threads.append(threading.Thread(target=run, name=name, daemon=True))
        self.threads[-1].start()

    def advance(self, name: str) -> None:
        with self.mutex:
            self.progress[name] += 1


class Writer:
    """Reads and overwrites registers, increments a counter by compare-and-swap, and creates and deletes items whose names are never used again."""

    def __init__(self, load: Load, store: Store) -> None:
        self.load, self.ledger, self.store, self.rng = load, load.ledger, store, store.rng
        self.items: deque[str] = deque()

    def ensure(self, name: str) -> None:
        if self.store.read(name) is None:
            value = self.ledger.value()
            self.ledger.record(self.store, [name], value, lambda: self.store.create(name, value))

    def step(self) -> bool:
        self.rng.choice((self.put, self.put_all, self.increment, self.cycle_items))()
        self.ledger.read(self.store, self.rng.choice(REGISTERS))
        return True

    def put(self) -> None:
        name, value = self.rng.choice(REGISTERS), self.ledger.value(self.rng.choice(VALUE_BYTES))
        self.ledger.record(self.store, [name], value, lambda: self.store.put(name, value))

    def put_all(self) -> None:
        names, value = self.rng.sample(REGISTERS, 3), self.ledger.value(self.rng.choice(VALUE_BYTES))
        self.ledger.record(self.store, names, value, lambda: self.store.put_all(names, value))

    def increment(self) -> None:
        protocol = self.store.protocol
        acknowledged = self.load.counts[protocol]
        old, version = self.ledger.read(self.store, COUNTER)
        if (count := count_in(fingerprint(old))) < acknowledged:
            raise Failed(f"a stale read: the count is {count}, after {acknowledged} was acknowledged")
        value = self.ledger.value(count=count + 1)
        self.ledger.record(self.store, [COUNTER], value, lambda: self.store.swap(COUNTER, value, version))
        with self.load.mutex:
            self.load.counts[protocol] = max(self.load.counts[protocol], count + 1)

    def cycle_items(self) -> None:
        if len(self.items) < ITEMS_PER_WRITER:
            name, value = f"item-{next(self.ledger.serials)}", self.ledger.value(self.rng.choice(VALUE_BYTES))
            self.items.append(name)
            self.ledger.record(self.store, [name], value, lambda: self.store.create(name, value))
        else:
            with suppress(Conflict):
                self.ledger.record(self.store, [self.items[0]], None, lambda: self.store.delete(self.items[0]))
            self.items.popleft()


class Holders:
    """Until when each client is entitled to believe that it holds one lock."""

    def __init__(self) -> None:
        self.mutex = threading.Lock()
        self.deadlines: dict[bytes, float] = {}

    def hold(self, claim: bytes, deadline: float) -> None:
        with self.mutex:
            now = time.monotonic()
            self.deadlines = {holder: until for holder, until in (self.deadlines | {claim: deadline}).items() if until > now}
            if len(self.deadlines) > 1:
                raise Failed(f"two lock holders, with these seconds left: { {k: round(v - now, 1) for k, v in self.deadlines.items()} }")


class Locker:
    """Opens a session, waits for the lock, holds it for a while, and then closes or abandons the session."""

    def __init__(self, load: Load, store: Store, holders: Holders) -> None:
        self.load, self.store, self.holders = load, store, holders
        # Until when the session is guaranteed to exist.
        self.deadline = 0.0

    def extend(self, send: Callable[[], None]) -> None:
        sent = time.monotonic()
        send()
        self.deadline = sent + self.store.session_seconds

    def step(self) -> bool:
        self.extend(self.store.open_session)
        try:
            claim = self.acquire()
            if claim and self.hold(claim):
                return True
        except Expired:
            if (left := self.deadline - time.monotonic()) > 0:
                raise Failed(f"a session expired {left:.1f} s early") from None
            raise
        except Unavailable:
            self.close()
            raise
        self.close()
        return claim is not None

    def acquire(self) -> bytes | None:
        while not self.load.stopped.wait(0.3):
            self.extend(self.store.renew_session)
            claim = self.load.ledger.value()
            with suppress(Conflict):
                self.load.ledger.record(self.store, [LOCK], claim, lambda: self.store.lock(LOCK, claim))
                return claim
        return None

    def hold(self, claim: bytes) -> bool:
        """Returns whether the session is abandoned. It counts as the holder until its deadline then."""
        self.holders.hold(claim, self.deadline)
        for _ in range(self.store.rng.randint(1, 4)):
            time.sleep(0.3)
            try:
                self.extend(self.store.renew_session)
            except Expired:
                raise
            except Unavailable:
                continue
            self.holders.hold(claim, self.deadline)
        if self.store.rng.random() < ABANDONED:
            return True
        self.holders.hold(claim, 0)
        return False

    def close(self) -> None:
        """Gives up once the session may have expired anyway."""
        while time.monotonic() < self.deadline:
            try:
                return self.store.close_session()
            except Expired:
                return
            except Unavailable:
                time.sleep(0.3)
