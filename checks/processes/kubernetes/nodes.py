"""The test nodes. They register six nodes in three zones, provision volumes, and run the pods that the scheduler assigns."""

import threading
import time
from pathlib import Path

from checks.processes.kubernetes.control_plane import Api, Cache
from checks.processes.kubernetes.network import Dns
from checks.processes.kubernetes.pod import TICK, Pod
from checks.processes.kubernetes.support import Json

ZONES = {f"node-{zone}{number}": zone for zone in "abc" for number in (1, 2)}


class Nodes:
    def __init__(self, api: Api, images: dict[str, Path], directory: Path) -> None:
        self.api, self.images, self.directory = api, images, directory
        self.pods = Cache(api, "/api/v1/pods")
        self.claims = Cache(api, "/api/v1/persistentvolumeclaims")
        self.sets = Cache(api, "/apis/apps/v1/statefulsets")
        self.dns = Dns(Cache(api, "/apis/discovery.k8s.io/v1/endpointslices").all)
        for name, zone in ZONES.items():
            labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone}
            status = {"capacity": {"cpu": "64", "memory": "256Gi", "pods": "110"}, "conditions": [{"type": "Ready", "status": "True"}]}
            api.call("POST", "/api/v1/nodes", {"metadata": {"name": name, "labels": labels}, "status": status})
        threading.Thread(target=self.run, daemon=True).start()

    def run(self) -> None:
        seen = set()
        while True:
            for claim in self.claims.all():
                if claim["metadata"]["uid"] not in seen:
                    seen.add(claim["metadata"]["uid"])
                    self.provision(claim)
            for pod in self.pods.all():
                if pod["metadata"]["uid"] not in seen and "nodeName" in pod["spec"]:
                    seen.add(pod["metadata"]["uid"])
                    Pod(pod, self.api, self.pods, self.images, self.directory).start()
            time.sleep(TICK / 2)

    def provision(self, claim: Json) -> None:
        """Creates an empty volume, which the controller manager binds to the claim."""
        name = f"volume-{claim['metadata']['uid']}"
        (self.directory / "volumes" / name / "lost+found").mkdir(0o700, parents=True)
        spec = {
            "capacity": claim["spec"]["resources"]["requests"],
            "accessModes": claim["spec"]["accessModes"],
            "claimRef": {key: claim["metadata"][key] for key in ("namespace", "name", "uid")},
            "hostPath": {"path": str(self.directory / "volumes" / name)},
        }
        self.api.call("POST", "/api/v1/persistentvolumes", {"metadata": {"name": name}, "spec": spec})
