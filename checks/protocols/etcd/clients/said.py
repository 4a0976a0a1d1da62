"""What the clients' programs in Python say to whoever runs them; `__main__.py` has the rules."""

import sys
from collections.abc import Callable
from typing import Protocol, TypeVar

from checks.support.harness import waiting

# Seconds for what must happen at some time. A busy machine needs long.
PATIENCE = 60

Found = TypeVar("Found")


class Wrong(Exception):
    """An answer that should be another."""


def expect(wanted: object, found: object) -> None:
    if found != wanted:
        raise Wrong(f"{found!r}, expected {wanted!r}")


def check(name: str, run: Callable[[], None]) -> None:
    """Runs one check and prints its outcome."""
    try:
        run()
    except Exception as error:
        print(f"FAILED {name}: {type(error).__name__}: {error}".replace("\n", " "), flush=True)
    else:
        print(f"ok {name}", flush=True)


def wait_for(event: str) -> None:
    """Returns when the event has happened."""
    print(f"wait for {event}", flush=True)
    if not sys.stdin.readline():
        sys.exit(1)


def until_done(run: Callable[[], Found], errors: tuple[type[Exception], ...]) -> Found:
    """Repeats what ends with one of these errors, for some time."""
    return waiting.wait_for("a request to succeed", lambda: [run()], PATIENCE, interval=0.1, tolerate=errors)[0]


def saw(step: str, answer: object) -> None:
    """Prints what every server must answer alike."""
    print(f"saw {step}: {answer}".replace("\n", " "), flush=True)


def refusal(run: Callable[[], object]) -> str:
    """The text of the error that this must end with."""
    try:
        found = run()
    except Exception as error:
        # What gRPC reports has times and addresses in its text.
        said = error.details() if hasattr(error, "details") else error
        return f"{type(error).__name__}: {said}"
    raise Wrong(f"was accepted: {found!r}")


class Secured(Protocol):
    """What a program checks on a cluster with certificates and users."""

    def certificate(self) -> None: ...
    def wrong_password(self) -> None: ...
    def log_in(self) -> None: ...
    def put_and_get(self) -> None: ...
    def transaction(self) -> None: ...
    def permission_denied(self) -> None: ...
    def leased(self) -> None: ...
    def watched(self) -> None: ...
    def new_password(self) -> None: ...
    def watch_goes_on(self) -> None: ...
    def lease_lives(self) -> None: ...


def check_secured(program: Secured) -> None:
    """All these checks, with the events between them."""
    check("a certificate names the user", program.certificate)
    check("a wrong password is refused", program.wrong_password)
    program.log_in()
    check("put and get after a login", program.put_and_get)
    check("a transaction", program.transaction)
    check("permission denied", program.permission_denied)
    check("a lease that is kept alive", program.leased)
    check("a watch", program.watched)
    wait_for("new password")
    check("put and get with the new password", program.new_password)
    wait_for("restarts")
    check("the watch goes on after restarts", program.watch_goes_on)
    check("the lease is kept alive after restarts", program.lease_lives)
