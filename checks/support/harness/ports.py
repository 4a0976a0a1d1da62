"""Loopback ports for servers that a check starts later, or restarts.

They lie below the range that the system uses for outgoing connections. Checks that run at the same time claim them by
locking one byte per port of a shared file, until they exit.
"""

import fcntl
import itertools
import os
import socket

# The 10,000 ports above these stay unclaimed, for servers that derive a second port from the first.
PORTS = range(12_000, 22_000)

_candidates = itertools.cycle(PORTS)
# Not in TMPDIR, which may differ between processes that share the ports.
_claims = os.open(f"/tmp/quorate-ports-{os.getuid()}", os.O_CREAT | os.O_WRONLY | os.O_NOFOLLOW, 0o600)


def free_port() -> int:
    """A port that is not in use and that no other check will choose."""
    for port in itertools.islice(_candidates, len(PORTS)):
        try:
            fcntl.lockf(_claims, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)
            with socket.socket() as probe:
                probe.bind(("127.0.0.1", port))
        except OSError:
            continue
        return port
    raise RuntimeError(f"no free port from {PORTS[0]} to {PORTS[-1]}")


def free_ports(count: int) -> list[int]:
    """Distinct free ports."""
    return [free_port() for _ in range(count)]
