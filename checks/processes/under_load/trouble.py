"""Faults that begin and end at random."""

from collections.abc import Callable

from checks.support.harness import Member
from checks.processes.damage import Missed
from checks.processes.deployment import Deployment
from checks.processes.faults import Faults, Hosts
from checks.processes.run import Run
from checks.processes.under_load.load import loaded


class Trouble:
    """Each fault lasts until another step ends it. So that a seed repeats the steps, they draw places, where perhaps no member runs."""

    def __init__(self, faults: Faults) -> None:
        self.faults, self.cluster, self.run = faults, faults.cluster, faults.run

    def play(self, count: int, *more: Callable[[], object], after_each: Callable[[], object] = lambda: None) -> None:
        faults = self.faults
        steps = [lambda: self.cut(faults.separate, 1), lambda: self.cut(faults.cut, 3), lambda: self.strike(faults.kill),
                 lambda: self.strike(faults.pause), faults.heal, self.back, self.back, *more]
        for _ in range(count):
            self.run.rng.choice(steps)()
            after_each()
            self.run.sleep(0.05, 0.8)
        faults.heal()
        self.back()

    def one(self) -> list[Member]:
        place = self.run.rng.choice(self.cluster.places)
        return [member for member in self.cluster.members if member.place is place]

    def cut(self, fault: Callable[[Hosts, Hosts], None], count: int) -> None:
        for _ in range(count):
            one, other = self.run.rng.sample(self.cluster.places, 2)
            fault([one], [other])

    def strike(self, fault: Callable[[Member], None]) -> None:
        for member in self.one():
            # After a kill, nobody asks how it ended.
            member.check()
            try:
                fault(member)
            except Missed:
                self.run.count("random steps that drew a member that was down")

    def back(self) -> None:
        self.cluster.supervise()
        self.faults.resume(*self.cluster.members)
        self.cluster.start_ended()


def chaos(run: Run) -> None:
    """Five members whose links are cut, who are stopped and killed, and lose power, one or all, in any order."""
    run.use_network(5)
    with loaded(Deployment(run, 5, tls=True, forgetful=True)) as (cluster, faults, load):
        trouble = Trouble(faults)

        def power_off_all() -> None:
            faults.cut_power(*cluster.members)
            trouble.back()

        trouble.play(25, lambda: faults.cut_power(*trouble.one()), power_off_all)
        load.go_on(100, "after all this")
