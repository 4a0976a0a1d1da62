"""Runs scenarios that inject faults into clusters of real processes. A failed run keeps its logs and data.

An argument names a scenario, a pair of faults as it was printed, or a set: `under-load`, `surroundings`, or the seeded samples `pairs` and `witness-pairs`.
"""

import argparse
import os
import random
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from collections import Counter
from functools import cache, partial
from pathlib import Path

from checks.support.harness import ROOT, Failed, Timeout, skip
from checks.processes.disks import PRIVATE_MOUNTS
from checks.processes.run import Run
from checks.processes.scenarios import SCENARIOS, expand, find, missing

parser = argparse.ArgumentParser(prog="python3 -m checks.processes", description=__doc__, epilog=f"Scenarios: {', '.join(SCENARIOS)}")
parser.add_argument("quorate", type=os.path.abspath, help="the binary to test")
parser.add_argument("scenarios", nargs="+", metavar="scenario")
parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="fixes what is done, but not the processes' timing")
parser.add_argument("--rounds", type=int, default=1, help="repeat everything with consecutive seeds")
parser.add_argument("--jobs", type=int, default=1, help="scenarios at a time")
parser.add_argument("--count", type=int, default=100, help="the size of a sample of pairs")
parser.add_argument("--logs", type=os.path.abspath, metavar="DIR", help="keep the logs in this directory, also after a pass")
parser.add_argument("--inside", help=argparse.SUPPRESS)
# These are passed on to each scenario's process.
SETTINGS = [
    parser.add_argument("--client", type=os.path.abspath, default=f"{ROOT}/target/interop/debug/quorate-interop", help="the load of under-load"),
    parser.add_argument("--released", type=os.path.abspath, help="an earlier release's binary; soak and rollback build theirs by default"),
    parser.add_argument("--timeout", type=int, default=60, help="seconds to wait for an event; the soak test's scenarios triple it"),
    parser.add_argument("--minutes", type=float, default=30, help="duration of soak and drill; extended until every fault has occurred"),
    parser.add_argument("--faults", default="", metavar="REGEX", help="in the drill, only the faults whose names match"),
    parser.add_argument("--store-mib", type=int, default=1024, help="the size of the data in repair-times"),
]


def play(options: argparse.Namespace) -> int:
    run, Timeout.seconds = Run(options), options.timeout
    with run.cleanup:
        try:
            find(options.scenarios[0])[0](run)
        except Exception as error:
            run.expect(False, str(error) if isinstance(error, Failed) else traceback.format_exc())
    return int(run.has_failed)


class Job:
    """A scenario's process. If several run at once, its output is held back until it ends."""

    def __init__(self, options: argparse.Namespace, name: str, seed: int) -> None:
        self.name, self.began, self.keeps_logs = name, time.monotonic(), bool(options.logs)
        self.dir = Path(tempfile.mkdtemp(prefix=f"check-{name}-", dir=options.logs))
        (self.dir / "counts").touch()
        settings = [f"{it.option_strings[0]}={value}" for it in SETTINGS if (value := getattr(options, it.dest)) != it.default]
        self.arguments = ["-m", "checks.processes", options.quorate, name, f"--seed={seed}", *settings]
        command = [*(PRIVATE_MOUNTS if "tmpfs" in find(name)[1] else []), sys.executable, *self.arguments, f"--inside={self.dir}"]
        with open(self.dir / "output", "w") as file:
            output = file if options.jobs > 1 else None
            print(f"{name} (seed {seed})" if name in SCENARIOS else name, file=output, flush=True)
            # In its own group, it gets only our signal after Ctrl-C. A second one would interrupt its cleanup.
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, process_group=0)

    def report(self) -> list[str]:
        """Returns the events to count."""
        events, code = (self.dir / "counts").read_text().splitlines(), self.process.returncode
        print(f"{(self.dir / 'output').read_text()}{'FAILED' if code else 'ok'} {self.name} ({time.monotonic() - self.began:.0f} s)", flush=True)
        if code:
            print(f"  logs: {self.dir}\n  repeat: python3 {shlex.join(self.arguments)}", flush=True)
        elif not self.keeps_logs:
            shutil.rmtree(self.dir)
        return [*events, "failed" if code else "passed"]


def play_all(options: argparse.Namespace) -> int:
    pending, jobs, totals, probe = [], list[Job](), Counter[str](), cache(partial(missing, options.client))
    for seed in range(options.seed, options.seed + options.rounds):
        for name in expand(options, seed):
            try:
                needs = find(name)[1].split()
            except ValueError:
                parser.error(f"unknown scenario: {name}")
            if reason := next(filter(None, map(probe, needs)), None):
                skip(f"{name}: {reason}")
            else:
                pending.append((name, seed))
    if options.logs:
        os.makedirs(options.logs, exist_ok=True)
    try:
        while pending or jobs:
            while pending and len(jobs) < options.jobs:
                jobs.append(Job(options, *pending.pop(0)))
            os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT)
            for job in [job for job in jobs if job.process.poll() is not None]:
                jobs.remove(job)
                totals.update(job.report())
    finally:
        for job in jobs:
            job.process.terminate()
            job.process.wait()
            job.report()
    passed, failed = totals.pop("passed", 0), totals.pop("failed", 0)
    print(*(f"{event}: {count}" for event, count in sorted(totals.items())), f"{passed} passed, {failed} failed", sep="\n")
    return int(failed > 0)


if __name__ == "__main__":
    # Unwind on SIGTERM too, so that no server, mount or namespace outlives the check.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    arguments = parser.parse_intermixed_args()
    sys.exit(play(arguments) if arguments.inside else play_all(arguments))
