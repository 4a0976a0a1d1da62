"""Reads the bug patches, and applies one to copies of the files that it changes."""

import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from checks.support.harness import ROOT, Failed


class Patch:
    """One of `bugs/` is named by its number, and one of a checker's `broken/` like `sim/store-not-synced`."""

    def __init__(self, path: Path) -> None:
        self.path, self.text = path, path.read_text()
        self.checker = path.parent.parent.name if path.parent.name == "broken" else None
        self.name = f"{self.checker}/{path.stem}" if self.checker else path.stem.partition("-")[0]
        self.files: list[str] = re.findall(r"^\+\+\+ b/(\S+)", self.text, re.M)
        if not self.files or (not self.checker and len(self.header("Killed-by")) != 1):
            raise Failed(f"{path} needs one line `Killed-by: ...` and a diff")

    def header(self, key: str) -> list[str]:
        return re.findall(rf"^{key}: (.+)$", self.text, re.M)

    def apply(self) -> dict[str, bytes]:
        with tempfile.TemporaryDirectory() as scratch:
            for name in self.files:
                Path(scratch, name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(ROOT / name, Path(scratch, name))
            if subprocess.run(["git", "apply", self.path], cwd=scratch).returncode != 0:
                raise Failed(f"{self.path} no longer applies; checks/proof/README.md shows how to update it")
            return {name: Path(scratch, name).read_bytes() for name in self.files}


def source_files(*patterns: str) -> list[str]:
    """The repository's files, committed or not."""
    listed = subprocess.check_output(["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", *patterns], cwd=ROOT, text=True)
    return sorted({name for name in listed.split("\0") if (ROOT / name).is_file()})


def read_patches() -> list[Patch]:
    patches = [Patch(ROOT / name) for name in source_files("checks/*/bugs/*.patch", "checks/*/broken/*.patch")]
    if len({patch.name for patch in patches}) != len(patches):
        raise Failed("two patches have the same number")
    if missing := {f"{number:02}" for number in range(1, 52)} - {patch.name for patch in patches}:
        raise Failed(f"there is no patch for the historical bugs {', '.join(sorted(missing))}")
    if not {"sim", "model"} <= {patch.checker for patch in patches}:
        raise Failed("the patches of the simulator or the model are missing")
    return patches
