"""The scenarios by name, and what each needs of the machine."""

import argparse
import os
from collections.abc import Callable, Iterator
from functools import partial

from checks.support.harness import missing_program, names, network, skip
from checks.processes import disks, injection
from checks.processes.pairs.cases import Case, sample
from checks.processes.pairs.scenario import Pair
from checks.processes.run import Run
from checks.processes.soak.campaign import Soak
from checks.processes.soak.drill import Drill
from checks.processes.soak.repair_times import RepairTimes
from checks.processes.soak.rollback import Rollback
from checks.processes.under_load import (
    on_certificates,
    on_disks,
    on_links,
    on_logs,
    on_members,
    on_names,
    on_network,
    on_packets,
    on_patroni,
    on_processes,
    on_witness,
    proof,
    trouble,
)
from checks.processes.witness_stores import WEED

# The function, and the names of its requirements.
Scenario = tuple[Callable[[Run], None], str]

UNDER_LOAD: dict[str, Scenario] = {
    "kills": (on_processes.kills, ""),
    "pauses": (on_processes.pauses, ""),
    "pauses-with-leases": (on_processes.pauses_with_leases, ""),
    "network": (on_network.cuts, "network"),
    "all-addresses": (on_network.all_addresses, "network"),
    "disk-errors": (on_disks.errors, "strace"),
    "disk-full-one": (on_disks.full_one, "tmpfs"),
    "disk-full-all": (on_disks.full_all, "tmpfs"),
    "power-cuts": (on_disks.power_cuts, "fuse"),
    "snapshots": (on_disks.snapshots, "fuse"),
    "lies": (on_links.lies, ""),
    "moves": (on_members.moves, ""),
    "replacements": (on_members.replacements, "network"),
    "from-plain-to-tls": (on_certificates.from_plain, ""),
    "renewals": (on_certificates.renewals, "network"),
    "chaos": (trouble.chaos, "network fuse"),
    "witness-s3": (on_witness.on_s3, "network s3"),
    "witness-etcd": (on_witness.on_etcd, "network etcd"),
    "stale-reads": (proof.stale_reads, ""),
    "lying-disk": (proof.lying_disk, "fuse strace"),
}
# These take minutes. They belong to `under-load` with QUORATE_TEST_FULL.
LONG: dict[str, Scenario] = {
    "witness-sites": (on_witness.two_sites, "network"),
    "witness-fails": (on_witness.store_fails, "network s3"),
    "witness-patroni": (on_patroni.failover, "network etcd postgresql"),
}
# Each of these runs on three members, and on two with either kind of witness.
WITNESSES = {"": (None, ""), "+s3": ("s3", "s3"), "+quorate": ("quorate", "")}
SURROUNDINGS: dict[str, Scenario] = {
    f"{name}{suffix}": (partial(play, store=store), f"network {needs} {store_needs}")
    for name, play, needs in [
        ("slow-lookups", on_names.slow_lookups, "names"),
        ("silent-addresses", on_names.silent_addresses, "names"),
        ("no-name-servers", on_names.no_name_servers, "names"),
        ("names-at-bootstrap", on_names.at_bootstrap, "names"),
        ("mtu-of-leader", on_packets.of_leader, ""),
        ("mtu-of-preferred", on_packets.of_preferred, ""),
        ("blocked-logs", on_logs.blocked, ""),
    ]
    for suffix, (store, store_needs) in WITNESSES.items()
} | {"client-names": (on_names.client_commands, "network names")}
SCENARIOS: dict[str, Scenario] = {
    **{name: (play, f"client {needs}") for name, (play, needs) in (UNDER_LOAD | LONG | SURROUNDINGS).items()},
    "soak": (lambda run: Soak(run).play(), "network"),
    "rollback": (lambda run: Rollback(run).play(), "network"),
    "drill": (lambda run: Drill(run).play(), "network tmpfs"),
    "repair-times": (lambda run: RepairTimes(run).play(), "network"),
}


def find(name: str) -> Scenario:
    """Raises ValueError for an unknown name."""
    if name in SCENARIOS:
        return SCENARIOS[name]
    case = Case.parse(name)
    return lambda run: Pair(run, case).play(), "tmpfs"


def expand(options: argparse.Namespace, seed: int) -> Iterator[str]:
    """Replaces each set with its scenarios."""
    for name in options.scenarios:
        if name == "under-load":
            yield from UNDER_LOAD | LONG if "QUORATE_TEST_FULL" in os.environ else UNDER_LOAD
        elif name == "surroundings":
            yield from SURROUNDINGS
        elif name == "pairs":
            if not options.released:
                skip("pairs with an upgrade need --released")
            yield from map(str, sample(seed, options.count, with_upgrades=bool(options.released), with_witness=False))
        elif name == "witness-pairs":
            yield from map(str, sample(seed, options.count, with_upgrades=False, with_witness=True))
        else:
            yield name


def missing(client: str, requirement: str) -> str | None:
    """Why this machine does not meet the requirement."""
    probes: dict[str, Callable[[], str | None]] = {
        "network": network.missing,
        "names": names.missing,
        "tmpfs": disks.missing_tmpfs,
        "fuse": partial(disks.missing_fuse, client),
        "strace": injection.missing,
        "postgresql": on_patroni.missing,
        "client": partial(missing_program, client),
        "etcd": partial(missing_program, "etcd"),
        "s3": partial(missing_program, WEED),
    }
    return probes[requirement]()
