"""Servers to check, on free loopback ports: a real ZooKeeper and a Quorate cluster behind one interface, and their Java dependencies."""

import fcntl
import hashlib
import json
import os
import socket
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TypeVar

from checks.support.harness import ROOT
from checks.support.harness.servers import HOST, Servers

CACHE = ROOT / "target" / "zookeeper"
# The server needs the last four at run time, but its POM does not pull them in.
ZOOKEEPER = (
    "org.apache.zookeeper:zookeeper:3.9.6",
    "io.dropwizard.metrics:metrics-core:4.1.12.1",
    "org.xerial.snappy:snappy-java:1.1.10.5",
    "commons-cli:commons-cli:1.5.0",
    "org.slf4j:slf4j-simple:2.0.20",
)
# Short checks spend most of their CPU time in the JVM's optimizing compiler. Benchmarks must not use these options.
QUICK_JVM = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx512m")

T = TypeVar("T")


def download(attempt: Callable[[], T]) -> T:
    """Calls `attempt` up to three times while it raises RuntimeError, since registries fail transiently."""
    for pause in (5, 30):
        try:
            return attempt()
        except RuntimeError as error:
            print(f"{error}\nretrying in {pause} s", file=sys.stderr, flush=True)
            time.sleep(pause)
    return attempt()


def classpath(*coordinates: str) -> str:
    """The class path of Maven artifacts (`group:artifact:version[:classifier]`) and their dependencies, downloaded on first use."""
    project = CACHE / "classpaths" / hashlib.sha256(" ".join(coordinates).encode()).hexdigest()[:16]
    project.mkdir(parents=True, exist_ok=True)
    result = project / "classpath"

    def cached() -> bool:
        return result.exists() and all(Path(jar).exists() for jar in result.read_text().split(os.pathsep))

    if not cached():
        # Maven's local repository does not support concurrent writers.
        with open(CACHE / "maven.lock", "w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not cached():
                download(lambda: resolve(coordinates, project)).rename(result)
    return result.read_text()


def resolve(coordinates: Sequence[str], project: Path) -> Path:
    def element(coordinate: str) -> str:
        fields = zip(("groupId", "artifactId", "version", "classifier"), coordinate.split(":"))
        return "".join(f"<{tag}>{value}</{tag}>" for tag, value in fields)

    # Maven refuses a repeated dependency.
    dependencies = "".join(f"<dependency>{element(coordinate)}</dependency>" for coordinate in dict.fromkeys(coordinates))
    pom, output = project / "pom.xml", project / "classpath.new"
    pom.write_text(
        f"<project><modelVersion>4.0.0</modelVersion>{element('quorate:check:0')}<dependencies>{dependencies}</dependencies></project>"
    )
    goal = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath"
    # Without -U, Maven remembers a failed download and does not repeat it.
    command = ["mvn", "-B", "-q", "-U", "-f", str(pom), f"-Dmaven.repo.local={CACHE / 'repository'}", f"-Dmdep.outputFile={output}", goal]
    run = subprocess.run(command, capture_output=True, text=True, stdin=subprocess.DEVNULL)
    if run.returncode != 0:
        raise RuntimeError(f"Maven cannot resolve {', '.join(coordinates)}:\n{run.stdout[-3000:]}{run.stderr[-1000:]}")
    return output


def four_letter_word(address: str, word: str) -> str:
    host, _, port = address.rpartition(":")
    with socket.create_connection((host, int(port)), timeout=5) as connection:
        connection.sendall(word.encode())
        return connection.makefile("rb").read().decode()


class ZooKeeper(Servers):
    """Apache ZooKeeper 3.9.6: standalone, or an ensemble.

    `jaas` is a JAAS file with a `Server` section, which enables SASL DIGEST-MD5. `settings` are added to zoo.cfg.
    """

    name = "zookeeper"

    def __init__(
        self,
        members: int = 1,
        jvm_options: Sequence[str] = QUICK_JVM,
        jaas: Path | None = None,
        force_sync: bool = True,
        settings: Mapping[str, str] | None = None,
    ) -> None:
        super().__init__(members)
        self.jvm_options, self.jaas, self.force_sync, self.settings = jvm_options, jaas, force_sync, settings or {}

    def command(self, i: int) -> list[str]:
        data = self.data_directories[i]
        data.mkdir(exist_ok=True)
        settings = {
            "tickTime": "2000",
            "initLimit": "30",
            "syncLimit": "10",
            "dataDir": str(data),
            "clientPortAddress": HOST,
            "clientPort": self.addresses[i].rpartition(":")[2],
            "maxClientCnxns": "0",
            "admin.enableServer": "false",
            "4lw.commands.whitelist": "*",
            "extendedTypesEnabled": "true",
            "forceSync": "yes" if self.force_sync else "no",
        }
        if self.size > 1:
            (data / "myid").write_text(f"{i + 1}\n")
            for k, (peer, election) in enumerate(zip(self.peer_addresses, self.other_addresses)):
                settings[f"server.{k + 1}"] = f"{peer}:{election.rpartition(':')[2]}"
        options = ["-Dzookeeper.jmx.log4j.disable=true", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
        if self.jaas:
            settings["authProvider.sasl"] = "org.apache.zookeeper.server.auth.SASLAuthenticationProvider"
            options += [f"-Djava.security.auth.login.config={self.jaas}", "-Dzookeeper.fips-mode=false"]
        configuration = self.directory / f"n{i}.cfg"
        configuration.write_text("".join(f"{name}={value}\n" for name, value in {**settings, **self.settings}.items()))
        main = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
        return ["java", *options, *self.jvm_options, "-cp", classpath(*ZOOKEEPER), main, str(configuration)]

    def role(self, i: int) -> str | None:
        lines = four_letter_word(self.addresses[i], "srvr").splitlines()
        mode = next((line.removeprefix("Mode: ") for line in lines if line.startswith("Mode: ")), None)
        return "leader" if mode == "standalone" else mode


class Quorate(Servers):
    """`quorate serve` with the ZooKeeper port. `endpoints` are the members' etcd URLs, which also serve /metrics."""

    name = "quorate"

    def __init__(self, binary: str | Path, members: int = 1, flags: Sequence[str] = ()) -> None:
        super().__init__(members)
        self.binary, self.flags = Path(binary).resolve(), list(flags)

    def command(self, i: int) -> list[str]:
        return [*self.serve_command(self.binary, i), f"--listen-zookeeper-urls=tcp://{self.addresses[i]}", *self.flags]

    def role(self, i: int) -> str | None:
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(f"{self.endpoints[i]}/health", timeout=5) as reply:
            if json.load(reply)["health"] != "true" or four_letter_word(self.addresses[i], "ruok") != "imok":
                return None
        with direct.open(f"{self.endpoints[i]}/v3/maintenance/status", data=b"{}", timeout=5) as reply:
            status = json.load(reply)
        return "leader" if status.get("leader") == status["header"]["member_id"] else "follower"
