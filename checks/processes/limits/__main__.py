"""Checks that --memory-limit holds on every port, and measures how much one client's load delays another's small requests.

One member gets most loads in turn. Their heavy clients read promptly, slowly or not at all, stall, or vanish. Meanwhile a light client
connects, puts, reads, watches, hands over a lock and renews a lease, on each protocol. The check fails if the member's peak resident
memory exceeds the limit, if the heavy clients are not served, or if a small request fails, as it does after five seconds. A load in
checks/known-failures.txt must fail as listed. Latencies are only reported. Use a release build on an idle Linux machine, or --memory-only.
"""

import argparse
import os
import resource
import sys
from collections import defaultdict

from checks.support.harness import skip
from checks.processes.disks import PRIVATE_MOUNTS, missing_tmpfs
from checks.processes.limits.known import judge, known_failures
from checks.processes.limits.loads import Load, Repeated, Scripted, all_loads
from checks.processes.limits.measure import Options, Result, measure, set_up
from checks.processes.limits.server import Server
from checks.processes.limits.sessions import ERRORS
from checks.processes.limits.tables import Row, print_summary

IDLE = Repeated("idle", [], 0, 0)


def failures(result: Result, limit_mib: int) -> list[str]:
    probes = defaultdict(list)
    for probe in result.probes:
        probes[probe.error].append(f"{probe.protocol} {probe.operation}")
    faults = {
        "over the limit": result.peak_mib > limit_mib,
        # Listing the fault above does not permit any peak.
        f"a peak of {result.peak_mib} MiB": result.peak_mib > 2 * limit_mib,
        result.failure: bool(result.failure),
        **{f"small requests failed: {error} ({', '.join(names)})": bool(error) for error, names in probes.items()},
    }
    return [fault for fault, is_found in faults.items() if is_found]


def server_for(load: Load, binary: str, limit_mib: int | None, options: Options) -> Server:
    # The request timeout grows with the election timeout.
    flags = ["--election-timeout=50000"] if options.is_memory_only else []
    return Server(binary, limit_mib, [*flags, *load.flags], load.fault) if isinstance(load, Scripted) else Server(binary, limit_mib, flags)


def run(server: Server, load: Load, options: Options, needs_data: bool) -> Result:
    try:
        set_up(server, load, needs_data)
    except ERRORS as error:
        return Result(server.peak_mib(), failure=f"the setup failed: {error!r}")
    return measure(server, load, options)


def run_on_etcd(binary: str, load: Load, options: Options) -> Result:
    """Each load gets a new process, because etcd may not survive it."""
    with server_for(load, binary, None, options) as server:
        return run(server, load, options, isinstance(load, Repeated))


def select(parts: list[str], has_private_mounts: bool) -> list[Load]:
    """If a load needs a disk of its own, this restarts the program in a mount namespace."""
    loads = list(all_loads())
    if unknown := known_failures().keys() - {load.name for load in loads}:
        sys.exit(f"these known failures name no load: {sorted(unknown)}")
    if unmatched := [part for part in parts if not any(part in load.name for load in loads)]:
        sys.exit(f"--only matches no load: {unmatched}")
    loads = [load for load in loads if any(part in load.name for part in parts)]
    without_disks = [load for load in loads if not (isinstance(load, Scripted) and load.fault == "full-disk")]
    if has_private_mounts or loads == without_disks:
        return loads
    if reason := missing_tmpfs():
        skip(f"loads on a full disk: {reason}")
        return without_disks
    os.execvp(PRIVATE_MOUNTS[0], [*PRIVATE_MOUNTS, sys.executable, *sys.orig_argv[1:], "--inside"])


def main() -> None:
    parser = argparse.ArgumentParser(prog="python3 -m checks.processes.limits", description=__doc__)
    parser.add_argument("quorate")
    parser.add_argument("--limit-mib", type=int, default=256)
    parser.add_argument("--seconds", type=float, help="the minimum duration of each load: 5, or 3 with --etcd")
    parser.add_argument("--nice", type=int, default=19, help="the niceness of the heavy clients; use 0 on a busy machine")
    parser.add_argument("--only", nargs="+", default=[""], help="parts of the names of the loads to run")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--etcd", metavar="BINARY", help="also run the loads for etcd's API against this etcd, and compare the latencies")
    mode.add_argument("--memory-only", action="store_true", help="run no light client, and hold all requests at once; for any build and a busy machine")
    arguments = parser.parse_args()
    seconds = arguments.seconds or (3 if arguments.etcd else 5)
    options = Options(0, 0, True) if arguments.memory_only else Options(seconds, arguments.nice, False)
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    loads = select(arguments.only, arguments.inside)
    shared = [load for load in loads if isinstance(load, Repeated)]
    batches: list[list[Load]] = [[IDLE, *shared]]
    batches += [[load] for load in loads if isinstance(load, Scripted)]
    rows: list[Row] = []
    unexpected = 0
    for batch in batches:
        with server_for(batch[0], arguments.quorate, arguments.limit_mib, options) as server:
            for load in batch:
                ours = run(server, load, options, load is IDLE and bool(shared))
                rows.append(Row(load.name, ours, None, rows[0].ours if rows else ours))
                rows[-1].print()
                unexpected += not judge(load.name, failures(ours, arguments.limit_mib))
                sys.stdout.flush()
                server.only.check()
    # etcd comes last, so that the shared member gets no time to recover between its loads.
    for row, load in zip(rows, (load for batch in batches for load in batch)):
        if arguments.etcd and (load.is_for_etcd or load is IDLE):
            row.etcd = run_on_etcd(arguments.etcd, load, options)
            row.print()
            sys.stdout.flush()
    if not options.is_memory_only:
        print_summary(rows)
    print(f"{len(rows)} loads, {sum(load.name in known_failures() for load in loads)} listed as known failures, {unexpected} unexpected results")
    sys.exit(bool(unexpected))


if __name__ == "__main__":
    main()
