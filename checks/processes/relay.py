"""A relay in front of a member's peer port that lies once in a while, as broken proxies and middleboxes do: the connection stays open, and what
arrives is not what was sent.
"""

import socket
import threading
from collections.abc import Callable
from typing import Self

# A frame between members begins with its length and its checksum.
HEAD = 8


def lost_head(data: bytes) -> bytes:
    """The first bytes are lost: what follows is taken for a frame's length."""
    return data[HEAD:]


def lost_first(data: bytes) -> bytes:
    """The first byte is lost: the frame's length gets a byte of the checksum."""
    return data[1:]


def lost_some(data: bytes) -> bytes:
    """One byte of many is lost."""
    return data[: len(data) // 2] + data[len(data) // 2 + 1 :]


def changed(data: bytes) -> bytes:
    """One bit is another."""
    at = len(data) // 2
    return data[:at] + bytes([data[at] ^ 0x10]) + data[at + 1 :]


def huge(data: bytes) -> bytes:
    """A frame of a gigabyte is promised."""
    return b"\0\0\0\x40" + data[4:]


MISHAPS = [lost_head, lost_first, lost_some, changed, huge]


class Relay:
    """Passes connections to `port` on to `target`, as long as the `with` block. `mishap` happens once, to what comes next."""

    def __init__(self, port: int, target: int) -> None:
        self.port, self.target = port, target
        self.mishap: Callable[[bytes], bytes] | None = None
        self.lock = threading.Lock()

    def __enter__(self) -> Self:
        self.listener = socket.create_server(("127.0.0.1", self.port))
        threading.Thread(target=self.accept, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        # Wakes whoever accepts.
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()

    def accept(self) -> None:
        while True:
            try:
                near, _ = self.listener.accept()
            except OSError:
                return
            try:
                far = socket.create_connection(("127.0.0.1", self.target))
            except OSError:
                # Nobody is there, and whoever asks must see that.
                near.close()
                continue
            threading.Thread(target=self.copy, args=(near, far, True), daemon=True).start()
            threading.Thread(target=self.copy, args=(far, near, False), daemon=True).start()

    def copy(self, source: socket.socket, sink: socket.socket, inwards: bool) -> None:
        """Only what the member is sent suffers. Greetings are let through: who is hung up on at once tries again."""
        greeted = False
        try:
            while data := source.recv(65536):
                sink.sendall(self.spoil(data) if inwards and greeted else data)
                greeted = True
        except OSError:
            pass
        for end in (source, sink):
            try:
                end.shutdown(socket.SHUT_RDWR)
            except OSError:
                # The other direction was first.
                pass

    def spoil(self, data: bytes) -> bytes:
        with self.lock:
            mishap = self.mishap
            if mishap is None or len(data) <= HEAD:
                return data
            self.mishap = None
        return mishap(data)
