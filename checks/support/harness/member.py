"""One server process: its addresses, its flags, its log, and how it is started and stopped."""

import os
import signal
import subprocess
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Self
from urllib.parse import urlsplit

from checks.support.harness.judge import Judge, verdict
from checks.support.harness.ports import free_port
from checks.support.harness.waiting import T, Errors, Failed, Timeout, wait_for

# The exit code of a server that must not continue with its data, and the message of one that was removed.
UNWELCOME, REMOVED = 5, "permanently removed from the cluster"
# The message of a new member that reached no peer. It has to be started again.
CANNOT_JOIN = "cannot join the cluster"


def environment(without: tuple[str, ...] = ("ETCD", "QUORATE", "CONSUL")) -> dict[str, str]:
    """This process's variables, except those that could direct a program to another cluster. Update checks are off."""
    return {name: value for name, value in os.environ.items() if not name.startswith(without)} | {"CHECKPOINT_DISABLE": "1"}


@dataclass
class Place:
    """Where a member runs."""

    client_url: str
    peer_url: str
    data_dir: str
    # Precedes the member's command, for example to enter a network namespace.
    prefix: list[str] = field(default_factory=list)
    # Where it listens for peers, if that is not `peer_url`.
    listens: str | None = None

    @classmethod
    def local(cls, data_dir: str) -> Self:
        return cls(f"http://127.0.0.1:{free_port()}", f"http://127.0.0.1:{free_port()}", data_dir)

    @property
    def host(self) -> str:
        return str(urlsplit(self.client_url).hostname)

    def use_tls(self) -> None:
        for name in ("client_url", "peer_url", "listens"):
            url = getattr(self, name)
            setattr(self, name, url and url.replace("http://", "https://"))


def on_loopback(dir: str, count: int = 3, first: int = 1) -> list[Place]:
    return [Place.local(f"{dir}/n{first + k}") for k in range(count)]


def member_flags(name: str, place: Place, peers: Sequence[tuple[str, Place]] = ()) -> list[str]:
    """The flags for Quorate or etcd. `peers` is the initial cluster, including this member; by default it is alone."""
    return [
        f"--name={name}",
        f"--data-dir={place.data_dir}",
        f"--listen-client-urls={place.client_url}",
        f"--advertise-client-urls={place.client_url}",
        f"--listen-peer-urls={place.listens or place.peer_url}",
        f"--initial-advertise-peer-urls={place.peer_url}",
        "--initial-cluster=" + ",".join(f"{peer}={at.peer_url}" for peer, at in peers or [(name, place)]),
    ]


