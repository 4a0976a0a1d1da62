"""Fails a check if a member of Quorate exits, panics, repairs itself or logs an error, and no injected fault explains it.

The rules are in `symptoms.txt`. A finding also sets the check's exit code, even if nobody asks for the verdict or its error is caught.
"""

import atexit
import functools
import os
import re
import signal
import subprocess
import sys
import threading
from pathlib import Path
from typing import BinaryIO

from checks.support.harness.waiting import Failed

RULES = Path(__file__).with_name("symptoms.txt").read_text().replace("\\t", "\t")
ENDING_SIGNALS = {signal.SIGKILL, signal.SIGTERM, signal.SIGINT}
SHOWN_FINDINGS = 10
_judges: list["Judge"] = []


@functools.cache
def pattern(section: str) -> re.Pattern[str]:
    _, found, rest = RULES.partition(f"\n[{section}]\n")
    if not found:
        raise ValueError(f"symptoms.txt has no section {section}")
    lines = [line for line in rest.partition("\n\n")[0].splitlines() if not line.startswith("#")]
    return re.compile("|".join(pattern(line[2:]).pattern if line.startswith("+ ") else re.escape(line).replace(r"\*", ".*") for line in lines))


class Judge:
    """Follows one member across its restarts."""

    def __init__(self, name: str) -> None:
        self.name, self.lock = name, threading.RLock()
        self.faults: set[str] = set()
        self.findings: list[str] = []
        self.has_started = False
        # The current process, its log, which stays readable if the check deletes it, and the signals by which the check ends it.
        self.current: tuple[subprocess.Popen[bytes], BinaryIO] | None = None
        self.signals: set[int] = set()
        _judges.append(self)

    def follow(self, process: subprocess.Popen[bytes], log: str | Path, offset: int) -> None:
        with self.lock:
            self.catch_up()
            self.current, self.signals = (process, open(log, "rb")), set()
            self.current[1].seek(offset)

    def explain(self, *faults: str) -> None:
        """Declares faults before they are injected. They explain their symptoms from now on, but no earlier ones."""
        with self.lock:
            self.catch_up()
            self.faults |= {fault for fault in faults if pattern(fault)}

    def recovered(self) -> None:
        """The declared faults explain nothing from now on."""
        with self.lock:
            self.catch_up()
            self.faults.clear()

    def signalled(self, number: int) -> None:
        """Notes a signal before the check sends it."""
        with self.lock:
            self.catch_up()
            self.signals |= {number} & ENDING_SIGNALS

    def catch_up(self) -> None:
        with self.lock:
            if not self.current:
                return
            process, log = self.current
            code, text = process.poll(), log.read()
            end = text.rfind(b"\n") + 1
            log.seek(end - len(text), os.SEEK_CUR)
            self.read(text[:end].decode(errors="replace"))
            if code is not None:
                log.close()
                self.current = None
                if -code not in self.signals and not (code == 0 and self.signals - {signal.SIGKILL}):
                    self.observe(f"exit by signal {-code}." if code < 0 else f"exit with code {code}.")

    def read(self, text: str) -> None:
        for line in text.splitlines():
            if pattern("panic").search(line):
                self.findings.append(line)
            elif pattern("symptom").search(line):
                self.observe(line)
            elif self.has_started and pattern("joining").search(line):
                self.observe("rejoin with a new ID.")
            self.has_started |= bool(pattern("started").search(line))

    def observe(self, symptom: str) -> None:
        if not any(pattern(fault).search(symptom) for fault in self.faults):
            self.findings.append(symptom)


def verdict(*judges: Judge) -> None:
    for judge in judges:
        judge.catch_up()
    reports = ["\n  ".join([f"no injected fault explains this on {it.name}:", *it.findings[:SHOWN_FINDINGS]]) for it in judges if it.findings]
    if reports:
        raise Failed("\n".join(reports))


@atexit.register
def _final_verdict() -> None:
    try:
        verdict(*_judges)
    except Failed as failure:
        sys.stdout.flush()
        print(f"FAILED: {failure}", file=sys.stderr, flush=True)
        # An exit handler has no other way to change the exit code.
        os._exit(1)
