"""The cluster launcher and the port allocator of all checks.

    with Cluster("quorate", [binary, "serve"]) as cluster:
        print(cluster.endpoints)
        cluster.restart(0)

A check that needs a single server, or starts its servers in an unusual way, uses `Member` directly. Each member of Quorate has a `Judge`,
so a check that injects a fault declares it first: `member.judge.explain("full-disk")`.
"""

from pathlib import Path

from checks.support.harness.cluster import Cluster
from checks.support.harness.gateway import b64
from checks.support.harness.member import Member, Place, environment, member_flags, on_loopback
from checks.support.harness.ports import free_port, free_ports
from checks.support.harness.report import Report
from checks.support.harness.skipping import missing_program, skip
from checks.support.harness.waiting import Failed, Timeout, wait_for

# The repository.
ROOT = Path(__file__).resolve().parents[3]

__all__ = [
    "ROOT", "Cluster", "Failed", "Member", "Place", "Report", "Timeout", "b64", "environment", "free_port", "free_ports", "member_flags",
    "missing_program", "on_loopback", "skip", "wait_for",
]
