"""Checks Quorate's ZooKeeper port. Usage: python3 -m checks.protocols.zookeeper SUBCOMMAND QUORATE [OPTIONS]

  compare   sends generated requests to a real ZooKeeper and to Quorate, and compares the replies
  clients   runs third-party client libraries and their tests
  kafka     runs Apache Kafka
  solr      runs Apache Solr
  migration imports the directory of a real ZooKeeper that is killed under load, and exports it again
  undo      reverts a deleted subtree from the archive

Each subcommand has a --help, prints "N passed, M failed" last, and exits with code 1 if a check fails.
Java and Maven are required. Downloads are kept in target/zookeeper.
"""

import importlib
import signal
import sys

SUBCOMMANDS = ("compare", "clients", "kafka", "solr", "migration", "undo")

if __name__ == "__main__":
    if len(sys.argv) < 2 or sys.argv[1] not in SUBCOMMANDS:
        sys.exit(__doc__)
    # Unwind on SIGTERM too, so that no server outlives the check.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    sys.exit(importlib.import_module(f"{__package__}.{sys.argv[1]}").main(sys.argv[2:]))
