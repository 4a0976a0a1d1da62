"""Runs one pod as a kubelet would: its volumes, init containers, container, probes, restarts, status and deletion.

It restarts after a second, repeats a failing startup or readiness probe at once, and enforces no resource limits.
"""

import base64
import contextlib
import functools
import http.client
import json
import os
import re
import signal
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path

from checks.support.harness import ROOT, Failed
from checks.support.harness.judge import Judge
from checks.processes.kubernetes.control_plane import PORT, Api, Cache
from checks.processes.kubernetes.network import GATEWAY, Sandbox, resolv_conf
from checks.processes.kubernetes.support import Json

TICK = 0.2
IMAGE_ENV = dict(re.findall(r"^ENV (\w+)=(.*)", (ROOT / "packaging/container/Dockerfile").read_text(), re.M))


@functools.cache
def judge_of(namespace: str, name: str) -> Judge:
    """It follows all pods that get this name."""
    return Judge(f"{namespace}/{name}")


class Missing(Exception):
    """A container cannot start yet."""


class Pod(threading.Thread):
    def __init__(self, pod: Json, api: Api, pods: Cache, images: dict[str, Path], directory: Path) -> None:
        super().__init__(daemon=True)
        self.api, self.pods, self.images = api, pods, images
        self.metadata, self.spec = pod["metadata"], pod["spec"]
        self.namespace = f"/api/v1/namespaces/{self.metadata['namespace']}"
        self.path = f"{self.namespace}/pods/{self.metadata['name']}"
        self.volumes = directory / "volumes"
        self.directory = directory / "pods" / self.metadata["uid"]
        self.log = directory / "logs" / self.metadata["namespace"] / f"{self.metadata['name']}.log"
        self.is_ready = False
        self.judge = judge_of(self.metadata["namespace"], self.metadata["name"])

    def run(self) -> None:
        (self.directory / "root").mkdir(parents=True)
        self.log.parent.mkdir(parents=True, exist_ok=True)
        (self.directory / "resolv.conf").write_text(resolv_conf(self.metadata["namespace"]))
        self.sandbox = Sandbox(self.directory / "net")
        self.report("Pending")
        (main,) = self.spec["containers"]
        is_initialized = all(self.complete(container, False) for container in self.spec.get("initContainers", []))
        has_succeeded = is_initialized and self.complete(main, True)
        self.sandbox.close()
        self.report("Succeeded" if has_succeeded else "Failed")
        while not self.is_deleted():
            time.sleep(TICK)
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.metadata["uid"]}}
        self.api.call("DELETE", self.path, options, tolerate=(404, 409))

    def is_deleted(self) -> bool:
        pod = self.pods.objects.get(self.metadata["uid"])
        return pod is None or "deletionTimestamp" in pod["metadata"]

    def note(self, text: str) -> None:
        with open(self.log, "a") as log:
            log.write(f"--- {time.strftime('%T')} node: {text}\n")

    def report(self, phase: str, is_ready: bool = False) -> None:
        self.is_ready = is_ready
        now = time.strftime("%FT%TZ", time.gmtime())
        ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
        address = self.sandbox.address
        status = {"phase": phase, "podIP": address, "podIPs": [{"ip": address}], "conditions": [ready]}
        patch = {"metadata": {"uid": self.metadata["uid"]}, "status": status}
        try:
            self.api.call("PATCH", f"{self.path}/status", patch, tolerate=(404, 409))
        except Failed:
            # The API server refuses the UID if another pod has taken the name.
            current = self.api.call("GET", self.path, tolerate=(404,))
            if current.get("metadata", {}).get("uid") == self.metadata["uid"]:
                raise

    def complete(self, container: Json, is_main: bool) -> bool:
        """Runs a container for as long as the restart policy says. Returns whether it succeeded."""
        policy = self.spec["restartPolicy"]
        while not self.is_deleted():
            try:
                process = self.spawn(container)
            except Missing as missing:
                self.note(f"{container['name']} waits for {missing}")
            else:
                if is_main:
                    self.report("Running", "readinessProbe" not in container)
                code = self.supervise(container, process)
                self.judge.catch_up()
                self.note(f"{container['name']} exited with {code}")
                if policy == "Never" or code == 0 and not (is_main and policy == "Always"):
                    return code == 0
                if is_main:
                    self.report("Running")
            for _ in range(int(1 / TICK)):
                time.sleep(0 if self.is_deleted() else TICK)
        return False

    def supervise(self, container: Json, process: subprocess.Popen[bytes]) -> int:
        """Probes the container until it exits, or stops it if it fails its probes or the pod is deleted."""
        due, failures, began = {}, {}, time.monotonic()
        refreshed = began
        has_started = "startupProbe" not in container
        for kind in ("livenessProbe", "readinessProbe"):
            if kind in container:
                due[kind], failures[kind] = began, 0
        while process.poll() is None and not self.is_deleted():
            time.sleep(TICK)
            if time.monotonic() - refreshed > 2:
                refreshed = time.monotonic()
                self.refresh_config_maps()
            if not has_started:
                probe = container["startupProbe"]
                has_started = self.passes(container, probe)
                if not has_started and time.monotonic() - began > probe["periodSeconds"] * probe["failureThreshold"]:
                    break
                continue
            for kind in [kind for kind in due if due[kind] <= time.monotonic()]:
                probe = container[kind]
                failures[kind] = 0 if self.passes(container, probe) else failures[kind] + 1
                due[kind] = time.monotonic() + probe["periodSeconds"]
                if kind == "readinessProbe":
                    is_ready = failures[kind] < (probe["failureThreshold"] if self.is_ready else 1)
                    if is_ready != self.is_ready:
                        self.report("Running", is_ready)
                    if not is_ready:
                        due[kind] = began
            if "livenessProbe" in due and failures["livenessProbe"] >= container["livenessProbe"]["failureThreshold"]:
                self.note("the liveness probe failed")
                break
        if self.is_deleted():
            self.judge.signalled(signal.SIGTERM)
        process.terminate()
        try:
            return process.wait(self.spec["terminationGracePeriodSeconds"])
        except subprocess.TimeoutExpired:
            process.kill()
            return process.wait()

    def refresh_config_maps(self) -> None:
        for volume in self.spec.get("volumes", []):
            if "configMap" in volume:
                with contextlib.suppress(Missing):
                    self.volume(volume)

    def passes(self, container: Json, probe: Json) -> bool:
        ports = {port["name"]: port["containerPort"] for port in container["ports"]}
        if "tcpSocket" in probe:
            with contextlib.suppress(OSError), socket.create_connection((self.sandbox.address, ports[probe["tcpSocket"]["port"]]), 1):
                return True
            return False
        connection = http.client.HTTPConnection(self.sandbox.address, ports[probe["httpGet"]["port"]], probe["timeoutSeconds"])
        try:
            connection.request("GET", probe["httpGet"]["path"])
            return 200 <= connection.getresponse().status < 400
        except (OSError, http.client.HTTPException):
            return False
        finally:
            connection.close()

    def spawn(self, container: Json) -> subprocess.Popen[bytes]:
        if container["image"] not in self.images:
            raise Missing(f"the image {container['image']}")
        env = self.environment(container)
        volumes = {volume["name"]: self.volume(volume) for volume in self.spec.get("volumes", [])}
        mounts = [(self.images[container["image"]], f"/usr/local/bin/{container['args'][0]}", True)]
        mounts.append((self.directory / "resolv.conf", "/etc/resolv.conf", True))
        mounts += [(volumes[at["name"]], at["mountPath"], at.get("readOnly", False)) for at in container.get("volumeMounts", [])]
        spec = self.spec["securityContext"] | {
            "root": self.directory / "root",
            "mounts": mounts,
            "args": [expand(arg, env) for arg in container["args"]],
            "env": IMAGE_ENV | {"KUBERNETES_SERVICE_HOST": GATEWAY, "KUBERNETES_SERVICE_PORT": str(PORT)} | env,
        }
        self.note(f"starting {container['name']} from {container['image']} at {self.sandbox.address}")
        namespaces = ["nsenter", f"--net={self.sandbox.file}", "unshare", "--mount"]
        runtime = [sys.executable, "-IS", str(Path(__file__).with_name("container.py")), json.dumps(spec, default=str)]
        with open(self.log, "a") as log:
            offset = log.tell()
            process = subprocess.Popen(namespaces + runtime, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        if container["args"][1:2] in (["serve"], ["migrate"]):
            self.judge.follow(process, self.log, offset)
        return process

    def data(self, kind: str, name: str, is_optional: bool | None) -> dict[str, str]:
        """The contents of a Secret or ConfigMap."""
        found = self.api.call("GET", f"{self.namespace}/{kind}/{name}", tolerate=(404,))
        if not found and not is_optional:
            raise Missing(f"{kind}/{name}")
        data = found.get("data", {})
        return {key: base64.b64decode(value).decode() for key, value in data.items()} if kind == "secrets" else data

    def environment(self, container: Json) -> dict[str, str]:
        env: dict[str, str] = {}
        for source in container.get("envFrom", []):
            kind, ref = ("secrets", source["secretRef"]) if "secretRef" in source else ("configmaps", source["configMapRef"])
            env |= {source.get("prefix", "") + key: value for key, value in self.data(kind, ref["name"], ref.get("optional")).items()}
        for variable in container.get("env", []):
            match variable.get("valueFrom"):
                case None:
                    env[variable["name"]] = expand(variable.get("value", ""), env)
                case {"fieldRef": field}:
                    env[variable["name"]] = self.metadata[field["fieldPath"].removeprefix("metadata.")]
                case {"secretKeyRef": ref} | {"configMapKeyRef": ref} as source:
                    data = self.data("secrets" if "secretKeyRef" in source else "configmaps", ref["name"], ref.get("optional"))
                    if ref["key"] in data:
                        env[variable["name"]] = data[ref["key"]]
                    elif not ref.get("optional"):
                        raise Missing(f"the key {ref['key']} in {ref['name']}")
                case other:
                    raise Failed(f"the test node does not implement {other}")
        return env

    def volume(self, volume: Json) -> Path:
        """Prepares a volume, with the ownership that `fsGroup` gives it, and returns its directory."""
        directory, files, mode = self.directory / "volumes" / volume["name"], {}, 0
        match volume:
            case {"persistentVolumeClaim": {"claimName": claim}}:
                directory = self.volumes / self.api.call("GET", f"{self.namespace}/persistentvolumeclaims/{claim}")["spec"]["volumeName"]
            case {"secret": source}:
                files, mode = self.data("secrets", source["secretName"], source.get("optional")), source["defaultMode"]
            case {"configMap": source}:
                files, mode = self.data("configmaps", source["name"], source.get("optional")), source["defaultMode"]
            case {"projected": source}:
                path = f"{self.namespace}/serviceaccounts/{self.spec['serviceAccountName']}/token"
                token = self.api.call("POST", path, {"spec": {}})["status"]["token"]
                files = {"token": token, "ca.crt": self.api.ca.read_text(), "namespace": self.metadata["namespace"]}
                mode = source["defaultMode"]
            case {"emptyDir": _}:
                pass
            case _:
                raise Failed(f"the test node does not implement {volume}")
        group = self.spec["securityContext"]["fsGroup"]
        directory.mkdir(parents=True, exist_ok=True)
        os.chown(directory, 0, group)
        directory.chmod(0o2775)
        if mode:
            for stale in directory.iterdir():
                if stale.name not in files:
                    stale.unlink()
        for name, text in files.items():
            (directory / name).write_text(text)
            (directory / name).chmod(mode)
        return directory


def expand(text: str, env: dict[str, str]) -> str:
    return re.sub(r"\$\((\w+)\)", lambda found: env.get(found[1], found[0]), text)
