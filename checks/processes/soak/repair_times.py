"""Measures how long the repair of a large store takes, and the latency of puts before and during a scrub and a repair.

Three members with TLS and default settings get `--store-mib` of 1 KiB values, on the disk of the temporary directory. `quorate bench` then
sends puts at a fixed rate to the two members that are not damaged. Use a release build on an idle machine.
"""

import json
import os
import signal
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress

from checks.support.harness import Failed, Member, Timeout, environment
from checks.support.harness.commands import COMMAND_TIMEOUT
from checks.processes import damage
from checks.processes.deployment import Deployment
from checks.processes.faults import Faults
from checks.processes.run import Run
from checks.processes.soak.repairs import REPAIR_FLAGS, await_repair

VALUE_BYTES = 1024
PUTS_PER_SECOND = 1000
BASELINE_SECONDS = 20
# The load generator connects during this time, and its puts are not counted.
WARM_UP_SECONDS = 2


class RepairTimes:
    def __init__(self, run: Run) -> None:
        run.use_network(3)
        self.run, self.keys = run, (run.options.store_mib << 20) // VALUE_BYTES
        self.cluster = Deployment(run, tls=True, flags=["--log-format=json", *REPAIR_FLAGS])

    def bench(self, members: list[Member], *options: str) -> list[str]:
        endpoints = ",".join(member.place.client_url for member in members)
        return self.cluster.as_client(self.run.quorate, "bench", "put", f"--endpoints={endpoints}", "-o", "json", *options)

    def play(self) -> None:
        Timeout.seconds = COMMAND_TIMEOUT
        with self.cluster as cluster:
            cluster.await_members()
            size = [f"--total={self.keys}", f"--key-space={self.keys}", f"--value-size={VALUE_BYTES}", "--key-size=16", "--sequential"]
            filled = json.loads(subprocess.run(self.bench(cluster.members, *size, "--timeout=60s"), stdout=subprocess.PIPE, env=environment()).stdout)
            self.run.expect(not filled["failed"], f"wrote {self.keys:,} keys in {filled['seconds']:.0f} s")
            cluster.await_members()
            print(f"{'During':24}{'seconds':>8}{'puts':>9}{'p50 ms':>9}{'p99 ms':>9}{'max ms':>9}{'failed':>8}")
            self.measure("no repair", lambda member: time.sleep(BASELINE_SECONDS))
            self.measure("a scrub of all members", self.scrub)
            self.measure("a store repair", lambda member: self.repair(member, damage.delete_store, "store"))
            self.measure("a rejoin after a wipe", lambda member: self.repair(member, damage.wipe, "identity"))
            size_mib = int(cluster.call("maintenance/status", {})["dbSize"]) >> 20
            self.run.expect(True, f"a store of {size_mib:,} MiB was scrubbed, and repaired in both ways")

    def scrub(self, member: Member) -> None:
        scrubbed = self.cluster.admin_call("scrub")
        if scrubbed["missing"] or any(report["damage"] or not report["bytes"] for report in scrubbed["members"]):
            raise Failed(f"the scrub reports {scrubbed}")

    def repair(self, member: Member, inflict: damage.Damage, kind: str) -> None:
        cluster, since = self.cluster, time.time()
        with cluster.repairing(member):
            Faults(cluster).damage(member, inflict)
            await_repair(cluster, member, since, kind)

    def measure(self, name: str, action: Callable[[Member], None]) -> None:
        os.sync()
        follower = self.cluster.choose("follower")
        warm_up = WARM_UP_SECONDS * PUTS_PER_SECOND
        options = [f"--rate={PUTS_PER_SECOND}", f"--warm-up={warm_up}", f"--duration={COMMAND_TIMEOUT}s"]
        warm = self.cluster.revision() + warm_up
        command = self.bench(self.cluster.others(follower), *options)
        with ExitStack() as held, subprocess.Popen(command, stdout=subprocess.PIPE, env=environment()) as load:
            try:
                # The members share a disk, whose syncs stall while it frees what the check deletes. Open files postpone that.
                for file in follower.data.iterdir():
                    with suppress(FileNotFoundError):
                        held.callback(os.close, os.open(file, os.O_RDONLY))
                self.cluster.wait("the load to warm up", lambda: self.cluster.revision() > warm)
                began = time.monotonic()
                action(follower)
                seconds = time.monotonic() - began
            finally:
                load.send_signal(signal.SIGINT)
            result = json.loads(load.communicate()[0])
        latencies = "".join(f"{result['latency_ms'][figure]:9.1f}" for figure in ("p50", "p99", "max"))
        print(f"{name:24}{seconds:8.1f}{result['total']:9,}{latencies}{result['failed']:8}", flush=True)
        if result["failed"]:
            self.run.expect(False, f"puts failed during {name}: {result['errors']}")
