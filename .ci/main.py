"""Runs the named steps and what they need. A name such as `lint` selects its whole group.

Without names, it runs the lints, the workspace's tests, and each slow step whose inputs differ from those in .ci/passed.txt.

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
from selection import RECORD, Sources, is_slow, left_out, read_record, updated, write_record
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
    if count := statuses.count(Status.LEFT_OUT):
        print(f"{count} of {len(statuses)} steps were left out; --all runs them")
    print(f"{sum(it.tests for it in outcomes.values())} passed, {statuses.count(Status.FAILED)} failed, {statuses.count(Status.SKIPPED)} skipped")
    return Status.FAILED not in statuses


def describe(step: Step, reason: str | None) -> None:
    lines = [line.strip() for line in step.script.strip().splitlines()]
    inputs = [f"# inputs: {' '.join(sorted(set(step.inputs.split())))}"] if step.inputs else []
    print(f"{step.name} (left out: {reason})" if reason else step.name, *lines, *inputs, sep="\n    ")


def record(root: Path, outcomes: dict[str, Outcome], before: dict[str, str]) -> None:
    after = Sources.read(root).fingerprints(STEPS)
    entries = updated(read_record(root / RECORD), outcomes, before, after)
    write_record(root / RECORD, STEPS, entries)
    for name in (step.name for step in STEPS if is_slow(step) and step.name in outcomes and outcomes[step.name].status is Status.OK):
        if name in before and before[name] == after.get(name):
            print(f"=== {name}: recorded in {RECORD}")
        else:
            print(f"=== {name}: not recorded, because its inputs were uncommitted or have changed during the run")


def main() -> int:
    parser = argparse.ArgumentParser(prog=".ci/run", description=__doc__)
    parser.add_argument("steps", nargs="*", metavar="STEP")
    parser.add_argument("--list", action="store_true", help="print the steps' names, commands and inputs instead of running them")
    parser.add_argument("--keep-going", action="store_true", help="start further steps after a failure")
    parser.add_argument("--all", action="store_true", help="leave out no step, even if its inputs are unchanged")
    parser.add_argument("--full", action="store_true", help="as --all, with the campaigns at full length and the steps in `full`")
    parser.add_argument("--record", action="store_true", help=f"write the inputs of the slow steps that pass to {RECORD}")
    options = parser.parse_args()
    steps = STEPS + FULL_STEPS if options.full else STEPS
    if options.steps:
        try:
            steps = select(steps + ON_REQUEST, options.steps)
        except LookupError as error:
            parser.error(str(error))
    root = Path(__file__).resolve().parent.parent
    fingerprints = Sources.read(root).fingerprints(STEPS)
    reasons = {} if options.steps or options.all or options.full else left_out(steps, fingerprints, read_record(root / RECORD))
    if options.list:
        for step in steps:
            describe(step, reasons.get(step.name))
        return 0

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
    for name, reason in reasons.items():
        print(f"=== {name}: left out, because {reason}", flush=True)
    running = [step for step in steps if step.name not in reasons]
    install_packages(running)
    logs = Path("target/ci")
    logs.mkdir(parents=True, exist_ok=True)
    runner = Runner(logs, strict=bool(os.environ.get("CI")), keep_going=options.keep_going, timeout=3600 * (12 if options.full else 1.25))
    outcomes = runner.run(running) | {name: Outcome(Status.LEFT_OUT, reason) for name, reason in reasons.items()}
    if options.record:
        record(root, outcomes, fingerprints)
    return 0 if summarize({step.name: outcomes[step.name] for step in steps}) else 1


if __name__ == "__main__":
    sys.exit(main())
