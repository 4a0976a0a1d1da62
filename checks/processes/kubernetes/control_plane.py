"""Kubernetes' API server, controller manager and scheduler, and a client of the API. Quorate is the API server's store."""

import http.client
import json
import os
import secrets
import ssl
import subprocess
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

from checks.support.harness import Failed, Member, Place
from checks.processes.kubernetes.network import GATEWAY, SERVICES, in_url
from checks.processes.kubernetes.support import Json, run, wait_for

PORT = 6443
CONTROLLERS = "statefulset,job,cronjob,ttl-after-finished,garbagecollector,endpointslice,serviceaccount,disruption,persistentvolume-binder,pvc-protection"


class Api:
    """Requests to the API server."""

    def __init__(self, token: str, ca: Path, host: str, port: int) -> None:
        self.token, self.ca, self.host, self.port = token, ca, host, port
        self.tls = ssl.create_default_context(cafile=ca)

    def open(self, method: str, path: str, body: Json | None = None) -> http.client.HTTPResponse:
        content = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": content, "Connection": "close"}
        connection = http.client.HTTPSConnection(self.host, self.port, context=self.tls)
        try:
            connection.request(method, path, json.dumps(body) if body else None, headers)
            return connection.getresponse()
        except OSError as error:
            raise Failed(f"{method} {path}: {error}") from error

    def call(self, method: str, path: str, body: Json | None = None, tolerate: tuple[int, ...] = ()) -> Json:
        """The response, or an empty object if its status is tolerated."""
        with self.open(method, path, body) as response:
            text = response.read()
        if response.status in tolerate:
            return {}
        if response.status >= 300:
            raise Failed(f"{method} {path}: {response.status} {text.decode()}")
        return json.loads(text)


class Cache:
    """All objects of one kind, kept up to date by a watch."""

    def __init__(self, api: Api, path: str) -> None:
        self.objects: dict[str, Json] = {}
        threading.Thread(target=self.watch, args=(api, path), daemon=True).start()

    def watch(self, api: Api, path: str) -> None:
        while True:
            listed = api.call("GET", path)
            self.objects = {item["metadata"]["uid"]: item for item in listed["items"]}
            for line in api.open("GET", f"{path}?watch=true&resourceVersion={listed['metadata']['resourceVersion']}"):
                event = json.loads(line)
                if event["type"] == "ERROR":
                    break
                uid = event["object"]["metadata"]["uid"]
                if event["type"] == "DELETED":
                    self.objects.pop(uid, None)
                else:
                    self.objects[uid] = event["object"]

    def all(self, namespace: str | None = None) -> list[Json]:
        return [item for item in list(self.objects.values()) if namespace in (None, item["metadata"]["namespace"])]


def start(quorate: Path, directory: Path) -> Api:
    """Starts the programs, which end with the PID namespace, and points kubectl and Helm at them."""
    directory.mkdir()

    def spawn(program: str | Path, *args: str) -> None:
        with open(directory / f"{Path(program).name}.log", "w") as log:
            subprocess.Popen([program, *args], cwd=directory, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    Member.alone([str(quorate), "serve"], Place("http://127.0.0.1:2379", "http://127.0.0.1:2380", f"{directory}/store")).start()
    api = start_api_server(spawn, directory, "http://127.0.0.1:2379", GATEWAY, PORT)
    common = (f"--kubeconfig={directory}/kubeconfig", "--leader-elect=false", "--secure-port=0")
    spawn("kube-controller-manager", *common, f"--controllers={CONTROLLERS}")
    spawn("kube-scheduler", *common)
    return api


def start_api_server(spawn: Callable[..., None], directory: Path, store: str, host: str, port: int) -> Api:
    """Also points kubectl and Helm at it. `spawn` starts a command in `directory`."""
    token, ca, config = secrets.token_hex(16), directory / "apiserver.crt", directory / "kubeconfig"
    (directory / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    run("openssl", "ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", directory / "accounts.key")
    spawn(
        "kube-apiserver",
        f"--etcd-servers={store}",
        f"--bind-address={host}",
        f"--advertise-address={host}",
        f"--secure-port={port}",
        "--cert-dir=.",
        "--token-auth-file=tokens.csv",
        "--service-account-key-file=accounts.key",
        "--service-account-signing-key-file=accounts.key",
        "--service-account-issuer=https://kubernetes.default.svc",
        f"--service-cluster-ip-range={SERVICES}",
        "--authorization-mode=RBAC",
        "--enable-priority-and-fairness=false",
        # No controller would remove the taint of a new node.
        "--disable-admission-plugins=TaintNodesByCondition",
    )
    wait_for("the API server's certificate", (directory / "apiserver.key").exists)
    api = Api(token, ca, host, port)
    wait_for("the API server", lambda: api.open("GET", "/readyz").status == 200)

    kubeconfig: dict[str, Any] = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test", "cluster": {"server": f"https://{in_url(host)}:{port}", "certificate-authority": str(ca)}}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    config.write_text(json.dumps(kubeconfig))
    config.chmod(0o600)
    os.environ["KUBECONFIG"] = str(config)
    return api
