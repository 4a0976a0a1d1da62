"""Moves a store from etcd to Quorate and back, by snapshots: each saves the other's state, and restores it with its own tool. And it takes
over the data directory of an etcd that was killed.

Usage: python3 -m checks.protocols.etcd.snapshots QUORATE ETCD ETCDUTL [--keys N] [--seed N]; ETCDCTL names another program than the one on the path.
A store of random keys, values, deletions, leases, users and compactions goes etcd -> quorate -> etcd, and after each step all
that clients can ask for must be the same. Ends with exit code 1 if it is not.
"""

import argparse
import base64
import json
import os
import random
import subprocess
import tempfile
import time

from checks.support.harness import Cluster, Member, b64, wait_for
from checks.support.harness.gateway import Rejected, post
from checks.protocols.etcd.run import program

LONGEST = 1_400_000
OPERATIONS = 100


class Restored(Cluster):
    """A cluster that begins with a store. The command `restore` makes a member's data directory of it."""

    def __init__(self, kind: str, command: list[str], restore: list[str]) -> None:
        super().__init__(kind, command)
        self.restore = restore

    def prepare(self, member: Member) -> None:
        subprocess.run([*self.restore, *member.identity()], check=True, capture_output=True, env=self.env)


def operation(draw: random.Random, keys: list[str], leases: list[int]) -> dict[str, object]:
    key = draw.choice(keys)
    if draw.random() < 0.15:
        return {"request_delete_range": {"key": key}}
    longest = LONGEST // OPERATIONS if draw.random() < 0.02 else 100
    value = b64(draw.randbytes(draw.randrange(longest)))
    lease = draw.choice(leases) if draw.random() < 0.1 else 0
    return {"request_put": {"key": key, "value": value, "lease": lease}}


