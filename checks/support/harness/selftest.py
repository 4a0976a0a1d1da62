"""Checks that the launcher fails a run for each kind of unexplained symptom. Usage: python3 -m checks.support.harness.selftest QUORATE

Each case runs in a process of its own, which ignores the launcher's exception, as a careless check might.
"""

import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from checks.support.harness import Cluster, Failed, Member, Report

FULL = '{"level":"error","msg":"the disk is full"}'


def log(member: Member, line: str) -> None:
    with open(member.log, "a") as file:
        print(line, file=file)


def exit_and_return(cluster: Cluster, member: Member) -> None:
    member.process.kill()
    member.wait_for_end()
    cluster.restart(0)


def panic(cluster: Cluster, member: Member) -> None:
    member.judge.explain("full-disk")
    log(member, "thread 'main' panicked at: the disk is full")


def error_before_the_fault(cluster: Cluster, member: Member) -> None:
    log(member, FULL)
    member.judge.explain("full-disk")


def error_after_the_recovery(cluster: Cluster, member: Member) -> None:
    member.judge.explain("full-disk")
    member.judge.recovered()
    log(member, FULL)


def store_repair(cluster: Cluster, member: Member) -> None:
    member.judge.explain("full-disk")
    cluster.members[1].judge.explain("corrupt-store")
    member.kill()
    Path(member.place.data_dir, "store").write_bytes(b"damaged" * 4096)
    cluster.restart(0)


def rejoin(cluster: Cluster, member: Member) -> None:
    member.kill()
    shutil.rmtree(member.place.data_dir)
    member.set_flag("--auto-rejoin", "true")
    cluster.restart(0)


def declared_faults(cluster: Cluster, member: Member) -> None:
    member.judge.explain("corrupt-store", "lost-data")
    store_repair(cluster, member)
    rejoin(cluster, member)


# The finding of each case.
CASES: dict[Callable[[Cluster, Member], None], str] = {
    exit_and_return: "exit by signal 9.",
    panic: "panicked at",
    error_before_the_fault: FULL,
    error_after_the_recovery: FULL,
    store_repair: "the state machine is damaged",
    rejoin: "rejoin with a new ID.",
    declared_faults: "",
}


def skips_only_outside_ci() -> bool:
    command = [sys.executable, "-c", "from checks.support.harness import skip; skip('a reason')"]
    outside = {name: value for name, value in os.environ.items() if name != "CI"}
    runs = [subprocess.run(command, env=env, capture_output=True, text=True) for env in (outside, outside | {"CI": "true"})]
    return [(run.returncode, run.stdout) for run in runs] == [(0, "skipped: a reason\n"), (1, "")]


def main(quorate: str, name: str = "") -> int:
    if name:
        with suppress(Failed), Cluster("quorate", [quorate, "serve"]) as cluster:
            next(case for case in CASES if case.__name__ == name)(cluster, cluster.members[0])
            print("done")
        return 0
    report = Report()
    report.check("skips_only_outside_ci", skips_only_outside_ci())
    for case, finding in CASES.items():
        run = subprocess.run([sys.executable, "-m", "checks.support.harness.selftest", quorate, case.__name__], capture_output=True, text=True)
        report.check(case.__name__, run.stdout == "done\n" and run.returncode == bool(finding) and finding in run.stderr, run)
    return report.finish()


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
