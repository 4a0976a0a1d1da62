"""Runs three Apache Kafka 3.9 brokers in ZooKeeper mode on three members.

A producer writes throughout each scenario, and every acknowledged record is consumed at its end. No running broker may lose its session.

  failover   topics and settings change while the leader is killed repeatedly; then the Kafka controller is killed too
  migration  the brokers start on Apache ZooKeeper, which is then killed and imported into Quorate at the same addresses; the
             same broker processes go through `failover`. With --zookeeper, the ensemble is restarted instead.
"""

import subprocess
from contextlib import ExitStack
from pathlib import Path

from checks.support.harness import Report, free_ports
from checks.support.harness.servers import HOST, Servers
from checks.protocols.zookeeper.harness import java, java_program, parser, replace_leader, run_program, running
from checks.protocols.zookeeper.migration import Imported
from checks.protocols.zookeeper.servers import Quorate, ZooKeeper, classpath

KAFKA = ("org.apache.kafka:kafka_2.13:3.9.1", "org.slf4j:slf4j-simple:1.7.36")
LOGGING = ("-Dorg.slf4j.simpleLogger.showDateTime=true", "-Dorg.slf4j.simpleLogger.dateTimeFormat=HH:mm:ss.SSS")
# Kafka's default, in seconds.
SESSION_TIMEOUT = 18
SCENARIOS = ("failover", "migration")


class Brokers:
    """Three broker processes, which are killed when `stack` closes."""

    def __init__(self, stack: ExitStack, directory: Path, connect_string: str) -> None:
        self.stack, self.directory, self.connect_string = stack, directory, connect_string
        self.addresses = [f"{HOST}:{port}" for port in free_ports(3)]
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        for i in range(3):
            self.start(i)

    def start(self, i: int) -> None:
        settings = {
            "broker.id": i,
            "listeners": f"PLAINTEXT://{self.addresses[i]}",
            "advertised.listeners": f"PLAINTEXT://{self.addresses[i]}",
            "log.dirs": self.directory / f"broker{i}",
            "zookeeper.connect": self.connect_string,
            "zookeeper.session.timeout.ms": SESSION_TIMEOUT * 1000,
            "zookeeper.connection.timeout.ms": 120_000,
            "auto.create.topics.enable": "false",
            "min.insync.replicas": 2,
            "offsets.topic.num.partitions": 1,
            "group.initial.rebalance.delay.ms": 0,
            # Its buffer alone would take 128 MiB.
            "log.cleaner.enable": "false",
        }
        configuration = self.directory / f"broker{i}.properties"
        configuration.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        command = [*java(self.directory, classpath(*KAFKA), "-Xmx256m", *LOGGING), "kafka.Kafka", str(configuration)]
        with open(self.directory / f"broker{i}.log", "a") as log:
            self.processes[i] = self.stack.enter_context(subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log))
        self.stack.callback(self.processes[i].kill)

    def kill(self, i: int) -> None:
        self.processes[i].kill()
        self.processes[i].wait()


def run(report: Report, directory: Path, quorate: Path | None, scenario: str, kills: int) -> None:
    command = java_program(directory, "KafkaScenario", classpath(*KAFKA), *LOGGING)
    with ExitStack() as stack:
        first = Quorate(quorate, 3) if quorate and scenario == "failover" else ZooKeeper(3)
        servers: Servers = stack.enter_context(running(first, directory))
        brokers = Brokers(stack, directory, servers.connect_string)

        def migrate() -> None:
            nonlocal servers
            for i in range(3):
                servers.kill(i)
            if quorate:
                imported = Imported(quorate, servers.size, servers.data_directories)
                imported.addresses = servers.addresses
                servers = stack.enter_context(running(imported, directory))
            else:
                for i in range(3):
                    servers.start(i, wait=i == 2)

        run_program(
            report,
            directory,
            [*command, servers.connect_string, ",".join(brokers.addresses), str(SESSION_TIMEOUT), scenario, str(kills)],
            {
                "replace-leader": lambda: replace_leader(servers),
                "kill-broker": lambda i: brokers.kill(int(i)),
                "start-broker": lambda i: brokers.start(int(i)),
                "migrate": migrate,
            },
        )


def main(argv: list[str]) -> int:
    options = parser("kafka", __doc__)
    options.add_argument("--only", choices=SCENARIOS, help="the scenario to run (default: both)")
    options.add_argument("--kills", type=int, default=10, help="how often to kill the leader before the controller (default: 10)")
    arguments = options.parse_args(argv)
    report = Report(arguments.verbose)
    for scenario in [arguments.only] if arguments.only else SCENARIOS:
        with report.part(scenario) as directory:
            run(report, directory, arguments.quorate, scenario, arguments.kills)
    return report.finish()
