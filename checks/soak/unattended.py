"""A cluster without an operator. A supervisor restarts processes that exit, and the check only observes."""

import json
from collections.abc import Sequence
from pathlib import Path

from cluster import UNWELCOME, Failed, Member, Place
from deployment import Deployment, retry
from store import Unavailable, Unknown
from store_etcd import Json

# The defaults would take this many repairs for failing hardware.
REPAIR_FLAGS = ["--auto-rejoin", "--auto-rejoin-limit=1000000", "--store-repair-limit=1000000"]
OBSERVATIONS = {"kv/range", "maintenance/hashkv", "cluster/member/list", "repairs"}
# More exits after one fault are a crash loop.
MAX_EXITS = 2
UNAVAILABLE, UNAUTHENTICATED = 14, 16
# Where a member keeps damaged data until its repair is verified.
COPIES = ("store.corrupt", "quorate-replaced")


def directory_of(member: Member) -> Path:
    return Path(member.place.data_dir)


class Unattended(Deployment):
    def __init__(self, binary: Path, directory: Path, places: list[Place], flags: Sequence[str], current: bool) -> None:
        super().__init__(binary, directory, places, [*flags, *REPAIR_FLAGS], current)
        # While this is false, the check fails if it gives the cluster a command.
        self.has_operator = True
        # The damaged member, and its exit codes since then. No other member may exit.
        self.victim: Member | None = None
        self.exits: list[int] = []
        # For each member, how much of its log has been checked.
        self.checked: dict[str, int] = {}
        self.observer = self.admin()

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
        """A call of the admin API at any member that serves it."""
        self.permit(name)
        observer = self.observer
        observer.user = self.administrator

        def attempt() -> Json:
            self.check_processes()
            observer.log_in()
            with observer.https.request("POST", f"/admin/v1/{name}", b"{}", observer.headers) as response:
                reply: Json = json.loads(response.read().splitlines()[-1])
            if error := reply.get("error"):
                observer.disconnect()
                raise (Unknown if error["code"] in (UNAVAILABLE, UNAUTHENTICATED) else Failed)(f"{name}: {error['message']}")
            return dict(reply.get("result", reply))

        return retry(name, attempt)

    def reports(self) -> dict[str, Json]:
        """The repairs and the scrub of each member that answers."""
        return {report["name"]: report for report in self.admin_call("repairs")["members"]}

    def voters(self) -> dict[str, str] | None:
        """Each member's ID, or None unless the membership consists of exactly these members as voters."""
        listed = self.call("cluster/member/list", {"linearizable": True})["members"]
        voters = {member.get("name"): member["ID"] for member in listed if not member.get("isLearner")}
        return voters if len(listed) == len(voters) and voters.keys() == {member.name for member in self.members} else None

    def probe(self, member: Member, path: str) -> str | None:
        """The page, or None unless the status is 200."""
        https = self.admin(member).https
        try:
            with https.request("GET", path, b"", {}) as response:
                return response.read().decode() if response.status == 200 else None
        except Unavailable:
            return None
        finally:
            https.close()

    def finished_repair(self, member: Member, since: float) -> Json | None:
        """The last repair after this wall-clock time, once the member is a ready voter and has deleted the damaged data."""
        report = self.reports().get(member.name)
        repairs = [repair for repair in report["repairs"] if repair["started"] >= int(1000 * since)] if report else []
        if not report or report["state"] != "healthy" or not repairs or not all(repair["finished"] for repair in repairs):
            return None
        has_copy = any((directory_of(member) / name).exists() for name in COPIES)
        return repairs[-1] if not has_copy and self.voters() and self.probe(member, "/readyz") is not None else None

    def check_processes(self) -> None:
        """The supervisor. Like our systemd unit, it does not restart a process that exits with code 5."""
        victim = self.victim
        if victim and not victim.running():
            if not victim.killed:
                self.exits.append(victim.process.returncode)
                if self.exits[-1] == UNWELCOME or len(self.exits) > MAX_EXITS:
                    raise Failed(f"{victim.name} needs an operator after the exit codes {self.exits}: {victim.log_tail()}")
            victim.start()
        for member in self.members:
            if member is not victim and not member.running():
                member.check()

    def check_logs(self) -> None:
        """No member may panic, and only the damaged one may log an error."""
        for member in self.members:
            start, self.checked[member.name] = self.checked.get(member.name, 0), Path(member.log).stat().st_size
            for line in member.log_text(start).splitlines():
                if "panicked at" in line or (line.startswith('{"level":"error"') and member is not self.victim):
                    raise Failed(f"{member.name} logged {line}")
