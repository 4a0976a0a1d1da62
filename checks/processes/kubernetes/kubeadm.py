"""The manual's procedure for replacing kubeadm's etcd, on one control plane node.

kubeadm writes the certificates and the static pods. Their commands run as processes in a network namespace of their own.
"""

import json
import subprocess
from pathlib import Path

from checks.support.harness import Member, Place
from checks.processes.kubernetes.network import SERVICES, Sandbox, in_url
from checks.processes.kubernetes.release import Release
from checks.processes.kubernetes.support import require, run, wait_for


class Node:
    def __init__(self, release: Release) -> None:
        self.release, self.directory = release, release.directory
        self.sandbox = Sandbox(self.directory / "net")
        self.enter = ["nsenter", f"--net={self.sandbox.file}"]
        self.data = self.directory / "var/lib/etcd"
        version = run("kubeadm", "version", "--output=short").strip().partition("-")[0]
        api = "kubeadm.k8s.io/v1beta4"
        init = {"apiVersion": api, "kind": "InitConfiguration", "localAPIEndpoint": {"advertiseAddress": self.sandbox.address},
                "nodeRegistration": {"name": "node1", "criSocket": f"unix://{self.directory}/no-runtime"}}
        # With a version, kubeadm does not ask the internet for one.
        cluster = {"apiVersion": api, "kind": "ClusterConfiguration", "kubernetesVersion": version, "networking": {"serviceSubnet": SERVICES},
                   "certificatesDir": f"{self.directory}/pki", "etcd": {"local": {"dataDir": str(self.data)}}}
        config = self.directory / "kubeadm.yaml"
        config.write_text(f"{json.dumps(init)}\n---\n{json.dumps(cluster)}\n")
        # kubeadm writes the static pods to /etc/kubernetes, which only this command sees.
        script = '''mount -t tmpfs etc /etc && for phase in "certs all" "kubeconfig super-admin" "etcd local" "control-plane apiserver"; do
            kubeadm init phase $phase --config "$1" || exit; done; cp -R /etc/kubernetes/. "$2"'''
        run(*self.enter, "unshare", "--mount", "sh", "-c", script, "sh", config, self.directory)

    def command(self, pod: str) -> list[str]:
        manifest = self.directory / "manifests" / f"{pod}.yaml"
        return json.loads(run("kubectl", "create", "--dry-run=client", "--output=json", "--filename", manifest))["spec"]["containers"][0]["command"]

    def start(self, program: str | Path, args: list[str]) -> subprocess.Popen[bytes]:
        with open(self.directory / "node.log", "a") as log:
            return subprocess.Popen([*self.enter, program, *args], stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kubectl(self, *args: str) -> str:
        return wait_for(f"kubectl {' '.join(args)}", lambda: [run("kubectl", f"--kubeconfig={self.directory}/super-admin.conf", *args)])[0]


def kubeadm(release: Release) -> None:
    require("etcd" in release.nodes.images, "this scenario needs --etcd")
    node, quorate = Node(release), release.nodes.images["quorate"]
    flags = node.command("etcd")[1:]
    # An older etcd than kubeadm's may lack these.
    etcd = node.start(release.nodes.images["etcd"], [flag for flag in flags if not flag.startswith(("--feature-gates", "--watch-progress"))])
    server = node.start("kube-apiserver", node.command("kube-apiserver")[1:])
    node.kubectl("create", "configmap", "before", "--from-literal=a=b")
    before = json.loads(node.kubectl("get", "configmap", "before", "--output=json"))

    etcd.terminate()
    etcd.wait()
    old = node.data.rename(node.data.with_name("etcd.old"))
    peer = f"https://{in_url(node.sandbox.address)}:2380"
    run(quorate, "import", "--from-etcd", old, "--data-dir", node.data, "--name", "node1", "--initial-cluster", f"node1={peer}")
    (node.directory / "etcd").symlink_to(quorate)
    member = Member("node1", Place("", peer, str(node.data), node.enter), [f"{node.directory}/etcd", *flags], node.directory / "member.log")
    member.start()

    node.kubectl("create", "configmap", "after")
    require(json.loads(node.kubectl("get", "configmap", "before", "--output=json")) == before, "an object has changed")
    release.passed("the API server continues on the imported data")
    server.kill()
    server.wait()
    server = node.start("kube-apiserver", node.command("kube-apiserver")[1:])
    node.kubectl("get", "--raw=/readyz")
    require({"configmap/before", "configmap/after"} <= set(node.kubectl("get", "configmaps", "--output=name").split()), "objects are missing")
    for probe in ("livez", "readyz"):
        run(*node.enter, "python3", "-c", "import sys, urllib.request; urllib.request.urlopen(sys.argv[1])",
            next(flag for flag in flags if flag.startswith("--listen-metrics-urls=")).partition("=")[2] + f"/{probe}")
    release.passed("a restarted API server reads it, and the static pod's probes pass")
    server.kill()
    member.kill()
