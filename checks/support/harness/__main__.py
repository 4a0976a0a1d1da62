"""Judges members' logs for the checks that are not written in Python. Usage: python3 -m checks.support.harness LOG[=FAULT,...]..."""

import sys
from pathlib import Path

from checks.support.harness.judge import Judge

for argument in sys.argv[1:]:
    log, _, faults = argument.partition("=")
    judge = Judge(log)
    judge.explain(*filter(None, faults.split(",")))
    judge.read(Path(log).read_text(errors="replace"))
