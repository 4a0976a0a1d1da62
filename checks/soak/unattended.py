"""A cluster without an operator. A supervisor restarts processes that exit, and the check only observes."""

from collections.abc import Sequence
from pathlib import Path

from checks.harness import Failed, Member, Place
from checks.soak.deployment import REPAIR_FLAGS, Deployment
from checks.soak.store_etcd import Json

OBSERVATIONS = {"kv/range", "maintenance/hashkv", "cluster/member/list", "repairs"}


class Unattended(Deployment):
    def __init__(self, binary: Path, directory: Path, places: list[Place], flags: Sequence[str], current: bool) -> None:
        super().__init__(binary, directory, places, [*flags, *REPAIR_FLAGS], current)
        # While this is false, the check fails if it gives the cluster a command.
        self.has_operator = True

    def permit(self, command: str) -> None:
        if not self.has_operator and command not in OBSERVATIONS:
            raise Failed(f"the check has given the command {command}")

    def call(self, path: str, body: Json, member: Member | None = None) -> Json:
        self.permit(path)
        return super().call(path, body, member)

    def cli(self, *words: str, members: Sequence[Member] = ()) -> list[str]:
        self.permit(words[0])
        return super().cli(*words, members=members)

    def admin_call(self, name: str) -> Json:
        self.permit(name)
        return super().admin_call(name)
