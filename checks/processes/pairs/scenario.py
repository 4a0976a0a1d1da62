"""Runs one case: bootstrap, the two faults with writes between them, the repair, and the checks."""

import shutil
from contextlib import ExitStack

from checks.support.harness import Failed, Member, wait_for
from checks.processes import witness_stores
from checks.processes.damage import CANARY_SECTIONS, PIVOT
from checks.processes.deployment import Deployment
from checks.processes.pairs.cases import UPGRADES, Case
from checks.processes.pairs.ledger import Ledger, put, read
from checks.processes.pairs.operator import Operator, delete_record
from checks.processes.pairs.steps import End, Steps
from checks.processes.run import Run

# No diagnostic could ask for the end of these faults. The others last until the operator is told to end them.
TRANSIENT = ("unmounted", "cloned")
# `doctor` warns about less than 1 GB of free space.
DISK_MIB = 2048
# The daily checks run often enough to find damage during a case.
FLAGS = ["--exit-with-parent", "--scrub-interval=15s", "--corrupt-check-time=3s"]


class Pair:
    def __init__(self, run: Run, case: Case) -> None:
        if not (binary := run.options.released if case.has(*UPGRADES) else run.quorate):
            raise Failed("an upgrade needs --released")
        run.rng.seed(case.seed)
        witness = run.cleanup.enter_context(witness_stores.running("quorate", run)) if case.has_witness else None
        flags = [*FLAGS, f"--auto-rejoin={str(case.rejoins).lower()}"]
        cluster = Deployment(run, 2 if witness else 3, spare=case.has("learner"), flags=flags, binary=binary, disk_mib=DISK_MIB, witness=witness)
        if case.has("learner"):
            cluster.learners = [cluster.newcomer(cluster.places[-1])]
            cluster.members += cluster.learners
        self.run, self.case, self.cluster, self.ledger = run, case, cluster, Ledger(cluster)
        self.steps, self.operator = Steps(cluster, self.ledger), Operator(cluster, self.ledger)

    def bootstrap(self, label: str, token: str | None = None) -> None:
        """Each cluster has a record of its own at the witness."""
        cluster, first = self.cluster, self.cluster.members[0]
        for member in cluster.members:
            member.set_flag("--initial-cluster-token", token)
            member.set_flag("--initial-witness", f"{cluster.witness.place.client_url}/{label}" if cluster.witness else None)
        cluster.start(cluster.voters)
        for member in cluster.voters:
            cluster.revision(member)
        if cluster.witness:
            wait_for("the witness", lambda: cluster.witness_status(first).get("has_vote"), interval=0.2)
        for member in cluster.learners:
            wait_for("the learner's addition", lambda: cluster.attempt("cluster/member/add", {"peerURLs": [member.place.peer_url], "isLearner": True}, first, 20))
            member.start()
            wait_for("the learner to serve", lambda: read(cluster, member, serializable=True) is not None)

    def prepare_other_cluster(self, label: str, token: str | None = None) -> None:
        """Runs an unrelated cluster with the members' names and addresses, and saves its directories."""
        cluster, ledger = self.cluster, self.ledger
        self.bootstrap(label, token)
        ledger.write(count=20, seconds=20)
        self.steps.other_writes[label], ledger.acknowledged = ledger.acknowledged, set()
        cluster.stop(cluster.members)
        if cluster.witness and label == "foreign":
            # A known limit: with its witness, one directory is enough to run that cluster at the member's address.
            delete_record(cluster, label)
        for member in cluster.members:
            shutil.move(member.data, self.steps.saved / label / member.name)
            # Its next start is the first of another member, and not a rejoin.
            member.judge.catch_up()
            member.judge.has_started = False

    def set_up(self) -> None:
        cluster = self.cluster
        if self.case.has("foreign"):
            self.prepare_other_cluster("foreign", self.run.rng.choice([None, "another"]))
        if self.case.has("twin"):
            self.prepare_other_cluster("twin")
        self.bootstrap("own")
        for key, value in ((b"canary", b"".join(CANARY_SECTIONS)), (b"pivot", PIVOT * 3)):
            wait_for("the first writes", lambda: put(cluster, cluster.voters[0], key, value))
        self.ledger.acknowledged.add(PIVOT)
        self.ledger.write(seconds=20)
        for member in cluster.members if self.case.has("rolled-back") else []:
            self.steps.faults.snapshot(member, self.steps.saved / "old" / member.name)
        self.ledger.write(seconds=20)

    def victims(self, target: str) -> list[Member]:
        """Without a leader, any voter takes its place."""
        cluster = self.cluster
        voters, leader = self.run.rng.sample(cluster.voters, len(cluster.voters)), self.operator.leader()
        ranked = sorted(voters, key=lambda member: member is not leader)
        return {"leader": ranked[:1], "follower": ranked[-1:], "learner": cluster.learners, "majority": voters[:2]}[target]

    def inject(self, fault: str, target: str) -> End:
        victims = self.victims(target)
        self.run.log(f"fault: {fault} on {', '.join(member.name for member in victims)}")
        self.steps.faults.declare()
        end: End | None = getattr(self.steps, fault.replace("-", "_"))(victims)
        self.steps.unrepaired += [it for it in self.cluster.members if it in victims or it.judge.faults & {"rejoin", "rejected"}]
        return end or (lambda: None)

    def carry_on(self) -> None:
        self.ledger.write()
        self.ledger.check_answers()

    def settle(self, *faults: tuple[str, End]) -> None:
        for fault, end in faults:
            if fault in TRANSIENT:
                self.run.log(f"end of {fault}")
                end()
                self.carry_on()
        self.operator.repair()
        self.ledger.check_answers(is_repaired=True)
        self.ledger.check_writes(self.cluster.voters[0])
        self.run.log("healthy")
        self.steps.unrepaired = []
        # The flags of a remedy do not apply to later starts.
        for member in self.cluster.members:
            member.set_flag("--recover-from", None)
            member.set_flag("--auto-rejoin", str(self.case.rejoins).lower())

    def inject_both(self) -> None:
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
            self.ledger.write(seconds=self.run.rng.choice([0.02, 0.1, 0.5]))
        second = (case.second, self.inject(case.second, case.second_target))
        self.carry_on()
        self.settle(second, *([first] if case.timing == "overlapping" else []))

    def play(self) -> None:
        with ExitStack() as stack:
            stack.push(self.cluster)
            self.set_up()
            self.inject_both()
        self.run.note("; ".join(self.operator.applied) or "healed alone")
        self.run.count("pairs that needed a remedy" if self.operator.applied else "pairs that healed alone")
        if self.case.has(*UPGRADES):
            self.run.count("pairs that began on the released binary")
