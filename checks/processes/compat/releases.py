"""The released versions, and builds of them and of the working tree.

The releases share one target directory and an unoptimized profile, so that they share their dependencies. A release's binary is kept,
and its source is deleted again. The working tree uses its own target directory, where most of the work is usually done already.
"""

import contextlib
import json
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

RELEASES = {"0.1.0": "4e30b4e", "0.1.1": "b916fb8", "0.1.2": "ab9a9ff", "0.2.0": "c0881fd", "0.3.0": "c74afaf", "0.4.0": "8c40205"}

ROOT = Path(__file__).resolve().parents[3]
OUTPUT = ROOT / "target" / "compat"
BUILD = OUTPUT / "build"
PROFILE = {"inherits": '"release"', "opt-level": "0", "debug": "false", "debug-assertions": "true"}


def output_of(tree: Path, *command: str) -> bytes:
    return subprocess.run(command, cwd=tree, check=True, stdout=subprocess.PIPE).stdout


def target_of(tree: Path) -> Path:
    return ROOT / "target" if tree == ROOT else BUILD


def cargo(tree: Path, command: str, *arguments: str) -> None:
    settings = [f"--config=profile.compat.{name}={value}" for name, value in PROFILE.items()]
    profile = [] if tree == ROOT else ["--profile=compat", *settings]
    line = ["cargo", command, "--quiet", "--locked", f"--target-dir={target_of(tree)}", *profile, *arguments]
    subprocess.run(line, cwd=tree, check=True)


def packages(tree: Path) -> list[dict[str, Any]]:
    return list(json.loads(output_of(tree, "cargo", "metadata", "--no-deps", "--format-version=1"))["packages"])


@contextlib.contextmanager
def checkout(version: str) -> Iterator[Path]:
    """The source of a release, for the duration of the block."""
    tree = OUTPUT / version / "source"
    shutil.rmtree(tree, ignore_errors=True)
    tree.mkdir(parents=True)
    subprocess.run(["tar", "-x"], cwd=tree, check=True, input=output_of(ROOT, "git", "archive", RELEASES[version]))
    # Cargo identifies a workspace member by name, version and relative path, and would take one tree's build for another's.
    members = [f"--package={package['name']}" for package in packages(tree)]
    cargo(tree, "clean", *members)
    try:
        yield tree
    finally:
        cargo(tree, "clean", *members)
        shutil.rmtree(tree)


def current_binary() -> Path:
    print("building the working tree", flush=True)
    cargo(ROOT, "build", "--features=as-tested")
    return ROOT / "target" / "debug" / "quorate"


def released_binary(version: str) -> Path:
    binary = OUTPUT / version / "quorate"
    if not binary.exists():
        print(f"building {version}", flush=True)
        with checkout(version) as tree:
            cargo(tree, "build", "--package=quorate-cli", "--bin=quorate")
            (BUILD / "compat" / "quorate").replace(binary)
    return binary
