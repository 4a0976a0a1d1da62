"""Runs the same commands with `quorate` and with `etcdctl` against a real etcd, and compares what they print.

Usage: python3 -m checks.protocols.etcd.commands QUORATE; environment ETCD and ETCDCTL name other programs than those on the path. Both must be 3.6.
With `--write-out` the output must be the same to the byte, but for times, sizes and indexes that move on by themselves,
and both must succeed or fail. Through a link named `etcdctl` the exit codes must be the same, too, also for mistakes.
Ends with exit code 1 if something differs.
"""

import os
import re
import subprocess
import sys
import tempfile

from checks.support.harness import Cluster
from checks.protocols.etcd.run import program, version

FORMS = ["simple", "json", "fields", "table"]

# What one run has otherwise than the next.
MOVING = [
    r"took = \S+",
    r'"took":"[^"]*"',
    r'"Took" : \S+',
    r"\. took \S+",
    r'"raft(Applied)?Index":\d+',
    r'"Raft(Applied)?Index" : \d+',
    r"remaining\(\d+s\)",
    r'"ttl":\d+',
    r'"TTL" : \d+',
    r'"(member_id|MemberID)"(:| : )\d+',
]

# Commands that change nothing, and one line for each. `LEASE` stands for a lease with a key.
COMMANDS = """
get a
get --prefix=true /
get --prefix / --keys-only=true
get / 0 --order=DESCEND --sort-by=KEY --limit=2
get --from-key b --consistency=s
get a --hex
get / z --min-mod-rev=3 --max-create-rev=100
del absent
member list
member list --hex
member list --consistency=s
endpoint hashkv --rev 5
endpoint hashkv --cluster --rev 5
alarm list
lease list
lease timetolive LEASE
lease timetolive LEASE --keys
lease timetolive 1234
lease keep-alive --once LEASE
lease keep-alive --once 1234
lease revoke 1234
compaction 1000
role list
role get app
user get nobody
txn
""".split("\n")[1:-1]

# Commands under etcdctl's name, and mistakes in them.
BY_NAME = """
get a
get a -w json -w simple
get a --limit=-1 --rev=-1
get absent
get
get a --frobnicate
get a --limit=x
get a --sort-by=x
get a --order=x
get a --consistency=x
get a -w x
get a --prefix --from-key
get a --min-mod-rev=5 --max-mod-rev=3
get a --cacert=missing.crt
frobnicate
put a -5
put a --leese=12
put a v --lease=x
lease grant x
lease timetolive 1234
lease keep-alive 1234
lease keep-alive --once 1234
lease revoke 1234
role revoke-permission app /app/ --prefix
user add u --no-password
user grant-role u app
user get u
user get u --detail
user delete nobody
elect e
watch
""".split("\n")[1:-1]

TXN = b'mod("a") > "0"\nvalue("a") != "x"\n\nget a\nget --prefix /\ndel absent\n\nput a 6\n\n'

SETUP = [
    ["put", "a", "1"],
    ["put", "a", "2"],
    ["put", "b", '<x>&"'],
    ["put", "/bytes", "x\x01\ty"],
    ["role", "add", "app"],
    ["role", "grant-permission", "app", "readwrite", "/app/", "--prefix"],
    ["role", "grant-permission", "app", "read", "config"],
]


def run(client: str, endpoints: list[str], words: list[str]) -> tuple[int, str]:
    """The exit code, and the standard output without what moves."""
    env = {name: value for name, value in os.environ.items() if not name.startswith(("ETCDCTL_", "QUORATE_"))}
    command = [client, f"--endpoints={','.join(endpoints)}", *words]
    done = subprocess.run(command, input=TXN, capture_output=True, env=env, timeout=120)
    text = done.stdout.decode(errors="backslashreplace")
    for pattern in MOVING:
        text = re.sub(pattern, "~", text)
    return done.returncode, text


def compare_by_name(etcdctl: str, quorate: str, etcds: tuple[list[str], list[str]]) -> int:
    """Runs the same commands under one name, each program on an etcd of its own. Returns how many differ."""
    differ = 0
    for line in BY_NAME:
        theirs, ours = (run(client, at, line.split()) for client, at in zip((etcdctl, quorate), etcds))
        # What mistakes and groups print is each program's own.
        if theirs[0] != ours[0] or (theirs[0] == 0 and theirs[1] != ours[1]):
            differ += 1
            print(f"DIFFERENT under etcdctl's name: {line}\n  etcdctl: {theirs}\n  quorate: {ours}")
    return differ


def main() -> int:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    quorate, etcd, etcdctl = os.path.abspath(sys.argv[1]), program("ETCD", "etcd"), program("ETCDCTL", "etcdctl")
    if version(etcd)[:2] != (3, 6):
        sys.exit(f"{etcd} is not 3.6")
    compared, differ = 0, 0
    with Cluster("etcd", [etcd]) as cluster:
        one = cluster.endpoints[:1]
        for words in SETUP:
            assert run(etcdctl, one, words)[0] == 0, words
        lease = run(etcdctl, one, ["lease", "grant", "10000"])[1].split()[1]
        assert run(etcdctl, one, ["put", "/leased", "v", f"--lease={lease}"])[0] == 0
        for form in FORMS:
            for line in COMMANDS:
                words = [lease if word == "LEASE" else word for word in line.split()]
                theirs = run(etcdctl, one, [*words, "-w", form])
                if form == "table" and theirs[0] != 0:
                    # etcdctl has tables for a few answers only.
                    continue
                ours = run(quorate, one, [*words, "-w", form])
                compared += 1
                if (ours[0] == 0, ours[1]) != (theirs[0] == 0, theirs[1]):
                    differ += 1
                    print(f"DIFFERENT: {line} -w {form}\n  etcdctl: {theirs}\n  quorate: {ours}")
    with Cluster("etcd", [etcd]) as first, Cluster("etcd", [etcd]) as second, tempfile.TemporaryDirectory() as links:
        etcds = first.endpoints[:1], second.endpoints[:1]
        for words in SETUP:
            assert all(run(etcdctl, at, words)[0] == 0 for at in etcds), words
        link = os.path.join(links, "etcdctl")
        os.symlink(quorate, link)
        compared += len(BY_NAME)
        differ += compare_by_name(etcdctl, link, etcds)
    print(f"{compared} outputs compared, {differ} differ")
    return int(differ > 0)


if __name__ == "__main__":
    sys.exit(main())
