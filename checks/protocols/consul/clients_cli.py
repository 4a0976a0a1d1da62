"""The consul command against a cluster: keys, export and import, `consul lock`, services, and tokens over TLS."""

import itertools
import json
import subprocess
from pathlib import Path

from checks.protocols.consul.api import Client
from checks.protocols.consul.clients_support import STABLE_LEADER, TIMEOUT, Part, follower, gated, holder, request
from checks.protocols.consul.servers import Consul, Quorate, Servers, consul_binary
from checks.support.harness import b64, free_ports
from checks.support.harness.certificates import Authority
from checks.support.harness.servers import HOST
from checks.protocols.zookeeper.harness import replace_leader

ROOT = "root:secret"
# A password may contain the token's separator.
ALICE = "alice:pass:word"
# Key, flags and value.
ENTRIES = (
    ("data/binary", 0, bytes(range(256))),
    ("data/empty", 0, b""),
    ("data/empty-with-flags", 7, b""),
    ("data/folder/", 0, b""),
    ("data/folder/largest-flags", 2**64 - 1, b"text\n"),
    ("data/largest", 1, bytes(range(256)) * 2048),
    ("data/like-a-header", 0, b"#consul 1 2 -\nvalue"),
    ("data/sp ace+%2F?#&/日本", 0, "é".encode()),
    ("top", 0, b"level"),
)


def at(address: str) -> dict[str, str]:
    return {"CONSUL_HTTP_ADDR": address}


def cli(part: Part) -> None:
    with part.cluster(flags=STABLE_LEADER) as servers:
        export_and_import(part, servers)
        keys(part, servers)
        lock(part, servers)
        if part.quorate:
            services(part, servers)
            result = part.run([consul_binary(), "event", "-name=deploy"], variables=at(servers.addresses[0]))
            part.refused("event is refused", result, "501")


def export_and_import(part: Part, servers: Servers) -> None:
    def kv(address: str, *words: str, stdin: bytes = b"") -> bytes:
        return part.output([consul_binary(), "kv", *words], stdin, at(address))

    entries = [{"key": key, "flags": flags, "value": b64(value)} for key, flags, value in ENTRIES]
    with Consul(1) as original:
        consul = original.addresses[0]
        kv(consul, "import", "-", stdin=json.dumps(entries).encode())
        exported = kv(consul, "export")
        part.equal("Consul exports the test data", json.loads(exported), entries)

        kv(servers.addresses[follower(servers)], "import", "-", stdin=exported)
        replace_leader(servers)
        copies = [kv(address, "export") for address in servers.addresses]
        part.equal("every member exports what was imported, byte for byte", copies, [exported] * servers.size)

        kv(consul, "delete", "-recurse", "")
        part.equal("Consul is empty again", json.loads(kv(consul, "export")), [])
        kv(consul, "import", "-", stdin=copies[0])
        part.equal("Consul imports our export", kv(consul, "export"), exported)


def keys(part: Part, servers: Servers) -> None:
    variables = at(servers.addresses[follower(servers)])

    def kv(*words: str) -> str:
        return part.output([consul_binary(), "kv", *words], variables=variables).decode()

    def refused(name: str, fragment: str, *words: str) -> None:
        part.refused(name, part.run([consul_binary(), "kv", *words], variables=variables), fragment)

    kv("put", "-flags=42", "app/a", "one")
    kv("put", "app/b/c", "two")
    part.equal("get", kv("get", "app/a"), "one\n")
    part.equal("get -recurse", kv("get", "-recurse", "app/"), "app/a:one\napp/b/c:two\n")
    part.equal("get -keys", kv("get", "-keys", "app/"), "app/a\napp/b/\n")
    details = dict(line.split() for line in kv("get", "-detailed", "app/a").splitlines())
    part.equal("get -detailed", [details[name] for name in ("Flags", "LockIndex", "Session")], ["42", "0", "-"])
    condition = ["-cas", f"-modify-index={details['ModifyIndex']}"]
    kv("put", *condition, "app/a", "three")
    refused("put -cas with an old index", "CAS failed", "put", *condition, "app/a", "four")
    refused("delete -cas with an old index", "CAS failed", "delete", *condition, "app/a")
    part.equal("put -cas", kv("get", "app/a"), "three\n")
    kv("delete", "app/a")
    refused("delete", "No key exists", "get", "app/a")
    kv("delete", "-recurse", "app/")
    part.equal("delete -recurse", kv("get", "-keys", ""), "data/\ntop\n")


def lock(part: Part, servers: Servers) -> None:
    # A client gives up its lock if its own member dies.
    member = follower(servers)
    variables = at(servers.addresses[member])
    command = [str(consul_binary()), "lock", f"-monitor-retry={TIMEOUT}", "-child-exit-code"]

    def excluded(name: str) -> None:
        part.refused(name, part.run([*command, "-timeout=200ms", "job", "true"], variables=variables), "timeout")

    with part.background("first", [*command, "job", f"{gated('first')}; touch first.ended"], variables) as first:
        part.eventually("lock runs its command", (part.directory / "first.started").exists)
        session = holder(servers, member, "job/.lock")
        excluded("lock excludes a second command")
        for keyspace in ("consul", "etcd") if part.quorate else ():
            listed = part.output([part.binary(), "locks", f"--keyspace={keyspace}", f"--endpoints={servers.endpoints[member]}"])
            part.equal(f"quorate locks --keyspace={keyspace}", b"job/.lock" in listed, keyspace == "consul")
        replace_leader(servers)
        excluded("lock excludes a second command after the kill")
        part.check("the holder is unchanged", session is not None and holder(servers, member, "job/.lock") == session, session)
        with part.background("second", [*command, "-verbose", "job", "test -e first.ended"], variables) as second:
            part.eventually("a second command waits", lambda: "Attempting lock" in (part.directory / "second.log").read_text())
            (part.directory / "first.finish").touch()
            part.equal("both commands succeed, one after the other", [first.wait(TIMEOUT), second.wait(TIMEOUT)], [0, 0])


