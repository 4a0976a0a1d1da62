"""Applies a seeded sample of ordered pairs of faults to clusters of real processes, and checks after each pair that:

(1) every acknowledged write that the faults left on some disk is served, or is in kept data;
(2) no two members give different linearizable answers;
(3) the cluster is healthy, or `quorate doctor` or a member's log names a remedy;
(4) that remedy makes it healthy.

Each member's disk is a tmpfs in a private mount namespace, so the check needs root or unprivileged user namespaces.
"""

import argparse
import os
import shutil
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from checks.pairs.cases import UPGRADES, Case, sample
from checks.pairs.run import run

IN_NAMESPACE = "PAIRS_IN_NAMESPACE"


def main() -> int:
    parser = argparse.ArgumentParser(prog="python3 -m checks.pairs", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("quorate", type=os.path.abspath)
    parser.add_argument("--released", type=os.path.abspath, help="the binary of the previous release; without it, no upgrades are sampled")
    parser.add_argument("--witness", action="store_true", help="sample clusters of two voters and a witness, without upgrades")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--count", type=int, default=100)
    parser.add_argument("--only", type=Case.parse, action="append", metavar="CASE", help="run this case instead of a sample; repeatable")
    parser.add_argument("--jobs", type=int, default=3, help="clusters at a time")
    parser.add_argument("--logs", type=Path, metavar="DIR", help="keep the logs here; by default they are kept only after a failure")
    args = parser.parse_args()
    cases: list[Case] = args.only or sample(args.seed, args.count, bool(args.released) and not args.witness, args.witness)
    if not args.released and any(case.has(*UPGRADES) for case in cases):
        parser.error("an upgrade needs --released")
    if IN_NAMESPACE not in os.environ:
        unshare = ["unshare", "--mount", *(["--map-root-user"] if os.getuid() else [])]
        os.execvpe("unshare", [*unshare, sys.executable, "-m", "checks.pairs", *sys.argv[1:]], os.environ | {IN_NAMESPACE: "1"})

    root, began, outcomes = Path(args.logs or tempfile.mkdtemp(prefix="check-pairs-")).absolute(), time.monotonic(), []
    with ThreadPoolExecutor(args.jobs) as pool:
        for it in pool.map(lambda case: run(case, root, args.quorate, args.released), cases):
            outcomes.append(it)
            text = it.failure or "; ".join(it.remedies) or "healed alone"
            print(f"{'FAILED' if it.failure else 'ok':6} {it.case} ({it.seconds:.0f} s): {text}", flush=True)
            for reason in it.missed:
                print(f"       a fault had no effect: {reason}", flush=True)
    passed, failed = [it for it in outcomes if not it.failure], sum(bool(it.failure) for it in outcomes)
    helped = sum(bool(it.remedies) for it in passed)
    print(f"{len(cases)} cases in {time.monotonic() - began:.0f} s: {len(passed) - helped} healed alone, {helped} needed a remedy, {failed} failed")
    print(f"{sum(case.has(*UPGRADES) for case in cases)} began on the released binary, {sum(it.kept > 0 for it in outcomes)} left kept data, "
          f"and in {sum(bool(it.missed) for it in outcomes)} a fault missed a victim")
    if failed:
        print(f"The logs are in {root}")
    elif not args.logs:
        shutil.rmtree(root)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
