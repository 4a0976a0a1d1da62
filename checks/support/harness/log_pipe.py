"""A pipe between a member and its log file, as under a container runtime or the journal. A check can pause its reader and fill it."""

import os
import select
import signal
import subprocess
from contextlib import suppress
from typing import Self

from checks.support.harness.member import Member
from checks.support.harness.waiting import Timeout


class LogPipe:
    """Enter the `with` block before the member starts, and leave it after the member has ended."""

    def __init__(self, member: Member) -> None:
        self.member = member

    def __enter__(self) -> Self:
        source, self.member.pipe = os.pipe()
        with open(source, "rb") as pipe, open(self.member.log, "ab") as log:
            self.reader = subprocess.Popen(["cat"], stdin=pipe, stdout=log)
        return self

    def __exit__(self, *_: object) -> None:
        """Waits until the log has everything that was written."""
        assert self.member.pipe is not None
        os.close(self.member.pipe)
        self.member.pipe = None
        self.reader.send_signal(signal.SIGCONT)
        try:
            self.reader.wait(Timeout.seconds)
        finally:
            self.reader.kill()

    def fill(self) -> None:
        """Writes empty lines until not even one byte fits. The reader must be paused."""
        # Opened again, because O_NONBLOCK on a shared descriptor would also apply to the member.
        pipe = os.open(f"/proc/self/fd/{self.member.pipe}", os.O_WRONLY | os.O_NONBLOCK)
        try:
            for size in (select.PIPE_BUF, 1):
                with suppress(BlockingIOError):
                    while True:
                        os.write(pipe, b"\n" * size)
        finally:
            os.close(pipe)
