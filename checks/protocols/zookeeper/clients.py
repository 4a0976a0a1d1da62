"""Runs third-party ZooKeeper clients, each against a new cluster of three members.

  kazoo     kazoo's own client, connection, SASL and recipe tests, from its installed package
  curator   Apache Curator's recipes, also while the leader is killed
  zkcli     ZooKeeper's command-line client
  java      the Java client 3.9: operations, watches, and a session that moves between members
  java-3.4  the same with the Java client 3.4
  sasl      the Java client with SASL DIGEST-MD5
  tls       the Java client with TLS and x509 ACLs
  go        github.com/go-zookeeper/zk; requires Go
  c         the C library's cli_mt, unpacked from Debian's packages; requires apt-get with current package lists
"""

import os
import sys
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path

from checks.support.harness import Report
from checks.support.harness.certificates import Authority
from checks.support.harness.servers import Servers
from checks.protocols.zookeeper.harness import PROGRAMS, installed, java, java_program, parser, run_program, run_tool, running, server_actions
from checks.protocols.zookeeper.secure import Credentials, SecureQuorate, SecureZooKeeper
from checks.protocols.zookeeper.servers import CACHE, ZOOKEEPER, Quorate, ZooKeeper, classpath
from checks.protocols.zookeeper.shells import C_STEPS, run_shell, zkcli_steps

LOGGER = "org.slf4j:slf4j-simple:2.0.20"
# Subjects in OpenSSL's notation. Java prints them in reverse order, with escapes, and with unknown attributes in hexadecimal.
SUBJECTS = (
    "/CN=alice",
    "/DC=org/DC=example/C=DE/ST=Bavaria/L=Munich/street=Main St 1/O=Example/OU=Operations/CN=bob",
    '/O=Example, Inc./CN=#a \\+ "b" <c>; d=e',
    "/O=Müller/CN=日本",
    "/OU=Operations+UID=7/CN=carol",
    "/CN=dave/emailAddress=dave@example.org/serialNumber=42",
)


@dataclass
class Part:
    """What a part runs with."""

    quorate: Path | None
    report: Report
    directory: Path

    def cluster(self) -> AbstractContextManager[Servers]:
        return running(Quorate(self.quorate, 3) if self.quorate else ZooKeeper(3), self.directory)

    def secure_cluster(self, credentials: Credentials) -> AbstractContextManager[Servers]:
        return running(SecureQuorate(self.quorate, credentials) if self.quorate else SecureZooKeeper(credentials), self.directory)

    def run(self, command: Sequence[str], cluster: AbstractContextManager[Servers], *arguments: str) -> None:
        """Runs a program whose first argument is the connect string."""
        with cluster as servers:
            run_program(self.report, self.directory, [*command, servers.connect_string, *arguments], server_actions(servers))


def kazoo(part: Part) -> None:
    requirements = PROGRAMS / "kazoo" / "requirements.txt"
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--requirement", str(requirements)]
    packages = installed(CACHE / "kazoo", sys.version + requirements.read_text(), lambda path: run_tool([*pip, "--target", path]))
    credentials = Credentials(part.directory)
    credentials.client("client", "/CN=kazoo")
    # Without the site's packages: kazoo's tests would use gevent or eventlet if they were installed.
    command = ["env", f"PYTHONPATH={packages}", sys.executable, "-S", str(PROGRAMS / "kazoo" / "kazoo_suite.py")]
    part.run(command, part.secure_cluster(credentials), ",".join(credentials.addresses))


def curator(part: Part) -> None:
    jars = classpath(ZOOKEEPER[0], "org.apache.curator:curator-recipes:5.9.0", LOGGER)
    part.run(java_program(part.directory, "CuratorRecipes", jars), part.cluster())


def zkcli(part: Part) -> None:
    command = [*java(part.directory, classpath(*ZOOKEEPER, LOGGER), "-Dorg.slf4j.simpleLogger.defaultLogLevel=off")]
    with part.cluster() as servers:
        command += ["org.apache.zookeeper.ZooKeeperMain", "-server", servers.connect_string, "-waitforconnection"]
        noise = r"WATCHER::|WatchedEvent state:SyncConnected type:None.*"
        run_shell(part.report, command, zkcli_steps(part.quorate is not None), noise, "stat /probe", "Node does not exist: /probe\n")


def current_java(part: Part) -> None:
    part.run(java_program(part.directory, "Basics", classpath(*ZOOKEEPER, LOGGER)), part.cluster())


def old_java(part: Part) -> None:
    part.run(java_program(part.directory, "Basics", classpath("org.apache.zookeeper:zookeeper:3.4.14")), part.cluster())


def sasl(part: Part) -> None:
    command = java_program(part.directory, "Sasl", classpath(*ZOOKEEPER, LOGGER), "-Dzookeeper.fips-mode=false")
    part.run(command, part.secure_cluster(Credentials(part.directory)))


def tls(part: Part) -> None:
    command = java_program(part.directory, "Tls", classpath(*ZOOKEEPER, LOGGER))
    credentials = Credentials(part.directory)
    forged = credentials.client("forged", SUBJECTS[0], Authority(str(part.directory), "other"))
    clients = [str(credentials.client(f"client{i}", subject)) for i, subject in enumerate(SUBJECTS)]
    part.run(command, part.secure_cluster(credentials), ",".join(credentials.addresses), credentials.authority.cert, str(forged), *clients)


def go(part: Part) -> None:
    program = CACHE / "go-client"
    run_tool(["go", "build", "-buildvcs=false", "-o", program, "."], cwd=PROGRAMS / "go", env={**os.environ, "GOTOOLCHAIN": "local"})
    part.run([str(program)], part.cluster())


def c(part: Part) -> None:
    packages = ["zookeeper-bin", "libzookeeper-mt2"]

    def unpack(path: Path) -> None:
        run_tool(["apt-get", "download", *packages], cwd=path)
        for package in path.glob("*.deb"):
            run_tool(["dpkg-deb", "--extract", package, path])

    root = installed(CACHE / "c", " ".join(packages), unpack)
    library = next(root.glob("usr/lib/*/libzookeeper_mt.so.2")).parent
    with part.cluster() as servers:
        command = ["env", f"LD_LIBRARY_PATH={library}", str(root / "usr/lib/zookeeper/bin/cli_mt"), "--host", servers.connect_string]
        noise = r"time = -?\d+ msec\n|Creating .*\n|Watcher SESSION_EVENT state = CONNECTED_STATE\n|Got a new session id.*\n"
        run_shell(part.report, command, C_STEPS, noise, "get /probe", "/probe: rc = -101\n\nStat:\nnull\n")


PARTS: dict[str, Callable[[Part], None]] = {
    "kazoo": kazoo,
    "curator": curator,
    "zkcli": zkcli,
    "java": current_java,
    "java-3.4": old_java,
    "sasl": sasl,
    "tls": tls,
    "go": go,
    "c": c,
}


def main(argv: list[str]) -> int:
    options = parser("clients", __doc__)
    options.add_argument("--only", nargs="+", choices=PARTS, default=list(PARTS), metavar="PART", help="the parts to run (default: all)")
    arguments = options.parse_args(argv)
    report = Report(arguments.verbose)
    for name in arguments.only:
        with report.part(name) as directory:
            PARTS[name](Part(arguments.quorate, report, directory))
    return report.finish()
