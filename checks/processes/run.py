"""One run of one scenario, in a process of its own: its options, seed, directory, network and results."""

import argparse
import random
import time
from collections.abc import Iterable
from contextlib import ExitStack
from pathlib import Path

from checks.support.harness import Place
from checks.support.harness.names import Names
from checks.support.harness.network import Network


class Run:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options, self.dir, self.quorate = options, Path(options.inside), str(options.quorate)
        self.seed, self.rng = int(options.seed), random.Random(options.seed)
        self.began, self.cleanup, self.has_failed = time.monotonic(), ExitStack(), False
        self.network: Network | None = None
        self.names: Names | None = None

    def use_network(self, hosts: int) -> None:
        """From now on, members run in network namespaces, and this thread is on their clients' host."""
        self.network = self.cleanup.enter_context(Network("run", hosts))
        self.cleanup.enter_context(self.network.entered())

    def use_names(self) -> Names:
        """From now on, this thread and its programs ask the name servers of the run's network, and peer URLs have host names."""
        assert self.network
        self.names = self.cleanup.enter_context(Names(self.network, self.dir / "names"))
        return self.names

    def by_name(self, url: str) -> str:
        """The URL with its host's name, if the run uses names."""
        return self.names.url(url) if self.names else url

    def place(self, host: int, data: Path) -> Place:
        """On this host of the network, or else on loopback."""
        place = self.network.place(host, str(data)) if self.network else Place.local(str(data))
        if self.names:
            place.listens, place.peer_url = place.peer_url, self.names.url(place.peer_url)
        return place

    def sleep(self, shortest: float, longest: float) -> None:
        time.sleep(self.rng.uniform(shortest, longest))

    def log(self, text: str) -> None:
        with open(self.dir / "steps.log", "a") as log:
            print(f"{time.strftime('%T', time.gmtime())} {time.monotonic() - self.began:5.1f} {text}", file=log)

    def note(self, text: str) -> None:
        self.log(text)
        minutes, seconds = divmod(int(time.monotonic() - self.began), 60)
        print(f"{minutes:3}:{seconds:02} {text}", flush=True)

    def count(self, event: str) -> None:
        """The runner prints the totals of all runs."""
        with open(self.dir / "counts", "a") as counts:
            print(event, file=counts)

    def expect(self, is_met: bool, claim: str) -> None:
        """The run continues after a failure."""
        self.has_failed |= not is_met
        self.note(f"{'ok' if is_met else 'FAILED'}: {claim}")

    def expect_none(self, claim: str, discrepancies: Iterable[str]) -> None:
        found = list(discrepancies)
        self.expect(not found, "\n         ".join([f"{claim}: {len(found):,} discrepancies", *found[:5]]) if found else claim)
