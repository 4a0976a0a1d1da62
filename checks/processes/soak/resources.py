"""Samples each member's memory, descriptors and disk use, and decides whether they level off.

The last part of the run, in which one process stays alive, is divided into thirds. The first is a warm-up. The other two are compared: the
medians of that process's memory and descriptors, and the 90th percentile of every member's disk use. Disk use is a sawtooth, whose
median depends on where a period begins.
"""

import os
import statistics
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from checks.processes.deployment import Deployment

MEMORY_LIMIT_MIB = 192
SAMPLE_SECONDS = 2
PERIODS = 10
MIB = 1 << 20
MEMORY_GROWTH = 0.10
# Clients move between members.
DESCRIPTOR_GROWTH = 8
# One segment of the log, and half of one for the store and its reserve. A log that is never truncated grows faster under this load.
DISK_GROWTH_MIB = 24


class Sample(NamedTuple):
    time: float
    member: str
    pid: int
    is_limited: bool
    memory: float
    descriptors: int
    disk: float


def disk_mib(directory: str | Path) -> float:
    blocks = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            with suppress(FileNotFoundError):
                blocks += os.stat(os.path.join(parent, name)).st_blocks
    return blocks * 512 / MIB


def medians(samples: list[Sample]) -> tuple[float, float, float]:
    memory, descriptors, disk = zip(*((sample.memory, sample.descriptors, sample.disk) for sample in samples))
    return statistics.median(memory), statistics.median(descriptors), statistics.median(disk)


class Resources:
    """Samples for the duration of the block."""

    def __init__(self, cluster: Deployment) -> None:
        self.cluster = cluster
        self.samples: list[Sample] = []
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self.sample, daemon=True)

    def __enter__(self) -> "Resources":
        self.thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stopped.set()
        self.thread.join()
        lines = ["\t".join(map(str, row)) + "\n" for row in [Sample._fields, *self.samples]]
        Path(self.cluster.dir, "resources.tsv").write_text("".join(lines))

    def sample(self) -> None:
        while not self.stopped.wait(SAMPLE_SECONDS):
            for member in self.cluster.members:
                if not member.running():
                    continue
                process = Path("/proc", str(member.process.pid))
                # It may be killed at any moment.
                with suppress(FileNotFoundError, ProcessLookupError):
                    memory = int((process / "statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / MIB
                    is_limited = b"--memory-limit" in (process / "cmdline").read_bytes()
                    usage = memory, len(os.listdir(process / "fd")), disk_mib(member.place.data_dir)
                    self.samples.append(Sample(time.monotonic(), member.name, int(process.name), is_limited, *usage))

    def between(self, member: str, start: float, end: float) -> list[Sample]:
        return [sample for sample in self.samples if sample.member == member and start <= sample.time < end]

    def table(self) -> str:
        names = sorted({sample.member for sample in self.samples})
        first = self.samples[0].time
        length = (self.samples[-1].time - first) / PERIODS
        lines = ["Medians of resident MiB / descriptors / data directory MiB", "minutes    " + "".join(f"{name:>18}" for name in names)]
        for start in (period * length for period in range(PERIODS)):
            periods = [self.between(name, first + start, first + start + length) for name in names]
            cells = ["{:.0f} / {:.0f} / {:.0f}".format(*medians(samples)) if samples else "-" for samples in periods]
            lines.append(f"{start / 60:4.1f}-{(start + length) / 60:<6.1f}" + "".join(f"{cell:>18}" for cell in cells))
        return "\n".join(lines)

    def within_limit(self) -> tuple[bool, str]:
        peak = max(sample.memory for sample in self.samples if sample.is_limited)
        return peak <= MEMORY_LIMIT_MIB, f"resident memory peaked at {peak:.0f} MiB, with a limit of {MEMORY_LIMIT_MIB} MiB"

    def levelling(self, survivor: str, start: float, end: float) -> list[tuple[bool, str]]:
        assert len({sample.pid for sample in self.between(survivor, start, end)}) == 1, "the survivor is never restarted"
        third, verdicts = (end - start) / 3, []

        def judge(what: str, before: float, after: float, growth: float) -> None:
            verdicts.append((after <= before + growth, f"{what} went from {before:.1f} to {after:.1f} (limit {before + growth:.1f})"))

        for name in (member.name for member in self.cluster.members):
            periods = self.between(name, start + third, end - third), self.between(name, end - third, end)
            if name == survivor:
                before, after = map(medians, periods)
                judge(f"{name}'s resident MiB", before[0], after[0], before[0] * MEMORY_GROWTH)
                judge(f"{name}'s descriptors", before[1], after[1], DESCRIPTOR_GROWTH)
            earlier, later = (statistics.quantiles([sample.disk for sample in period], n=10)[-1] for period in periods)
            judge(f"{name}'s data directory MiB", earlier, later, DISK_GROWTH_MIB)
        return verdicts
