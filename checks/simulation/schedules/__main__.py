"""Explores thread schedules of the store, the queues and the executor.

The exit status is 1 if a schedule fails, and 2 if the check cannot be built or run.
"""

import argparse
import os
import shlex
import subprocess
import sys
from pathlib import Path

from checks.simulation.schedules.sources import HERE, TARGET, Unsupported, prepare

# The schedules of each scenario in a short run.
SCENARIOS = {"queue": 3000, "pool": 2000, "workers": 1000, "executor": 2000, "shared-kv": 100, "layers": 2000, "counters": 50, "jobs": 100, "store": 40}


def build(lint: bool) -> None:
    command, environment = ["cargo", "build", "--quiet", "--target-dir", str(TARGET)], dict(os.environ)
    if lint:
        subprocess.run(["cargo", "fmt", "--check", "-p", "quorate-schedules", "-p", "scheduled"], cwd=HERE, check=True)
        # Clippy as the compiler: `cargo clippy` would check all dependencies a second time.
        environment |= {"RUSTC_WORKSPACE_WRAPPER": "clippy-driver", "CLIPPY_ARGS": "-Dwarnings"}
        command.append("--locked")
    subprocess.run(command, cwd=HERE, env=environment, check=True)


def main() -> int:
    parser = argparse.ArgumentParser(prog="checks/simulation/schedules/run", description=__doc__)
    parser.add_argument("--only", action="append", choices=SCENARIOS, help="run this scenario; may be repeated")
    parser.add_argument("--seed", type=int, default=os.environ.get("QUORATE_SEED") or "0", help="of the first schedule (default: QUORATE_SEED, or 0)")
    length = parser.add_mutually_exclusive_group()
    length.add_argument("--schedules", type=int, help="run this many schedules of each scenario")
    length.add_argument("--times", type=int, default=1, help="run this many times the schedules of a short run")
    parser.add_argument("--patch", type=Path, help="apply this diff to the copy of the sources")
    parser.add_argument("--revision", help="check the crates of this commit instead of the working tree")
    parser.add_argument("--lint", action="store_true", help="also check the formatting, lints and lock file")
    args = parser.parse_args()
    if args.seed < 0 or args.times < 1 or (args.schedules is not None and args.schedules < 1):
        parser.error("the seed must not be negative, and at least one schedule must run")
    locked = (HERE / "Cargo.lock").read_bytes()
    try:
        prepare(args.revision, args.patch)
        build(args.lint)
    except (Unsupported, OSError, subprocess.CalledProcessError) as error:
        print(f"cannot build the check: {error}", file=sys.stderr)
        return 2
    finally:
        # Other sources may have other dependencies.
        if args.revision or args.patch:
            (HERE / "Cargo.lock").write_bytes(locked)
    replay = [parser.prog, *(f"--{name}={value}" for name in ("revision", "patch") if (value := getattr(args, name)))]
    names, failed = args.only or list(SCENARIOS), 0
    for name in names:
        count = args.schedules or args.times * SCENARIOS[name]
        status = subprocess.run([TARGET / "debug/quorate-schedules", name, str(args.seed), str(count), shlex.join(replay)]).returncode
        if status not in (0, 1):
            print(f"{name}: ended with status {status}", file=sys.stderr)
            return 2
        failed += status
    print(f"{len(names) - failed} passed, {failed} failed")
    return min(failed, 1)


sys.exit(main())
