"""Disks that fail: calls with errors, no space left, and power cuts that take what was not synced."""

import re
from collections.abc import Callable
from contextlib import suppress

from checks.support.harness import Failed, Member, b64
from checks.processes.clients.etcd import Json
from checks.processes.clients.store import Unavailable
from checks.processes.deployment import Deployment
from checks.processes.faults import Faults
from checks.processes.run import Run
from checks.processes.under_load.load import ANSWERED, LARGE, REFUSED, loaded

# By name, the files that are meant.
FILES = {"log": [f"wal-{number:016x}" for number in range(1, 50)], "store": ["store"], "directory": [""]}
# Files, call, error, and after how many such calls at most.
ERRORS = [
    ("log", "fdatasync", "EIO", 300),
    ("log", "pwritev", "EIO", 300),
    ("log", "pwritev", "ENOSPC", 300),
    ("store", "fdatasync", "EIO", 2),
    ("store", "pwrite64", "EIO", 20),
    ("directory", "fsync", "EIO", 2),
]
# The store's header is the only thing that is written in place. If that fails, the old one is put back before the server ends.
HEADER = re.compile(r"pwrite64\(.*, 512, 8192\) = ")
# Bytes of a value, and the bytes of entries that a leader keeps for slow followers: after more than these they need a snapshot.
HUGE, LONG_LOG = 60_000, 16 << 20
KEY = {"key": b64("other")}
PUT = KEY | {"value": b64("other")}


def is_put_back(failed: str, again: list[str]) -> bool:
    """Whether all that was done after the failed call was to write the old header and to sync it."""
    return bool(HEADER.search(failed)) and len(again) == 2 and bool(HEADER.search(again[0])) and "fdatasync(" in again[1]


def errors(run: Run) -> None:
    """Writes and syncs of log and store that fail, one at a time: the server must end and not try again."""
    with loaded(Deployment(run), LARGE) as (cluster, faults, load):
        for files, call, error, most in run.rng.sample(ERRORS, len(ERRORS)):
            member = run.rng.choice([cluster.leader(), *cluster.members])
            what = f"{call} of the {files} failed with {error} at {member.name}"
            # A spare would give way, and the write would rightly be repeated.
            (member.data / "store.spare").unlink(missing_ok=True)
            failed, again = faults.fail_call(member, FILES[files], call, error, run.rng.randrange(1, most))
            if (code := member.process.returncode) != 1:
                raise Failed(f"{what}, and it ended with {code}: {member.log_tail()}")
            # Names are also made durable for what is known of the peers, by another thread, and that may fail.
            if again and files != "directory" and not is_put_back(failed, again):
                raise Failed(f"{what}, and it went on with {again[:5]}")
            load.go_on(50, f"after {what}")
            member.start()
            load.go_on(50, "with all members back")


def refusal(cluster: Deployment, member: Member, path: str, request: Json) -> str:
    """The error with which the member answers, if any."""
    try:
        cluster.request(path, request, member)
    except Unavailable as error:
        return str(error)
    return ""


def use_up_log(cluster: Deployment, through: Member, what: str, is_met: Callable[[], bool]) -> None:
    """The load alone would need half a minute for the log's preallocated space."""
    client = cluster.admin(through)

    def poll() -> bool:
        with suppress(Unavailable):
            client.pad_log(256 << 10)
        return is_met()

    cluster.wait(what, poll)
    client.disconnect()


def full_one(run: Run) -> None:
    """The disk of one member is full, and the others continue."""
    with loaded(Deployment(run, disk_mib=1000), 4000) as (cluster, faults, load):
        full, other = run.rng.sample(cluster.members, 2)
        faults.fill_disk(full, may_alarm=False)
        use_up_log(cluster, other, "the member to refuse", lambda: "disk is full" in refusal(cluster, full, "kv/range", KEY))
        load.go_on(50, "while one disk is full")
        if cluster.request("maintenance/alarm", {}, other).get("alarms"):
            raise Failed("one full disk has raised an alarm")
        faults.free_disk(full)
        cluster.wait("the member to resume", lambda: not refusal(cluster, full, "kv/range", KEY))


def full_all(run: Run) -> None:
    """The disks of all members are full."""
    with loaded(Deployment(run, disk_mib=1000), 4000) as (cluster, faults, load):
        member = run.rng.choice(cluster.members)

        def alarms() -> list[Json]:
            return list(cluster.attempt("maintenance/alarm", {}, member).get("alarms", []))

        def accepts_writes() -> Json:
            for alarm in alarms():
                cluster.attempt("maintenance/alarm", {"action": "DEACTIVATE", **alarm}, member)
            return cluster.attempt("kv/put", PUT, member, 10)

        cluster.request("kv/put", PUT, member)
        for each in cluster.members:
            faults.fill_disk(each)
        # The member that notices first refuses its clients until the others are full too.
        use_up_log(cluster, member, "the alarm", lambda: "NOSPACE" in str(alarms()))
        load.go_on(1, "that are refusals", REFUSED)
        if "mvcc: database space exceeded" not in (why := refusal(cluster, member, "kv/put", PUT)):
            raise Failed(f"a put while the disk is full: {why or 'accepted'}")
        if len(cluster.request("kv/range", KEY, member).get("kvs", [])) != 1:
            raise Failed("a key is gone while the disk is full")
        load.go_on(50, "while the disk is full", ANSWERED)
        if cluster.request("kv/deleterange", KEY, member).get("deleted") != "1":
            raise Failed("a deletion is refused while the disk is full")
        faults.free_disk(*cluster.members)
        cluster.wait("writes to be accepted again", accepts_writes)


def power_cuts(run: Run) -> None:
    """Disks that forget what was not synced: power fails at one member and at all, in the first moments and while they recover."""
    cluster = Deployment(run, forgetful=True)
    run.cleanup.callback(cluster.close)
    cluster.start_ended()
    run.sleep(0, 0.5)
    cuts = Faults(cluster).cut_power(*cluster.members)
    with loaded(cluster, 5000) as (_, faults, load):
        for victims in (1, 3, 1, 3, 3):
            load.go_on(run.rng.randrange(200), "before power fails")
            struck = run.rng.sample(cluster.members, victims)
            cuts += faults.cut_power(*struck)
            if victims == 1:
                load.go_on(30, "while one member is off")
            cluster.start_ended()
            if run.rng.random() < 0.5:
                run.sleep(0, 0.5)
                cuts += faults.cut_power(*struck)
                cluster.start_ended()
            load.go_on(50, f"after power failed at {victims} of 3")
        sectors, of, names, of_names = (sum(counts) for counts in zip(*cuts))
        run.note(f"{len(cuts)} power cuts, which {sectors} of {of} sectors and {names} of {of_names} names survived")


def snapshots(run: Run) -> None:
    """A member is off for so long that the others' logs no longer have what it lacks, and loses power again while it gets a snapshot."""
    with loaded(Deployment(run, tls=True, forgetful=True), HUGE) as (cluster, faults, load):
        victim = run.rng.choice(cluster.members)
        faults.cut_power(victim)
        load.go_on(LONG_LOG // HUGE + 50, f"without {victim.name}")
        victim.start()
        for _ in range(run.rng.randrange(1, 4)):
            run.sleep(0.1, 0.6)
            faults.cut_power(victim)
            victim.start()
        # The power may fail between the end of the restore and the line that reports it.
        cluster.wait(f"{victim.name} to restore a snapshot", lambda: "restoring a snapshot" in victim.log_text() and cluster.serves(victim))
