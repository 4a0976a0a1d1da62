"""Runs the soak test; see `campaign.py`. Usage: python3 checks/soak QUORATE [--scenario NAME] [--minutes 30] [--seed S] [--released PATH]"""

import importlib
import signal
import sys
from pathlib import Path

if __name__ == "__main__":
    checks = Path(__file__).resolve().parents[1]
    sys.path += [str(checks / directory) for directory in ("interop/faults", "interop", "compat", "zookeeper")]
    # Unwind on SIGTERM too, so that no server or network namespace outlives the check.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    campaign = importlib.import_module("campaign")
    scenarios = {
        "soak": campaign.Campaign,
        "rollback": importlib.import_module("rollback").Rollback,
        "drill": importlib.import_module("drill").Drill,
        "repair-times": importlib.import_module("repair_times").RepairTimes,
    }
    sys.exit(campaign.main(scenarios))
