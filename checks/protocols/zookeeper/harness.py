"""What the checks of third-party software share: options, and the line protocol of the programs in `programs/`.

A program prints `ok NAME` or `FAIL NAME: REASON` for each check, `note TEXT` for an observation, and `done` at its end. It has no
access to the servers' processes: it prints `request ACTION ARGUMENTS...` and waits for an empty line, which means that it was done.
"""

import argparse
import hashlib
import os
import shutil
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from checks.support.harness import Report
from checks.support.harness.servers import HOST, Servers
from checks.protocols.zookeeper.servers import CACHE, QUICK_JVM

PROGRAMS = Path(__file__).resolve().parent / "programs"
# Ends a program that hangs. Each wait within a program has a shorter limit.
PROGRAM_TIMEOUT = 1800

Actions = Mapping[str, Callable[..., object]]


def parser(subcommand: str, description: str | None, protocol: str = "zookeeper") -> argparse.ArgumentParser:
    """The common options. `quorate` is None if the check is to run against the protocol's original server."""
    options = argparse.ArgumentParser(
        prog=f"python3 -m checks.protocols.{protocol} {subcommand}", description=description, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    server = options.add_mutually_exclusive_group(required=True)
    server.add_argument("quorate", nargs="?", type=Path, help="the Quorate binary")
    server.add_argument(f"--{protocol}", action="store_true", help="run against the original server instead, to validate the check itself")
    options.add_argument("--verbose", action="store_true", help="also print the checks that pass")
    return options


@contextmanager
def running(servers: Servers, directory: Path) -> Iterator[Servers]:
    """Runs the servers and keeps their logs in `directory`. It is an error if a member has exited by itself."""
    with servers:
        try:
            yield servers
            for i, process in servers.processes.items():
                if process.poll() is not None:
                    raise RuntimeError(f"{servers.name} member {i} exited with code {process.returncode}:\n{servers.log_tail(i)}")
        finally:
            for log in servers.logs:
                shutil.copy(log, directory / f"{servers.name}-{log.name}")


def replace_leader(servers: Servers) -> None:
    """Kills the leader, waits for its successor, and restarts the killed member."""
    leader = servers.leader()
    servers.kill(leader)
    servers.leader()
    servers.start(leader)


def server_actions(servers: Servers) -> Actions:
    return {
        "replace-leader": lambda: replace_leader(servers),
        "kill": lambda address: servers.kill(servers.addresses.index(address)),
        "start": lambda address: servers.start(servers.addresses.index(address)),
    }


@contextmanager
def child(command: Sequence[str], timeout: int, **options: Any) -> Iterator[subprocess.Popen[str]]:
    """A process with piped input and output. It is killed at the end of the block, or after `timeout` seconds."""
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, errors="replace", **options) as process:
        watchdog = threading.Timer(timeout, process.kill)
        watchdog.start()
        try:
            yield process
        finally:
            watchdog.cancel()
            process.kill()


def run_program(report: Report, directory: Path, command: Sequence[str], actions: Actions) -> None:
    """Runs a program to its end, records its results and carries out its requests."""
    with open(directory / "program.log", "a") as log, child(command, PROGRAM_TIMEOUT, stderr=log, cwd=directory) as process:
        assert process.stdin and process.stdout
        for line in process.stdout:
            kind, _, rest = line.rstrip("\n").partition(" ")
            print(time.strftime("%H:%M:%S"), line, end="", file=log, flush=True)
            if kind == "ok":
                report.ok(rest)
            elif kind == "FAIL":
                report.fail(rest)
            elif kind == "note":
                print(f"  {rest}", flush=True)
            elif kind == "request":
                action, *arguments = rest.split()
                actions[action](*arguments)
                print(file=process.stdin, flush=True)
            elif kind == "done":
                return
        raise RuntimeError(f"the program ended early with code {process.wait()}")


def run_tool(command: Sequence[str | Path], **options: Any) -> None:
    result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, **options)
    if result.returncode != 0:
        raise RuntimeError(f"{command[0]} exited with code {result.returncode}:\n{result.stdout[-2000:]}{result.stderr[-2000:]}")


def installed(cache: Path, version: str, install: Callable[[Path], None]) -> Path:
    """A cached directory that `install` fills once for each `version`. An interrupted installation is never used."""
    path = cache / hashlib.sha256(version.encode()).hexdigest()[:16]
    if not path.exists():
        path.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=path.parent) as scratch:
            new = Path(scratch) / "new"
            new.mkdir()
            install(new)
            if not path.exists():
                new.rename(path)
    return path


def java(directory: Path, jars: str, *options: str) -> list[str]:
    """A JVM's command line up to the main class. All names that it can resolve are loopback addresses."""
    hosts = directory / "hosts"
    if not hosts.exists():
        # On Java 14 and later, the 3.4 client mistakes the last form for the host name.
        hosts.write_text(f"{HOST} localhost {socket.gethostname()} {HOST}/<unresolved>\n")
    return ["java", *QUICK_JVM, f"-Djdk.net.hosts.file={hosts}", "-Djava.net.preferIPv4Stack=true", *options, "-cp", jars]


def java_program(directory: Path, name: str, jars: str, *options: str) -> list[str]:
    """Compiles a program of `programs/java` against the given class path, and returns its command line."""
    sources = [PROGRAMS / "java" / f"{file}.java" for file in ("Check", name)]

    def build(classes: Path) -> None:
        run_tool(["javac", *(f"-J{option}" for option in QUICK_JVM), "-proc:none", "-cp", jars, "-d", classes, *sources])

    classes = installed(CACHE / "classes", jars + "".join(source.read_text() for source in sources), build)
    return [*java(directory, f"{classes}{os.pathsep}{jars}", *options), name]
