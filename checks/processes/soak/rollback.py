"""Upgrades a cluster from the last release and rolls it back, by rolling restarts under load. Then upgrades and finalizes it.

Clients of all three protocols work throughout, and leaders are killed in between. The history that the older
version reads from the backup must have every acknowledged write. Services are checked from the first upgrade on.
If this version adds no feature level, there is nothing to finalize.
"""

import json

from checks.support.harness import Member
from checks.support.harness.commands import execute
from checks.processes.run import Run
from checks.processes.soak import audit
from checks.processes.soak.campaign import Campaign
from checks.processes.soak.disruptions import QUOTA_BYTES
from checks.processes.soak.recovery import ALL_PORTS
from checks.processes.soak.services import CHECK_NETWORKS, Services


class Rollback(Campaign):
    def __init__(self, run: Run) -> None:
        super().__init__(run, [f"--quota-backend-bytes={QUOTA_BYTES}", *ALL_PORTS], "0.4.0")

    def disrupt(self) -> None:
        cluster, script, released = self.cluster, self.disruptions, self.released
        self.begin_load()
        self.roll(self.binary, "upgrade")
        # After a premature finalization the levels would be equal too, but the rollback would fail.
        status = json.loads(self.cluster.output("upgrade", "status", "-o", "json"))
        adds_level = status["level"] < status["supported_level"]
        self.expect_state("reversible" if adds_level else "finalized")
        services = Services(cluster, self.load)
        services.start()
        self.roll(released, "roll back")
        self.run.expect(True, f"from {self.release} to this version and back, with progress of all clients at every step")
        self.check_released_backup(released)
        self.roll(self.binary, "upgrade")
        if adds_level:
            self.finalize(released)
        else:
            print(f"Finalization is not checked: {self.release} has the same feature level, {status['level']}.")
        script.kill("leader")
        script.await_recovery()
        self.run.expect(*services.verdict())
        self.end_load()

    def install(self, member: Member, binary: str) -> None:
        member.command[0] = binary
        member.set_flag("--consul-check-networks", CHECK_NETWORKS)

    def roll(self, binary: str, verb: str) -> None:
        """Restarts each member with `binary`. The leader is killed after the first and after the last."""
        cluster, script = self.cluster, self.disruptions
        for step, member in enumerate(self.run.rng.sample(cluster.members, len(cluster.members))):
            self.run.note(f"{verb} {member.name}")
            if step == 1:
                # The next version must also open a directory that was not shut down cleanly.
                self.faults.kill(member)
            else:
                cluster.shut_down(member)
            self.install(member, binary)
            member.start()
            script.await_recovery()
            if step != 1:
                script.kill("leader")
                script.await_recovery()

    def check_released_backup(self, released: str) -> None:
        """The older version must be able to restore what the newer one has archived."""
        writes = [write for write in self.load.ledger.writes if write.answered]
        revision = self.cluster.revision()
        self.archive.await_revision(revision)
        self.archive.binary = released
        history = self.archive.history(1, revision)
        self.archive.binary = self.binary
        sent = {write.value for write in writes}
        history = [change for change in history if change.value in sent]
        self.run.expect_none(f"{self.release} restores every put that was acknowledged so far", audit.puts(writes, history))

    def finalize(self, released: str) -> None:
        cluster, script = self.cluster, self.disruptions
        member = self.cluster.choose("follower")
        cluster.shut_down(member)
        refused = cluster.cli("upgrade", "finalize", "-o", "json")
        self.run.expect(refused.returncode == 1 and member.name in refused.stderr, "finalization is refused while a member is down")
        member.start()
        script.await_recovery()
        self.expect_state("reversible")
        self.cluster.output("upgrade", "finalize", "-o", "json")
        self.expect_state("finalized")
        script.await_recovery()
        cluster.shut_down(member)
        self.install(member, released)
        older = execute(*member.place.prefix, *member.command)
        # The log may have a record in a new format before the configuration is read.
        is_refused = any(reason in older.stderr for reason in ("feature level", "unsupported format version"))
        self.run.expect(older.returncode != 0 and is_refused, f"{self.release} refuses a finalized directory")
        self.install(member, self.binary)
        member.start()
        script.await_recovery()
