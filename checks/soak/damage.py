"""Damages a member's files, as a failing disk or a careless operator would. Each function returns what it has changed."""

import errno
import os
import random
import shutil
from pathlib import Path

from checks.harness import Failed

SECTOR, BLOCK = 512, 4096
FRAME_MAGIC = b"QwFr"
# The canary is a value that no client reads or overwrites, so only the scrubber can find damage in it. It consists of numbered
# sections, each longer than a block, which can be found in the store's file.
CANARY_SECTIONS = [f"<canary {number}>".encode() * 600 for number in range(8)]


def flip(path: Path, offset: int, rng: random.Random) -> str:
    bit = rng.randrange(8)
    with path.open("r+b", buffering=0) as file:
        (byte,) = os.pread(file.fileno(), 1, offset)
        os.pwrite(file.fileno(), bytes([byte ^ 1 << bit]), offset)
    return f"bit {bit} at {path.name}+{offset}"


def flip_cold_blocks(directory: Path, rng: random.Random) -> str:
    """One bit in each block of one section of the canary. Some of these blocks may be unused copies."""
    data, part = (directory / "store").read_bytes(), rng.choice(CANARY_SECTIONS[1:-1])[:SECTOR]
    blocks = [offset for offset in range(0, len(data), BLOCK) if data.find(part, offset, offset + BLOCK) >= 0]
    if not blocks:
        raise Failed(f"the store in {directory} lacks the canary")
    return ", ".join(flip(directory / "store", block + rng.randrange(BLOCK), rng) for block in blocks)


def flip_many_blocks(directory: Path, rng: random.Random) -> str:
    """One bit in every tenth block, which hits indexes, checksums and the clients' keys too."""
    store, cold = directory / "store", flip_cold_blocks(directory, rng)
    blocks = range(0, store.stat().st_size, BLOCK)
    chosen = rng.sample(blocks, len(blocks) // 10)
    for block in chosen:
        flip(store, block + rng.randrange(BLOCK), rng)
    return f"{cold}, and a bit in {len(chosen)} random blocks"


def delete_store(directory: Path, rng: random.Random) -> str:
    (directory / "store").unlink()
    return "deleted store"


def last_frame(directory: Path) -> tuple[Path, int]:
    """The log segment that is being written, and the offset of its last frame."""
    for segment in sorted(directory.glob("wal-0*"), reverse=True):
        data = segment.read_bytes()
        for offset in reversed(range(SECTOR, len(data), SECTOR)):
            if data.startswith(FRAME_MAGIC, offset):
                return segment, offset
    raise Failed(f"the log in {directory} has no frame")


def flip_earlier_frame(directory: Path, rng: random.Random) -> str:
    """In the newest segment, because the member may delete an older one before it reads it."""
    segment, offset = last_frame(directory)
    return flip(segment, rng.randrange(offset), rng)


def flip_last_frame(directory: Path, rng: random.Random) -> str:
    segment, offset = last_frame(directory)
    return flip(segment, offset + rng.randrange(SECTOR), rng)


def flip_identity(directory: Path, rng: random.Random) -> str:
    identity = directory / "identity"
    return flip(identity, rng.randrange(identity.stat().st_size), rng)


def wipe(directory: Path, rng: random.Random) -> str:
    """Keeps the directory itself, like an empty volume."""
    files = list(directory.iterdir())
    for file in files:
        if file.is_dir():
            shutil.rmtree(file, ignore_errors=True)
        else:
            file.unlink(missing_ok=True)
    return f"deleted {len(files)} files"


def replace(directory: Path, source: Path) -> None:
    shutil.rmtree(directory, ignore_errors=True)
    shutil.copytree(source, directory)


def fill(ballast: Path) -> None:
    """Extends a file until its disk has no free block."""
    with ballast.open("ab") as file:
        while free := shutil.disk_usage(ballast).free:
            try:
                os.posix_fallocate(file.fileno(), ballast.stat().st_size, free)
            except OSError as error:
                # The member has taken some of the space meanwhile.
                if error.errno != errno.ENOSPC:
                    raise
