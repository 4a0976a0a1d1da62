"""Makes a data directory with the files of every repair that a release has from 0.2.0 on. Its member ends up alone, so that the
fixture needs no peers at the recorded addresses.
"""

import contextlib
import json
import shutil
import subprocess
import tempfile
import urllib.request
from pathlib import Path
from typing import Any

from checks.support.harness import Member, Place, b64, environment, member_flags
from checks.protocols.etcd.backups import wait_for
from checks.processes.damage import PIVOT

# The data of a former cluster, which may have the only copy of a write.
KEPT = ("quorate-replaced/store", "quorate-replaced/rejoin-keep")
FILES = (*KEPT, "repairs", "repair-history", "recovered-from", "peers")
# From 0.3.0 on: the data of an earlier rejoin, and a store that a comparison has outvoted.
HISTORY_FILES = ("quorate-history", "quorate-kept-1", "store.outvoted-1")


def post(member: Member, path: str, **request: Any) -> Any:
    with urllib.request.urlopen(f"{member.place.client_url}/{path}", json.dumps(request).encode(), timeout=60) as response:
        return json.loads(response.read().splitlines()[-1])


def members_of(member: Member) -> list[Any]:
    return list(post(member, "v3/cluster/member/list", linearizable=True)["members"])


def diverge(members: list[Member], home: Path) -> None:
    """Gives the first member a valid store with a wrong value, from a copy of the cluster that wrote that value instead."""
    first, directories = members[0], [home / member.place.data_dir for member in members]

    def stop() -> None:
        for member in members:
            member.shut_down()

    def write_from_copy(copy: str, value: str) -> tuple[str, str]:
        """Returns the term and index at which the first member's store ends."""
        for directory in directories:
            shutil.rmtree(directory)
            shutil.copytree(f"{copy}/{directory.name}", directory)
        for member in members:
            member.start()
        wait_for("a leader", lambda: members_of(first))
        post(first, "v3/kv/put", key=b64("pivot"), value=b64(value))
        status = post(first, "v3/maintenance/status")
        stop()
        return status["raftTerm"], status["raftAppliedIndex"]

    stop()
    with tempfile.TemporaryDirectory() as copy:
        for directory in directories:
            shutil.copytree(directory, f"{copy}/{directory.name}")
        position = write_from_copy(copy, "wrong")
        store = (directories[0] / "store").read_bytes()
        wait_for("the same log with the right value", lambda: write_from_copy(copy, "right") == position)
    (directories[0] / "store").write_bytes(store)
    for member in members:
        member.start()


def make(binary: Path, home: Path, own: Place, has_histories: bool) -> None:
    """Member n1 at `own` rejoins a recovered cluster, rebuilds its store, and is the survivor of a last recovery.

    With `has_histories`, it rejoins twice, and its store is outvoted too.
    """
    places = [("n1", own), ("n2", Place.local("n2")), ("n3", Place.local("n3"))]
    with tempfile.TemporaryDirectory() as logs, contextlib.ExitStack() as running:
        commands = {name: [str(binary), "serve", *member_flags(name, place, places), "--auto-rejoin"] for name, place in places}
        members = [running.enter_context(Member(name, place, commands[name], f"{logs}/{name}", cwd=home)) for name, place in places]
        first = members[0]

        def has_repaired(kind: str, count: int = 1) -> bool:
            """The file is saved in the background, and a restart before that would merge two repairs."""
            repairs = json.loads((home / own.data_dir / "repair-history").read_text())["repairs"]
            return sum(it["kind"] == kind and bool(it["finished"]) for it in repairs) >= count

        def has_all_voters() -> bool:
            return all(sum(not it.get("isLearner") for it in members_of(member)) == len(members) for member in members)

        def recover_from(survivor: Member) -> None:
            wait_for("three voters", has_all_voters)
            cluster = int(post(survivor, "v3/maintenance/status")["header"]["cluster_id"])
            for member in members:
                member.shut_down()
            command = [str(binary), "recover", f"--data-dir={survivor.place.data_dir}", "--keep-members", f"--confirm={cluster:x}"]
            subprocess.run(command, cwd=home, env=environment(), check=True, stdout=subprocess.DEVNULL, timeout=300)
            survivor.start()
            # Otherwise the other two would continue as the former cluster.
            wait_for("the recovered member", lambda: members_of(survivor))

        if has_histories:
            wait_for("a write", lambda: post(first, "v3/kv/put", key=b64("pivot"), value=b64(PIVOT.decode())))
        for count in range(1, 2 + has_histories):
            recover_from(members[1])
            for member in (first, members[2]):
                member.judge.explain("rejoin")
                member.start()
            wait_for("the rejoin", lambda: has_repaired("identity", count) and has_all_voters())

        first.shut_down()
        first.judge.explain("corrupt-store")
        (home / own.data_dir / "store").write_bytes(b"damaged" * 4096)
        first.start()
        wait_for("the repair of the store", lambda: has_repaired("store"))
        if has_histories:
            for member in members:
                member.judge.explain("divergence")
            diverge(members, home)
            wait_for("the outvoting", lambda: post(members[1], "admin/v1/scrub") and has_repaired("store", 2))

        recover_from(first)

        def is_alone() -> bool:
            others = [it["ID"] for it in members_of(first) if it["peerURLs"] != [own.peer_url]]
            for other in others:
                post(first, "v3/cluster/member/remove", ID=other)
            return not others

        wait_for("the removal of the other members", is_alone)
        first.shut_down()
    for _, place in places[1:]:
        shutil.rmtree(home / place.data_dir)
    if missing := [name for name in FILES + HISTORY_FILES * has_histories if not (home / own.data_dir / name).exists()]:
        raise RuntimeError(f"the repairs left no {', '.join(missing)}")
