"""Checks Quorate with clients that know nothing of it: `etcdctl`, plain HTTP, and the Rust crate `etcd-client`.

The same checks run against a real etcd, which shows that the checks themselves are right, and the answers of both are
compared. Usage: python3 -m checks.protocols.etcd.run QUORATE [ETCD-CLIENT-PROGRAM]; environment ETCD and ETCDCTL name other programs than those on the path.
Ends with exit code 1 if a check fails.
"""

import os
import shutil
import subprocess
import sys

from checks.support.harness import Cluster, Report, skip
from checks.protocols.etcd import checks


def program(variable, name):
    found = os.environ.get(variable) or shutil.which(name)
    if not found:
        sys.exit(f"{name} is not installed (Debian: etcd-client, etcd-server); {variable} may name it")
    return found


def version(etcd):
    """The version of the etcd that the answers are compared with, as numbers."""
    said = subprocess.run([etcd, "--version"], capture_output=True, text=True, check=True).stdout
    return tuple(int(number) for number in said.split()[2].split("."))


def run_client(client, kind, command):
    """The Rust client against a cluster of its own: passed and failed checks."""
    with Cluster(kind, command) as cluster:
        run = subprocess.run([client, *cluster.endpoints], capture_output=True, text=True, timeout=600)
    print("\n".join(f"  {line}" for line in run.stdout.splitlines()))
    words = run.stdout.splitlines()[-1].split() if run.stdout else []
    if len(words) != 4 or (run.returncode == 0) != (words[2] == "0"):
        print(f"  FAILED: exit code {run.returncode}: {run.stderr}")
        return 0, 1
    return int(words[0]), int(words[2])


def main():
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    quorate = [os.path.abspath(sys.argv[1]), "serve"]
    etcd = [program("ETCD", "etcd")]
    etcdctl = program("ETCDCTL", "etcdctl")
    report = Report()

    sessions = []
    for kind, command, offset, tls in [
        ("etcd", etcd, 0, False),
        ("quorate", quorate, 0, False),
        ("quorate", quorate, 1, False),
        ("quorate", quorate, 2, True),
    ]:
        with Cluster(kind, command, tls) as cluster:
            session = checks.run(etcdctl, cluster, offset, version(etcd[0]))
        good = len(session.answers) - len(session.failures)
        where = f"{kind}{' over TLS' if tls else ''}, first at endpoint {offset + 1}"
        print(f"etcdctl and HTTP against {where}: {good} passed, {len(session.failures)} failed")
        report.passed += max(good, 0)
        for text in session.failures:
            report.fail(f"{kind}: {text}")
        sessions.append(session)

    reference = dict_of(sessions[0])
    for session in sessions[1:]:
        for step, answer in dict_of(session).items():
            differs = isinstance(answer, str) and reference.get(step) != answer and not differs_by_nature(step)
            report.check(step[1], not differs, f"etcd says {reference.get(step)!r}, quorate {answer!r}")

    if len(sys.argv) == 3:
        for kind, command in [("etcd", etcd), ("quorate", quorate)]:
            print(f"etcd-client (Rust) against {kind}:")
            good, bad = run_client(os.path.abspath(sys.argv[2]), kind, command)
            report.passed += good
            report.failed += bad
    else:
        skip("the Rust client needs the argument ETCD-CLIENT-PROGRAM")

    sys.exit(report.finish())


def dict_of(session):
    """Answers by position and step, since a step may come twice."""
    return {(at, name): answer for at, (name, answer) in enumerate(session.answers)}


def differs_by_nature(step):
    """Steps whose text holds ids, sizes or hashes; they are judged one by one in the checks."""
    return any(word in step[1] for word in ("-w json", "--write-out=fields"))


if __name__ == "__main__":
    main()
