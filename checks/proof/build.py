"""Writes the instrumented copy of the sources to `target/proof`, builds its programs, and runs them.

The copy has its own target directory, so that nothing with a bug in it can be mistaken for the product.
"""

import contextlib
import fcntl
import json
import os
import re
import shutil
import signal
import subprocess
import tempfile
import threading
import tomllib
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from checks.support.harness import ROOT, Failed
from checks.proof.patches import Patch, source_files
from checks.proof.rewrite import File

HERE = Path(__file__).resolve().parent
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
SCRATCH = TARGET / "proof"
TREE = SCRATCH / "tree"
SWITCH_MANIFEST = """
package = { name = "proof", edition = "2024" }
lib = { path = "switch.rs" }
"""


@dataclass
class Run:
    status: int
    output: str
    cpu_seconds: float
    switches: list[str]

    @property
    def passed(self) -> bool:
        return self.status == 0 and "test result: ok. 1 passed" in self.output


def instrument(patches: list[Patch], sources: dict[str, bytes]) -> list[File]:
    """Rewrites `sources` in place, and returns the files that changed."""
    mutated: set[str] = set()
    for pattern in re.findall(r"^[^#\n].*", (HERE / "mutated.txt").read_text(), re.M):
        if not (names := source_files(f"crates/{pattern}")):
            raise Failed(f"mutated.txt: no file matches {pattern}")
        mutated.update(name for name in names if name.endswith(".rs") and not name.endswith("/tests.rs"))
    files = {name: File(name, sources[name]) for name in sorted(mutated.union(*(patch.files for patch in patches))) if name in sources}
    problems = []
    for patch in patches:
        try:
            for name, patched in patch.apply().items():
                files[name].add_patch(patch.name, patched)
        except (Failed, FileNotFoundError) as problem:
            problems.append(f"{patch.name}: {problem}")
    if problems:
        raise Failed("\n".join(problems))
    sources.update({name: file.instrumented(name in mutated) for name, file in files.items()})
    return list(files.values())


def write_tree(sources: dict[str, bytes]) -> None:
    """Unchanged files keep their modification time, so that Cargo does not rebuild them."""
    for path in sorted(TREE.rglob("*"), reverse=True):
        if path.is_file() and str(path.relative_to(TREE)) not in sources:
            path.unlink()
        elif path.is_dir() and not any(path.iterdir()):
            # Cargo would take the directory of a deleted crate for a member of the workspace.
            path.rmdir()
    for name, content in sources.items():
        path = TREE / name
        if not path.exists() or path.read_bytes() != content:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)
            if (ROOT / name).exists():
                shutil.copymode(ROOT / name, path)


def reuse_dependencies() -> None:
    """Takes the third-party crates from the main build. Only libraries are linked, because Cargo overwrites other files in place."""

    def link_or_copy(source: str, copy: str) -> None:
        (os.link if source.endswith((".rlib", ".rmeta", ".so")) else shutil.copy2)(source, copy)

    units = [path.parent for path in TARGET.glob("debug/build/*/*/fingerprint") if not path.parts[-3].startswith("quorate")]
    if not units and (TARGET / "debug/quorate").exists():
        raise Failed(f"{TARGET}/debug has an unknown layout: update reuse_dependencies")
    for unit in units:
        if not (copy := SCRATCH / unit.relative_to(TARGET)).exists():
            shutil.copytree(unit, copy, copy_function=link_or_copy)


