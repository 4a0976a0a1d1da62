"""Waiting for a condition with a deadline."""

import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")


class Timeout:
    """The default limit of every wait. A check with a heavy load raises it."""

    seconds = 60


class Failed(RuntimeError):
    """An expectation of a check does not hold."""


def wait_for(what: str, poll: Callable[[], T | None], seconds: float | None = None, interval: float = 0.05) -> T:
    """Returns the first true result of `poll`."""
    seconds = seconds or Timeout.seconds
    deadline = time.monotonic() + seconds
    while not (result := poll()):
        if time.monotonic() > deadline:
            raise Failed(f"waited {seconds} s for {what}")
        time.sleep(interval)
    return result
