"""Compares the history that was restored from the archive with what the clients recorded. Each function returns the discrepancies."""

import math
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import replace

from checks.processes.clients.etcd import Etcd
from checks.processes.soak.ledger import Key, Outcome, Read, Write, count_in
from checks.processes.soak.observers import Change, EtcdWatcher
from checks.processes.soak.recovery import State
from checks.processes.soak.workloads import COUNTER, LOCK


def final_state(history: list[Change]) -> State:
    latest = {change.key: change.value for change in history}
    return {key: value for key, value in latest.items() if value is not None}


def differences(model: State, states: dict[str, State]) -> Iterator[str]:
    for member, state in states.items():
        for key in sorted(model.keys() | state.keys()):
            if state.get(key) != model.get(key):
                yield f"{member} has {state.get(key)} for {key}, instead of {model.get(key)}"


def puts(writes: list[Write], history: list[Change]) -> Iterator[str]:
    """An acknowledged put took effect once, a failed one never, and any other at most once. Each was atomic."""
    effects: dict[str, list[Change]] = defaultdict(list)
    for change in history:
        if change.value is not None:
            effects[change.value].append(change)
    for write in (write for write in writes if write.value is not None):
        changes = effects.pop(str(write.value), [])
        if not changes and write.outcome is not Outcome.ACKNOWLEDGED:
            continue
        revision = write.revision or (changes[0].revision if changes else 0)
        if write.outcome is Outcome.FAILED or sorted(changes) != sorted(Change(revision, key, write.value) for key in write.keys):
            yield f"{write} had the effects {changes}"
    yield from (f"no client sent {changes}" for changes in effects.values())


def linearizability(writes: list[Write], reads: list[Read], history: list[Change]) -> Iterator[str]:
    """Every put and read can be placed at a revision, so that none precedes an operation that had ended before it was sent.

    A put is at the revision that has its value. A read is at the earliest possible revision at which its value was current.
    """
    # The first and last revision at which a key had a value.
    spans: dict[tuple[Key, str | None], tuple[int, float]] = {}
    overwritten: dict[Key, float] = {}
    for revision, key, value in reversed(history):
        spans[key, value] = (revision, overwritten.get(key, math.inf) - 1)
        overwritten[key] = revision
    operations: list[tuple[Write | Read, int, float]] = []
    for write in writes:
        if write.value is not None and (span := spans.get((write.keys[0], write.value))):
            # Whatever ended before a put was sent must be at an earlier revision.
            operations.append((write, span[0], span[0] - 1))
    for read in reads:
        if span := spans.get((read.key, read.value)):
            operations.append((read, *span))
        else:
            yield f"{read} returned a value that was never committed"
    moments: list[tuple[float, bool, int]] = []
    for number, (operation, _, _) in enumerate(operations):
        moments.append((operation.sent, False, number))
        if isinstance(operation, Read) or operation.outcome is Outcome.ACKNOWLEDGED:
            moments.append((operation.answered, True, number))
    ended, places = 0, dict[int, int]()
    for _, is_answer, number in sorted(moments):
        operation, first, last = operations[number]
        if is_answer:
            ended = max(ended, places[number])
            continue
        if ended > last:
            yield f"{operation}, at revision {first}, was sent after an operation at revision {ended} had ended"
        places[number] = max(first, ended)


def with_stale_read(reads: list[Read]) -> list[Read]:
    """The reads, and one after all others that returns the first value ever read."""
    end = max(read.answered for read in reads)
    return [*reads, replace(reads[0], sent=end + 1, answered=end + 2)]


def deletions(writes: list[Write], history: list[Change]) -> Iterator[str]:
    """An acknowledged deletion removed its keys, and nothing else was deleted but locks. A deleted name is never used again."""
    deleted = {change.key: change.revision for change in history if change.value is None and change.key[1] != LOCK}
    created: set[Key] = set()
    requested: set[Key] = set()
    for write in writes:
        if write.value is None and write.outcome is not Outcome.FAILED:
            requested.update(write.keys)
        if write.outcome is not Outcome.ACKNOWLEDGED:
            continue
        if write.value is not None:
            created.update(write.keys)
            continue
        for key in created.intersection(write.keys):
            if key not in deleted or write.revision not in (None, deleted[key]):
                yield f"the deletion of {key} was acknowledged at revision {write.revision}, and happened at {deleted.get(key)}"
    yield from (f"no client deleted {key} at revision {deleted[key]}" for key in deleted.keys() - requested)


def counters(history: list[Change]) -> Iterator[str]:
    """No compare-and-swap succeeded on an outdated value."""
    counts: dict[Key, int] = {}
    for revision, key, value in history:
        if key[1] == COUNTER and value is not None:
            if count_in(value) != counts.get(key, -1) + 1:
                yield f"{key} went from {counts.get(key)} to {count_in(value)} at revision {revision}"
            counts[key] = count_in(value)


def watch(watcher: EtcdWatcher, history: list[Change]) -> Iterator[str]:
    """The watch delivered each event once, except for those that it reported as compacted."""
    expected = [
        change
        for change in history
        if change.key[0] == Etcd.protocol
        and change.revision <= watcher.revision
        and not any(change.revision in skipped for skipped in watcher.compacted)
    ]
    yield from (f"the watch missed {change}" for change in set(expected) - set(watcher.changes))
    yield from (f"the watch invented {change}" for change in set(watcher.changes) - set(expected))
    if len(watcher.changes) != len(expected):
        yield f"the watch delivered {len(watcher.changes)} events instead of {len(expected)}"
