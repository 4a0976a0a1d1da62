"""Releases that start with the data of a real etcd, which runs in the same namespace."""

import json

from checks.processes.kubernetes.release import WAIT, Release
from checks.processes.kubernetes.steps import create_archive, issue, lose_all_volumes, lose_volume, require_authentication
from checks.processes.kubernetes.support import CHART, attempt, output_of, refused, require, wait_for

SECURITY = {"runAsNonRoot": True, "runAsUser": 1001, "runAsGroup": 1001, "fsGroup": 1001, "seccompProfile": {"type": "RuntimeDefault"}}


def start_etcd(release: Release, secret: str = "") -> str:
    """Starts etcd, with TLS if a Secret is given, and points the release's client at it. Returns its URL."""
    require("etcd" in release.nodes.images, "this scenario needs --etcd")
    host, scheme = f"etcd.{release.namespace}.svc", "https" if secret else "http"
    args = ["etcd", "--data-dir=/data/etcd", f"--listen-client-urls={scheme}://0.0.0.0:2379", f"--advertise-client-urls={scheme}://{host}:2379"]
    args += ["--listen-peer-urls=http://127.0.0.1:2380", "--bcrypt-cost=4"]
    volumes: list[dict[str, object]] = [{"name": "data", "emptyDir": {}}]
    if secret:
        args += ["--cert-file=/tls/tls.crt", "--key-file=/tls/tls.key", "--trusted-ca-file=/tls/ca.crt", "--client-cert-auth"]
        volumes.append({"name": "tls", "secret": {"secretName": secret}})
    container = {
        "name": "etcd", "image": "etcd", "args": args,
        "volumeMounts": [{"name": volume["name"], "mountPath": f"/{volume['name']}"} for volume in volumes],
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
    }
    metadata = {"name": "etcd", "labels": {"app": "etcd"}}
    release.api.call("POST", f"{release.path}/pods", {"metadata": metadata, "spec": {"containers": [container], "volumes": volumes, "securityContext": SECURITY}})
    release.api.call("POST", f"{release.path}/services", {"metadata": metadata, "spec": {"selector": {"app": "etcd"}, "ports": [{"port": 2379}]}})
    release.service = host
    release.start_writing()
    wait_for("writes to etcd", lambda: len(release.acknowledged) > 3)
    return f"{scheme}://{host}:2379"


def move_clients(release: Release) -> None:
    release.service = f"quorate.{release.namespace}.svc"


def snapshot(release: Release) -> None:
    file = create_archive(release) / "etcd.db"
    start_etcd(release)
    release.stop_writing()
    release.client("snapshot", "save", str(file))
    file.chmod(0o644)
    move_clients(release)
    release.install("backup.existingClaim=archive", "restore.snapshot=/backup/etcd.db")
    release.verify("install from a snapshot of etcd", 3)
    lose_volume(release, "quorate-1")
    lose_all_volumes(release)


def migrate(release: Release, etcd: str, *values: str) -> None:
    release.install(f"migrate.from={etcd}", *values)
    move_clients(release)
    before = len(release.acknowledged)
    wait_for("forwarded writes", lambda: len(release.acknowledged) > before + 3)
    require(list(release.members()) == ["default"], "the clients do not reach etcd, or its membership has changed")
    for change in ("migrate.from=", "replicas=5"):
        refused(release.try_upgrade(change), "has not switched over")
    release.delete_pods("quorate-1")
    wait_for("a new copy", lambda: release.is_rolled_out(3))

    pods = {name: pod["metadata"]["uid"] for name, pod in release.pods().items() if name != "quorate-1"}
    release.upgrade("migrate.switch=true")
    release.verify("switch over from etcd", 3)
    require(all(release.pods()[name]["metadata"]["uid"] == uid for name, uid in pods.items()), "the switch has restarted pods")
    refused(attempt(release.nodes.images["quorate"], "put", "a", "b", f"--endpoints={etcd}", *release.credentials), "corrupt")


def migration(release: Release) -> None:
    migrate(release, start_etcd(release))
    # While the values are in the release, no pod may go back to etcd's data.
    lose_volume(release, "quorate-0")
    release.kubectl("delete", "pod", "etcd")
    release.delete_pods()
    release.verify("restart without etcd", 3)
    release.helm("upgrade", "quorate", CHART, "--reset-values", *WAIT)
    release.verify("remove the migrate values", 3)
    refused(release.try_upgrade("migrate.from=http://etcd:2379"), "only `helm install` migrates")


def secure_migration(release: Release) -> None:
    names = ["*.quorate-members", f"*.quorate-members.{release.namespace}.svc", release.service, f"etcd.{release.namespace}.svc"]
    issue(release, {"secretName": "certificate", "commonName": "members", "usages": ["server auth", "client auth"], "dnsNames": names})
    etcd = start_etcd(release, "certificate")
    values = require_authentication(release)
    release.client("auth", "enable", "--create-root")
    migrate(release, etcd, "tls.secretName=certificate", *values)
    require(json.loads(output_of(release.try_client("auth", "status", "-o", "json")))["enabled"], "authentication is off")
