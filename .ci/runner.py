"""Runs steps in parallel, and decides what each one's outcome is.

Checks of real processes mostly wait, and suffer when they lack CPU time. So builds and lints run beside them at the lowest priority.
"""

import os
import re
import shutil
import signal
import subprocess
import time
from dataclasses import dataclass
from enum import Enum
from pathlib import Path


class Lane(Enum):
    """A pool of 12 slots, and how many of them a step occupies."""

    SHARED = ("foreground", 3)
    EXCLUSIVE = ("foreground", 12)
    BACKGROUND = ("background", 12)
    # Cargo locks the workspace's target directory, so these cannot overlap anyway.
    CARGO = ("cargo", 12)

    def __init__(self, pool: str, slots: int) -> None:
        self.pool, self.slots = pool, slots


@dataclass(frozen=True)
class Step:
    name: str
    # For `bash -euo pipefail`.
    script: str
    lane: Lane = Lane.SHARED
    # The names of earlier steps, separated by spaces.
    needs: str = ""
    # Commands or absolute paths, separated by spaces.
    programs: str = ""
    # Also installed, but the step runs without them, and reports what it has skipped.
    optional: str = ""
    # Files and directories, separated by spaces. A check without any always runs; see `selection.py`.
    inputs: str = ""


class Status(Enum):
    OK = "ok"
    SKIPPED = "skipped"
    FAILED = "FAILED"
    NOT_RUN = "not run"
    LEFT_OUT = "left out"


@dataclass
class Outcome:
    status: Status
    note: str = ""
    tests: int = 0
    seconds: float = 0
    cpu_seconds: float = 0
    # For a failed step, the part of its output that says why.
    excerpt: str = ""


def excerpt(output: str, limit: int = 120) -> str:
    """The end of the output. Cargo goes on after a failed test, so for Rust tests this is each failure's name and panic."""
    reports = re.findall(r"^---- \S.* stdout ----$(?s:.*?)(?=^---- \S.* stdout ----$|^failures:$)", output, re.M)
    if not reports:
        return "\n".join(output.splitlines()[-limit:])
    share = max(limit // len(reports), 10)
    lines: list[str] = []
    for report in reports:
        name, *rest = report.strip().splitlines()
        panic = next((at for at, line in enumerate(rest) if " panicked at " in line), max(len(rest) - share, 0))
        lines += [name, *rest[panic : panic + share]]
    return "\n".join(line[:400] for line in lines[: limit + len(reports)])


def missing_programs(names: str) -> list[str]:
    return [name for name in names.split() if not (os.path.exists(name) if os.path.isabs(name) else shutil.which(name))]


def select(steps: list[Step], names: list[str]) -> list[Step]:
    """The named steps and what they need. The name `lint` also stands for every `lint/...`."""
    wanted: set[str] = set()
    for name in names:
        matching = {step.name for step in steps if name in (step.name, step.name.partition("/")[0])}
        if not matching:
            raise LookupError(f"there is no step {name!r}; see --list")
        wanted |= matching
    for step in reversed(steps):
        if step.name in wanted:
            wanted.update(step.needs.split())
    return [step for step in steps if step.name in wanted]


class Runner:
    def __init__(self, logs: Path, *, strict: bool, keep_going: bool, timeout: float) -> None:
        self.logs, self.keep_going, self.timeout = logs, keep_going, timeout
        self.incomplete = Status.FAILED if strict else Status.SKIPPED
        self.outcomes: dict[str, Outcome] = {}
        self.running: dict[int, tuple[Step, subprocess.Popen[bytes], float]] = {}

    def run(self, steps: list[Step]) -> dict[str, Outcome]:
        for index, step in enumerate(steps):
            assert set(step.needs.split()) <= {earlier.name for earlier in steps[:index]}, f"{step.name} needs an unknown or later step"
        waiting = steps
        while waiting or self.running:
            waiting = [step for step in waiting if not self.dispatch(step)]
            if self.running:
                self.collect()
        return {step.name: self.outcomes[step.name] for step in steps}

    def dispatch(self, step: Step) -> bool:
        """Starts the step or settles its outcome. Returns false if it has to wait."""
        needs = step.needs.split()
        if any(name not in self.outcomes for name in needs):
            return False
        if not self.keep_going and any(outcome.status is Status.FAILED for outcome in self.outcomes.values()):
            self.outcomes[step.name] = Outcome(Status.NOT_RUN)
        elif unmet := [name for name in needs if self.outcomes[name].status is not Status.OK]:
            skipped = all(self.outcomes[name].status is Status.SKIPPED for name in unmet)
            self.outcomes[step.name] = Outcome(Status.SKIPPED if skipped else Status.NOT_RUN, f"needs {', '.join(unmet)}")
        elif missing := missing_programs(step.programs):
            self.outcomes[step.name] = Outcome(self.incomplete, f"{', '.join(missing)} not found")
        elif step.lane.slots + sum(other.lane.slots for other, _, _ in self.running.values() if other.lane.pool == step.lane.pool) > 12:
            return False
        else:
            self.start(step)
        return True

    def log(self, step: Step) -> Path:
        return self.logs / f"{step.name.replace('/', '-')}.log"

    def start(self, step: Step) -> None:
        print(f"=== {step.name}: started, writing to {self.log(step)}", flush=True)
        # The workspace's builds are the longest chain, so they go before other background work.
        niceness = {Lane.CARGO: "12", Lane.BACKGROUND: "19"}.get(step.lane, "0")
        command = ["nice", "-n", niceness, "bash", "-euo", "pipefail", "-c", step.script]
        with self.log(step).open("wb") as log:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.running[process.pid] = (step, process, time.monotonic())

    def collect(self) -> None:
        pid, status, usage = os.wait4(-1, os.WNOHANG)
        if pid not in self.running:
            for other, (_, _, started) in self.running.items():
                if time.monotonic() - started > self.timeout:
                    os.kill(other, signal.SIGKILL)
            time.sleep(0.2)
            return
        step, process, started = self.running.pop(pid)
        process.returncode = os.waitstatus_to_exitcode(status)
        output, seconds = self.log(step).read_text(errors="replace"), time.monotonic() - started
        if process.returncode != 0:
            outcome = Outcome(Status.FAILED, "timed out" if seconds > self.timeout else f"exit code {process.returncode}", excerpt=excerpt(output))
        elif skips := re.findall(r"^skipped: (.*)", output, re.M):
            outcome = Outcome(self.incomplete, "; ".join(dict.fromkeys(skips)))
        else:
            outcome = Outcome(Status.OK)
        counts = re.findall(r"^test result: \w+\. (\d+) passed", output, re.M) + re.findall(r"^(\d+) passed, \d+ failed", output, re.M)[-1:]
        outcome.tests = sum(map(int, counts))
        outcome.seconds, outcome.cpu_seconds = seconds, usage.ru_utime + usage.ru_stime
        self.outcomes[step.name] = outcome
        print(f"=== {step.name}: {outcome.status.value} after {seconds:.0f} s\n{output}", flush=True)
