"""Decides which steps run, and keeps the record of the inputs with which each slow step last passed.

CI has a clean checkout and no base commit to compare with, so the record is committed. A step runs unless the record proves that it has passed
with the same inputs.
"""

import hashlib
import subprocess
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from runner import Outcome, Status, Step, select

RECORD = Path(".ci/passed.txt")
HEADER = "# The fingerprint of the inputs with which each slow step last passed. `.ci/run --record` writes this file.\n"
# By the name of a step.
type Fingerprints = dict[str, str]


def is_within(file: str, paths: Iterable[str]) -> bool:
    return any(file == path or file.startswith(f"{path}/") for path in paths)


@dataclass(frozen=True)
class Sources:
    # The mode and object ID of each file in HEAD.
    committed: dict[str, str]
    # The files that differ from HEAD, including new ones.
    changed: list[str]

    @classmethod
    def read(cls, root: Path) -> "Sources":
        def git(*arguments: str) -> list[str]:
            return subprocess.check_output(["git", *arguments], cwd=root, text=True).split("\0")[:-1]

        entries = (entry.partition("\t") for entry in git("ls-tree", "-r", "-z", "HEAD"))
        changed = git("status", "--porcelain", "-z", "--untracked-files=all", "--no-renames")
        return cls({file: blob for blob, _, file in entries}, [entry[3:] for entry in changed])

    def fingerprints(self, steps: list[Step]) -> Fingerprints:
        """A slow step has none while one of its inputs has an uncommitted change."""
        fingerprints = {}
        for step in filter(is_slow, steps):
            # The preparations decide which programs the step gets, such as the version of etcd.
            parts = [it for it in select(steps, [step.name]) if it is step or is_preparation(it)]
            paths = {path for it in parts for path in it.inputs.split()}
            if not any(is_within(file, paths) for file in self.changed):
                files = [f"{blob} {file}" for file, blob in self.committed.items() if is_within(file, paths)]
                text = "\0".join([*(it.script for it in parts), *files])
                fingerprints[step.name] = hashlib.sha256(text.encode()).hexdigest()[:20]
        return fingerprints


def is_preparation(step: Step) -> bool:
    return step.name.startswith(("install/", "build/"))


def is_slow(step: Step) -> bool:
    return bool(step.inputs) and not is_preparation(step)


def left_out(steps: list[Step], current: Fingerprints, recorded: Fingerprints) -> dict[str, str]:
    """The steps that need not run, each with the reason."""
    unchanged = {name for name, fingerprint in current.items() if recorded.get(name) == fingerprint}
    wanted = [step.name for step in steps if step.name not in unchanged and not is_preparation(step)]
    running = select(steps, wanted)
    return {
        step.name: "no step that runs needs it" if is_preparation(step) else "it has passed with the same inputs"
        for step in steps
        if step not in running
    }


def updated(recorded: Fingerprints, outcomes: dict[str, Outcome], before: Fingerprints, after: Fingerprints) -> Fingerprints:
    """The record after a run. A failure removes the step's entry, and a pass counts only if the inputs stayed the same meanwhile."""
    failed = {name for name, it in outcomes.items() if it.status is Status.FAILED}
    passed = {name for name, it in outcomes.items() if it.status is Status.OK}
    kept = {name: fingerprint for name, fingerprint in recorded.items() if name not in failed}
    return kept | {name: fingerprint for name, fingerprint in before.items() if name in passed and after.get(name) == fingerprint}


def read_record(file: Path) -> Fingerprints:
    lines = file.read_text().splitlines() if file.exists() else []
    return {name: fingerprint for name, _, fingerprint in (line.partition(" ") for line in lines if not line.startswith("#"))}


def write_record(file: Path, steps: list[Step], record: Fingerprints) -> None:
    file.write_text(HEADER + "".join(f"{step.name} {record[step.name]}\n" for step in steps if step.name in record))
