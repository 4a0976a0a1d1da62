"""Disks that fail: small ones, and ones that forget what was not synced. Each is mounted for the duration of a `with` block."""

import errno
import os
import shutil
import tempfile
from pathlib import Path
from typing import Self

from checks.support.harness import Failed, missing_program
from checks.support.harness.commands import Dialog, execute, output

# Precedes a command that uses a `SmallDisk`, which then needs no root.
PRIVATE_MOUNTS = ["unshare", "--mount", *(["--map-root-user"] if os.geteuid() else [])]
BALLAST_BYTES = 48 << 20


class SmallDisk:
    """A tmpfs, which takes memory only for what is written."""

    def __init__(self, at: Path, mib: int) -> None:
        self.at, self.mib, self.ballast = at, mib, at / "ballast"

    def __enter__(self) -> Self:
        output("mount", "-t", "tmpfs", "-o", f"size={self.mib}m", "tmpfs", self.at)
        return self

    def __exit__(self, *_: object) -> None:
        output("umount", "--lazy", self.at)

    def fill(self) -> None:
        """Shrinks the disk, and extends a file until no block is free."""
        if not self.ballast.exists():
            output("mount", "-o", f"remount,size={shutil.disk_usage(self.at).used + BALLAST_BYTES}", self.at)
        with self.ballast.open("ab") as file:
            while free := shutil.disk_usage(self.at).free:
                try:
                    os.posix_fallocate(file.fileno(), self.ballast.stat().st_size, free)
                except OSError as error:
                    # The member has taken some of the space meanwhile.
                    if error.errno != errno.ENOSPC:
                        raise

    def free(self) -> None:
        output("mount", "-o", f"remount,size={self.mib}m", self.at)
        self.ballast.unlink(missing_ok=True)


class ForgetfulDisk:
    """A FUSE file system of the client program."""

    def __init__(self, client: str, at: Path, seed: int) -> None:
        self.at, self.command = at, [client, "forgetful-disk", str(at), "--seed", str(seed)]

    def __enter__(self) -> Self:
        self.program = Dialog(self.command)
        self.program.read()
        return self

    def __exit__(self, *_: object) -> None:
        execute("umount", "--lazy", self.at)
        # Asked to end, it would wait for copies of the mount in the namespaces of unrelated processes.
        self.program.close()

    def power_off(self) -> None:
        """From now on nothing becomes durable, and every request fails."""
        self.program.ask("off")

    def power_on(self, loses_all: bool) -> list[int]:
        """What survived of what was not synced: sectors, of how many, names, of how many. Whoever used the disk must be dead."""
        return [int(count) for count in self.program.ask("on 0" if loses_all else "on").split()]


def missing_tmpfs() -> str | None:
    with tempfile.TemporaryDirectory() as dir:
        return missing_program("unshare") or execute(*PRIVATE_MOUNTS, "mount", "-t", "tmpfs", "tmpfs", dir).stderr.strip() or None


def missing_fuse(client: str) -> str | None:
    try:
        with tempfile.TemporaryDirectory() as dir, ForgetfulDisk(client, Path(dir), 0):
            Path(dir, "file").write_text("x")
    except (Failed, OSError) as error:
        return f"cannot mount a FUSE file system: {error}"
    return None