class Build:
    """A program is named by Cargo's arguments, such as `-p quorate-wal --test all`. A test is a program, a space and a name."""

    def __init__(self, patches: list[Patch], optimized: bool) -> None:
        TREE.mkdir(parents=True, exist_ok=True)
        self.lock = open(SCRATCH / "lock", "w")
        fcntl.flock(self.lock, fcntl.LOCK_EX)
        sources = {name: (ROOT / name).read_bytes() for name in source_files()}
        files = instrument(patches, sources)
        self.mutants = {name: code for file in files for name, code in file.mutants.items()}
        self.directories: dict[str, Path] = {}
        self.targets: dict[str, str] = {}
        self.executables: dict[str, str] = {}
        self.profile: list[str] = []
        sources["crates/proof/switch.rs"] = (HERE / "switch.rs").read_bytes()
        sources["crates/proof/Cargo.toml"] = SWITCH_MANIFEST.encode()
        for package in json.loads(subprocess.check_output(["cargo", "metadata", "--no-deps", "--format-version=1"], cwd=ROOT))["packages"]:
            name, directory = package["name"], Path(package["manifest_path"]).parent.relative_to(ROOT)
            self.directories[name] = TREE / directory
            manifest = ""
            if any(Path(file.path).is_relative_to(directory) for file in files):
                manifest += f"\n[dependencies.proof]\npath = '{TREE}/crates/proof'\n"
            # Only `--workspace` gives dependencies the features of the main build. To select a program in it, each gets a unique name.
            for target in package["targets"]:
                if target["test"] and (kind := target["kind"][0]) in ("lib", "test"):
                    alias = target["name"] if kind == "lib" else f"{name}-{target['name']}"
                    self.targets[f"-p {name} --lib" if kind == "lib" else f"-p {name} --test {target['name']}"] = alias
                    manifest += f"\n[[test]]\nname = '{alias}'\npath = '{Path(target['src_path']).relative_to(ROOT / directory)}'\n"
            sources[f"{directory}/Cargo.toml"] += manifest.encode()
            if not optimized:
                self.profile += [f"--config=profile.dev.package.{name}.{setting}" for setting in ("opt-level=0", "codegen-units=256")]
        write_tree(sources)
        reuse_dependencies()

    def compile(self, programs: Iterable[str]) -> None:
        """Builds these test programs, and the binaries of their packages."""
        command = ["cargo", "build", "--workspace", "--offline", "--quiet", "--keep-going", "--message-format=json", f"--target-dir={SCRATCH}"]
        targets = [f"--test={target}" for target in {self.targets[program] for program in programs}]
        done = subprocess.run([*command, *self.profile, *targets], cwd=TREE, capture_output=True, text=True)
        errors = ""
        for message in map(json.loads, done.stdout.splitlines()):
            if message.get("executable") and message["profile"]["test"]:
                self.executables[message["target"]["name"]] = message["executable"]
            elif message["reason"] == "compiler-message" and message["message"]["level"] == "error":
                errors += message["message"]["rendered"]
        if done.returncode != 0:
            raise Failed(f"{errors or done.stderr}The copy in {TREE} does not compile.")

    def run_program(self, program: str, arguments: list[str], on: str = "", cpu_limit: int = 600) -> Run:
        return run([self.executables[self.targets[program]], *arguments], self.directories[program.split()[1]], on, cpu_limit)

    def run_test(self, test: str, on: str = "", cpu_limit: int = 600) -> Run:
        return self.run_program(program_of(test), ["--exact", test.split()[-1]], on, cpu_limit)


def program_of(test: str) -> str:
    return test.rpartition(" ")[0]


def run(command: list[str], directory: Path, on: str, cpu_limit: int) -> Run:
    """Runs a command with one switch on. It is killed at its limit of CPU time, or if it hangs."""
    # Whether a test detects a bug must not depend on the caller's seeds or campaign lengths.
    env = {name: value for name, value in os.environ.items() if not name.startswith("QUORATE_")}
    env |= tomllib.loads((ROOT / ".cargo/config.toml").read_text())["env"]
    env |= {"RUST_BACKTRACE": "0", "PROPTEST_DISABLE_FAILURE_PERSISTENCE": "1", "PROPTEST_MAX_SHRINK_ITERS": "0"}
    with tempfile.NamedTemporaryFile("r") as log, tempfile.TemporaryFile("w+", errors="replace") as output:
        env |= {"CARGO_MANIFEST_DIR": str(directory), "PROOF_ON": on, "PROOF_LOG": log.name}
        limited = ["sh", "-c", f'ulimit -t {cpu_limit} && exec "$@"', "sh", *command]
        process = subprocess.Popen(limited, cwd=directory, env=env, stdin=subprocess.DEVNULL, stdout=output, stderr=output, process_group=0)

        def kill() -> None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)

        timer = threading.Timer(120 + 3 * cpu_limit, kill)
        timer.start()
        try:
            _, status, usage = os.wait4(process.pid, 0)
        finally:
            timer.cancel()
            kill()
        process.returncode = os.waitstatus_to_exitcode(status)
        output.seek(0)
        return Run(process.returncode, output.read(), usage.ru_utime + usage.ru_stime, sorted(set(log.read().split())))
