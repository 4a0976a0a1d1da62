"""What operators do with the chart. A client writes throughout, and `Release.verify` checks its writes after each step."""

import json
import re
import socket
import urllib.request
from collections.abc import Callable
from pathlib import Path

from checks.support.harness import ROOT
from checks.processes.kubernetes.imports import migration, secure_migration, snapshot
from checks.processes.kubernetes.kubeadm import kubeadm
from checks.processes.kubernetes.network import in_url
from checks.processes.kubernetes.nodes import ZONES
from checks.processes.kubernetes.release import WAIT, Release, is_ready
from checks.processes.kubernetes.rendered import argo, argo_without_hooks, has_formed, kustomize
from checks.processes.kubernetes.steps import create_archive, create_key, issue, lose_all_volumes, lose_nodes, lose_volume, require_authentication, scale
from checks.processes.kubernetes.support import CHART, attempt, refused, require, run, wait_for
from checks.processes.kubernetes.values import values

OLD = "0.4.0"
# Until the next release, the current binary has the same version.
OLD_TAG = f"{OLD}-released"
CURRENT = (CHART / "Chart.yaml").read_text().partition("appVersion: ")[2].split()[0]


def old_tag(release: Release) -> str:
    """The tag to upgrade from: that of the last release if its binary was given."""
    return OLD_TAG if f"quorate:{OLD_TAG}" in release.nodes.images else ""


def failures(release: Release) -> None:
    release.install("spread.zones=required")
    release.verify("install", 3)
    zones = sorted(ZONES[pod["spec"]["nodeName"]] for pod in release.pods().values())
    require(zones == ["a", "b", "c"], f"the members are in the zones {zones}")
    lose_volume(release, next(pod for pod in release.pods() if "leader" in release.client("status", pod=pod).split()))
    release.delete_pods()
    release.verify("delete all pods", 3)
    lose_all_volumes(release)
    release.kubectl("delete", "configmap", "quorate-formed")
    release.delete_pods()
    release.verify("start empty on request", 3)


def one_node(release: Release) -> None:
    """A trial on one node follows the advice that it is given, and then moves to three nodes."""
    selector = r"nodeSelector.kubernetes\.io/hostname=node-a1"
    release.install(selector, options=("--no-hooks",))
    wait_for("two pods without a node", lambda: sum("Unschedulable" in json.dumps(pod) for pod in release.pods().values()) == 2)
    require("spread.nodes=preferred" in release.kubectl("describe", "pod", "quorate-2"), "the pending pod gives no advice")
    release.uninstall()
    release.install(selector, "spread.nodes=preferred")
    release.verify("install on one node by request", 3)

    refused(release.try_helm("upgrade", "quorate", CHART, "--reset-values"), "share the node node-a1")
    release.helm("upgrade", "quorate", CHART, "--reset-values", "--set=spread.nodes=preferred", *WAIT)
    lose_volume(release, "quorate-2")
    release.helm("upgrade", "quorate", CHART, "--reset-values", *WAIT)
    release.verify("take the default once the pods are apart", 3)


def reinstall(release: Release) -> None:
    """One member with authentication: which installations may bootstrap a cluster."""
    settings = ("replicas=1", *require_authentication(release))
    refused(release.try_install(*settings, "image.tag=missing", f"jobs.image=quorate:{CURRENT}", options=("--timeout=3s",)), "post-install")
    release.upgrade(f"image.tag={CURRENT}")
    release.verify("upgrade a cluster that never formed", 1)
    lose_all_volumes(release)
    release.upgrade("podAnnotations.a=b", options=())
    lose_all_volumes(release)

    release.uninstall("--no-hooks", volumes=True)
    release.install(*settings)
    release.verify("install again on new volumes", 1)
    refused(release.try_client("get", "a", credentials=[]), "user name is empty")
    release.uninstall()
    require("quorate-formed" not in release.kubectl("get", "configmaps"), "the release has left its ConfigMap")
    release.install(*settings)
    release.verify("install again on the same volumes", 1)
    lose_all_volumes(release)


def scaling(release: Release) -> None:
    release.install()
    release.verify("install", 3)
    refused(release.try_upgrade("replicas=1", "storage.size=20Gi"), "storage cannot be changed")
    release.verify("refuse to change the storage", 3)
    refused(release.try_upgrade("replicas=1", "podLabels.team=not valid"), "Invalid value")
    release.helm("rollback", "quorate", "1", *WAIT)
    release.verify("roll back an upgrade that failed after it had removed members", 3)
    scale(release, 5, 3, 5)
    release.expect_scaling(3)
    release.roll_back()
    release.verify("roll back to 3 members", 3)


