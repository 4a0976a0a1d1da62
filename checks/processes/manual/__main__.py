"""Runs the examples of docs/concepts.md and docs/using-the-store.md, each against an empty store.

The code blocks must equal the marked parts of the example programs, and the output that the pages show must equal
what the programs and commands print. Go, Cargo, protoc and the Python package etcd3 are required.
The pictures of docs/learn-raft.md must equal those that are drawn from the output of its commands.
"""

import argparse
import difflib
import re
import shlex
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from checks.processes.manual import raft
from checks.support.harness import ROOT, Cluster, Failed, Report, missing_program, skip

CONCEPTS = ROOT / "docs/concepts.md"
GUIDE = ROOT / "docs/using-the-store.md"
MARKER = re.compile(r"^\s*(?://|#) (?:example: \w+|end of examples)\n", re.MULTILINE)
# Only ends an example that hangs.
TIMEOUT_SECONDS = 300


@dataclass(frozen=True)
class Program:
    """An example program. Paths are relative to the repository."""

    source: str
    command: list[str]
    build: str | None = None


PROGRAMS = {
    "go": Program(
        "checks/protocols/etcd/clients/go/manual/main.go",
        ["target/manual/example-go"],
        "go build -C checks/protocols/etcd/clients/go -o ../../../../../target/manual/example-go ./manual",
    ),
    "python": Program("checks/processes/manual/example.py", [sys.executable, "checks/processes/manual/example.py"]),
    "rust": Program(
        "checks/protocols/etcd/examples/manual.rs",
        ["target/interop/debug/examples/manual"],
        "cargo build --locked --manifest-path checks/protocols/etcd/Cargo.toml --target-dir target/interop --example manual",
    ),
}


def blocks(page: Path, language: str) -> str:
    """All code blocks of one language, concatenated."""
    found = re.findall(rf"^```{language}\b[^\n]*\n(.*?)^```$", page.read_text(), re.MULTILINE | re.DOTALL)
    if not found:
        raise Failed(f"{page.name} has no {language} block")
    return "".join(found)


def expect(page: Path, language: str, actual: str, origin: str) -> None:
    shown = blocks(page, language)
    if shown != actual:
        diff = difflib.unified_diff(shown.split("\n"), actual.split("\n"), page.name, origin, lineterm="")
        raise Failed("\n".join(diff))


@contextmanager
def empty_store(quorate: str) -> Iterator[dict[str, str]]:
    """Runs one member, and yields the environment for its clients."""
    with Cluster("quorate", [quorate, "serve"], size=1) as cluster:
        yield cluster.env | {"ETCDCTL_ENDPOINTS": cluster.endpoints[0].removeprefix("http://")}


def output(command: list[str], env: dict[str, str]) -> str:
    return subprocess.check_output(command, cwd=ROOT, env=env, text=True, timeout=TIMEOUT_SECONDS)


def check_commands(quorate: str) -> None:
    transcript = ""
    with empty_store(quorate) as env:
        for arguments in re.findall(r"^\$ quorate (.*)", blocks(CONCEPTS, "console"), re.MULTILINE):
            transcript += f"$ quorate {arguments}\n" + output([quorate, *shlex.split(arguments)], env)
    expect(CONCEPTS, "console", transcript, "output")


def check_program(quorate: str, language: str) -> None:
    program = PROGRAMS[language]
    parts = MARKER.split((ROOT / program.source).read_text())[1:-1]
    expect(GUIDE, language, textwrap.dedent("".join(parts)), program.source)
    if program.build:
        subprocess.run(shlex.split(program.build), cwd=ROOT, check=True)
    with empty_store(quorate) as env:
        expect(GUIDE, "text", output(program.command, env), "output")


def main() -> int:
    names = ["commands", *PROGRAMS, "raft"]
    parser = argparse.ArgumentParser(prog="python3 -m checks.processes.manual", description=__doc__)
    parser.add_argument("quorate", type=Path, help="the quorate binary")
    parser.add_argument("--only", nargs="+", choices=names, default=names, help="the examples to run")
    parser.add_argument("--test-build", type=Path, help="the JSON messages of `cargo test --no-run`, to reuse its Raft tests")
    options = parser.parse_args()
    quorate = str(options.quorate.resolve())
    if "go" in options.only and (reason := missing_program("go")):
        skip(f"the Go examples: {reason}")
        options.only.remove("go")
    report = Report(verbose=True)
    for name in options.only:
        with report.attempt(name):
            if name in PROGRAMS:
                check_program(quorate, name)
            elif name == "raft":
                raft.check(options.test_build)
            else:
                check_commands(quorate)
    return report.finish()


if __name__ == "__main__":
    sys.exit(main())
