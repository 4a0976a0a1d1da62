"""Ordered pairs of faults on real processes. `python3 -m checks.pairs --help` describes the check."""