def single(release: Release) -> None:
    release.install("replicas=1", "jobs.enabled=false")
    release.verify("install without Jobs", 1)
    release.upgrade("jobs.enabled=true")
    release.verify("enable the Jobs", 1)
    require(has_formed(release), "there is no guard against an empty start")
    scale(release, 3, 1)
    release.roll_back()
    release.verify("roll back to 3 members", 3)


def without_jobs(release: Release) -> None:
    release.install("replicas=1", "jobs.enabled=false")
    release.verify("install without Jobs", 1)
    wait_for("the guard against an empty start", lambda: has_formed(release))
    release.upgrade("podAnnotations.a=b")
    lose_all_volumes(release)
    release.uninstall(volumes=True)
    release.install("replicas=1", "jobs.enabled=false")
    release.verify("start empty on request", 1)


def upgrade(release: Release) -> None:
    old = old_tag(release)
    release.install(f"image.tag={old}")
    release.verify(f"install {old or 'this version'}", 3)
    members = release.members()
    release.upgrade(f"image.tag={CURRENT}")
    release.verify(f"upgrade to {CURRENT}", 3)
    release.roll_back()
    release.verify("roll back", 3)
    images = {pod["spec"]["containers"][0]["image"] for pod in release.pods().values()}
    require(images == {f"quorate:{old}".rstrip(":")}, f"the pods run {images}")
    require(release.members() == members, "a member was replaced")

    release.upgrade("image.tag=missing", options=("--no-hooks",))
    wait_for("a pod with the missing image", lambda: "waits for the image" in release.log("quorate-2"))
    release.roll_back()
    release.verify("roll back an upgrade to an image that does not exist", 3)


def degraded(release: Release) -> None:
    """Upgrades while a pod is not ready."""
    release.install()
    release.verify("install", 3)
    release.upgrade("image.tag=missing", options=("--no-hooks",))
    wait_for("a pod with the missing image", lambda: "waits for the image" in release.log("quorate-2"))
    release.upgrade("image.tag=")
    release.verify("correct an image that does not exist", 3)

    lose_nodes(release, "quorate-0")
    refused(release.try_upgrade("podAnnotations.a=b", options=()), "allowOutageInRevision=4")
    highest = release.pods()["quorate-2"]["metadata"]["uid"]
    release.upgrade("podAnnotations.a=b", "allowOutageInRevision=4", options=())
    # This is the reason for the refusal.
    wait_for("the controller to delete quorate-2 while quorate-0 is down", lambda: highest not in release.nodes.pods.objects)
    wait_for("the update to reach quorate-0", lambda: "a" in release.pods().get("quorate-0", {}).get("metadata", {}).get("annotations", {}))
    refused(release.try_upgrade("podAnnotations.a=c", options=()), "allowOutageInRevision=5")
    release.delete_pods("quorate-0", volumes=True)
    release.verify("upgrade with a bare majority only on request", 3)


def manifest(release: Release) -> None:
    """An installation of the last release's manifest takes the current one, and then the chart."""
    image = f"image: quorate:{old_tag(release)}".rstrip(":")
    released = Path(__file__).with_name(f"kubernetes-{OLD}.yaml").read_text()
    release.kubectl("apply", "--filename=-", stdin=released.replace("image: quorate", image))
    release.verify(f"apply the manifest of {OLD}", 3)
    release.kubectl("apply", "--filename", ROOT / "packaging/kubernetes.yaml")
    wait_for("the update", lambda: release.nodes.sets.all(release.namespace)[0]["metadata"]["generation"] == 2)
    release.verify("apply the current manifest", 3)
    wait_for("the guard against an empty start", lambda: has_formed(release))
    lose_volume(release, "quorate-1")
    release.kubectl("delete", "cronjob,rolebinding,role,serviceaccount", "--selector=app=quorate")
    release.helm("install", "quorate", CHART, "--take-ownership", "--server-side=false", *WAIT)
    release.verify("adopt it with Helm", 3)
    scale(release, 1)


def define(release: Release, group: str, kind: str) -> None:
    """Lets the API server store an operator's objects. The operator does not run, and nothing checks their schema."""
    plural = f"{kind.lower()}s"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
    spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": versions}
    definition = {"metadata": {"name": f"{plural}.{group}"}, "spec": spec}
    release.api.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition, tolerate=(409,))
    wait_for(plural, lambda: release.api.call("GET", f"/apis/{group}/v1/{plural}"))


