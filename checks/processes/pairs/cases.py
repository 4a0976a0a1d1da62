"""The space of cases. A case's name describes it completely, so that `--only` can repeat it."""

import random
from dataclasses import dataclass
from typing import Self

FAULTS = ["down", "wiped", "unmounted", "rolled-back", "cloned", "foreign", "twin", "corrupt-store", "corrupt-log", "diverged",
          "full-disk", "power-failure", "recovery"]
# A cluster with one of these faults is bootstrapped by the released binary.
UPGRADES = ["upgrade", "mixed"]
TARGETS = ["leader", "follower", "learner", "majority"]
# The second fault comes after the first one's repair, just after that repair has begun, or while the first fault still lasts.
TIMINGS = ["after", "repairing", "overlapping"]
POLICIES = ["auto", "manual"]
# A policy with this suffix has two voters and a witness instead of three voters.
WITNESS = "+witness"


@dataclass(frozen=True)
class Case:
    first: str
    first_target: str
    timing: str
    second: str
    second_target: str
    policy: str
    # Decides the start orders, the choice among followers, and the damaged bits.
    seed: int

    def __str__(self) -> str:
        return f"{self.first}.{self.first_target}.{self.timing}.{self.second}.{self.second_target}.{self.policy}.{self.seed}"

    @classmethod
    def parse(cls, name: str) -> Self:
        first, first_target, timing, second, second_target, policy, seed = name.split(".")
        is_known = {first, second} <= {*FAULTS, *UPGRADES} and {first_target, second_target} <= {*TARGETS}
        if not is_known or timing not in TIMINGS or policy.removesuffix(WITNESS) not in POLICIES:
            raise ValueError(name)
        return cls(first, first_target, timing, second, second_target, policy, int(seed))

    @property
    def rejoins(self) -> bool:
        return self.policy.startswith("auto")

    @property
    def has_witness(self) -> bool:
        return self.policy.endswith(WITNESS)

    def has(self, *words: str) -> bool:
        return not {self.first, self.first_target, self.second, self.second_target}.isdisjoint(words)


def sample(seed: int, count: int, with_upgrades: bool, with_witness: bool) -> list[Case]:
    """No ordered pair of faults occurs twice before all have occurred."""
    rng, faults = random.Random(seed), FAULTS + UPGRADES if with_upgrades else FAULTS
    pairs = [(first, second) for first in faults for second in faults]
    rng.shuffle(pairs)
    pick = rng.choice
    chosen = (pairs[k % len(pairs)] for k in range(count))
    return [Case(first, pick(TARGETS), pick(TIMINGS), second, pick(TARGETS), pick(POLICIES) + WITNESS * with_witness, rng.randrange(1000))
            for first, second in chosen]
