"""Turns on one bug patch at a time, and requires that its test or its checker detects it."""

import functools
import random
import re
from collections.abc import Iterator
from pathlib import Path

from checks.support.harness import Failed
from checks.proof.build import SCRATCH, Build, program_of, run
from checks.proof.patches import Patch

# A patch that only breaks something must not count as detected.
ACCIDENT = re.compile(r"attempt to |index out of bounds|range (start|end) index|slice index|already (mutably )?borrowed|called .(Result|Option)::unwrap")
SIMULATOR_SEEDS = 500


def choose_slice(patches: list[Patch], count: int, seed: int) -> list[Patch]:
    """A random patch, and others of the same test program, whose build takes most of the time."""
    shuffled = random.Random(seed).sample(patches, len(patches))
    programs = [program_of(patch.header("Killed-by")[0]) for patch in shuffled]
    return [patch for patch, program in zip(shuffled, programs) if program == programs[0]][:count]


def require_test(build: Build, patch: Patch, test: str) -> None:
    """Notices a renamed test without building its program."""
    function = f"fn {re.split('[ :]', test)[-1]}("
    if program_of(test) not in build.targets or not any(function in path.read_text() for path in build.directories[test.split()[1]].rglob("*.rs")):
        raise Failed(f"{patch.path} names a test that does not exist: {test}")


def failed_assertion(build: Build, patch: Patch, test: str) -> str:
    broken = build.run_test(test, patch.name)
    if broken.passed or patch.name not in broken.switches:
        raise Failed(f"{test} {'passes' if broken.passed else 'does not reach the bug'}")
    panic = re.search(r"panicked at ([^\n]+?):\d+:\d+:\n([^\n]*)", broken.output)
    if broken.status != 101 or not panic or ACCIDENT.search(panic[2]):
        raise Failed(f"{test} fails without an assertion:\n{broken.output[-2000:]}")
    intact = build.run_test(test)
    if not intact.passed:
        raise Failed(f"{test} also fails without the bug:\n{intact.output[-2000:]}")
    return f"({broken.cpu_seconds + intact.cpu_seconds:.1f} s) {panic[1]}: {panic[2]}"


def searches(patch: Patch) -> Iterator[str]:
    """The checker's arguments, from the cheapest search on."""
    yield from patch.header("Found-by")
    if patch.checker == "sim":
        yield from (" ".join([*patch.header("Arguments"), f"--seed {seed} --seeds 1"]) for seed in range(SIMULATOR_SEEDS))
        return
    model, levels = ("--model witness ", (1, 2, 3, 5)) if patch.path.name.startswith("witness-") else ("", (2, 5))
    yield from (f"check {model}--level {level} --last-level {level} --minutes 2" for level in levels)
    yield f"check {model}--level 5 --last-level 5 --minutes 2 --depth-first"


@functools.cache
def passes_intact(command: tuple[str, ...], directory: Path) -> bool:
    """Many patches are found by the same search, which runs to its end without a bug."""
    return run(list(command), directory, "", 3600).status == 0


def violation(build: Build, patch: Patch) -> str:
    package = f"quorate-{patch.checker}"
    for arguments in searches(patch):
        command = [str(SCRATCH / "debug" / package), *arguments.split()]
        done = run(command, build.directories[package], patch.name, 3600)
        # A single excused seed exceeds the simulator's cap on excuses, but is no violation.
        if done.status != 0 and "one seed in a thousand is excused" not in done.output:
            found = re.search(r"^(seed \d+ FAILED|# ).*", done.output, re.M)
            if not found or ACCIDENT.search(found[0]) or patch.name not in done.switches:
                raise Failed(f"{package} {arguments} fails for another reason:\n{done.output[-2000:]}")
            if not passes_intact(tuple(command), build.directories[package]):
                raise Failed(f"{package} {arguments} also fails without the bug")
            return found[0]
    raise Failed(f"{package} finds nothing")


def run_patches(build: Build, patches: list[Patch], key: str) -> bool:
    """`key` is the header that names the tests."""
    cases = [(patch, test) for patch in patches for test in ([""] if patch.checker else patch.header(key))]
    if not cases:
        raise Failed(f"no selected patch has a line {key}")
    build.compile(program_of(test) or f"-p quorate-{patch.checker} --test all" for patch, test in cases)
    failures = 0
    for patch, test in cases:
        try:
            how = failed_assertion(build, patch, test) if test else violation(build, patch)
            print(f"{patch.name} detected {how:.200}", flush=True)
        except Failed as failure:
            failures += 1
            print(f"{patch.name} SURVIVED: {failure}", flush=True)
    print(f"{len(cases) - failures} passed, {failures} failed")
    return failures == 0
