"""Uses all commands of one release of `etcdctl`. How it is called and what it prints: `table.py`."""

import json
import os
import subprocess
import sys
import tempfile

from checks.protocols.etcd.clients.said import PATIENCE, Wrong, check, expect, saw

USERS = """
role add jobs
role add jobs
role grant-permission jobs readwrite jobs/ --prefix
role grant-permission jobs read one
role get jobs
role revoke-permission jobs one
role list
user add alice:alice
user add root:root
user grant-role alice jobs
user grant-role alice none
user grant-role root root
user get alice
user list
auth enable
get jobs/a
--user alice:wrong get jobs/a
--user alice:alice put jobs/a 1
--user alice:alice put other 1
--user root:root user revoke-role alice jobs
--user alice:alice get jobs/a
--user root:root user delete alice
--user root:root role delete jobs
--user root:root auth disable
"""


class Program:
    def __init__(self, endpoints: list[str]) -> None:
        self.endpoints = endpoints
        patience = [f"--{what}-timeout={PATIENCE}s" for what in ("dial", "command")]
        self.command = [os.environ["ETCDCTL"], *patience]
        self.env = {"ETCDCTL_API": "3", "PATH": os.environ["PATH"]}

    def words(self, line: str) -> list[str]:
        at = [] if "--endpoints" in line else ["--endpoints", ",".join(self.endpoints)]
        return [*self.command, *at, *["" if word == "''" else word for word in line.split()]]

    def try_out(self, line: str, stdin: str = "") -> tuple[int, str]:
        """The exit code, and what the command prints, its error included."""
        run = subprocess.run(
            self.words(line), input=stdin, capture_output=True, text=True, timeout=2 * PATIENCE, env=self.env
        )
        errors = [part for part in run.stderr.splitlines() if part.startswith("Error")]
        return run.returncode, "\n".join([run.stdout.strip(), *errors]).strip()

    def saw(self, lines: str, stdin: str = "") -> None:
        """Prints the answers to commands, one a line. They may be refusals."""
        for line in lines.strip().splitlines():
            saw(line, self.try_out(line, stdin))

    def run(self, line: str, stdin: str = "") -> str:
        """The answer to a command that must be carried out."""
        code, said = self.try_out(line, stdin)
        if code:
            raise Wrong(f"{line}: {said}")
        return said

    def begin(self, line: str) -> subprocess.Popen[str]:
        """A command that runs on until somebody ends it."""
        quiet = subprocess.DEVNULL
        command = ["timeout", str(10 * PATIENCE), *self.words(line)]
        return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=quiet, text=True, env=self.env)

    def keys(self) -> None:
        expect("OK", self.run("put kv/a 1"))
        expect("kv/a\n1", self.run("get kv/a"))
        self.saw("""
            put kv/a 2 --prev-kv
            put kv/a --ignore-value
            put kv/none --ignore-value
            put '' 1
            put kv/a 1 --lease=77
            get kv/a -w json
            get kv/a -w fields
            get kv/a --hex
            get kv/a --rev=2
            get kv/a --rev=1000000
            compaction 3
            compaction 3
            get kv/a --rev=2
            del kv/ --prefix --prev-kv
        """)

    def ranges(self) -> None:
        for n in range(5):
            self.run(f"put r/{n} {9 - n}")
        self.saw("""
            get r/ --prefix
            get r/ --prefix --keys-only
            get r/ --prefix --print-value-only
            get r/1 r/3
            get r/2 --from-key --limit=2
            get r/ --prefix --limit=2 -w json
            get r/ --prefix --consistency=s
        """)
        for target in ("CREATE", "KEY", "MODIFY", "VALUE", "VERSION"):
            self.saw(f"get r/ --prefix --order=DESCEND --sort-by={target}")

    def transactions(self) -> None:
        self.run("put t/a 1")
        for compare in (
            'value("t/a") = "1"',
            'version("t/a") > "5"',
            'create("t/a") = "0"',
            'mod("t/none") = "0"',
        ):
            self.saw("txn", f"{compare}\n\nput t/b 2\nget t/a\n\nget t/b\ndel t/b\n\n")
            self.saw("txn -w json", f"{compare}\n\nput t/b 2\nget t/a\n\nget t/b\ndel t/b\n\n")

    def watches(self) -> None:
        revision = json.loads(self.run("put w/a 1 -w json"))["header"]["revision"]
        self.run("del w/a")
        watch = self.begin(f"watch --prefix --prev-kv --rev={revision} w/")
        try:
            for line in ["PUT", "w/a", "1", "DELETE", "w/a", "1", "w/a", ""]:
                expect(line, watch.stdout.readline().strip())
            self.run("put w/b 2")
            for line in ["PUT", "w/b", "2"]:
                expect(line, watch.stdout.readline().strip())
        finally:
            watch.terminate()

    def leases(self) -> None:
        granted = self.run("lease grant 100")
        saw("grant", granted)
        lease = granted.split()[1]
        self.run(f"put l/a 1 --lease={lease}")
        for line in (
            f"lease keep-alive --once {lease}",
            f"put l/a 2 --ignore-lease --lease={lease}",
            "lease list",
        ):
            saw("lease", self.try_out(line))
        left = self.run(f"lease timetolive {lease} --keys")
        expect(True, left.endswith("attached keys([l/a])"))
        for _ in range(2):
            saw("revoke", self.try_out(f"lease revoke {lease}"))
        saw("what is gone", self.try_out(f"lease timetolive {lease}"))
        expect("", self.run("get l/a"))

    def locks(self) -> None:
        holder = self.begin("lock one")
        try:
            expect(True, holder.stdout.readline().startswith("one/"))
            # It waits until the first one lets go.
            waiting = self.begin("lock one echo mine")
            holder.terminate()
            expect("mine", waiting.stdout.readline().strip())
            expect(0, waiting.wait(PATIENCE))
        finally:
            holder.terminate()

    def elections(self) -> None:
        leader = self.begin("elect one first")
        observer = self.begin("elect --listen one")
        try:
            for process in (leader, observer):
                key, value = process.stdout.readline(), process.stdout.readline()
                expect((True, "first"), (key.startswith("one/"), value.strip()))
        finally:
            leader.terminate()
            observer.terminate()

    def mirrors(self) -> None:
        revision = json.loads(self.run("put mirror/a 1 -w json"))["header"]["revision"]
        target = self.endpoints[0].removeprefix("http://")
        mirror = self.begin(f"make-mirror --prefix mirror/ --dest-prefix copy/ {target}")
        watch = self.begin(f"watch --prefix --rev={revision} copy/")
        try:
            for line in ["PUT", "copy/a", "1"]:
                expect(line, watch.stdout.readline().strip())
            self.run("put mirror/b 2")
            for line in ["PUT", "copy/b", "2"]:
                expect(line, watch.stdout.readline().strip())
        finally:
            mirror.terminate()
            watch.terminate()

    def members(self) -> None:
        saw("members", sorted(line.split(", ")[1:3] for line in self.run("member list").splitlines()))
        added = self.run("member add n4 --learner --peer-urls=http://127.0.0.1:1")
        saw("add", added.splitlines()[0])
        member = added.split()[1]
        for line in ("promote", "update --peer-urls=http://127.0.0.1:2", "remove", "remove"):
            verb, _, options = line.partition(" ")
            saw(verb, self.try_out(f"member {verb} {member} {options}"))

    def maintenance(self) -> None:
        self.run("endpoint health --cluster")
        expect(3, len(json.loads(self.run("endpoint hashkv --cluster -w json"))))
        self.saw("alarm list\nalarm disarm")
        self.run("defrag --cluster")
        status = json.loads(self.run("endpoint status --cluster -w json"))
        ids = {one["Endpoint"]: one["Status"]["header"]["member_id"] for one in status}
        leader = next(one["Endpoint"] for one in status if ids[one["Endpoint"]] == one["Status"]["leader"])
        other = next(id for endpoint, id in ids.items() if endpoint != leader)
        moved = self.run(f"--endpoints {leader} move-leader {other:x}")
        expect(True, moved.startswith("Leadership transferred from"))

    def snapshots(self) -> None:
        with tempfile.TemporaryDirectory() as dir:
            self.run(f"--endpoints {self.endpoints[0]} snapshot save {dir}/copy")
            # Pages of the file, and a checksum behind them.
            expect(32, os.path.getsize(f"{dir}/copy") % 512)

    def users(self) -> None:
        self.saw(USERS)


def main() -> None:
    program = Program(sys.argv[1:])
    check("kv", program.keys)
    check("ranges", program.ranges)
    check("txn", program.transactions)
    check("watch", program.watches)
    check("lease", program.leases)
    check("lock", program.locks)
    check("election", program.elections)
    check("mirror", program.mirrors)
    check("members", program.members)
    check("maintenance", program.maintenance)
    check("snapshot", program.snapshots)
    check("auth", program.users)


if __name__ == "__main__":
    main()
