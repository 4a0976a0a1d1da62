"""Follows a repair through the cluster's own reports."""

from pathlib import Path

from checks.support.harness import Failed, Member
from checks.processes.clients.etcd import Json
from checks.processes.deployment import Deployment

# The defaults would take this many repairs for failing hardware.
REPAIR_FLAGS = ["--auto-rejoin", "--auto-rejoin-limit=1000000", "--store-repair-limit=1000000"]
# Where a member keeps damaged data until its repair is verified.
COPIES = ("store.corrupt", "quorate-replaced")
STORE, LOG, IDENTITY = "store", "log", "identity"


def reports(cluster: Deployment) -> dict[str, Json]:
    """The repairs and the scrub of each member that answers."""
    return {report["name"]: report for report in cluster.admin_call("repairs")["members"]}


def voter_ids(cluster: Deployment) -> dict[str, str] | None:
    """Each member's ID, or None unless the membership consists of exactly these members as voters."""
    listed = cluster.call("cluster/member/list", {"linearizable": True})["members"]
    voters = {member.get("name"): member["ID"] for member in listed if not member.get("isLearner")}
    return voters if len(listed) == len(voters) and voters.keys() == {member.name for member in cluster.members} else None


def await_repair(cluster: Deployment, member: Member, since: float, *kinds: str) -> Json:
    """The last repair after this wall-clock time, once the member is a ready voter and has deleted the damaged data."""

    def finished() -> Json | None:
        report = reports(cluster).get(member.name)
        repairs = [repair for repair in report["repairs"] if repair["started"] >= int(1000 * since)] if report else []
        if not report or report["state"] != "healthy" or not repairs or not all(repair["finished"] for repair in repairs):
            return None
        # A rejoin keeps the former data if it cannot prove that the cluster has all of it. That must be reported.
        kept = {Path(item["path"]).name for item in report.get("kept", [])}
        has_copy = any((member.data / name).exists() and name not in kept for name in COPIES)
        return repairs[-1] if not has_copy and voter_ids(cluster) and cluster.probe(member, "/readyz") is not None else None

    repair = cluster.wait(f"the repair of {member.name}", finished, interval=0.1)
    if repair["kind"] not in kinds or (cluster.exits and repair["kind"] != IDENTITY):
        raise Failed(f"expected a repair of the {' or '.join(kinds)}, but {member.name} reports {repair}, after the exit codes {cluster.exits}")
    return repair
