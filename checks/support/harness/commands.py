"""Programs other than servers."""

import subprocess
from contextlib import suppress
from pathlib import Path

from checks.support.harness.member import environment
from checks.support.harness.waiting import Failed

# Seconds. A restore on a busy machine needs far more than a request.
COMMAND_TIMEOUT = 600


def execute(*command: str | Path, input: str = "", seconds: float = COMMAND_TIMEOUT, cwd: Path | None = None) -> subprocess.CompletedProcess[str]:
    try:
        return subprocess.run(command, input=input, capture_output=True, text=True, env=environment(), timeout=seconds, cwd=cwd)
    except subprocess.TimeoutExpired as expired:
        raise Failed(str(expired)) from None


def output(*command: str | Path, input: str = "", seconds: float = COMMAND_TIMEOUT) -> str:
    """The command must succeed."""
    done = execute(*command, input=input, seconds=seconds)
    if done.returncode:
        raise Failed(f"{' '.join(map(str, command))} ended with {done.returncode}: {done.stdout}{done.stderr}")
    return done.stdout


class Dialog:
    """A program that answers each line with a line."""

    def __init__(self, command: list[str]) -> None:
        self.command, pipe = command, subprocess.PIPE
        self.process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True, env=environment())

    def read(self) -> str:
        assert self.process.stdout
        if not (line := self.process.stdout.readline()):
            raise Failed(f"{' '.join(self.command)} has ended: {self.close()}")
        return str(line)

    def ask(self, line: str) -> str:
        # If it has ended, `read` reports why.
        with suppress(BrokenPipeError):
            print(line, file=self.process.stdin, flush=True)
        return self.read()

    def close(self) -> str:
        """Kills it, and returns its error output."""
        assert self.process.stderr
        self.process.kill()
        self.process.wait()
        return str(self.process.stderr.read().strip())
