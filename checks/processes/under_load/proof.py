"""That the checks would notice: servers whose syncs do nothing, on disks that forget what was not synced, and reads that are old."""

from contextlib import closing

from checks.support.harness import Failed, wait_for
from checks.processes.deployment import Deployment
from checks.processes.faults import Faults
from checks.processes.run import Run
from checks.processes.under_load.load import Load, Wrong

CALLS = 300


def is_rejected(load: Load, *endpoints: str) -> bool:
    try:
        load.verify(*endpoints)
    except Wrong as objection:
        load.cluster.run.note(f"objects: {str(objection).splitlines()[0]}")
        return True
    return False


def lying_disk(run: Run) -> None:
    """Syncs that say that all is well and do nothing: acknowledged writes must be missed after a power cut."""
    with Deployment(run, forgetful=True) as cluster, closing(Load(cluster)) as load:
        load.go_on(CALLS, "before the disks lie")
        with Faults(cluster).lost_syncs():
            load.go_on(CALLS, "while the disks lie")
            load.stop()
        cluster.start_ended()
        # A member that still has what the others have lost may exit, or not answer at all.
        if not is_rejected(load, wait_for("a leader", cluster.current_leader).place.client_url):
            raise Failed("what the disks forgot was not missed")


def stale_reads(run: Run) -> None:
    """Reads of what a member happens to have, noted as if they had asked for the newest: it must show."""
    # Whether a member is behind when it is asked is chance, and a few hundred calls may all have been lucky.
    for turn in range(4):
        with Deployment(run, subdir=str(turn)) as cluster, closing(Load(cluster, "--stale-reads")) as load:
            load.go_on(CALLS, "with stale reads")
            faults, leader = Faults(cluster), cluster.leader()
            faults.pause(leader)
            load.go_on(CALLS, "while the leader is stopped")
            faults.resume(leader)
            load.go_on(CALLS, "with the leader back")
            load.stop()
            if is_rejected(load, *cluster.endpoints):
                return
    raise Failed("stale reads went unnoticed")
