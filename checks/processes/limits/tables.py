"""Prints the light client's latencies beside etcd's, and beside those without a load."""

import math
from collections.abc import Iterable
from dataclasses import dataclass

from checks.processes.limits.light import OPERATIONS, Probe
from checks.processes.limits.measure import Result
from checks.processes.limits.sessions import PROTOCOLS


def p99(probes: Iterable[Probe]) -> float:
    samples = sorted(sample for probe in probes for sample in probe.milliseconds)
    return samples[math.ceil(0.99 * len(samples)) - 1] if samples else math.inf


def latency(probes: list[Probe]) -> str:
    """After an error, it is only a lower bound."""
    return f"{'>' * any(probe.error for probe in probes)}{p99(probes):.1f}" if probes else "-"


def matching(result: Result, probes: list[Probe]) -> list[Probe]:
    """The probes of a result that do the same as the given ones."""
    return [it for it in result.probes if any((it.protocol, it.operation) == (probe.protocol, probe.operation) for probe in probes)]


@dataclass
class Row:
    name: str
    ours: Result
    etcd: Result | None
    idle: Result

    def times_idle(self, probes: list[Probe]) -> float:
        return p99(probes) / p99(matching(self.idle, probes))

    def worse_than_etcd(self) -> list[str]:
        """The operations that etcd has served faster, on its two protocols together."""
        if not self.etcd:
            return []
        theirs = {name: [probe for probe in self.etcd.probes if probe.operation == name and not probe.error] for name in OPERATIONS}
        ours = {name: matching(self.ours, probes) for name, probes in theirs.items()}
        return [name for name in OPERATIONS if p99(ours[name]) > p99(theirs[name]) or any(probe.error for probe in ours[name])]

    def print(self) -> None:
        print(f"{self.name}: {self.ours.peak_mib} MiB" + (f"; etcd: {self.etcd.peak_mib} MiB {self.etcd.failure}".rstrip() if self.etcd else ""))
        if self.ours.probes:
            print(f"  {'p99 ms (x idle)':16}" + "".join(f"{name:>9}{'':8}" for name in OPERATIONS).rstrip())
        for protocol in PROTOCOLS:
            for label, result in ((protocol, self.ours), ("  etcd", self.etcd or Result())):
                cells = [[it for it in result.probes if (it.protocol, it.operation) == (protocol, name)] for name in OPERATIONS]
                ratios = [f"({self.times_idle(cell):.0f}x)" if cell and result is self.ours else "" for cell in cells]
                if any(cells):
                    print(f"  {label:16}" + "".join(f"{latency(cell):>9} {ratio:7}" for cell, ratio in zip(cells, ratios)).rstrip())


def print_summary(rows: list[Row]) -> None:
    compared = [row for row in rows if row.etcd]
    print("\nThe light client's p99 in ms, over all its operations:")
    print(f"{'Load':40}{'peak MiB':>9}{'p99':>9}{'idle':>7}" + f"{'gRPC+JSON':>11}{'etcd':>9}{'etcd MiB':>9}  worse than etcd" * bool(compared))
    for row in rows:
        line = f"{row.name:40}{row.ours.peak_mib:9}{latency(row.ours.probes):>9}{latency(matching(row.idle, row.ours.probes)):>7}"
        if etcd := row.etcd:
            note = ", ".join(row.worse_than_etcd()) + (f" (etcd: {etcd.failure[:70]})" if etcd.failure else "")
            line += f"{latency(matching(row.ours, etcd.probes)):>11}{latency(etcd.probes):>9}{etcd.peak_mib:9}  {note}"
        print(line.rstrip())
    print(f"{sum(row.times_idle(row.ours.probes) > 10 for row in rows)} of {len(rows)} loads exceed ten times idle")
    if compared:
        print(f"{sum(bool(row.worse_than_etcd()) for row in compared)} of {len(compared)} loads have an operation that is slower than in etcd")
