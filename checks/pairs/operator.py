"""An operator who does what the diagnostics say. A remedy is chosen by their words, not by knowledge of the faults.

Three remedies need more than those words: the manual's procedure for a CORRUPT alarm, moving away the data of a member that logs
`cluster ID mismatch`, and starting the members when none runs that could be asked.
"""

import json
import re
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path

from checks.harness import Failed, Member, Timeout, wait_for
from checks.pairs.ledger import Ledger
from checks.pairs.site import DISK_SIZE, Site, call, data, explain, mount, put, read

# Findings about the machine's load, an upgrade or the recent past, which do not make a cluster unhealthy.
IGNORED = {"disk", "network", "clocks", "requests", "elections", "restarts", "scrub", "versions"}
PAST = re.compile(r"^repairs: n\d needed \d+ repairs|^peers: .*rejected")
# How long advice must stay the same before it is followed. A recovery loses writes, so it gets more time to become unnecessary.
DELAY, RECOVERY_DELAY = 3, 8
Remedy = tuple[str, Callable[[], object]]


def free_space(members: list[Member]) -> None:
    for member in members:
        (data(member).parent / "ballast").unlink(missing_ok=True)
        mount("-o", f"remount,size={DISK_SIZE}", data(member).parent)


def evict_twins(site: Site) -> None:
    taken = {twin.place.peer_url for twin in site.twins}
    site.stop(site.twins)
    site.start(member for member in site.members if member.place.peer_url in taken)


def rejoin(site: Site, member: Member, moves_data: bool = False) -> None:
    site.stop([member])
    if moves_data and data(member).exists():
        site.move_away(data(member), "moved")
    member.judge.explain("rejoin")
    member.set_flag("--auto-rejoin", "true")
    site.start([member])


def recover(site: Site, source: Member) -> str | None:
    """The procedure of docs/operations/repair.md for continuing from one member's data. Returns the command's refusal, if any."""
    site.stop(site.members)
    command = ["recover", "--data-dir", str(data(source)), "--keep-members", "--bump-revision", "1000000000", "--mark-compacted"]
    result = site.cli(*command, "--dry-run")
    if cluster := re.search(r"of cluster (\w+)", result.stdout):
        result = site.cli(*command, "--confirm", cluster[1])
    if result.returncode:
        return result.stderr.strip()
    request = re.search(r"--recover-from (\S+)", result.stdout)
    source.start()
    with suppress(Failed):
        wait_for("the recovered member", lambda: not source.running() or read(source) is not None, 10)
    for member in site.rng.sample(site.members, len(site.members)):
        if member is not source:
            # Earlier releases do not print this flag.
            member.set_flag("--recover-from", request[1] if request else None)
            rejoin(site, member)
    return None