def fill(endpoint: str, draw: random.Random, count: int) -> None:
    """A store with some history. Each transaction has some keys of its own, so that none is written twice in one."""
    leases = [draw.randrange(1, 2**62) for _ in range(5)]
    for lease in leases:
        post(endpoint, "lease/grant", {"ID": lease, "TTL": 100_000})
    keys = [b64(draw.randbytes(draw.randrange(1, 30))) for _ in range(count)]
    keys = sorted(set(keys))
    # Not the last ones, whose revisions are read afterwards.
    compacted = draw.randrange(max(1, len(keys) // OPERATIONS - 3))
    for turn in range(2):
        for at in range(0, len(keys), OPERATIONS):
            group = keys[at : at + OPERATIONS]
            operations = [operation(draw, [key], leases) for key in group]
            revision = post(endpoint, "kv/txn", {"success": operations})["header"]["revision"]
            if turn == 1 and at // OPERATIONS == compacted:
                post(endpoint, "kv/compaction", {"revision": revision, "physical": True})
    post(endpoint, "kv/put", {"key": b64(b"long"), "value": b64(draw.randbytes(LONGEST))})
    post(endpoint, "auth/user/add", {"name": "ann", "password": "secret"})
    post(endpoint, "auth/role/add", {"name": "reader"})
    permission = {"key": b64(b"a"), "range_end": b64(b"b"), "permType": "READ"}
    post(endpoint, "auth/role/grant", {"name": "reader", "perm": permission})
    post(endpoint, "auth/user/grant", {"user": "ann", "role": "reader"})


def keys_at(endpoint: str, revision: int) -> list[dict[str, str]]:
    pairs: list[dict[str, str]] = []
    key = b64(b"\0")
    while True:
        request = {"key": key, "range_end": b64(b"\0"), "limit": 5000, "revision": revision}
        answer = post(endpoint, "kv/range", request)
        pairs += answer.get("kvs", [])
        if not answer.get("more"):
            return pairs
        key = b64(base64.b64decode(pairs[-1]["key"]) + b"\0")


def everything(endpoint: str) -> dict[str, object]:
    """All that a client can ask for, without what differs between clusters."""
    latest = int(post(endpoint, "kv/range", {"key": b64(b"a")})["header"]["revision"])
    found: dict[str, object] = {"revision": latest}
    for revision in [latest, latest - 1, latest - 3]:
        found[f"keys at {revision}"] = keys_at(endpoint, revision)
    for lease in post(endpoint, "lease/leases", {}).get("leases", []):
        answer = post(endpoint, "lease/timetolive", {"ID": lease["ID"], "keys": True})
        found[f"lease {lease['ID']}"] = (answer["grantedTTL"], sorted(answer.get("keys", [])))
    found["user"] = post(endpoint, "auth/user/get", {"name": "ann"}).get("roles")
    found["role"] = post(endpoint, "auth/role/get", {"role": "reader"}).get("perm")
    return found


def summary(tool: list[str], file: str) -> dict[str, object]:
    format_flag = "-o" if "quorate" in os.path.basename(tool[0]) else "-w"
    run = subprocess.run([*tool, "snapshot", "status", file, format_flag, "json"], check=True, capture_output=True)
    return json.loads(run.stdout)


def compare(step: str, before: dict[str, object], after: dict[str, object]) -> list[str]:
    wrong = [name for name in {**before, **after} if before.get(name) != after.get(name)]
    print(f"{step}: {len(before)} answers compared, {len(wrong)} differ", flush=True)
    return [f"{step}: {name} differs" for name in sorted(wrong)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("quorate")
    parser.add_argument("etcd")
    parser.add_argument("etcdutl")
    parser.add_argument("--keys", type=int, default=3000)
    parser.add_argument("--seed", type=int, default=random.randrange(2**32))
    args = parser.parse_args()
    print(f"seed {args.seed}")
    quorate, etcd, etcdutl = ([os.path.abspath(path)] for path in (args.quorate, args.etcd, args.etcdutl))
    serve, etcdctl = [*quorate, "serve"], program("ETCDCTL", "etcdctl")
    failures: list[str] = []
    began = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="interop-snapshots-") as scratch:
        first, second = f"{scratch}/first.db", f"{scratch}/second.db"
        with Cluster("etcd", etcd) as cluster:
            endpoint = cluster.endpoints[0]
            fill(endpoint, random.Random(args.seed), args.keys)
            before = everything(endpoint)
            subprocess.run([*quorate, "snapshot", "save", first, "--endpoints", endpoint], check=True, capture_output=True)
            # The first member stops before the others, and is behind.
            cluster.members[0].kill()
            endpoint = cluster.endpoints[1]
            # What was written last is in the log only.
            wait_for("a leader", lambda: post(endpoint, "kv/put", {"key": b64(b"last"), "value": b64(b"1")}), 120, tolerate=(Rejected,))
            at_the_end = everything(endpoint)
            for server in cluster.members:
                server.kill()
            takeover = [*quorate, "import", *(f"--from-etcd={cluster.dir}/n{n}" for n in (1, 2, 3))]
            with Restored("quorate", serve, takeover) as heir:
                failures += compare("etcd's data directory", at_the_end, everything(heir.endpoints[2]))
        with Restored("quorate", serve, [*quorate, "snapshot", "restore", first, "--bump-revision=0"]) as cluster:
            failures += compare("etcd's state on quorate", before, everything(cluster.endpoints[1]))
            command = [etcdctl, "--endpoints", cluster.endpoints[2], "snapshot", "save", second]
            subprocess.run(command, check=True, capture_output=True, env={**cluster.env, "ETCDCTL_API": "3"})
        for file in (first, second):
            failures += compare("snapshot status", summary(etcdutl, file), summary(quorate, file))
        with Restored("etcd", etcd, [*etcdutl, "snapshot", "restore", second]) as cluster:
            failures += compare("and back on etcd", before, everything(cluster.endpoints[1]))
    print("\n".join(failures))
    print(f"{time.monotonic() - began:.0f} s")
    print(f"{5 - len({text.split(':')[0] for text in failures})} passed, {len(failures)} failed")
    raise SystemExit(1 if failures else 0)


if __name__ == "__main__":
    main()