class Member:
    """A server whose output is appended to `log`. A `with` block starts it and kills it. `options` are those of `Popen`."""

    # Exists from the first start on.
    process: subprocess.Popen[bytes]

    def __init__(self, name: str, place: Place, command: Sequence[str], log: str | Path, **options: Any) -> None:
        self.name, self.place, self.command, self.log = name, place, list(command), str(log)
        self.options = {"stdin": subprocess.DEVNULL, "env": environment(), **options}
        # The descriptor of a pipe that leads to the log, if the member is not to write there directly.
        self.pipe: int | None = None
        # The offset of its last start in the log.
        self.began_at = 0
        # Whether the check has ended it since that start.
        self.killed = False
        # Whether it is being removed from the cluster, and so may exit by itself.
        self.leaves = False
        self.judge = Judge(self.log)

    @classmethod
    def alone(cls, server: Sequence[str], place: Place, *flags: str) -> Self:
        """A cluster of one, with its log beside its data directory."""
        return cls("default", place, [*server, *member_flags("default", place), *flags], f"{place.data_dir}.log")

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        self.kill()
        if not failure:
            verdict(self.judge)

    @property
    def data(self) -> Path:
        return Path(self.place.data_dir)

    def is_quorate(self) -> bool:
        """It may run under a tracer, or through a link with etcd's name."""
        return bool({"serve", "migrate"} & set(self.command)) or Path(self.command[0]).resolve().name.startswith("quorate")

    def expect_removal(self) -> None:
        self.leaves = True
        self.judge.explain("removed")

    def set_flag(self, flag: str, value: str | None) -> None:
        """Replaces a flag for the next start. None removes it."""
        self.command = [word for word in self.command if not word.startswith(f"{flag}=")]
        if value is not None:
            self.command.append(f"{flag}={value}")

    def identity(self) -> list[str]:
        """The flags with which a restore or an import creates this member's data directory."""
        names = ("--name", "--data-dir", "--initial-cluster", "--initial-cluster-token", "--initial-advertise-peer-urls")
        return [word for word in self.command if word.partition("=")[0] in names]

    def start(self) -> None:
        """Does not wait until it serves."""
        self.killed = False
        self.judge.catch_up()
        with open(self.log, "a") as log:
            self.began_at = log.tell()
            output = log.fileno() if self.pipe is None else self.pipe
            self.process = subprocess.Popen([*self.place.prefix, *self.command], stdout=output, stderr=output, **self.options)
        if self.is_quorate():
            self.judge.follow(self.process, self.log, self.began_at)
            if any(word in ("--log-level=warn", "--log-level=error") or word.startswith("--log-outputs") for word in self.command):
                self.judge.observe("its flags hide repairs from the judge")

    def wait_until(self, what: str, is_met: Callable[[], T | None], seconds: float | None = None, tolerate: Errors = ()) -> T:
        """Polls through connection errors and tolerated ones. Fails with the log if the process exits or the time is over."""

        def poll() -> T | None:
            with suppress(OSError, *tolerate):
                if result := is_met():
                    return result
            if not self.running():
                raise Failed(f"{self.name} exited with code {self.process.returncode} before {what}")
            return None

        try:
            return wait_for(what, poll, seconds)
        except Failed as failure:
            raise Failed(f"{failure}: {self.log_text(self.began_at)[-2000:]}") from None

    def signal(self, number: int) -> None:
        self.judge.signalled(number)
        self.process.send_signal(number)

    def running(self) -> bool:
        return hasattr(self, "process") and self.process.poll() is None

    def kill(self) -> None:
        """Sends SIGKILL, and waits for the exit."""
        self.killed = True
        if self.running():
            self.signal(signal.SIGKILL)
            self.process.wait()
        self.judge.catch_up()

    def shut_down(self, seconds: float | None = None) -> int:
        """Sends SIGTERM, and returns the exit code."""
        self.killed = True
        self.signal(signal.SIGTERM)
        return self.wait_for_end(seconds)

    def wait_for_end(self, seconds: float | None = None) -> int:
        """Returns the exit code."""
        try:
            return self.process.wait(seconds or Timeout.seconds)
        except subprocess.TimeoutExpired as expired:
            raise Failed(f"{self.name} still runs after {expired.timeout} s") from None

    def check(self) -> None:
        """Fails if it has exited unexpectedly, or has shown a symptom that no fault explains."""
        if not (self.running() or self.killed or self.was_removed() or self.found_nobody()):
            raise Failed(f"{self.name} has ended with {self.process.returncode}: {self.log_tail()}")
        verdict(self.judge)

    def was_removed(self) -> bool:
        return self.leaves and self.ended_with(UNWELCOME, REMOVED)

    def found_nobody(self) -> bool:
        """Whether its first start failed because no peer answered."""
        return not self.knows_itself() and self.ended_with(1, CANNOT_JOIN)

    def knows_itself(self) -> bool:
        return Path(self.place.data_dir, "identity").exists()

    def joins(self) -> bool:
        """Whether it has obtained its identity. If no peer answered, it is started again."""
        if self.found_nobody():
            self.start()
        return self.knows_itself()

    def ended_with(self, code: int, words: str) -> bool:
        return not self.running() and self.process.returncode == code and words in self.log_text(self.began_at)

    def log_text(self, since: int = 0) -> str:
        with open(self.log, "rb") as log:
            log.seek(since)
            return log.read().decode(errors="replace")

    def log_tail(self) -> str:
        return self.log_text()[-2000:]
