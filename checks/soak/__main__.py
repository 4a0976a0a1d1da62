"""Runs the soak test; see `campaign.py`. Usage: python3 -m checks.soak QUORATE [--scenario NAME] [--minutes 30] [--seed S] [--released PATH]"""

import signal
import sys

from checks.soak.campaign import Campaign, main
from checks.soak.drill import Drill
from checks.soak.repair_times import RepairTimes
from checks.soak.rollback import Rollback

if __name__ == "__main__":
    # Unwind on SIGTERM too, so that no server or network namespace outlives the check.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    sys.exit(main({"soak": Campaign, "rollback": Rollback, "drill": Drill, "repair-times": RepairTimes}))