def secure(release: Release) -> None:
    """TLS from cert-manager, authentication, the other protocols and monitoring."""
    define(release, "cert-manager.io", "Certificate")
    define(release, "monitoring.coreos.com", "PodMonitor")
    define(release, "monitoring.coreos.com", "PrometheusRule")
    tls = "tls.certManager.issuerRef.name=ca"
    rendered = release.helm("template", "quorate", CHART, f"--set={tls}", "--show-only=templates/certificate.yaml")
    context = issue(release, json.loads(release.kubectl("create", "--dry-run=server", "-o=json", "-f=-", stdin=rendered))["spec"])
    certificates = list(release.credentials)
    features = ("zookeeper.enabled", "consul.enabled", "consul.dns", "consul.dnsAnonymous", "monitoring.podMonitor", "monitoring.alerts", "monitoring.dashboard")
    release.install(tls, *require_authentication(release), *(f"{name}=true" for name in features), options=())
    for pod in release.pods():
        wait_for(f"{pod} to require a user", lambda: "permission denied" in release.try_client("get", "a", pod=pod, credentials=certificates).stderr)
    release.verify("install with TLS and authentication", 3)
    require(release.try_client("get", "a", credentials=[certificates[0], *release.credentials[3:]]).returncode == 3, "no certificate is needed")

    ports = {port["name"]: port["port"] for port in release.api.call("GET", f"{release.path}/services/quorate")["spec"]["ports"]}
    with context.wrap_socket(socket.create_connection((release.service, ports["zookeeper"]), 60), server_hostname=release.service) as zookeeper:
        zookeeper.sendall(b"ruok")
        require(zookeeper.recv(4) == b"imok", "the ZooKeeper port does not answer")
    with urllib.request.urlopen(f"https://{release.service}:{ports['consul']}/v1/status/leader", timeout=60, context=context) as consul:
        require(json.load(consul), "the Consul port names no leader")
    for host, transport in ((release.service, "+tcp"), (release.host("quorate-0"), "+notcp")):
        answer = run("dig", "-r", f"@{host}", "-p", str(ports["dns"]), transport, "web.service.consul")
        require("status: NXDOMAIN" in answer, f"DNS does not answer: {answer}")
    release.passed("the ZooKeeper, Consul and DNS ports answer")
    monitoring(release)
    lose_volume(release, "quorate-0")
    scale(release, 1)


def monitoring(release: Release) -> None:
    operator = f"/apis/monitoring.coreos.com/v1/namespaces/{release.namespace}"
    (endpoint,) = release.api.call("GET", f"{operator}/podmonitors/quorate")["spec"]["podMetricsEndpoints"]
    pod = release.pods()["quorate-0"]
    (port,) = (port["containerPort"] for port in pod["spec"]["containers"][0]["ports"] if port["name"] == endpoint["port"])
    with urllib.request.urlopen(f"http://{in_url(pod['status']['podIP'])}:{port}/metrics", timeout=60) as metrics:
        require(b"etcd_server_has_leader" in metrics.read(), "the PodMonitor's port has no metrics")
    (group,) = release.api.call("GET", f"{operator}/prometheusrules/quorate")["spec"]["groups"]
    sources = ROOT / "packaging/monitoring"
    require(len(group["rules"]) == (sources / "alerts.yml").read_text().count("- alert:"), "alerts are missing")
    for rule in group["rules"]:
        jobs = set(re.findall(r'job=~?"(.*?)"', rule["expr"]))
        require(jobs == {endpoint["relabelings"][0]["replacement"]}, f"{rule['alert']} selects the jobs {jobs}")
    dashboard = release.api.call("GET", f"{release.path}/configmaps/quorate-dashboard")["data"]["quorate.json"]
    require(json.loads(dashboard) == json.loads((sources / "dashboard.json").read_text()), "the dashboard differs")
    release.passed("the monitoring objects match the members")


def securing(release: Release) -> None:
    """Enables TLS from a Secret, and then authentication, on a running cluster."""
    release.install()
    release.verify("install", 3)
    names = ["*.quorate-members", f"*.quorate-members.{release.namespace}.svc", release.service]
    issue(release, {"secretName": "certificate", "commonName": "members", "usages": ["server auth", "client auth"], "dnsNames": names})
    release.upgrade("tls.secretName=certificate", options=())
    release.delete_pods()
    release.verify("enable TLS", 3)
    certificates = list(release.credentials)
    release.upgrade(*require_authentication(release))
    release.verify("enable authentication", 3)
    refused(release.try_client("get", "a", credentials=certificates), "permission denied")


