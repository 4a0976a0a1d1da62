"""The stores that keep a witness's record. Each runs on the last host of the run's network, or on loopback."""

import os
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from checks.support.harness import ROOT, Member, Place
from checks.support.harness.commands import execute
from checks.protocols.etcd.seaweed import ObjectStore
from checks.processes.run import Run

WEED = os.environ.get("WEED", str(ROOT / "target/object-store/bin/weed"))


@dataclass
class Witness:
    url: str
    place: Place
    process: subprocess.Popen[bytes]
    # Returns whether the record is gone.
    delete_record: Callable[[], bool]
    # What a member needs to reach it.
    variables: dict[str, str]


def delete_object(bucket: ObjectStore) -> bool:
    """The shell reports no failure, so it also lists the bucket. Starting a second shell would give a member time to create a new record."""
    words = bucket.shell("fs.rm /buckets/backups/witness\nfs.ls -l /buckets/backups").split()
    return "total" in words and "/buckets/backups/witness" not in words


@contextmanager
def running(kind: str, run: Run) -> Iterator[Witness]:
    """`kind` is s3, etcd or quorate."""
    place = run.place(-1, run.dir / "witness")
    if kind == "s3":
        with ObjectStore(WEED, place.host, place.prefix) as bucket:
            try:
                variables = bucket.variables()
                variables["AWS_ENDPOINT"] = run.by_name(variables["AWS_ENDPOINT"])
                yield Witness("s3://backups/witness", place, bucket.process, lambda: delete_object(bucket), variables)
            finally:
                # It may be paused, and takes ten seconds to shut down.
                bucket.process.kill()
        return

    def succeeds(*words: str) -> bool:
        return execute(run.quorate, *words, "--endpoints", place.client_url).returncode == 0

    with Member.alone(["etcd"] if kind == "etcd" else [run.quorate, "serve"], place) as server:
        server.wait_until("the store serves", lambda: succeeds("put", "other", "key"))
        yield Witness(f"{run.by_name(place.client_url)}/witness", place, server.process, lambda: succeeds("del", "/witness"), {})
