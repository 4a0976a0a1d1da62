"""Runs one case: bootstrap, the two faults with writes between them, the repair, and the checks."""

import shutil
import time
import traceback
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from checks.harness import Failed, Member, wait_for
from checks.harness.judge import verdict
from checks.pairs.cases import UPGRADES, Case
from checks.pairs.faults import End, Faults
from checks.pairs.ledger import PIVOT, Ledger
from checks.pairs.operator import Operator
from checks.pairs.site import Site, explain, put
from checks.soak.damage import CANARY_SECTIONS

# No diagnostic could ask for the end of these faults. The others last until the operator is told to end them.
TRANSIENT = ("unmounted", "cloned")


@dataclass
class Outcome:
    case: Case
    failure: str | None
    remedies: list[str]
    missed: list[str]
    kept: int
    seconds: float


class Run:
    def __init__(self, case: Case, dir: Path, current: str, released: str | None) -> None:
        initial = released if released and case.has(*UPGRADES) else current
        self.case, self.site = case, Site(dir, current, initial, case)
        self.ledger = Ledger(self.site)
        self.faults, self.operator = Faults(self.site, self.ledger), Operator(self.site, self.ledger)

    def set_up(self) -> None:
        site = self.site
        site.mount_disks()
        if self.case.has("foreign"):
            self.faults.prepare_other_cluster("foreign", site.rng.choice([None, "another"]))
        if self.case.has("twin"):
            self.faults.prepare_other_cluster("twin", None)
        site.set_witness("own")
        site.bootstrap()
        wait_for("the first writes", lambda: put(site.voters[0], b"canary", b"".join(CANARY_SECTIONS)) and put(site.voters[0], b"pivot", PIVOT * 3))
        self.ledger.acknowledged.add(PIVOT)
        self.ledger.write(seconds=20)
        for member in site.members if self.case.has("rolled-back") else []:
            self.faults.copy(member, self.faults.saved("old", member))
        self.ledger.write(seconds=20)

    def victims(self, target: str) -> list[Member]:
        """Without a leader, any voter takes its place."""
        site = self.site
        voters, leader = site.rng.sample(site.voters, len(site.voters)), site.leader()
        ranked = sorted(voters, key=lambda member: member is not leader)
        return {"leader": ranked[:1], "follower": ranked[-1:], "learner": site.learners, "majority": voters[:2]}[target]

    def inject(self, fault: str, target: str) -> End:
        victims = self.victims(target)
        self.site.note(f"fault: {fault} on {', '.join(member.name for member in victims)}")
        if self.site.store:
            # Whichever voter a fault or its remedy stops, the other continues with the witness.
            explain(self.site.voters, "outdated")
        end: End | None = getattr(self.faults, fault.replace("-", "_"))(victims)
        return end or (lambda: None)

    def carry_on(self) -> None:
        self.ledger.write()
        self.ledger.check_answers()

    def settle(self, *faults: tuple[str, End]) -> None:
        for fault, end in faults:
            if fault in TRANSIENT:
                self.site.note(f"end of {fault}")
                end()
                self.carry_on()
        self.operator.repair()
        self.ledger.check_answers(is_repaired=True)
        self.ledger.check_writes(self.site.voters[0])
        self.site.note("healthy")
        # The flags of a remedy do not apply to later starts.
        for member in self.site.members:
            member.set_flag("--recover-from", None)
            member.set_flag("--auto-rejoin", str(self.case.rejoins).lower())

    def play(self) -> None:
        case = self.case
        first = (case.first, self.inject(case.first, case.first_target))
        if case.timing == "after":
            self.carry_on()
            self.settle(first)
            self.carry_on()
        elif case.timing == "overlapping":
            self.carry_on()
        else:
            # The repair of a lasting fault begins at its end, and that of the others with the victims' start.
            if case.first in (*TRANSIENT, "down", "twin", "full-disk"):
                self.carry_on()
                first[1]()
            self.ledger.write(seconds=self.site.rng.choice([0.02, 0.1, 0.5]))
        second = (case.second, self.inject(case.second, case.second_target))
        self.carry_on()
        self.settle(second, *([first] if case.timing == "overlapping" else []))


def run(case: Case, root: Path, current: str, released: str | None) -> Outcome:
    """Leaves the members' logs and `steps.log` in a directory with the case's name."""
    dir, failure = root / str(case), None
    shutil.rmtree(dir, ignore_errors=True)
    dir.mkdir(parents=True)
    it = Run(case, dir, current, released)
    try:
        with closing(it.site):
            it.set_up()
            it.play()
        verdict(*(member.judge for member in it.site.processes))
    except Failed as error:
        failure = str(error)
    except Exception:
        failure = f"error in the check: {traceback.format_exc()}"
    for path in (dir / "disks", dir / "saved"):
        shutil.rmtree(path, ignore_errors=True)
    return Outcome(case, failure, list(it.operator.applied), it.faults.missed, it.operator.kept, time.monotonic() - it.site.began)
