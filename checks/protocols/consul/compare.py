"""Sends the same requests to Consul 1.7.3 and to Quorate, and compares status codes, headers, bodies and blocking queries.

Directed cases are followed by generated rounds, for keys, the catalog and DNS. Each has its own data, and stops at its first difference.
The intended differences are listed in compare_differences.py.
"""

import argparse
import functools
import itertools
from collections import Counter
from collections.abc import Callable, Iterator

from checks.support.harness import Report
from checks.protocols.consul.compare_cases import CASES
from checks.protocols.consul.compare_catalog import CatalogGenerator
from checks.protocols.consul.compare_differences import known_differences
from checks.protocols.consul.compare_dns import compare_dns
from checks.protocols.consul.compare_generator import Generator
from checks.protocols.consul.compare_sides import Difference, Pair
from checks.protocols.consul.servers import Consul, Quorate, Servers

STEPS_PER_ROUND = 200
MAX_FAILURES = 10
Case = Callable[[Pair], None]


def generated(seed: int, pair: Pair) -> None:
    Generator(pair, seed).run(STEPS_PER_ROUND)


def catalog(seed: int, pair: Pair) -> None:
    CatalogGenerator(pair, seed).run(STEPS_PER_ROUND)


def clean_up(servers: Servers, root: str) -> None:
    with servers.client() as client:
        responses = [client.put(f"/v1/session/destroy/{session['ID']}") for session in client.get("/v1/session/list").json()]
        if any(response.status != 200 for response in (*responses, client.delete(f"/v1/kv/{root}?recurse"))):
            raise RuntimeError(f"{servers.name} is unusable:\n" + "\n".join(map(servers.log_tail, range(servers.size))))


def run_case(report: Report, name: str, case: Case, pair: Pair) -> None:
    try:
        case(pair)
        report.ok(name)
    except Difference as difference:
        report.fail("\n  ".join([name, *pair.history, "", *str(difference).splitlines()]))
    finally:
        pair.close()
        for side in pair.sides:
            clean_up(side.servers, pair.root)


def run(reference: Servers, subject: Servers, options: argparse.Namespace) -> int:
    counts: Counter[tuple[str, int]] = Counter()

    def cases() -> Iterator[tuple[str, Case]]:
        yield from ((case.__name__, case) for case in (*CASES, known_differences) if options.only in (None, case.__name__))
        if options.only in (None, "generated"):
            goal = counts.total() + options.requests
            for seed in itertools.takewhile(lambda _: counts.total() < goal, itertools.count(options.seed)):
                yield f"seed-{seed}", functools.partial(generated, seed)
        if options.only in (None, "catalog"):
            for seed in range(options.seed, options.seed + options.catalog_rounds):
                yield f"catalog-seed-{seed}", functools.partial(catalog, seed)
        if options.only in (None, "dns"):
            for seed in range(options.seed, options.seed + options.catalog_rounds):
                yield f"dns-seed-{seed}", functools.partial(compare_dns, seed)

    report = Report()
    for name, case in cases():
        run_case(report, name, case, Pair(reference, subject, f"{name}/", counts))
        if report.failed == MAX_FAILURES:
            break
    if options.verbose:
        for name, group in itertools.groupby(sorted(counts.items()), lambda item: item[0][0]):
            print(f"{name:>26}", *(f"{status}: {count}" for (_, status), count in group), sep="  ")
    print(f"{counts.total()} equal responses, not counting the reads that compare the state after each write")
    return report.finish()


def main(argv: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python3 -m checks.protocols.consul compare", description=__doc__)
    parser.add_argument("quorate", help="the binary, or the word `consul` to test the comparison itself with a second Consul server")
    parser.add_argument("--members", type=int, choices=[1, 3], default=1, help="Quorate's members take requests in turn")
    parser.add_argument("--requests", type=int, default=3000, help="generate rounds until this many requests have been compared")
    parser.add_argument("--catalog-rounds", type=int, default=3, help=f"rounds of {STEPS_PER_ROUND} catalog requests, and of DNS queries")
    parser.add_argument("--seed", type=int, default=1, help="the seed of the first round")
    parser.add_argument("--only", choices=["generated", "catalog", "dns", "known_differences", *(case.__name__ for case in CASES)])
    parser.add_argument("--verbose", action="store_true", help="count the responses by route and status code")
    options = parser.parse_args(argv)
    with Consul() as reference, Consul() if options.quorate == "consul" else Quorate(options.quorate, options.members) as subject:
        return run(reference, subject, options)