def backup(release: Release) -> None:
    archive, key = create_archive(release), create_key(release)
    backups = ("backup.existingClaim=archive", "backup.to=/backup", "backup.keySecret=backup-key")
    release.install(*backups)
    release.verify("install with backups", 3)
    lose_volume(release, "quorate-2")
    release.stop_writing()
    target = int(json.loads(release.client("put", "target", "reached", "-o", "json"))["header"]["revision"])
    deleted = json.loads(release.client("del", "--prefix", "/written/", "-o", "json"))["header"]["revision"]
    verify = (release.nodes.images["quorate"], "backup", "verify", "--from", archive, "--at", deleted)
    wait_for("the archive", lambda: run(*verify, "--backup-key-file", key))
    refused(attempt(*verify), "is encrypted")

    restore = (*backups, "restore.from=/backup", f"restore.at={target}")
    refused(release.try_upgrade(*restore), "only `helm install` restores")
    release.uninstall()
    refused(release.try_install(*restore), "To continue with its data, remove the restore values")
    release.kubectl("delete", "pvc", "--selector=app=quorate")
    refused(release.try_install(*restore, "backup.credentialsSecret=missing", options=("--timeout=3s",)), "post-install")
    refused(release.try_upgrade("backup.credentialsSecret=", options=()), "the restore has not finished")
    release.uninstall(volumes=True)
    release.install(*restore)
    release.verify("restore to before a deletion", 3)
    revision = int(json.loads(release.client("get", "target", "-o", "json"))["header"]["revision"])
    require(revision > 1_000_000_000, f"the revision is {revision}")

    # While the values are in the release, no pod may go back to the backup.
    lose_volume(release, "quorate-0")
    release.upgrade("replicas=5")
    release.verify("scale to 5", 5)
    restores = {pod: release.log(pod).count("now has revision") for pod in release.pods()}
    require(all(count <= (pod < "quorate-3") for pod, count in restores.items()), f"the pods restored {restores} times")
    release.expect_scaling(3)
    release.helm("upgrade", "quorate", CHART, *WAIT, *(f"--set={value}" for value in backups))
    release.verify("remove the restore values, and scale to 3", 3)
    release.uninstall()
    release.install(*backups)
    release.verify("install again on the restored volumes", 3)


def majority(release: Release) -> None:
    release.install()
    release.verify("install", 3)
    refused(release.try_upgrade("recoverFrom=quorate-1/8f3a", options=()), "the cluster has a quorum")
    # A recovery keeps only what the survivor has.
    release.stop_writing()
    release.client("get", "--prefix", "/written/", pod="quorate-1")
    lose_nodes(release, "quorate-0", "quorate-2")
    wait_for("the survivor to be unready", lambda: not is_ready(release.pods()["quorate-1"]))
    release.delete_pods("quorate-0", "quorate-2", volumes=True)
    advice = wait_for("the survivor's advice", lambda: re.search(r"quorate-1/[0-9a-f]+", release.log("quorate-1")))
    require(not any(map(is_ready, release.pods().values())), "the empty members have formed a cluster")

    release.upgrade(f"recoverFrom={advice[0]}", options=())
    release.delete_pods()
    release.verify("recover from the loss of two volumes", 3)
    members = release.members()
    release.delete_pods()
    release.verify("delete all pods with recoverFrom still set", 3)
    require(release.members() == members, "the recovery ran again")
    lose_volume(release, "quorate-1")
    refused(release.try_upgrade(), "remove recoverFrom")
    release.upgrade("recoverFrom=")
    release.verify("remove recoverFrom", 3)
    release.stop_writing()
    release.uninstall(volumes=True)
    refused(release.try_install(f"recoverFrom={advice[0]}"), "no volume data-quorate-1")
    release.passed("a new cluster is not installed with recoverFrom")


def witness(release: Release) -> None:
    """The record is in a release of one member, in another namespace."""
    store = Release(release.nodes, "witness-store")
    store.install("replicas=1")
    release.install("replicas=2", f"witness.url=http://{store.service}:2379/record")

    def verify(step: str, replicas: int) -> None:
        release.verify(step, replicas)
        release.client("witness", "status")

    verify("install", 2)
    release.explain("outdated", *release.pods())
    release.upgrade("podAnnotations.a=b")
    verify("restart each pod", 2)
    lose_volume(release, "quorate-0", 2)
    for replicas in (4, 2):
        release.client("witness", "status")
        release.upgrade(f"replicas={replicas}")
        verify(f"scale to {replicas}", replicas)
    lose_nodes(release, "quorate-0")
    release.client("put", "key", "value")
    refused(release.try_upgrade("podAnnotations.a=c"), "would lose the quorum")
    release.passed("one pod of two serves, and is not restarted")
    store.remove()


SCENARIOS: dict[str, Callable[[Release], None]] = {
    scenario.__name__: scenario
    for scenario in (scaling, failures, upgrade, values, secure, single, backup, majority, manifest, securing, degraded, reinstall, witness,
                     snapshot, migration, secure_migration, kustomize, argo, argo_without_hooks, kubeadm, one_node, without_jobs)
}
