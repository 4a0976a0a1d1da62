"""Upgrades a cluster that depends on the defaults of 0.4.0, by the changelog's steps alone. Then rolls it back and upgrades it again.

Two members have a configuration file, TLS, authentication, anonymous ZooKeeper and DNS clients, a local backup and a witness with a login.
Each member must serve all clients while the other is down. A member that lacks one of the steps must name the flag to set.
"""

import json
import tempfile
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any

from checks.processes.compat.repaired import post
from checks.processes.compat.upgrade import PREFIX, Load, local_keys, lost_writes, move_leader
from checks.protocols.etcd.backups import UNAVAILABLE, Client, wait_for
from checks.protocols.zookeeper.wire import Connection, Op, Reply
from checks.support.harness import Cluster, Member, Place, b64, environment, free_port, member_flags
from checks.support.harness.certificates import Authority
from checks.support.harness.commands import execute, output

MEMBERS = N1, N2 = range(2)
HOST, PASSWORD, SERVICE_ADDRESS = "127.0.0.1", "secret", "127.0.0.9"
LOGIN = f"root:{PASSWORD}"
# The changelog's steps, each by the flag or variable that a member must name without it.
STEPS = ZOOKEEPER, DNS, WITNESS, PEERS, TLS_IN_FILE = (
    "--zookeeper-require-auth=false", "--consul-dns-anonymous", "--witness-servers", "--peer-cert-allowed-cn", "ETCD_CLIENT_CERT_AUTH")
BUMP = 1_000_000_000
Writes = dict[str, tuple[str, str]]


