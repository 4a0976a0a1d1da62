"""Sessions in ZooKeeper's two interactive clients, zkCli and the C library's cli_mt, with the output expected of each command."""

import re
import subprocess
from collections.abc import Sequence

from checks.support.harness import Report
from checks.support.harness.servers import TIMEOUT
from checks.protocols.zookeeper.harness import child

# A command, and a regular expression that must match all of its output.
Step = tuple[str, str]

ALICE = "alice:aYXlLOpEooaV1cRAvUL1fp9Qt7E="


def zkcli_steps(quorate: bool) -> list[Step]:
    return [
        ("ls /", r"\[zookeeper\]"),
        ("create /app hello", "Created /app"),
        ("create /app again", "Node already exists: /app"),
        ("create /none/child", "Node does not exist: /none/child"),
        ("create -s /app/s-", "Created /app/s-0000000000"),
        ("create -e /app/e", "Created /app/e"),
        ("create -e -s /app/es-", "Created /app/es-0000000002"),
        ("create -c /app/container", "Created /app/container"),
        ("create -t 3600000 /app/ttl", "Created /app/ttl"),
        ("create -s -t 3600000 /app/ttl-", "Created /app/ttl-0000000005"),
        ("create /app/container/child", "Created /app/container/child"),
        ("create /app/e/child", "Ephemerals cannot have children: /app/e/child"),
        ("ls -R /app", "/app\n/app/container\n/app/e\n/app/es-0000000002\n/app/s-0000000000\n/app/ttl\n/app/ttl-0000000005\n.*/child"),
        ("getAllChildrenNumber /app", "7"),
        ("getEphemerals /app/es", r"\[/app/es-0000000002\]"),
        ("get /app/e", "null"),
        ("set -v 0 /app world", ""),
        ("set -v 0 /app stale", "version No is not valid : /app"),
        (
            "get -s /app",
            "(?s)world\ncZxid = .*\ncversion = 6\ndataVersion = 1\naclVersion = 0\nephemeralOwner = 0x0\ndataLength = 5\nnumChildren = 6",
        ),
        ("stat /app/e", "(?s).*\nephemeralOwner = 0x[1-9a-f].*"),
        ("sync /app", "Sync is OK"),
        ("delete /app", "Node not empty: /app"),
        ("whoami", "Auth scheme: User\nip: 127.0.0.1"),
        (f"create /secret text digest:{ALICE}:cdrwa", "Created /secret"),
        ("get /secret", "Insufficient permission : /secret"),
        ("create /mine text auth::cdrwa", "KeeperErrorCode = InvalidACL for /mine\nAcl is not valid : /mine"),
        ("addauth digest alice:secret", ""),
        ("whoami", "Auth scheme: User\n(ip: 127.0.0.1\ndigest: alice|digest: alice\nip: 127.0.0.1)"),
        ("get /secret", "text"),
        ("create /mine text auth::cdrwa", "Created /mine"),
        ("getAcl /mine", f"'digest,'{ALICE}\n: cdrwa"),
        ("setAcl /mine ip:127.0.0.0/8:r", ""),
        ("getAcl /mine", "'ip,'127.0.0.0/8\n: r"),
        ("get /mine", "text"),
        ("set /mine other", "Insufficient permission : /mine"),
        ("setquota -n 100 /app", "KeeperErrorCode = Unimplemented for /zookeeper/quota/app" if quorate else ""),
        ("reconfig -remove 3", "KeeperErrorCode = Reconfig is disabled"),
        ("config", "" if quorate else "(?s)server.1=.*"),
        ("deleteall /app", ""),
        ("ls /", r"\[mine, secret, zookeeper\]"),
    ]


C_STEPS: list[Step] = [
    ("create /c", r"\[/c\]: rc = 0\n\tname = /c"),
    ("create /c", r"\[/c\]: rc = -110"),
    ("create2 +s /c/s-", r"(?s)\[/c/s-\]: rc = 0\n\tname = /c/s-0000000000\n.*ephemeralOwner = 0"),
    ("ls /c", "/c: rc = 0\n\ts-0000000000"),
    ("ls2 /c", "(?s)/c: rc = 0\n\ts-0000000000\n.*ephemeralOwner = 0"),
    ("create +e /c/e", r"Watcher CHILD_EVENT state = CONNECTED_STATE for path /c\n\[/c/e\]: rc = 0\n\tname = /c/e"),
    ("get /c/e", "(?s)/c/e: rc = 0\n value_len = 3\nnew\n.*ephemeralOwner = [1-9a-f][0-9a-f]*"),
    ("create +c /container", r"\[/container\]: rc = 0\n\tname = /container"),
    ("create +t=3600000 /ttl", r"\[/ttl\]: rc = 0\n\tname = /ttl"),
    ("set /ttl text", "(?s).*\tversion=1\taversion=0\n.*"),
    ("get /ttl", "(?s)/ttl: rc = 0\n value_len = 4\ntext\n.*"),
    ("delete /c", "/c: rc = -111"),
    ("delete /c/e", "Watcher DELETED_EVENT state = CONNECTED_STATE for path /c/e\n/c/e: rc = 0"),
    ("wexists /c/new", "Error -101 for /c/new"),
    ("create /c/new", r"Watcher CREATED_EVENT state = CONNECTED_STATE for path /c/new\n\[/c/new\]: rc = 0\n\tname = /c/new"),
    ("sync /c", r"\[/c\]: rc = 0\n\tname = /c"),
    ("addauth digest alice:secret", ""),
]


def run_shell(report: Report, command: Sequence[str], steps: Sequence[Step], noise: str, probe: str, probe_reply: str) -> None:
    """Sends the commands one at a time. Output that matches `noise` is ignored.

    Neither client prints a prompt into a pipe, so each command is followed by `probe`, whose reply marks the end of the output.
    """
    with child(command, TIMEOUT, stderr=subprocess.STDOUT) as process:

        def send(line: str) -> str:
            assert process.stdin and process.stdout
            print(f"{line}\n{probe}" if line else probe, file=process.stdin, flush=True)
            output = ""
            for reply in process.stdout:
                output += reply
                if output.endswith(probe_reply):
                    return re.sub(noise, "", output.removesuffix(probe_reply)).strip()
            raise RuntimeError(f"the client exited or timed out during {line!r}:\n{output}")

        send("")
        for line, expected in steps:
            output = send(line)
            report.check(line, bool(re.fullmatch(expected, output)), f"printed {output!r}, expected {expected!r}")
