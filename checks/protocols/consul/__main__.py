"""Checks Quorate's Consul port. Usage: python3 -m checks.protocols.consul SUBCOMMAND QUORATE [OPTIONS]

  compare   sends generated requests to a real Consul server and to Quorate, and compares the responses
  clients   runs third-party clients

Each subcommand has a --help, prints "N passed, M failed" last, and exits with code 1 if a check fails.
micromamba is required. Downloads are kept in target/consul.
"""

import importlib
import signal
import sys

SUBCOMMANDS = ("compare", "clients")

if __name__ == "__main__":
    if len(sys.argv) < 2 or sys.argv[1] not in SUBCOMMANDS:
        sys.exit(__doc__)
    # Unwind on SIGTERM too, so that no server outlives the check.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    sys.exit(importlib.import_module(f"{__package__}.{sys.argv[1]}").main(sys.argv[2:]))