class Root(Client):
    """Logs in again when the member no longer knows its token."""

    def __init__(self, cluster: Cluster, member: int) -> None:
        super().__init__(cluster, member, user="root")

    def post(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        try:
            return super().post(path, body)
        except urllib.error.HTTPError as error:
            if error.code != 401:
                raise
        self.token = super().post("auth/authenticate", {"name": "root", "password": PASSWORD})["token"]
        return super().post(path, body)


class Site(Cluster):
    """The members' flags are in their configuration files."""

    def __init__(self, released: Path, witness: Member) -> None:
        super().__init__("quorate", [str(released), "serve"], tls=True, size=len(MEMBERS))
        self.witness, self.archive = witness, f"{self.dir}/archive"
        self.ports = [{name: free_port() for name in ("zookeeper", "consul", "dns")} for _ in MEMBERS]
        Path(self.dir, "password").write_text(PASSWORD)
        for k, member in enumerate(self.members):
            # It has neither the member's address nor its name, like the certificate of a proxy.
            Authority(self.dir).issue(f"proxy-{k}")
            member.judge.explain("outdated")
            self.configure(k, released, ())

    def configure(self, k: int, binary: Path, steps: tuple[str, ...]) -> None:
        member, ports = self.members[k], self.ports[k]
        flags = member_flags(member.name, member.place, [(it.name, it.place) for it in self.members])
        tls = {"cert-file": f"{self.dir}/node.crt", "key-file": f"{self.dir}/node.key", "trusted-ca-file": f"{self.dir}/ca.crt"}
        proxy = {"client-cert-file": f"{self.dir}/proxy-{k}.crt", "client-key-file": f"{self.dir}/proxy-{k}.key"}
        settings: dict[str, Any] = {name: value for name, _, value in (flag.removeprefix("--").partition("=") for flag in flags)} | {
            "client-transport-security": tls,
            "peer-transport-security": tls | proxy,
            "listen-zookeeper-urls": f"tcp://{HOST}:{ports['zookeeper']}",
            "listen-consul-urls": f"http://{HOST}:{ports['consul']}",
            "listen-consul-dns": f"{HOST}:{ports['dns']}",
            "backup-to": self.archive,
            "witness-user": "root",
            "witness-password-file": f"{self.dir}/password",
        }
        variables = {}
        if ZOOKEEPER in steps:
            settings["zookeeper-require-auth"] = False
        if DNS in steps:
            variables["ETCD_CONSUL_DNS_ANONYMOUS"] = "true"
        if WITNESS in steps:
            settings["witness-servers"] = self.witness.place.client_url
        if PEERS in steps:
            settings["peer-transport-security"]["allowed-cn"] = ["node", *(f"proxy-{it}" for it in MEMBERS)]
        if TLS_IN_FILE in steps:
            settings["client-transport-security"]["client-cert-auth"] = True
        else:
            variables[TLS_IN_FILE] = "true"
        file = Path(self.dir, f"{member.name}.json")
        file.write_text(json.dumps(settings))
        member.command, member.options["env"] = [str(binary), "serve", f"--config-file={file}"], environment() | variables

    def succeeds(self, k: int, *words: str) -> bool:
        """Runs a command as root, with the member's own binary."""
        variables = [f"{name}={value}" for name, value in self.client_env.items()]
        return execute("env", *variables, self.members[k].command[0], *words, f"--endpoints={self.endpoints[k]}", f"--user={LOGIN}").returncode == 0

    def await_witness(self) -> None:
        wait_for("the witness to be ready", lambda: all(self.succeeds(k, "witness", "status") for k in MEMBERS))

    def serves_zookeeper(self, k: int) -> bool:
        with closing(Connection(f"{HOST}:{self.ports[k]['zookeeper']}", 10)) as connection:
            if not connection.handshake(10_000, 0, bytes(16), 0, b"\0"):
                return False
            # A sequential node that anyone may use.
            connection.send([(Op.CREATE, "/anonymous-", b"", [(31, "world", "anyone")], 2), (Op.CLOSE,)])
            return isinstance(reply := connection.receive(), Reply) and not reply.error

    def serves_dns(self, k: int) -> bool:
        return execute("dig", "+short", "+tries=1", f"@{HOST}", "-p", str(self.ports[k]["dns"]), "web.service.consul").stdout.split() == [SERVICE_ADDRESS]

    def stop(self, k: int) -> None:
        if self.members[k].shut_down() != 0:
            raise RuntimeError(f"n{k + 1} did not shut down cleanly: {self.members[k].log_tail()}")


def enable_authentication(binary: Path, url: str, variables: dict[str, str]) -> None:
    for words in (["user", "add", LOGIN], ["role", "add", "root"], ["user", "grant-role", "root", "root"], ["auth", "enable"]):
        output("env", *(f"{name}={value}" for name, value in variables.items()), binary, *words, f"--endpoints={url}")


class Operator:
    def __init__(self, site: Site, clients: list[Client], load: Load) -> None:
        self.site, self.clients, self.load = site, clients, load

    def expect_service(self, k: int, when: str) -> None:
        acknowledged = self.load.acknowledged[k]
        before = len(acknowledged)
        wait_for(f"etcd's clients of n{k + 1} {when}", lambda: len(acknowledged) > before + 10)
        wait_for(f"a ZooKeeper client of n{k + 1} {when}", lambda: self.site.serves_zookeeper(k))
        wait_for(f"a DNS client of n{k + 1} {when}", lambda: self.site.serves_dns(k))

    def install(self, k: int, binary: Path, when: str) -> None:
        """Restarts a member with all steps applied. Then both lead in turn, so that each replicates and writes the backup."""
        self.site.stop(k)
        self.expect_service(1 - k, f"alone {when}")
        self.site.configure(k, binary, STEPS)
        self.site.members[k].start()
        self.expect_service(k, when)
        for leader in (1 - k, k):
            self.site.await_witness()
            move_leader(self.clients, leader)
            self.expect_service(1 - leader, when)
        self.site.await_witness()

    def omit(self, step: str, binary: Path) -> None:
        site, member = self.site, self.site.members[N1]
        site.configure(N1, binary, tuple(it for it in STEPS if it != step))
        if step == TLS_IN_FILE:
            member.judge.explain("refused-start")
        member.start()

        def names_flag() -> bool:
            with suppress(*UNAVAILABLE):
                if step == ZOOKEEPER and site.serves_zookeeper(N1) or step == DNS and site.serves_dns(N1):
                    raise RuntimeError(f"an anonymous client is served without {step}")
            return step in member.log_text(member.began_at)

        wait_for(f"the log of n1 to name {step}", names_flag)
        if step == TLS_IN_FILE:
            member.wait_for_end()
        else:
            site.stop(N1)
        member.judge.recovered()
        member.judge.explain("outdated")
        self.expect_service(N2, f"while n1 lacks {step}")


@contextmanager
def restored(binary: Path, archive: str, revision: int, *options: str) -> Iterator[Cluster]:
    """A cluster of one that `binary` has restored and serves."""
    cluster = Cluster("quorate", [str(binary), "serve"], size=1)
    with cluster.cleanup:
        output(binary, "restore", f"--from={archive}", f"--at={revision}", *options, *cluster.members[0].identity())
        with cluster:
            yield cluster


def await_backup(binary: Path, archive: str, writes: Writes) -> int:
    revision = max(int(revision) for _, revision in writes.values())
    wait_for(f"revision {revision} in the backup", lambda: execute(binary, "backup", "verify", f"--from={archive}", f"--at={revision}").returncode == 0)
    return revision


def check_restores(released: Path, current: Path, archive: str, writes: Writes) -> list[str]:
    """The release restores what the current version has archived, also after a restore that raised the revision."""
    revision = await_backup(current, archive, writes)
    with restored(released, archive, revision, f"--bump-revision={BUMP}", "--mark-compacted") as cluster:
        [member], client = cluster.members, Root(cluster, 0)
        problems = lost_writes([client], writes, "after a restore by the release")
        member.shut_down()
        member.command[0] = str(current)
        member.set_flag("--backup-to", archive)
        member.start()
        cluster.wait_until_ready()
        client.post("kv/put", {"key": b64(f"{PREFIX}restored"), "value": b64("later")})
        writes = local_keys(client)
        revision = await_backup(current, archive, writes)
    with restored(released, archive, revision) as cluster:
        return problems + lost_writes([Root(cluster, 0)], writes, "after a restore of the raised revisions by the release")


def check(version: str, released: Path, current: Path) -> tuple[str, list[str]]:
    """Returns a summary and the problems. Raises `RuntimeError` if a member fails, refuses a client or does not name a flag."""
    with tempfile.TemporaryDirectory() as home, Member.alone([str(released), "serve"], Place.local(f"{home}/witness")) as witness:
        witness.wait_until("the witness's server", lambda: post(witness, "v3/kv/range", key=b64("record")))
        enable_authentication(released, witness.place.client_url, {})
        with Site(released, witness) as site:
            service = json.dumps({"Name": "web", "Address": SERVICE_ADDRESS}).encode()
            url = f"http://{HOST}:{site.ports[N1]['consul']}/v1/agent/service/register"
            wait_for("the service's registration", lambda: urllib.request.urlopen(urllib.request.Request(url, service, method="PUT"), timeout=20).read() == b"")
            enable_authentication(released, site.endpoints[N1], site.client_env)
            wait_for("the addition of the witness", lambda: site.succeeds(N1, "witness", "add", f"{witness.place.client_url}/record"))
            site.await_witness()
            clients: list[Client] = [Root(site, k) for k in MEMBERS]
            with Load(clients) as load:
                operator = Operator(site, clients, load)
                for k in MEMBERS:
                    operator.expect_service(k, "before the steps")
                for k in MEMBERS:
                    operator.install(k, released, "with the steps applied")
                site.stop(N1)
                for step in STEPS:
                    operator.omit(step, current)
                site.configure(N1, current, STEPS)
                site.members[N1].start()
                operator.expect_service(N1, "after its upgrade")
                site.await_witness()
                operator.install(N2, current, "during the upgrade")
                for binary, when in ((released, "during the rollback"), (current, "during the second upgrade")):
                    for k in MEMBERS:
                        operator.install(k, binary, when)
            writes = load.writes()
            problems = lost_writes(clients, writes, "after the upgrade")
            await_backup(current, site.archive, writes)
            for k in MEMBERS:
                site.stop(k)
            problems += check_restores(released, current, site.archive, writes)
            return f"{len(writes)} acknowledged writes, {len(STEPS)} omitted steps, 2 restores by {version}", problems
