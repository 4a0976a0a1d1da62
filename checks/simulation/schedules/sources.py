"""Copies redb and our sources into the target directory, with the primitives of `scheduled` in place of std's.

Whole modules are replaced, so a primitive that `scheduled` lacks is a compile error.
"""

import json
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
TARGET = ROOT / "target/schedules"

SCHEDULED_CRATES = ["crates/base", "crates/kv"]
PLAIN_CRATES = ["crates/marks", "crates/proto"]
# Files of crates that are too large to build. They become modules of the check.
MODULES = [
    "crates/env/src/thread.rs",
    "crates/member/src/gate/list_threads.rs",
    "crates/member/src/gate/workers.rs",
    "crates/member/src/store/shared_kv.rs",
    *(f"crates/quorate/src/host/{name}.rs" for name in ("executor", "executor/pooled", "pool", "wakers", "work")),
]
# What those files import from their surroundings.
STAND_INS = r"\b(?:quorate_env|quorate|quorate_dir::lock|quorate_node::\w+|tokio::(?:runtime|task)|crate::(?:error|status))::|\bcrate::(?=Error|is_simulated)"
# Thresholds that `Options` does not set, and that a store of a few hundred keys would never reach.
CONSTANTS = [
    ("store/view/count.rs", "SPAN_ROWS", 8),
    ("store/vacancies.rs", "MIN_ROWS", 1),
    ("store/vacancies.rs", "MAX_ROWS", 8),
    ("store/vacancies.rs", "CREATED_BYTES", 2000),
    ("rules/select.rs", "COUNTED_ROWS", 2),
    ("rules/range.rs", "SHARE", 32),
    ("store/reserve.rs", "STEP", 32 << 10),
]
LAYERS = {"buffered": "Buffered", "backend": "Backend", "checked": "ChecksummedFile"}
# Ways to reach a primitive that the substitution does not handle.
ESCAPES = r"\b(?:std|core)(?:::\{[^;]*\b(?:sync|thread|time)\b|::\*|\s+as\b)|\b(?:parking_lot|crossbeam\w*|once_cell|arc_swap)::"


class Unsupported(Exception):
    """The sources have changed in a way that this file must follow."""


def replace(path: Path, pattern: str, replacement: str, required: bool = True) -> None:
    text, count = re.subn(pattern, replacement, path.read_text(), flags=re.MULTILINE)
    if required and count == 0:
        raise Unsupported(f"nothing in {path} matches {pattern}")
    path.write_text(text)


def substitute(path: Path) -> None:
    """Keeps the line numbers, so that a panic names a line of the original."""
    text = re.sub(r"(?:::)?\b(?:std|core)::(sync|thread|time)\b", r"::scheduled::\1", path.read_text())
    text = re.sub(r"\b(?:std::)?thread_local!", "::scheduled::thread_local!", text)
    # The scheduler tells the callers of a function such as `lock` apart.
    text = re.sub(r"^(?= *(?:pub\S* )?fn [^{;]*-> (?:Mutex|RwLock\w+)Guard<)", "#[track_caller] ", text, flags=re.MULTILINE)
    if escape := re.search(ESCAPES, re.sub(r"//.*", "", text)):
        raise Unsupported(f"{path}: `{escape[0]}` would escape the scheduler; import from std::sync, std::thread or std::time")
    path.write_text(text)


def redb_directory() -> Path:
    """The version of the main workspace's lock file, in Cargo's registry."""
    command = ["cargo", "metadata", "--locked", "--format-version=1", "--filter-platform=host-tuple"]
    packages = json.loads(subprocess.check_output(command, cwd=ROOT))["packages"]
    (manifest,) = (package["manifest_path"] for package in packages if package["name"] == "redb")
    return Path(manifest).parent


def copy(tree: Path, revision: str | None) -> None:
    paths = ["Cargo.toml", *SCHEDULED_CRATES, *PLAIN_CRATES, *MODULES]
    pack = ["git", "archive", revision] if revision else ["tar", "-cf-"]
    subprocess.run(["tar", "-xf-"], input=subprocess.check_output(pack + paths, cwd=ROOT), cwd=tree, check=True)
    shutil.copytree(redb_directory(), tree / "redb")


def instrument(tree: Path) -> None:
    for crate in (tree / name for name in [*SCHEDULED_CRATES, "redb"]):
        for path in crate.glob("src/**/*.rs"):
            substitute(path)
        replace(crate / "Cargo.toml", r"\Z", f'\n[dependencies.scheduled]\npath = "{HERE / "scheduled"}"\n')
        replace(crate / "src/lib.rs", r"\A", "#![allow(warnings)] ")
    for name in MODULES:
        substitute(tree / name)
        replace(tree / name, STAND_INS, "crate::stand_ins::", required=False)
    # With all 131 stripes of redb's cache, most steps would only scan their locks.
    replace(tree / "redb/src/tree_store/page_store/cached_file.rs", r"(fn lock_stripes\(\) -> u64 \{\s*)\d+", r"\g<1>31")
    kv = tree / "crates/kv/src"
    for file, name, value in CONSTANTS:
        replace(kv / file, rf"(const {name}: \w+ = ).*;", rf"\g<1>{value};")
    for module, name in LAYERS.items():
        replace(kv / f"store/{module}.rs", r"pub\((?:crate|super)\) (?!use)", "pub ")
        replace(kv / "store/mod.rs", rf"^.*\bmod {module};", f"pub mod {module};")
        replace(kv / "lib.rs", r"\Z", f"pub use store::{module}::{name};\n")


def files(tree: Path) -> dict[Path, bytes]:
    return {path.relative_to(tree): path.read_bytes() for path in tree.rglob("*") if path.is_file()}


def prepare(revision: str | None, patch: Path | None) -> None:
    with tempfile.TemporaryDirectory() as directory:
        tree = Path(directory)
        copy(tree, revision)
        if patch:
            # This fails if the patch changes a file that the check does not build.
            subprocess.run(["patch", "-p1", "--force", "--quiet", "--input", patch.resolve()], cwd=tree, check=True)
        instrument(tree)
        new = files(tree)
    # Only changed files are written, so that Cargo rebuilds no more than it must.
    tree = TARGET / "src"
    old = files(tree)
    for path in old.keys() - new.keys():
        (tree / path).unlink()
    for path, content in new.items() - old.items():
        (tree / path).parent.mkdir(parents=True, exist_ok=True)
        (tree / path).write_bytes(content)
