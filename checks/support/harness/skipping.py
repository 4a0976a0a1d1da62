"""The one way for a check to do less because a program, a privilege or an argument is missing."""

import os
import shutil
import sys


def skip(reason: str) -> None:
    """Prints a line for the summary of `.ci/run`. With `CI` set, it ends the check with a failure. Call it from the main thread."""
    if "CI" in os.environ:
        sys.exit(f"FAILED: nothing may be skipped with CI set: {reason}")
    print(f"skipped: {reason}", flush=True)


def missing_program(*programs: str) -> str | None:
    """The reason for a skip, if one of the programs is missing."""
    return next((f"{program} is not installed" for program in programs if not shutil.which(program)), None)
