"""Running commands, and waiting for events."""

import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

from checks.support.harness import ROOT, Failed, waiting

CHART = ROOT / "packaging/helm/quorate"
# Seconds. Generous, because the machine may be busy.
DEADLINE = 240

Json = dict[str, Any]
T = TypeVar("T")


def require(holds: object, message: str) -> None:
    if not holds:
        raise Failed(message)


def attempt(*command: str | Path, stdin: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=4 * DEADLINE)


def output_of(done: subprocess.CompletedProcess[str]) -> str:
    require(done.returncode == 0, f"{' '.join(map(str, done.args))}: {done.stderr.strip()}")
    return done.stdout


def run(*command: str | Path, stdin: str = "") -> str:
    return output_of(attempt(*command, stdin=stdin))


def refused(done: subprocess.CompletedProcess[str], reason: str) -> None:
    """Requires that the command failed, and gave this reason."""
    command = " ".join(map(str, done.args))
    require(done.returncode != 0 and reason in done.stderr, f"{command}: expected {reason!r}, got {done.returncode}: {done.stderr}")


def wait_for(what: str, poll: Callable[[], T | None]) -> T:
    """Polls until the result is true. `Failed` counts as false until the deadline."""
    return waiting.wait_for(what, poll, DEADLINE, interval=0.25, tolerate=(Failed,))
