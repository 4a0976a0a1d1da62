"""The results of a check, and the last line of its output, which `.ci/run` reads."""

import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

FAILURES = (OSError, RuntimeError, subprocess.SubprocessError)


class Report:
    """Counts and prints results."""

    def __init__(self, verbose: bool = False) -> None:
        self.verbose, self.passed, self.failed = verbose, 0, 0

    def ok(self, name: str) -> None:
        self.passed += 1
        if self.verbose:
            print(f"  ok {name}", flush=True)

    def fail(self, reason: str) -> None:
        self.failed += 1
        print(f"  FAIL {reason}", flush=True)

    def check(self, name: str, passed: bool, detail: object = "") -> None:
        if passed:
            self.ok(name)
        else:
            self.fail(f"{name}: {detail}")

    def equal(self, name: str, found: object, expected: object) -> None:
        self.check(name, found == expected, f"{found}, but expected {expected}")

    @contextmanager
    def attempt(self, name: str) -> Iterator[None]:
        """A check that passes unless the block fails."""
        try:
            yield
            self.ok(name)
        except FAILURES as error:
            self.fail(f"{name}: {error}")

    @contextmanager
    def part(self, name: str) -> Iterator[Path]:
        """Provides a directory for the part's files and logs, which is kept if a check fails."""
        passed, failed, start = self.passed, self.failed, time.monotonic()
        directory = Path(tempfile.mkdtemp(prefix=f"check-{name}-"))
        try:
            yield directory
        except FAILURES as error:
            self.fail(f"{name}: {error}")
        print(f"{name}: {self.passed - passed} passed, {self.failed - failed} failed in {time.monotonic() - start:.0f} s", flush=True)
        if self.failed == failed:
            shutil.rmtree(directory)
        else:
            print(f"  logs are in {directory}", flush=True)

    def finish(self) -> int:
        print(f"{self.passed} passed, {self.failed} failed")
        return 1 if self.failed or not self.passed else 0
