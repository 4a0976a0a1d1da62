"""Waiting for a condition with a deadline."""

import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")
Errors = tuple[type[Exception], ...]


class Timeout:
    """The default limit of every wait. A check with a heavy load raises it."""

    seconds = 60


class Failed(RuntimeError):
    """An expectation of a check does not hold."""


def wait_for(what: str, poll: Callable[[], T | None], seconds: float | None = None, interval: float = 0.05, tolerate: Errors = ()) -> T:
    """Returns the first true result of `poll`. A tolerated error counts as false."""
    seconds = seconds or Timeout.seconds
    deadline, last_error = time.monotonic() + seconds, ""
    while True:
        try:
            if result := poll():
                return result
        except tolerate as error:
            last_error = f" (last expected error: {type(error).__name__}: {error})"
        if time.monotonic() > deadline:
            raise Failed(f"waited {seconds} s for {what}{last_error}")
        time.sleep(interval)
