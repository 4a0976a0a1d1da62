"""What the workloads need from a protocol, and the ways in which a request may end.

A client raises `Rejected` or `Unknown` only for errors that it lists as expected under faults. Any other exception fails the run.
"""

import random
import ssl
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPResponse, HTTPSConnection, IncompleteRead
from typing import TypeVar

from checks.support.harness import wait_for

# Seconds after which a client gives up on a request and moves to another member.
TIMEOUT = 15
# Clients also move after this many requests, so that connections are opened and closed all the time and stay evenly spread.
REQUESTS_PER_CONNECTION = 100
WAITING = b"waiting to join the cluster"
T = TypeVar("T")


class Unavailable(Exception):
    """An expected error."""


class Rejected(Unavailable):
    """The request was not executed, and never will be."""


class Conflict(Rejected):
    """The request's condition did not hold."""


class NoSpace(Rejected):
    """The NOSPACE alarm is active."""


class Unknown(Unavailable):
    """The request may have been executed, or may still be."""


class Expired(Unknown):
    """The session has ended."""


def retry(what: str, action: Callable[[], T]) -> T:
    """Repeats an idempotent action while it ends with an expected error."""
    # The list is true, even if the result is not.
    return wait_for(what, lambda: [action()], tolerate=(Unavailable,))[0]


@dataclass
class Target:
    """The members that a client may use, and its TLS settings. For HTTP, a host may include a port."""

    hosts: Callable[[], Sequence[str]]
    context: ssl.SSLContext | None
    timeout: float = TIMEOUT

    def only(self, host: str) -> "Target":
        return Target(lambda: [host], self.context)


class Store(ABC):
    """One client of one protocol. Names are relative to the client's own prefix. A write returns its revision, if the protocol tells it."""

    protocol: str
    # What precedes a name in the store's own key space.
    row_prefix: str
    # Seconds for which a session is guaranteed to last after an acknowledged renewal was sent.
    session_seconds: float

    def __init__(self, target: Target, rng: random.Random) -> None:
        self.target, self.rng = target, rng

    @abstractmethod
    def disconnect(self) -> None: ...

    @abstractmethod
    def read(self, name: str) -> tuple[bytes, int] | None:
        """A linearizable read of the value, and of the version that `swap` expects."""

    @abstractmethod
    def read_all(self) -> dict[str, bytes]: ...

    @abstractmethod
    def create(self, name: str, value: bytes) -> int | None: ...

    @abstractmethod
    def put(self, name: str, value: bytes) -> int | None: ...

    @abstractmethod
    def put_all(self, names: Sequence[str], value: bytes) -> int | None:
        """A transaction."""

    @abstractmethod
    def swap(self, name: str, value: bytes, version: int) -> int | None: ...

    @abstractmethod
    def delete(self, name: str) -> int | None: ...

    @abstractmethod
    def open_session(self) -> None:
        """Begins a session. An earlier one is left to expire."""

    @abstractmethod
    def renew_session(self) -> None: ...

    @abstractmethod
    def close_session(self) -> None:
        """Ends the session, which releases its lock."""

    @abstractmethod
    def lock(self, name: str, value: bytes) -> int | None: ...


class Http:
    """A persistent connection to any member. It never repeats a request."""

    def __init__(self, target: Target, port: int, rng: random.Random) -> None:
        self.target, self.port, self.rng = target, port, rng
        self.connection: HTTPConnection | None = None
        self.requests = 0

    def close(self) -> None:
        if self.connection:
            self.connection.close()
        self.connection = None

    def connect(self) -> HTTPConnection:
        if self.connection and self.connection.sock and self.requests < REQUESTS_PER_CONNECTION:
            return self.connection
        self.close()
        host = self.rng.choice(self.target.hosts())
        address, timeout, context = host if ":" in host else f"{host}:{self.port}", self.target.timeout, self.target.context
        connection = HTTPSConnection(address, timeout=timeout, context=context) if context else HTTPConnection(address, timeout=timeout)
        try:
            connection.connect()
        except OSError as error:
            raise Rejected(f"cannot connect to {host}: {error}") from None
        self.connection, self.requests = connection, 0
        return connection

    @contextmanager
    def request(self, method: str, path: str, body: bytes, headers: dict[str, str]) -> Iterator[HTTPResponse]:
        """The block must read the whole response, or close the connection."""
        connection = self.connect()
        self.requests += 1
        try:
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            # Such a process serves only health checks.
            if response.status == 503 and WAITING in response.peek():
                self.close()
                raise Rejected(f"{connection.host} is {WAITING.decode()}")
            yield response
        except (OSError, IncompleteRead) as error:
            self.close()
            raise Unknown(f"lost the connection to {connection.host}: {error!r}") from None
