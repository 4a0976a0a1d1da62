"""Real processes under injected faults. `python3 -m checks.processes --help` lists the scenarios."""
