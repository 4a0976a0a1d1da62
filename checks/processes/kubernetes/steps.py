"""Steps that several scenarios share."""

import json
import ssl
import time
from pathlib import Path

from checks.support.harness.certificates import Authority
from checks.processes.kubernetes.release import Release, is_ready
from checks.processes.kubernetes.support import Json, require, run, wait_for


def lose_volume(release: Release, pod: str, replicas: int = 3) -> None:
    before = release.members()
    release.delete_pods(pod, volumes=True)
    release.verify(f"delete the volume of {pod}", replicas)
    changed = [name for name, member in release.members().items() if before[name] != member]
    require(changed == [pod], f"{pod} alone should have a new ID, but {changed} have")


def lose_nodes(release: Release, *pods: str) -> None:
    """Ties the pods' volumes to a node that is gone, as with local storage, so that the pods stay pending."""
    terms = [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["gone"]}]}]
    for pod in pods:
        volume = release.api.call("GET", f"{release.path}/persistentvolumeclaims/data-{pod}")["spec"]["volumeName"]
        release.api.call("PATCH", f"/api/v1/persistentvolumes/{volume}", {"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": terms}}}})
    release.delete_pods(*pods)
    for pod in pods:
        wait_for(f"{pod} to be unschedulable", lambda: "Unschedulable" in json.dumps(release.pods().get(pod)))


def lose_all_volumes(release: Release) -> None:
    """Requires that the pods wait instead of bootstrapping an empty cluster."""
    release.stop_writing()
    release.acknowledged.clear()
    pods = list(release.pods())
    release.explain("refused-start", *pods)
    release.delete_pods(volumes=True)
    wait_for("new pods", lambda: [pod["status"]["phase"] for pod in release.pods().values()] == ["Running"] * len(pods))
    # A bootstrap takes a few seconds.
    deadline = time.monotonic() + 15
    while time.monotonic() < deadline:
        require(not any(map(is_ready, release.pods().values())), "the pods have bootstrapped an empty cluster")
        time.sleep(0.25)
    release.passed("no empty cluster replaces one that lost all volumes")


def scale(release: Release, *counts: int) -> None:
    for replicas in counts:
        release.upgrade(f"replicas={replicas}")
        release.verify(f"scale to {replicas}", replicas)


def issue(release: Release, certificate: Json) -> ssl.SSLContext:
    """Creates the Secret that cert-manager would for this specification, and a certificate for the clients."""
    ca = Authority(str(release.directory))
    cert, key = str(release.directory / "tls.crt"), str(release.directory / "tls.key")
    purposes = {"server auth": "serverAuth", "client auth": "clientAuth"}
    extensions = [
        "basicConstraints=CA:FALSE",
        "extendedKeyUsage=" + ",".join(purposes[usage] for usage in certificate["usages"] if usage in purposes),
        "subjectAltName=" + ",".join(f"DNS:{name}" for name in certificate["dnsNames"]),
    ]
    added = [word for extension in extensions for word in ("-addext", extension)]
    ca.openssl(certificate["commonName"], key, cert, "-CA", ca.cert, "-CAkey", ca.key, *added)
    release.kubectl("create", "secret", "generic", certificate["secretName"], *(f"--from-file={file}" for file in (cert, key, ca.cert)))
    cert, key = ca.issue("client")
    release.credentials = [f"--cacert={ca.cert}", f"--cert={cert}", f"--key={key}"]
    context = ssl.create_default_context(cafile=ca.cert)
    context.load_cert_chain(cert, key)
    return context


def require_authentication(release: Release) -> tuple[str, ...]:
    """Creates root's password, and returns the values that use it."""
    release.kubectl("create", "secret", "generic", "root", "--from-literal=password=s3cret:$(x)")
    release.credentials += ["--user=root", "--password=s3cret:$(x)"]
    # The default cost makes each login of a development build slow.
    return "auth.rootPasswordSecret=root", "extraEnv[0].name=ETCD_BCRYPT_COST", "extraEnv[0].value=04"


def create_archive(release: Release) -> Path:
    """Creates the claim `archive`, and returns the directory of its volume."""
    claim = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
    created = release.api.call("POST", f"{release.path}/persistentvolumeclaims", {"metadata": {"name": "archive"}, "spec": claim})
    directory = release.nodes.directory / "volumes" / f"volume-{created['metadata']['uid']}"
    wait_for("the volume", directory.exists)
    return directory


def create_key(release: Release) -> Path:
    """Creates the Secret `backup-key`, and returns the key file."""
    key = release.directory / "key"
    run("age-keygen", "--output", key)
    release.kubectl("create", "secret", "generic", "backup-key", f"--from-file={key}")
    return key
