"""Checks of the chart that start no pod."""

import json

from checks.support.harness import ROOT
from checks.processes.kubernetes.release import Release
from checks.processes.kubernetes.support import CHART, attempt, refused, require, run

MISTAKES = {
    "replicas=6": "replicas",
    "replicas=2": "needs witness.url",
    "witness.url=s3://bucket": "url",
    "witness.clientCert=true": "needs witness.tlsSecret",
    "witness.credentialsSecret=a,backup.credentialsSecret=b": "must be the same",
    "podLabels.app=other": "which the chart controls",
    "podSecurityContext.runAsUser=0": "runAsUser",
    "service.type=ExternalName": "type",
    "replica=5": "replica",
    "tls.enabled=true": "enabled",
    "spread.zones=yes": "zones",
    "storage.size=10": "size",
    "resources.limits.memory=512m": "memory",
    "resources.limits.memory=0.2Gi": "at least 256Mi",
    "tls.secretName=a,tls.certManager.issuerRef.name=b": "not both",
    "tls.certManager.issuerRef.kind=Issuer": "name",
    "backup.to=/tmp/backup": "backup",
    "backup.to=/backup": "needs backup.existingClaim",
    "backup.retention=7d": "retention",
    "restore.from=s3://bucket/a": "restore.at is required",
    "restore.from=s3://bucket/a,restore.at=yesterday": "restore",
    "restore.at=17": "need restore.from",
    "restore.snapshot=/backup/etcd.db": "needs backup.existingClaim",
    "restore.snapshot=s3://bucket/etcd.db,migrate.from=http://etcd:2379": "only one of",
    "migrate.from=etcd:2379": "migrate",
    "migrate.from=https://etcd:2379": "use TLS",
    "migrate.switch=true": "need migrate.from",
    "image.tag=0.3.0": "upgrade through 0.4.0",
    "recoverFrom=quorate-0": "recoverFrom",
    "recoverFrom=other-0/8f3a": "a pod of this release",
    "auth.rootPasswordSecret=root,jobs.enabled=false": "need jobs.enabled",
    "monitoring.alerts=true": "needs monitoring.podMonitor",
    "extraEnv[0].name=ETCD_FORCE_NEW_CLUSTER": "which the chart controls",
    f"fullnameOverride={'a' * 46}": "longer than",
}

# Values that no scenario runs with.
OTHERS = {
    "replicas": 4,
    "witness": {"url": "https://witness.example:2379/a", "loginSecret": "login", "servers": "https://witness.example:2379",
                "tlsSecret": "witness", "clientCert": True},
    "fullnameOverride": "a" * 45,
    "image": {"repository": "registry.example/quorate", "tag": "1.0", "pullSecrets": ["registry"]},
    "storage": {"size": "1Gi"},
    "resources": {"limits": {"memory": "256Mi", "cpu": 2}},
    "tls": {"secretName": "certificate", "clientCertAuth": False},
    "backup": {"to": "s3://bucket/a", "credentialsSecret": "store", "refuseEmptyStart": False},
    "restore": {"from": "s3://bucket/a", "at": 2000000017, "timeline": "19645c079e331021", "bumpRevision": 1000000000},
    "serviceAccountName": "backups",
    "priorityClassName": "high",
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [{"key": "dedicated", "operator": "Exists"}],
    "podAnnotations": {"a": "b"},
    "podLabels": {"team": "storage"},
    "podSecurityContext": {"runAsUser": 1000680000},
    "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {
        "nodeSelectorTerms": [{"matchExpressions": [{"key": "rack", "operator": "Exists"}]}]}}},
    "service": {"type": "NodePort", "annotations": {"internal": "true"}},
    "networkPolicy": {"enabled": True},
    "jobs": {"podAnnotations": {"inject": "false"}, "podLabels": {"mesh": "none"}},
    "global": {"storageClass": "fast", "imageRegistry": "mirror.example", "imagePullSecrets": [{"name": "mirror"}]},
}


def values(release: Release) -> None:
    run(ROOT / "packaging/helm/manifest", "--check")
    run("helm", "lint", "--strict", CHART)
    release.passed("the chart passes Helm's lints, and the manifest is up to date")

    for mistake, reason in MISTAKES.items():
        refused(attempt("helm", "template", "quorate", CHART, f"--set={mistake}"), reason)
    release.passed(f"{len(MISTAKES)} mistakes are rejected")

    # Tools such as Argo CD render the chart without access to the cluster.
    run("helm", "template", "quorate", CHART, "--set=recoverFrom=quorate-1/8f3a")
    rendered = run("helm", "template", "other", CHART, "--values=-", stdin=json.dumps(OTHERS))
    created = release.kubectl("create", "--dry-run=server", "--warnings-as-errors", "--filename=-", "--output=json", stdin=rendered)
    for part in ('"--at=2000000017"', '"--bump-revision=1000000000"', '"memory": "256Mi"', '"secretRef"', '"fast"', '"ssd"', '"dedicated"',
                 '"ETCD_INITIAL_WITNESS"', '"ETCD_WITNESS_SERVERS"',
                 '"/witness-login"', '"/witness-tls/tls.key"', '"team"', "1000680000", '"rack"', '"NodePort"',
                 '"NetworkPolicy"', '"inject"', '"mesh"', '"mirror.example/quorate:1.0"', '"mirror"'):
        require(part in created, f"{part} is missing from {created}")
    release.passed("the API server accepts the other values")
