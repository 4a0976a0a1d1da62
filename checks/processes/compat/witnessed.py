"""The part of a fixture that needs a second cluster, from 0.3.0 on: two members of which one has taken over with the witness, the server
with the witness's record, and an encrypted archive and snapshot. The key is generated for the fixture and protects nothing else.
From 0.4.0 on, the second member has a store that was copied by pages and a spare, and the cluster records that its backup is encrypted.
"""

import contextlib
import fcntl
import json
import os
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from checks.processes.compat.repaired import post
from checks.support.harness import Member, Place, b64, member_flags
from checks.support.harness.commands import execute
from checks.protocols.etcd.backups import wait_for

KEY_FILE = "--backup-key-file=key"
SPARE = "n2/store.spare"
# The log has the witness's URL, so the addresses are fixed.
PLACES = {name: Place(f"http://127.0.3.{k}:11379", f"http://127.0.3.{k}:11380", name) for k, name in enumerate(["n1", "n2", "witness"], 1)}


@contextlib.contextmanager
def servers(binary: Path, home: Path) -> Iterator[tuple[Member, Member]]:
    """Runs the witness's server, and yields the members, which the caller starts."""
    with contextlib.ExitStack() as stack:
        lock = os.open(f"/tmp/quorate-compat-{os.getuid()}", os.O_CREAT | os.O_WRONLY | os.O_NOFOLLOW, 0o600)
        stack.callback(os.close, lock)
        fcntl.flock(lock, fcntl.LOCK_EX)
        logs = stack.enter_context(tempfile.TemporaryDirectory())

        def server(name: str, *initial: str) -> Member:
            flags = member_flags(name, PLACES[name], [(peer, PLACES[peer]) for peer in initial])
            member = Member(name, PLACES[name], [str(binary), "serve", *flags], f"{logs}/{name}", cwd=home)
            stack.push(member)
            return member

        witness = server("witness")
        witness.start()
        read(witness)
        yield server("n1", "n1", "n2"), server("n2", "n1", "n2")


def read(member: Member) -> Any:
    """Its keys, as soon as it serves."""
    response = member.wait_until(f"{member.name} to serve", lambda: post(member, "v3/kv/range", key=b64("a"), range_end=b64("z")), 120)
    return response.get("kvs", [])


def record(binary: Path, home: Path, has_spares: bool) -> None:
    def retry(*words: str) -> None:
        wait_for(" ".join(words), lambda: execute(binary, *words, cwd=home).returncode == 0)

    home.mkdir()
    subprocess.run(["age-keygen", "--output", home / "key"], check=True, capture_output=True)
    with servers(binary, home) as (survivor, outdated):
        at = f"--endpoints={survivor.place.client_url}"
        for member in (survivor, outdated):
            member.command += [f"--initial-witness={PLACES['witness'].client_url}/record", "--backup-to=archive", KEY_FILE]
            member.start()
        wait_for("the witness", lambda: json.loads(execute(binary, "witness", "status", "-o", "json", at, cwd=home).stdout).get("has_vote"))
        retry("put", "both", "1", at)
        retry("backup", "verify", "--from=archive", KEY_FILE)
        read(outdated)
        if has_spares:
            outdated.shut_down()
            outdated.judge.explain("corrupt-store")
            (home / "n2/store").write_bytes(b"damaged" * 4096)
            outdated.start()
            read(outdated)
            wait_for("the spare", (home / SPARE).exists)
            retry("witness", "status", at)
        outdated.kill()
        retry("put", "alone", "2", at)
        expected = read(survivor)
        retry("backup", "verify", "--from=archive", KEY_FILE, f"--at={expected[0]['mod_revision']}")
        retry("snapshot", "save", "snapshot.db", KEY_FILE, at)
    (home / "expected.json").write_text(json.dumps(expected))


def check_encryption_record(binary: Path, home: Path) -> None:
    """Only the replicated record is left to keep members without the key from archiving clear text."""
    with servers(binary, home) as members:
        for member in members:
            (home / member.name / "backup-encrypted").unlink()
            member.judge.explain("outdated")
            member.command.append("--backup-to=archive")
            member.start()
        wait_for("the refusal of clear text", lambda: any("the cluster has recorded that it is encrypted" in it.log_text() for it in members))


def check(binary: Path, home: Path, has_spares: bool) -> list[str]:
    found = {}
    with servers(binary, home) as (survivor, outdated):
        outdated.judge.explain("outdated")
        with outdated:
            outdated.wait_until("the witness to refuse n2", lambda: "n1 went on without it" in outdated.log_text(), 120)
        for member in (survivor, outdated):
            member.start()
            found[f"{member.name} with the witness"] = read(member)
    if has_spares:
        if not (home / SPARE).exists():
            raise RuntimeError("the spare is gone, although no independent copy has confirmed its replacement")
        check_encryption_record(binary, home)
    for name, command in {"archive": ["restore", "--from=archive"], "snapshot": ["snapshot", "restore", "snapshot.db"]}.items():
        member = Member.alone([str(binary), "serve"], Place.local(f"{home}/from-{name}"))
        if "encrypted" not in execute(binary, *command, f"--data-dir=keyless-{name}", cwd=home).stderr:
            raise RuntimeError(f"the {name} needs no key")
        if (done := execute(binary, *command, KEY_FILE, *member.identity(), cwd=home)).returncode:
            raise RuntimeError(f"the encrypted {name}: {done.stderr}")
        with member:
            found[f"the encrypted {name}"] = read(member)
    expected = json.loads((home / "expected.json").read_text())
    return [f"{subject}: expected {expected}, found {rows}" for subject, rows in found.items() if rows != expected]