class Operator:
    def __init__(self, site: Site, ledger: Ledger) -> None:
        self.site, self.ledger = site, ledger
        self.applied: Counter[str] = Counter()
        self.kept = 0

    def findings(self) -> str:
        """The warnings of `doctor`, one on each line. Two histories blame each other, so a leader's side is preferred."""
        lines, leader = set(), self.site.leader()
        for member in [leader] if leader else self.site.running():
            result = self.site.cli("doctor", "-o", "json", at=member)
            if '"findings"' not in result.stdout:
                lines.add(f"`doctor` fails at {member.name}: {' '.join(result.stderr.split())}")
                continue
            for it in json.loads(result.stdout)["findings"]:
                if it["severity"] in ("warning", "critical") and it["check"] not in IGNORED:
                    lines.add(f"{it['check']}: {it['message']} FIX: {it['fix']}")
        return "\n".join(sorted(lines))

    def complaint(self, member: Member) -> str:
        """Why a member has exited, or the last reason that it gave for waiting or for rejecting a peer."""
        if member.killed:
            return ""
        lines = member.log_text(member.began_at).splitlines()
        if member.running() and call(member, "maintenance/status", {}):
            return "".join([line for line in lines if re.search("cluster ID mismatch|cannot rebuild its state", line)][-1:])
        lines = [line for line in lines if not line.startswith('{"level":"info"') and "peer is not reachable" not in line]
        return "\n".join(lines[-1 if member.running() else -3:])

    def outage(self) -> str:
        """Empty if every member runs, is listed once, and has a write that each voter has accepted."""
        site, value = self.site, b"%d" % time.monotonic_ns()
        for member in site.members:
            if not member.running() or (member in site.voters and not (self.votes(member) and put(member, b"probe", value))):
                return f"{member.name} does not serve"
        listed = call(site.voters[0], "cluster/member/list", {}).get("members", [])
        if sorted((it.get("name", ""), it["peerURLs"]) for it in listed) != [(it.name, [it.place.peer_url]) for it in site.members]:
            return f"the members are {listed}"
        return ", ".join(f"{it.name} lacks a write" for it in site.members if (read(it, serializable=True) or {}).get(b"probe") != value)

    def votes(self, member: Member) -> bool:
        return not call(member, "maintenance/status", {}).get("isLearner")

    def remedies(self, doctor: str, logs: dict[Member, str]) -> Iterator[Remedy]:
        """What the diagnostics advise, the least invasive first."""
        site, everything = self.site, "\n".join([doctor, *logs.values()])
        for member, log in logs.items():
            name = member.name
            if re.search(rf"The disk of {name} has|full disk has put [^.]*{name}", doctor) or re.search("No space left|disk is full", log):
                yield f"free space on {name}", partial(free_space, [member])
            if "Address already in use" in log or re.search(f"answers at the address of {name}.*resolves to the right host", doctor):
                if any(twin.running() and twin.place.peer_url == member.place.peer_url for twin in site.twins):
                    yield "stop the process at a member's address", partial(evict_twins, site)
        start = r"Start (each member|the members|any voter) that (is|are) down|start the other members|start or add one|waiting for n\d"
        start += r"|Bring the other voters back|FIX: Start n\d"
        if re.search(start, everything, re.I) or not site.running():
            if down := [member for member, log in logs.items() if member.killed or re.search("No space left|already in use|responded", log)]:
                yield "start the members that are down", partial(site.start, down)
        if site.store and (key := re.search(r"another cluster's record\. FIX: Delete http://[^/]+/(\w+)", doctor)):
            yield "delete the former cluster's record", partial(site.cli, "del", key[1], at=site.store)
        for member, log in logs.items():
            name = member.name
            if re.search("move it away|use another data directory|restart it with an empty data directory", log) or re.search(
                    rf"({name} has committed entries|at the address of {name}).*move the directory away", doctor):
                yield f"move the data of {name} away", partial(rejoin, site, member, moves_data=True)
            elif "how their data directories were created" in log and re.search(rf"^quorum: No response from [n\d, ]*{name}", doctor, re.M):
                yield f"move the data of {name} away", partial(rejoin, site, member, moves_data=True)
            elif "--auto-rejoin" in log and not member.running():
                yield f"start {name} with --auto-rejoin", partial(rejoin, site, member)
        if advice := re.search(r"--recover-from (n\d/[0-9a-f]+)", everything):
            yield f"recover from {advice[1]}", partial(self.recover_from, advice[1])
        for member, log in logs.items():
            if not member.running() and "lost, start it with `--auto-rejoin`" in doctor:
                yield f"start {member.name} with --auto-rejoin", partial(rejoin, site, member)
        if outdated := re.search(r"`quorate recover` on (n\d) continues", doctor):
            yield f"recover from {outdated[1]}", partial(recover, site, next(it for it in site.members if it.name == outdated[1]))
        if "run `quorate recover` on a member with an intact store" in doctor or "The CORRUPT alarm is active" in doctor:
            yield "recover from an intact store", partial(self.recover_from_intact, doctor)

    def recover_from(self, value: str) -> None:
        self.site.stop(self.site.members)
        for member in self.site.members:
            member.set_flag("--recover-from", value)
        explain((it for it in self.site.members if not value.startswith(f"{it.name}/")), "rejoin")
        self.site.start(self.site.members)

    def recover_from_intact(self, doctor: str) -> None:
        """Follows "If no majority agrees" in docs/operations/repair.md, and trusts a member that `doctor` does not call damaged."""
        site = self.site
        source = min(site.voters, key=lambda member: f"{member.name} cannot repair" in doctor)
        site.stop(site.members)
        for member in site.members:
            if member is not source and data(member).exists():
                site.move_away(data(member), "moved")
        if refusal := recover(site, source):
            raise Failed(f"(4) the recovery that `doctor` advises is refused: {refusal}")
        site.cli("alarm", "disarm", at=source)

    def archive(self, path: Path) -> None:
        """Compares kept data with the cluster. Instead of deleting it, this moves it to where the ledger still finds it."""
        result = self.site.cli("diff", path, "-w", "json", at=self.site.voters[0])
        self.site.note(f"  diff {path}: {result.stdout.splitlines()[-1:]} {result.stderr}")
        if '"summary"' not in result.stdout:
            raise Failed(f"(4) `quorate diff` cannot read kept data: {result.stderr.strip()}")
        self.site.move_away(path, "archived")
        self.kept += 1

    def repair(self) -> None:
        """Returns when the cluster is fully healthy."""
        site, deadline, seen = self.site, time.monotonic() + Timeout.seconds, ""
        advised, since = "", 0.0
        while True:
            self.ledger.check_answers()
            outage, doctor = self.outage(), self.findings()
            logs = {member: self.complaint(member) for member in site.members}
            if not outage:
                for path in re.findall(r"that the cluster lacks: (\S+) FIX: Run `quorate diff", doctor):
                    if Path(path).exists():
                        self.archive(Path(path))
                if all(map(PAST.search, doctor.splitlines())):
                    if (scrub := site.cli("scrub", at=site.voters[0])).returncode == 0:
                        return
                    outage = f"`quorate scrub` fails: {' '.join((scrub.stdout + scrub.stderr).split())}"
            states = [f"{it.name} ({'runs' if it.running() else f'exit {it.process.returncode}'}): {log}" for it, log in logs.items()]
            if seen != (seen := re.sub(r"\d+", "", text := "\n".join([outage, doctor, *states]))):
                site.note(f"diagnostics:\n{text}")
            # A remedy that has not helped twice gives way to the next.
            name, action = next((it for it in self.remedies(doctor, logs) if self.applied[it[0]] < 2), ("", lambda: None))
            if name != advised:
                advised, since = name, time.monotonic()
            elif name and time.monotonic() - since > (RECOVERY_DELAY if name.startswith("recover") else DELAY):
                site.note(f"remedy: {name}")
                self.applied[name] += 1
                action()
                advised, deadline = "", time.monotonic() + Timeout.seconds
            if time.monotonic() > deadline:
                tried = f"(4) not healthy after the remedies [{'; '.join(self.applied)}]"
                raise Failed(f"{tried if self.applied else '(3) no diagnostic names a remedy'}: {outage or doctor}")
            time.sleep(0.5)
