"""A real object store on loopback: SeaweedFS, which speaks S3's protocol."""

import json
import signal
import subprocess
import tempfile
import time

from checks.harness import Timeout, free_ports


class ObjectStore:
    """SeaweedFS with the bucket `backups`, alive as long as the `with` block."""

    def __init__(self, weed: str) -> None:
        self.weed = weed

    def __enter__(self) -> "ObjectStore":
        self.scratch = tempfile.TemporaryDirectory(prefix="interop-s3-")
        # Each has a second port, 10,000 above.
        master, volume, filer, self.port = free_ports(4)
        identity = {"name": "q", "credentials": [{"accessKey": "key", "secretKey": "secret"}], "actions": ["Admin"]}
        with open(f"{self.scratch.name}/s3.json", "w") as file:
            json.dump({"identities": [identity]}, file)
        ports = [f"-master.port={master}", f"-volume.port={volume}", f"-filer.port={filer}", f"-s3.port={self.port}"]
        command = [self.weed, "server", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", f"-dir={self.scratch.name}", "-s3"]
        command += ["-master.telemetry=false", "-s3.port.iceberg=0"]
        with open(f"{self.scratch.name}/log", "w") as log:
            self.process = subprocess.Popen([*command, f"-s3.config={self.scratch.name}/s3.json", *ports], stdout=log, stderr=log)
        deadline = time.monotonic() + Timeout.seconds
        shell = [self.weed, "shell", f"-master=127.0.0.1:{master}"]
        while "backups" not in subprocess.run(shell, input="s3.bucket.list\n", capture_output=True, text=True).stdout:
            if time.monotonic() > deadline:
                raise RuntimeError("the object store does not start")
            subprocess.run(shell, input="s3.bucket.create -name backups\n", capture_output=True, text=True)
        return self

    def variables(self) -> dict[str, str]:
        """The environment of a client."""
        return {"AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_ENDPOINT": f"http://127.0.0.1:{self.port}"}

    def __exit__(self, *_: object) -> None:
        self.process.send_signal(signal.SIGTERM)
        self.process.wait()
        self.scratch.cleanup()
