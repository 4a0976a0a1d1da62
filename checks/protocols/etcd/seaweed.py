"""A real object store: SeaweedFS, which speaks S3's protocol."""

import json
import signal
import subprocess
import tempfile
import time
from collections.abc import Sequence

from checks.support.harness import Timeout, free_ports


class ObjectStore:
    """SeaweedFS with the bucket `backups`, alive as long as the `with` block. `prefix` enters the network namespace of `host`."""

    def __init__(self, weed: str, host: str = "127.0.0.1", prefix: Sequence[str] = ()) -> None:
        self.weed, self.host = [*prefix, weed], host

    def __enter__(self) -> "ObjectStore":
        self.scratch = tempfile.TemporaryDirectory(prefix="interop-s3-")
        # Each has a second port, 10,000 above.
        master, volume, filer, self.port = free_ports(4)
        identity = {"name": "q", "credentials": [{"accessKey": "key", "secretKey": "secret"}], "actions": ["Admin"]}
        with open(f"{self.scratch.name}/s3.json", "w") as file:
            json.dump({"identities": [identity]}, file)
        ports = [f"-master.port={master}", f"-volume.port={volume}", f"-filer.port={filer}", f"-s3.port={self.port}"]
        command = [*self.weed, "server", f"-ip={self.host}", f"-ip.bind={self.host}", f"-dir={self.scratch.name}", "-s3"]
        command += ["-master.telemetry=false", "-s3.port.iceberg=0"]
        with open(f"{self.scratch.name}/log", "w") as log:
            self.process = subprocess.Popen([*command, f"-s3.config={self.scratch.name}/s3.json", *ports], stdout=log, stderr=log)
        deadline = time.monotonic() + Timeout.seconds
        self.master = f"{self.host}:{master}"
        while "backups" not in self.shell("s3.bucket.list"):
            if time.monotonic() > deadline:
                raise RuntimeError("the object store does not start")
            self.shell("s3.bucket.create -name backups")
        return self

    def shell(self, command: str) -> str:
        return subprocess.run([*self.weed, "shell", f"-master={self.master}"], input=f"{command}\n", capture_output=True, text=True).stdout

    def variables(self) -> dict[str, str]:
        """The environment of a client."""
        return {"AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_ENDPOINT": f"http://{self.host}:{self.port}"}

    def __exit__(self, *_: object) -> None:
        self.process.send_signal(signal.SIGTERM)
        self.process.wait()
        self.scratch.cleanup()
