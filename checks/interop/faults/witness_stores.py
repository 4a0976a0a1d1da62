"""The stores that keep a witness's record. Each runs in the last namespace of a network."""

import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from checks.harness import Member, environment
from checks.harness.network import Network
from checks.interop.faults.stage import Stage
from checks.interop.seaweed import ObjectStore

WEED = os.environ.get("WEED", str(Path(__file__).resolve().parents[3] / "target/object-store/bin/weed"))


@dataclass
class Store:
    url: str
    process: subprocess.Popen[bytes]
    # Returns whether the record is gone.
    delete_record: Callable[[], bool]
    # What a member needs to reach it.
    variables: dict[str, str]


def missing(kind: str) -> str | None:
    """Why this kind of store cannot run here."""
    program = {"s3": WEED, "etcd": "etcd"}.get(kind)
    return f"{program} is not installed" if program and not shutil.which(program) else None


def delete_object(bucket: ObjectStore) -> bool:
    """The shell reports no failure, so the result is checked."""
    bucket.shell("fs.rm /buckets/backups/witness")
    return "total 0" in bucket.shell("fs.ls -l /buckets/backups")


@contextmanager
def running(kind: str, stage: Stage, network: Network) -> Iterator[Store]:
    """`kind` is s3, etcd or quorate."""
    place, quorate = network.places(stage.dir)[-1], stage.programs.server
    if kind == "s3":
        with ObjectStore(WEED, network.addresses[-1], place.prefix) as bucket:
            try:
                yield Store("s3://backups/witness", bucket.process, lambda: delete_object(bucket), bucket.variables())
            finally:
                # It may be paused, and takes ten seconds to shut down.
                bucket.process.kill()
        return

    def succeeds(*words: str) -> bool:
        command = [*place.prefix, quorate[0], *words, "--endpoints", place.client_url]
        return subprocess.run(command, capture_output=True, env=environment(), timeout=60).returncode == 0

    with Member.alone(["etcd"] if kind == "etcd" else quorate, place) as server:
        server.wait_until("the store serves", lambda: succeeds("put", "other", "key"))
        yield Store(f"{place.client_url}/witness", server.process, lambda: succeeds("del", "/witness"), {})
