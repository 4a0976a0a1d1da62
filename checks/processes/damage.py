"""Damages a member's files, as a failing disk or a careless operator would. Each function returns what it has changed."""

import os
import random
import shutil
from collections.abc import Callable
from pathlib import Path

from checks.support.harness import Failed

SECTOR, BLOCK = 512, 4096
FRAME_MAGIC = b"QwFr"
# The canary is a value that no client reads or overwrites, so only the scrubber can find damage in it. It consists of numbered
# sections, each longer than a block, which can be found in the store's file.
CANARY_SECTIONS = [f"<canary {number}>".encode() * 600 for number in range(8)]
# The value of the key `pivot`, which `diverge` changes. Nothing can keep a diverged member from serving it before the next comparison.
PIVOT = b"<write pivot>"
Damage = Callable[[Path, random.Random], str]


class Missed(Failed):
    """A fault has not found what it was to strike."""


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
        raise Missed(f"the store in {directory} lacks the canary")
    return ", ".join(flip(directory / "store", block + rng.randrange(BLOCK), rng) for block in blocks)


def flip_many_blocks(directory: Path, rng: random.Random) -> str:
    """One bit in every tenth block, which hits indexes, checksums and the clients' keys too."""
    store, cold = directory / "store", flip_cold_blocks(directory, rng)
    blocks = range(0, store.stat().st_size, BLOCK)
    chosen = rng.sample(blocks, len(blocks) // 10)
    for block in chosen:
        flip(store, block + rng.randrange(BLOCK), rng)
    return f"{cold}, and a bit in {len(chosen)} random blocks"


def crc32c(content: bytes) -> int:
    """Without the initial and final inversion, which cancel out in the difference of two checksums."""
    crc = 0
    for byte in content:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return crc


def diverge(directory: Path, rng: random.Random) -> str:
    """Changes the pivot's value and corrects the block's checksum (docs/internals/store.md), as bad memory before a write would."""
    store, size = bytearray((directory / "store").read_bytes()), BLOCK
    wrong = b"<WRONG %05d>" % rng.randrange(100_000)
    for block in range(2, len(store) // size):
        old = store[block * size:(block + 1) * size]
        if (new := old.replace(PIVOT, wrong)) != old:
            at = (block - 1) // 1024 * 1024 * size + size + ((block - 1) % 1024 - 1) * 4
            checksum = int.from_bytes(store[at:at + 4], "little") ^ crc32c(bytes(a ^ b for a, b in zip(old, new)))
            store[block * size:(block + 1) * size], store[at:at + 4] = new, checksum.to_bytes(4, "little")
    if wrong not in store:
        raise Missed("the store lacks the pivot")
    (directory / "store").write_bytes(store)
    return wrong.decode()


def overwrite_store(directory: Path, rng: random.Random) -> str:
    delete_store(directory, rng)
    (directory / "store").write_bytes(rng.randbytes(16 * BLOCK))
    return "overwrote the store"


def delete_store(directory: Path, rng: random.Random) -> str:
    (directory / "store").unlink()
    return "deleted store"


def last_frame(directory: Path) -> tuple[Path, int]:
    """The log segment that is being written, and the offset of its last frame."""
    for segment in sorted(directory.glob("wal-" + "?" * 16), reverse=True):
        data = segment.read_bytes()
        for offset in reversed(range(SECTOR, len(data), SECTOR)):
            if data.startswith(FRAME_MAGIC, offset):
                return segment, offset
    raise Missed(f"the log in {directory} has no frame")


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
    if not (files := list(directory.iterdir())):
        raise Missed(f"{directory} is empty")
    for file in files:
        if file.is_dir():
            shutil.rmtree(file, ignore_errors=True)
        else:
            file.unlink(missing_ok=True)
    return f"deleted {len(files)} files"


def delete_directory(directory: Path, rng: random.Random) -> str:
    shutil.rmtree(directory)
    return "deleted the directory"


def replace(directory: Path, source: Path) -> None:
    shutil.rmtree(directory, ignore_errors=True)
    shutil.copytree(source, directory)


def move_away(path: Path, why: str) -> Path:
    """Renames data that stays on its disk, but that no member uses anymore."""
    disk = next(parent for parent in path.parents if parent.parent.name == "disks")
    return path.rename(disk / f"{why}-{sum(1 for _ in disk.glob(f'{why}-*'))}")
