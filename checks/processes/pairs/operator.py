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

from checks.support.harness import Failed, Member, Timeout, wait_for
from checks.support.harness.commands import execute
from checks.processes.clients.etcd import Json
from checks.processes.damage import move_away
from checks.processes.deployment import Deployment
from checks.processes.faults import Faults
from checks.processes.pairs.ledger import Ledger, put, read

# Findings about the machine's load, an upgrade or the recent past, which do not make a cluster unhealthy.
IGNORED = {"disk", "network", "clocks", "requests", "elections", "restarts", "scrub", "versions"}
PAST = re.compile(r"^repairs: n\d needed \d+ repairs|^peers: .*rejected")
# How long advice must stay the same before it is followed. A recovery loses writes, so it gets more time to become unnecessary.
DELAY, RECOVERY_DELAY = 3, 8
Remedy = tuple[str, Callable[[], object]]


def delete_record(cluster: Deployment, key: str) -> None:
    assert cluster.witness
    execute(cluster.run.quorate, "del", key, "--endpoints", cluster.witness.place.client_url)


def move_witness(cluster: Deployment) -> None:
    assert cluster.witness
    endpoints = ",".join(member.place.client_url for member in cluster.running())
    for command in (["remove"], ["add", f"{cluster.witness.place.client_url}/moved"]):
        execute(cluster.run.quorate, "witness", *command, "--endpoints", endpoints)


def rejoin(cluster: Deployment, member: Member, moves_data: bool = False) -> None:
    cluster.stop([member])
    if moves_data and member.data.exists():
        move_away(member.data, "moved")
    member.judge.explain("rejoin")
    member.set_flag("--auto-rejoin", "true")
    cluster.start([member])


def recover(cluster: Deployment, source: Member) -> str | None:
    """The procedure of docs/operations/recovery.md for continuing from one member's data. Returns the command's refusal, if any."""
    cluster.stop(cluster.members)
    command = ["recover", "--data-dir", str(source.data), "--keep-members"]
    result = execute(cluster.run.quorate, *command, "--dry-run")
    if found := re.search(r"of cluster (\w+)", result.stdout):
        result = execute(cluster.run.quorate, *command, "--confirm", found[1])
    if result.returncode:
        return result.stderr.strip()
    request = re.search(r"--recover-from (\S+)", result.stdout)
    source.start()
    with suppress(Failed):
        wait_for("the recovered member", lambda: not source.running() or read(cluster, source) is not None, 10)
    for member in cluster.run.rng.sample(cluster.members, len(cluster.members)):
        if member is not source:
            # Earlier releases do not print this flag.
            member.set_flag("--recover-from", request[1] if request else None)
            rejoin(cluster, member)
    return None


