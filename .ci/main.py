"""Runs the named steps and what they need, or all of them. A name such as `lint` selects its whole group.

As root on Debian, missing packages are installed. A step that still lacks something is skipped, or fails if CI is set.
QUORATE_SEED chooses part of each campaign's seeds, and the known bugs that are injected. By default it depends on the sources.
"""

import argparse
import contextlib
import hashlib
import os
import resource
import shutil
import subprocess
import sys
from pathlib import Path

from runner import Outcome, Runner, Status, Step, missing_programs, select
from steps import DEBIAN_PACKAGES, FULL_STEPS, ON_REQUEST, STEPS


def default_seed() -> str:
    """A rebase, a change to the manual or a new known failure keeps the seed, so that a failure stays reproducible."""
    files = subprocess.check_output(["git", "ls-tree", "-r", "HEAD", "crates", "checks"]).splitlines()
    digest = hashlib.sha256(b"".join(file for file in files if not file.endswith(b"checks/known-failures.txt")))
    return str(int(digest.hexdigest()[:8], 16))


def install_packages(steps: list[Step]) -> None:
    """If this fails, the steps report what they lack."""
    missing = missing_programs(" ".join(f"{step.programs} {step.optional}" for step in steps))
    packages = sorted({DEBIAN_PACKAGES[name] for name in missing if name in DEBIAN_PACKAGES})
    if packages and os.geteuid() == 0 and shutil.which("apt-get"):
        environment = os.environ | {"DEBIAN_FRONTEND": "noninteractive"}
        subprocess.run(["apt-get", "update", "-q"], check=False)
        subprocess.run(["apt-get", "install", "-yq", "--no-install-recommends", *packages], env=environment, check=False)


def summarize(outcomes: dict[str, Outcome]) -> bool:
    """Returns whether no step has failed."""
    for name, it in outcomes.items():
        if it.excerpt:
            print(f"=== why {name} failed\n{it.excerpt}")
    print(f"=== summary, with QUORATE_SEED={os.environ['QUORATE_SEED']}\n{'step':28} wall s  CPU s  tests")
    for name, it in outcomes.items():
        print(f"{name:28} {it.seconds:6.0f} {it.cpu_seconds:6.0f} {it.tests or '':6}  {it.status.value}{it.note and ': '}{it.note}")
    print(f"{sum(it.cpu_seconds for it in outcomes.values()) / 60:.1f} minutes of CPU time")
    statuses = [it.status for it in outcomes.values()]
    print(f"{sum(it.tests for it in outcomes.values())} passed, {statuses.count(Status.FAILED)} failed, {statuses.count(Status.SKIPPED)} skipped")
    return Status.FAILED not in statuses


def main() -> int:
    parser = argparse.ArgumentParser(prog=".ci/run", description=__doc__)
    parser.add_argument("steps", nargs="*", metavar="STEP")
    parser.add_argument("--list", action="store_true", help="print the steps' names and commands instead of running them")
    parser.add_argument("--keep-going", action="store_true", help="start further steps after a failure")
    parser.add_argument("--full", action="store_true", help="run the campaigns at full length, and add the steps in `full`")
    options = parser.parse_args()
    steps = STEPS + FULL_STEPS if options.full else STEPS
    if options.steps:
        try:
            steps = select(steps + ON_REQUEST, options.steps)
        except LookupError as error:
            parser.error(str(error))
    if options.list:
        for step in steps:
            print(step.name, *(line.strip() for line in step.script.strip().splitlines()), sep="\n    ")
        return 0

    root = Path(__file__).resolve().parent.parent
    os.chdir(root)
    os.environ.update(CARGO_TERM_COLOR="never", PATH=f"{root}/target/venv/bin:{os.environ['PATH']}")
    os.environ.pop("CARGO_TARGET_DIR", None)
    os.environ["QUORATE_SEED"] = os.environ.get("QUORATE_SEED") or default_seed()
    if options.full:
        os.environ["QUORATE_TEST_FULL"] = "1"
    # One test opens ten thousand connections, and reports a limit that is too low.
    with contextlib.suppress(ValueError):
        hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    print(f"QUORATE_SEED={os.environ['QUORATE_SEED']}", flush=True)
    install_packages(steps)
    logs = Path("target/ci")
    logs.mkdir(parents=True, exist_ok=True)
    runner = Runner(logs, strict=bool(os.environ.get("CI")), keep_going=options.keep_going, timeout=3600 * (12 if options.full else 1.25))
    return 0 if summarize(runner.run(steps)) else 1


if __name__ == "__main__":
    sys.exit(main())
