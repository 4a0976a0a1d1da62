"""Matches each acknowledged put with the syncs that preceded its answer."""

import re

from checks.processes.durability.evidence import Entry, Log, answers
from checks.processes.strace import Call, Trace

MAJORITY = 2
KEY = re.compile(rb"(?:put|json)-\d+-\d+;")
# The trace of each member, and the revision of each key.
Lines = dict[str, list[str]]
Puts = dict[bytes, int]


class Verdict:
    """What the traces say of each acknowledged put: `objections` by key, and figures of those without."""

    def __init__(self, lines: Lines, acknowledged: Puts) -> None:
        traces = [Trace(name, text) for name, text in lines.items()]
        self.logs = {trace: Log(trace) for trace in traces}
        self.answers: dict[int, list[tuple[Trace, Call]]] = {}
        for trace in traces:
            for revision, call in answers(trace):
                self.answers.setdefault(revision, []).append((trace, call))
        self.entries = self.find_entries()
        self.objections, self.margins = dict[bytes, str](), list[int]()
        for key, revision in acknowledged.items():
            objection = self.judge(key, revision)
            if objection:
                self.objections[key] = objection
        self.check_order(acknowledged)

    def find_entries(self) -> dict[bytes, set[Entry]]:
        """(index, term) of the entries by the key that they put, in whichever logs they are."""
        entries: dict[bytes, set[Entry]] = {}
        for log in self.logs.values():
            for entry, body in log.bodies.items():
                for key in KEY.findall(body):
                    entries.setdefault(key, set()).add(entry)
        return entries

    def judge(self, key: bytes, revision: int) -> str | None:
        """What speaks against this put having been durable on a majority before any answer told of it; `None` if nothing does."""
        entries = self.entries.get(key, set())
        if len(entries) != 1:
            return f"is in the logs as {sorted(entries)}, not as one entry"
        entry = next(iter(entries))
        if revision not in self.answers:
            return f"has revision {revision}, and no answer says so"
        for trace, answer in self.answers[revision]:
            syncs = self.syncs(key, entry)
            before = [member.name for member, sync in syncs.items() if is_before(member, sync, trace, answer)]
            if len(before) < MAJORITY:
                return f"entry {entry[0]}: when the answer left {trace.name} it was durable on {before or 'no member'}"
            times = sorted(sync.ended_at for sync in syncs.values())
            self.margins.append(answer.began_at - times[MAJORITY - 1])
        return None

    def syncs(self, key: bytes, entry: Entry) -> dict[Trace, Call]:
        """By member, the sync that made this entry with this key in it durable."""
        holders = ((member, log) for member, log in self.logs.items() if key in log.bodies.get(entry, b""))
        return {member: log.durable[entry] for member, log in holders if entry in log.durable}

    def check_order(self, acknowledged: Puts) -> None:
        """Revisions are given in the log's order; so a put's revision names its entry, and the keys have not misled."""
        believed = [key for key in acknowledged if key not in self.objections]
        believed.sort(key=lambda key: next(iter(self.entries[key])))
        for before, key in zip(believed, believed[1:]):
            earlier, later = acknowledged[before], acknowledged[key]
            if earlier >= later:
                self.objections[key] = f"has revision {later}, and an earlier entry has {earlier}"

    def figures(self) -> str:
        frames = [frame for log in self.logs.values() for frame in log.frames]
        keys = sum(len(KEY.findall(body)) for log in self.logs.values() for body in log.bodies.values())
        indexes = sorted(entry[0] for entries in self.entries.values() for entry in entries)
        return (
            f"entries {indexes[0]} to {indexes[-1]}; {keys} records in {len(frames)} frames on three members; "
            f"from the majority's sync to the answer at least {min(self.margins) // 1000} µs"
        )


def is_before(member: Trace, sync: Call, trace: Trace, answer: Call) -> bool:
    """Whether the sync at `member` had certainly ended before the answer in `trace` began."""
    return sync.ended < answer.began if member is trace else sync.ended_at < answer.began_at