class Operator:
    def __init__(self, cluster: Deployment, ledger: Ledger) -> None:
        self.cluster, self.ledger, self.faults = cluster, ledger, Faults(cluster)
        self.applied: Counter[str] = Counter()

    def status(self, member: Member) -> Json:
        return self.cluster.attempt("maintenance/status", {}, member)

    def leader(self) -> Member | None:
        """Any member that says that it leads. The terms of two histories are not comparable."""
        return next((it for it in self.cluster.running() if (said := self.status(it)) and said.get("leader") == said["header"].get("member_id")), None)

    def findings(self) -> str:
        """The warnings of `doctor`, one on each line. Two histories blame each other, so a leader's side is preferred."""
        lines, leader = set(), self.leader()
        for member in [leader] if leader else self.cluster.running():
            result = self.cluster.cli("doctor", "-o", "json", at=member)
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
        if member.running() and self.status(member):
            return "".join([line for line in lines if re.search("cluster ID mismatch|cannot rebuild its state", line)][-1:])
        lines = [line for line in lines if not line.startswith('{"level":"info"') and "peer is not reachable" not in line]
        return "\n".join(lines[-1 if member.running() else -3:])

    def outage(self) -> str:
        """Empty if every member runs, is listed once, and has a write that each voter has accepted."""
        cluster, value = self.cluster, b"%d" % time.monotonic_ns()
        for member in cluster.members:
            if not member.running() or (member in cluster.voters and not (self.votes(member) and put(self.cluster, member, b"probe", value))):
                return f"{member.name} does not serve"
        listed = cluster.attempt("cluster/member/list", {}, cluster.voters[0]).get("members", [])
        if sorted((it.get("name", ""), it["peerURLs"]) for it in listed) != [(it.name, [it.place.peer_url]) for it in cluster.members]:
            return f"the members are {listed}"
        return ", ".join(f"{it.name} lacks a write" for it in cluster.members if (read(self.cluster, it, serializable=True) or {}).get(b"probe") != value)

    def votes(self, member: Member) -> bool:
        return not self.status(member).get("isLearner")

    def remedies(self, doctor: str, logs: dict[Member, str]) -> Iterator[Remedy]:
        """What the diagnostics advise, the least invasive first."""
        cluster, everything = self.cluster, "\n".join([doctor, *logs.values()])
        for member, log in logs.items():
            name = member.name
            if re.search(rf"The disk of {name} has|full disk has put [^.]*{name}", doctor) or re.search("No space left|disk is full", log):
                yield f"free space on {name}", partial(self.faults.free_disk, member)
            if "Address already in use" in log or re.search(f"answers at the address of {name}.*resolves to the right host", doctor):
                if any(twin.running() and twin.place.peer_url == member.place.peer_url for twin in cluster.twins):
                    yield "stop the process at a member's address", self.faults.evict_twins
        start = r"Start (each member|the members|any voter) that (is|are) down|start the other members|start or add one|waiting for n\d"
        start += r"|Bring the other voters back|FIX: Start n\d"
        if re.search(start, everything, re.I) or not cluster.running():
            if down := [member for member, log in logs.items() if member.killed or re.search("No space left|already in use|responded", log)]:
                yield "start the members that are down", partial(cluster.start, down)
        if cluster.witness and (key := re.search(r"another cluster's record\. FIX: Delete http://[^/]+/(\w+)", doctor)):
            yield "delete the former cluster's record", partial(delete_record, cluster, key[1])
        if "A recovery has retired this record" in doctor and self.leader():
            yield "move the witness", partial(move_witness, cluster)
        for member, log in logs.items():
            name = member.name
            if "use another data directory" in log or ("move it away" in log and self.leader()) or re.search(
                    rf"({name} has committed entries|at the address of {name}).*move the directory away", doctor):
                yield f"move the data of {name} away", partial(rejoin, cluster, member, moves_data=True)
            elif "how their data directories were created" in log and re.search(rf"^quorum: No response from [n\d, ]*{name}", doctor, re.M):
                yield f"move the data of {name} away", partial(rejoin, cluster, member, moves_data=True)
            elif "--auto-rejoin" in log and not member.running():
                yield f"start {name} with --auto-rejoin", partial(rejoin, cluster, member)
        if advice := re.search(r"--recover-from (n\d/[0-9a-f]+)", everything):
            yield f"recover from {advice[1]}", partial(self.recover_from, advice[1])
        for member, log in logs.items():
            if not member.running() and "lost, start it with `--auto-rejoin`" in doctor:
                yield f"start {member.name} with --auto-rejoin", partial(rejoin, cluster, member)
        if forked := re.search(r"the logs of (n\d) and n\d have forked", everything):
            yield f"recover from {forked[1]}", partial(recover, cluster, next(it for it in cluster.members if it.name == forked[1]))
        if outdated := re.search(r"`quorate recover` on (n\d) continues", doctor):
            yield f"recover from {outdated[1]}", partial(recover, cluster, next(it for it in cluster.members if it.name == outdated[1]))
        if "run `quorate recover` on a member with an intact store" in doctor or "The CORRUPT alarm is active" in doctor:
            yield "recover from an intact store", partial(self.recover_from_intact, doctor)

    def recover_from(self, value: str) -> None:
        self.cluster.stop(self.cluster.members)
        for member in self.cluster.members:
            member.set_flag("--recover-from", value)
        self.faults.declare((it for it in self.cluster.members if not value.startswith(f"{it.name}/")), "rejoin")
        self.cluster.start(self.cluster.members)

    def recover_from_intact(self, doctor: str) -> None:
        """Follows "If no majority agrees" in docs/operations/recovery.md, and trusts a member that `doctor` does not call damaged."""
        cluster = self.cluster
        source = min(cluster.voters, key=lambda member: f"{member.name} cannot repair" in doctor)
        cluster.stop(cluster.members)
        for member in cluster.members:
            if member is not source and member.data.exists():
                move_away(member.data, "moved")
        if refusal := recover(cluster, source):
            raise Failed(f"(4) the recovery that `doctor` advises is refused: {refusal}")
        cluster.cli("alarm", "disarm", at=source)

    def archive(self, path: Path) -> None:
        """Compares kept data with the cluster. Instead of deleting it, this moves it to where the ledger still finds it."""
        result = self.cluster.cli("diff", str(path), "-w", "json", at=self.cluster.voters[0])
        self.cluster.run.log(f"  diff {path}: {result.stdout.splitlines()[-1:]} {result.stderr}")
        if '"summary"' not in result.stdout:
            raise Failed(f"(4) `quorate diff` cannot read kept data: {result.stderr.strip()}")
        move_away(path, "archived")
        self.cluster.run.count("directories of kept data")

    def repair(self) -> None:
        """Returns when the cluster is fully healthy."""
        cluster, deadline, seen = self.cluster, time.monotonic() + Timeout.seconds, ""
        advised, since = "", 0.0
        while True:
            self.ledger.check_answers()
            outage, doctor = self.outage(), self.findings()
            logs = {member: self.complaint(member) for member in cluster.members}
            if not outage:
                for path in re.findall(r"that the cluster lacks: (\S+) FIX: Run `quorate diff", doctor):
                    if Path(path).exists():
                        self.archive(Path(path))
                if all(map(PAST.search, doctor.splitlines())):
                    if (scrub := cluster.cli("scrub", at=cluster.voters[0])).returncode == 0:
                        return
                    outage = f"`quorate scrub` fails: {' '.join((scrub.stdout + scrub.stderr).split())}"
            states = [f"{it.name} ({'runs' if it.running() else f'exit {it.process.returncode}'}): {log}" for it, log in logs.items()]
            if seen != (seen := re.sub(r"\d+", "", text := "\n".join([outage, doctor, *states]))):
                cluster.run.log(f"diagnostics:\n{text}")
            # A remedy that has not helped twice gives way to the next.
            name, action = next((it for it in self.remedies(doctor, logs) if self.applied[it[0]] < 2), ("", lambda: None))
            if name != advised:
                advised, since = name, time.monotonic()
            elif name and time.monotonic() - since > (RECOVERY_DELAY if name.startswith("recover") else DELAY):
                cluster.run.log(f"remedy: {name}")
                self.applied[name] += 1
                action()
                advised, deadline = "", time.monotonic() + Timeout.seconds
            if time.monotonic() > deadline:
                tried = f"(4) not healthy after the remedies [{'; '.join(self.applied)}]"
                raise Failed(f"{tried if self.applied else '(3) no diagnostic names a remedy'}: {outage or doctor}")
            time.sleep(0.5)
