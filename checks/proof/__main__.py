"""Checks that the tests detect injected bugs and mutants. QUORATE_SEED chooses slices and samples."""

import argparse
import os
import random
import re
import sys
from collections.abc import Iterable
from fnmatch import fnmatchcase

from checks.support.harness import Failed
from checks.proof import detect, mutants
from checks.proof.build import Build
from checks.proof.patches import read_patches


def positive(text: str) -> int:
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python3 -m checks.proof", description=__doc__)
    parser.add_argument("--optimized", action="store_true", help="build with the tests' usual profile, which pays off in long runs")
    commands = parser.add_subparsers(dest="command", required=True)
    bugs = commands.add_parser("bugs", help="apply all patches, and require that the selected ones are detected")
    selection = bugs.add_mutually_exclusive_group()
    selection.add_argument("names", nargs="*", default=[], help="such as 23, 'H*', 'sim/*' or 'model/*' (default: all that name a test)")
    selection.add_argument("--slice", type=positive, metavar="N", help="at most N random patches of one test program")
    bugs.add_argument("--also", action="store_true", help="run the tests in Also-killed-by instead")
    coverage = commands.add_parser("coverage", help="record the conditions that each test evaluates, and list the missing outcomes")
    coverage.add_argument("--programs", default="", metavar="REGEX", help="such as 'quorate-(wal|node) '")
    coverage.add_argument("--tests", default="", metavar="REGEX")
    coverage.add_argument("--cpu-limit", type=positive, default=600, metavar="SECONDS", help="a longer test is named and not counted")
    mutate = commands.add_parser("mutants", help="run mutants against the tests that `coverage` has recorded")
    mutate.add_argument("names", nargs="*", default=["*"], help="such as 'crates/wal/*' (default: all)")
    mutate.add_argument("--sample", type=positive, metavar="N", help="N of them at random")
    mutate.add_argument("--budget", type=positive, default=30, metavar="SECONDS", help="the tests' CPU time for one mutant")
    for command in (coverage, mutate):
        command.add_argument("--jobs", type=positive, default=os.cpu_count())
    return parser.parse_args()


def matching(names: Iterable[str], patterns: list[str]) -> list[str]:
    found = [name for name in names if any(fnmatchcase(name, pattern) for pattern in patterns)]
    if unknown := [pattern for pattern in patterns if not any(fnmatchcase(name, pattern) for name in found)]:
        raise Failed(f"nothing matches {', '.join(unknown)}")
    return found


def main() -> bool:
    options, seed, patches = parse_arguments(), int(os.environ.get("QUORATE_SEED", "0")), read_patches()
    build = Build(patches, options.optimized)
    if options.command == "coverage":
        programs = [program for program in build.targets if re.search(options.programs, program)]
        mutants.measure(build, programs, options.tests, options.cpu_limit, options.jobs)
        return True
    if options.command == "mutants":
        names = matching(build.mutants, options.names)
        return mutants.score(build, random.Random(seed).sample(names, min(options.sample, len(names))) if options.sample else names, options.budget, options.jobs)
    for patch in patches:
        for test in patch.header("Killed-by") + patch.header("Also-killed-by"):
            detect.require_test(build, patch, test)
    names = matching((patch.name for patch in patches), options.names)
    chosen = [patch for patch in patches if (patch.name in names if names else not patch.checker)]
    if options.slice:
        chosen = detect.choose_slice(chosen, options.slice, seed)
    print(f"applied {len(patches)} patches, to run {' '.join(patch.name for patch in chosen)}", flush=True)
    return detect.run_patches(build, chosen, "Also-killed-by" if options.also else "Killed-by")


if __name__ == "__main__":
    try:
        sys.exit(0 if main() else 1)
    except Failed as failure:
        sys.exit(str(failure))
