"""Records which mutants each test reaches, and runs a mutant against only those tests, the most promising first."""

import json
import re
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from typing import TypedDict

from checks.support.harness import Failed
from checks.proof.build import SCRATCH, Build, program_of

COVERAGE = SCRATCH / "coverage.jsonl"


class Record(TypedDict):
    test: str
    passed: bool
    cpu_seconds: float
    switches: list[str]


def read_coverage(build: Build) -> list[Record]:
    """Each test's latest record, since the mutants last changed."""
    first = json.dumps(build.mutants) + "\n"
    if not COVERAGE.exists() or not COVERAGE.read_text().startswith(first):
        COVERAGE.write_text(first)
    records = {record["test"]: record for record in map(json.loads, COVERAGE.read_text().splitlines()[1:])}
    return list(records.values())


def measure(build: Build, programs: list[str], pattern: str, cpu_limit: int, jobs: int) -> None:
    """Runs the matching tests that have not passed yet, each in its own process."""
    build.compile(programs)
    known = {record["test"] for record in read_coverage(build) if record["passed"]}
    listed = (f"{program} {name}" for program in programs for name in re.findall(r"(\S+): test\n", build.run_program(program, ["--list"]).output))

    def record_test(test: str) -> None:
        run = build.run_test(test, "", cpu_limit)
        with COVERAGE.open("a") as file:
            file.write(json.dumps(Record(test=test, passed=run.passed, cpu_seconds=run.cpu_seconds, switches=run.switches)) + "\n")
        if not run.passed:
            print(f"not counted: {test} (status {run.status} after {run.cpu_seconds:.0f} s)", flush=True)

    with ThreadPoolExecutor(jobs) as pool:
        list(pool.map(record_test, [test for test in listed if test not in known and re.search(pattern, test)]))
    passed = [record for record in read_coverage(build) if record["passed"]]
    reached = {name for record in passed for name in record["switches"]}
    outcomes = [name for name in build.mutants if name.endswith((":true", ":false"))]
    for name in outcomes:
        if name not in reached:
            place, _, forced = name.rpartition(":")
            print(f"{place} never {'false' if forced == 'true' else 'true'}: {build.mutants[name]:.100}")
    print(f"{len(passed)} tests cover {len(reached.intersection(outcomes))} of {len(outcomes)} outcomes of conditions")


def candidates(name: str, records: list[Record], popularity: Counter[str]) -> list[Record]:
    """The tests that reach a mutant. A test comes early if it is fast and reaches parts of the same file that few others do."""
    file = name.partition(":")[0]

    def promise(record: Record) -> float:
        return sum(1 / popularity[other] for other in record["switches"] if other.startswith(file)) / (record["cpu_seconds"] + 0.02)

    return sorted((record for record in records if name in record["switches"]), key=promise, reverse=True)


def is_killed(build: Build, name: str, records: list[Record], budget: float) -> bool:
    """Nearly all tests reach some mutants. One that outlasts the budget of CPU time counts as a survivor."""
    tried = 0
    for record in records:
        if record["cpu_seconds"] <= budget:
            budget, tried = budget - record["cpu_seconds"], tried + 1
            test, cpu_limit = record["test"], int(5 + 5 * record["cpu_seconds"])
            # A flaky test must not count, so it has to fail twice and pass in between.
            if all(build.run_test(test, on, cpu_limit).passed == (not on) for on in (name, "", name)):
                print(f"{name} killed by {test}", flush=True)
                return True
    print(f"{name} SURVIVED {tried} of {len(records)} tests: {build.mutants[name]:.100}", flush=True)
    return False


def score(build: Build, names: list[str], budget: int, jobs: int) -> bool:
    records = [record for record in read_coverage(build) if record["passed"]]
    if not records:
        raise Failed("run `coverage` first")
    popularity = Counter(name for record in records for name in record["switches"])
    reaching = {name: candidates(name, records, popularity) for name in names}
    build.compile(program_of(record["test"]) for name in names for record in reaching[name])
    with ThreadPoolExecutor(jobs) as pool:
        killed = sum(pool.map(lambda name: is_killed(build, name, reaching[name], budget), names))
    print(f"{killed} of {len(names)} killed; there are {len(build.mutants)} mutants")
    return killed == len(names)
