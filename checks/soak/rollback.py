"""Upgrades a cluster from the last release and rolls it back, by rolling restarts under load. Then upgrades and finalizes it.

Clients of all three protocols work throughout, and leaders are killed in between. The history that the older
version reads from the backup must have every acknowledged write. Services are checked from the first upgrade on; with version 0.1.2,
which has no catalog, they can be registered only after finalization. If this version adds no feature level, there is nothing to finalize.
"""

import json
import subprocess
from pathlib import Path

from checks.harness import Member
from checks.soak import audit
from checks.soak.campaign import Campaign
from checks.soak.deployment import COMMAND_TIMEOUT, run
from checks.soak.recovery import STORES
from checks.soak.services import CHECK_NETWORKS, Services


class Rollback(Campaign):
    release: str = "0.3.0"
    has_all_ports = True

    @property
    def release_has_services(self) -> bool:
        return not self.release.startswith("0.1.")

    def run(self) -> None:
        cluster, script = self.cluster, self.disruptions
        released = Path(cluster.programs.server[0])
        with cluster:
            try:
                self.begin_load()
                self.roll(self.binary, "upgrade")
                # After a premature finalization the levels would be equal too, but the rollback would fail.
                status = json.loads(run(*self.upgrade_command("status")))
                adds_level = status["level"] < status["supported_level"]
                self.expect_state("reversible" if adds_level else "finalized")
                services = Services(cluster, self.load)
                if self.release_has_services:
                    services.start()
                else:
                    self.verdicts.add(services.is_registration_refused(), "registering a service is refused before finalization")
                self.roll(released, "roll back")
                self.verdicts.add(True, f"from {self.release} to this version and back, with progress of all clients at every step")
                self.check_released_backup(released)
                self.roll(self.binary, "upgrade")
                if adds_level:
                    self.finalize(released)
                else:
                    print(f"Finalization is not checked: {self.release} has the same feature level, {status['level']}.")
                if not self.release_has_services:
                    services.start()
                    self.verdicts.add(True, "registering a service works after finalization")
                script.kill("leader")
                script.await_recovery()
                self.verdicts.add(*services.verdict())
            finally:
                self.load.stopped.set()
            script.wait("the clients to stop", lambda: not any(thread.is_alive() for thread in self.load.threads))
            self.load.check()
            for kind in STORES:
                print(f"{kind.protocol} writes: {self.load.ledger.summary(kind.protocol)}")
            revision, live = self.settle()
        self.check_backup(revision, live)

    def install(self, member: Member, binary: Path) -> None:
        member.command[0] = str(binary)
        member.set_flag("--consul-check-networks", CHECK_NETWORKS if binary == self.binary or self.release_has_services else None)

    def roll(self, binary: Path, verb: str) -> None:
        """Restarts each member with `binary`. The leader is killed after the first and after the last."""
        cluster, script = self.cluster, self.disruptions
        for step, member in enumerate(script.rng.sample(cluster.members, len(cluster.members))):
            script.say(f"{verb} {member.name}")
            if step == 1:
                # The next version must also open a directory that was not shut down cleanly.
                member.kill()
            else:
                cluster.shut_down(member)
            self.install(member, binary)
            member.start()
            script.await_recovery()
            if step != 1:
                script.kill("leader")
                script.await_recovery()

    def check_released_backup(self, released: Path) -> None:
        """The older version must be able to restore what the newer one has archived."""
        writes = [write for write in self.load.ledger.writes if write.answered]
        revision = int(self.cluster.call("kv/range", {"key": "AA=="})["header"]["revision"])
        self.archive.await_revision(revision)
        self.archive.binary = released
        history = self.archive.history(1, revision)
        self.archive.binary = self.binary
        sent = {write.value for write in writes}
        history = [change for change in history if change.value in sent]
        self.verdicts.expect_none(f"{self.release} restores every put that was acknowledged so far", audit.puts(writes, history))

    def finalize(self, released: Path) -> None:
        cluster, script = self.cluster, self.disruptions
        member = script.choose("follower")
        cluster.shut_down(member)
        refused = subprocess.run(self.upgrade_command("finalize"), capture_output=True, text=True, timeout=COMMAND_TIMEOUT)
        self.verdicts.add(refused.returncode == 1 and member.name in refused.stderr, "finalization is refused while a member is down")
        member.start()
        script.await_recovery()
        self.expect_state("reversible")
        run(*self.upgrade_command("finalize"))
        self.expect_state("finalized")
        script.await_recovery()
        cluster.shut_down(member)
        self.install(member, released)
        older = subprocess.run([*member.place.prefix, *member.command], capture_output=True, text=True, timeout=COMMAND_TIMEOUT)
        # The log may have a record in a new format before the configuration is read.
        is_refused = any(reason in older.stderr for reason in ("feature level", "unsupported format version"))
        self.verdicts.add(older.returncode != 0 and is_refused, f"{self.release} refuses a finalized directory")
        self.install(member, self.binary)
        member.start()
        script.await_recovery()