def services(part: Part, servers: Servers) -> None:
    addresses = itertools.cycle(servers.addresses)

    def consul(line: str) -> list[str]:
        """The words that a command prints. Each command goes to the next member."""
        return part.output([consul_binary(), *line.split()], variables=at(next(addresses))).decode().split()

    def passing() -> list[str]:
        return [name for name in ("db", "web") if request(servers, 0, "GET", f"/v1/health/service/{name}?passing").json()]

    (part.directory / "db.json").write_text(json.dumps({"service": {"name": "db", "port": 5432, "check": {"ttl": "1h", "status": "passing"}}}))
    consul("services register -name=web -id=web-1 -port=8080 -tag=blue -meta=version=1")
    consul("services register db.json")
    part.equal("catalog services -tags", consul("catalog services -tags"), ["db", "web", "blue"])
    part.equal("catalog services -node", consul(f"catalog services -node={HOST}"), ["db", "web"])
    part.equal("catalog datacenters", consul("catalog datacenters"), ["dc1"])
    nodes = consul("catalog nodes -service=web")
    part.equal("catalog nodes -service", nodes[4:5] + nodes[-2:], [HOST, HOST, "dc1"])
    for scope, flag, remaining in (("an instance", "-service=web-1", ["db"]), ("a node", "", [])):
        consul(f"maint -enable -reason=upgrade {flag}")
        part.equal(f"maint -enable for {scope}", passing(), remaining)
        part.equal(f"maint lists {scope}", consul("maint")[-2:], ["Reason:", "upgrade"])
        consul(f"maint -disable {flag}")
        part.equal(f"maint -disable for {scope}", (passing(), consul("maint")), (["db", "web"], []))
    consul("services deregister -id=web-1")
    part.equal("services deregister -id", consul("catalog services"), ["db"])
    consul("services deregister db.json")
    part.equal("services deregister with a file", consul("catalog services"), [])


class SecureQuorate(Quorate):
    """Three members that also serve Consul's API over TLS, at `secure_urls`."""

    def __init__(self, binary: Path, authority: Authority) -> None:
        cert, key = authority.issue("server", HOST)
        super().__init__(binary, 3, [f"--cert-file={cert}", f"--key-file={key}", *STABLE_LEADER])
        self.secure_urls = [f"https://{HOST}:{port}" for port in free_ports(3)]

    def command(self, i: int) -> list[str]:
        return [f"{word},{self.secure_urls[i]}" if word.startswith("--listen-consul-urls=") else word for word in super().command(i)]

    def role(self, i: int) -> str | None:
        # The etcd port's status call would need credentials of its own. The token is ignored until authentication is enabled.
        with Client(self.addresses[i], timeout=10, headers={"X-Consul-Token": ROOT}) as client:
            if client.get("/v1/kv/ready").status != 404:
                return None
            return "leader" if client.get("/v1/status/leader").json() == self.peer_addresses[i] else "follower"


def auth(part: Part) -> None:
    authority = Authority(str(part.directory))
    servers = SecureQuorate(part.binary(), authority)

    def administer(line: str, *options: str) -> None:
        part.output([part.binary(), *line.split(), f"--endpoints={','.join(servers.endpoints)}", f"--command-timeout={TIMEOUT}s", *options])

    def consul(token: str, line: str, member: int = 0) -> subprocess.CompletedProcess[bytes]:
        variables = {**at(servers.secure_urls[member]), "CONSUL_CACERT": authority.cert, "CONSUL_HTTP_TOKEN": token}
        return part.run([consul_binary(), *line.split()], variables=variables)

    def allowed(name: str, result: subprocess.CompletedProcess[bytes], output: bytes = b"") -> None:
        part.check(name, result.returncode == 0 and output in (b"", result.stdout), result)

    with part.cluster(servers):
        administer(f"user add {ROOT}")
        administer("user add alice --new-user-password=pass:word")
        administer("role add app")
        administer("role grant-permission app readwrite app/ --prefix")
        administer("user grant-role alice app")
        administer("auth enable")

        allowed("root writes any key", consul(ROOT, "kv put other/key hidden"))
        allowed("a user writes within the role's prefix", consul(ALICE, "kv put app/key visible"))
        leader = servers.leader()
        replace_leader(servers)
        allowed("the token works on the restarted member", consul(ALICE, "kv get app/key", leader), b"visible\n")
        allowed("a list is filtered", consul(ALICE, "kv get -recurse"), b"app/key:visible\n")
        allowed("lock within the prefix", consul(ALICE, "lock app/job echo held"), b"held\n")
        for name, token, line in (
            ("a read without a token", "", "kv get app/key"),
            ("a write without a token", "", "kv put app/key changed"),
            ("a wrong password", "alice:pass", "kv put app/key changed"),
            ("a read outside the prefix", ALICE, "kv get other/key"),
            ("a write outside the prefix", ALICE, "kv put other/key changed"),
            ("a deletion beyond the prefix", ALICE, "kv delete -recurse"),
            ("a lock outside the prefix", ALICE, "lock other/job true"),
        ):
            part.refused(f"{name} is refused", consul(token, line), "403")
        allowed("refused requests change nothing", consul(ROOT, "kv get -recurse"), b"app/key:visible\nother/key:hidden\n")
        administer("user revoke-role alice app", f"--user={ROOT}")
        part.refused("a revoked role no longer applies", consul(ALICE, "kv get app/key"), "403")
