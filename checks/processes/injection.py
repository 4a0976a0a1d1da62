"""System calls that fail: `strace` attached to a running server makes one of them fail on certain files, and notes what comes after."""

import os
import re
import subprocess
from pathlib import Path
from typing import Self

from checks.support.harness import Failed
from checks.processes import strace

# All by which bytes come to a file or become durable.
CALLS = "pwritev,pwrite64,pwritev2,write,fdatasync,fsync,ftruncate"


def missing() -> str | None:
    """Why no call can be made to fail here."""
    if reason := strace.missing():
        return reason
    with subprocess.Popen(["sleep", "60"]) as sleeper:
        try:
            with Injection(sleeper.pid, [], "fdatasync:error=EIO", Path(os.devnull)):
                return None
        except Failed as failed:
            return str(failed)
        finally:
            sleeper.kill()


class Injection:
    """Tampers with calls on these files, or else on all, until the process or the `with` block ends. `fault` is in strace's syntax.

    With `when=3`, only the third such call of each thread fails, so that a retry succeeds and shows in the trace.
    """

    def __init__(self, pid: int, files: list[Path], fault: str, trace: Path) -> None:
        self.trace, paths = trace, [word for file in files for word in ("-P", str(file))]
        self.command = ["strace", "-f", "-y", "-s", "0", "-e", f"trace={CALLS}", "-e", "signal=none", *paths]
        self.command += ["-e", f"inject={fault}", "-o", str(trace), "-p", str(pid)]

    def __enter__(self) -> Self:
        self.process = subprocess.Popen(self.command, stderr=subprocess.PIPE, stdin=subprocess.DEVNULL, text=True)
        assert self.process.stderr
        heard = ""
        while "attached" not in heard:
            line = self.process.stderr.readline()
            if not line:
                self.process.wait()
                raise Failed(f"strace cannot attach: {heard}")
            heard += line
        return self

    def __exit__(self, *_: object) -> None:
        self.process.terminate()
        self.process.communicate()

    def injected(self) -> bool:
        return b"(INJECTED)" in self.trace.read_bytes()

    def after(self) -> tuple[str, list[str]]:
        """The first call that failed, and the calls on these files that began later."""
        lines = self.trace.read_text(errors="replace").splitlines()
        first = next(number for number, line in enumerate(lines) if "(INJECTED)" in line)
        return lines[first], [line for line in lines[first + 1 :] if re.match(r"\d+ +\w+\(", line)]
