"""The checks of the chart that need only an API server on a loopback port, and therefore no root.

No controllers or hooks run. Where a check needs pods, it runs their commands with loopback addresses and local directories.
"""

import argparse
import base64
import json
import os
import re
import socket
import ssl
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import urlsplit

from checks.support.harness import ROOT, Member, Place, Report, environment, free_port, on_loopback
from checks.support.harness.certificates import Authority
from checks.processes.kubernetes.control_plane import Api, start_api_server
from checks.processes.kubernetes.pod import expand
from checks.processes.kubernetes.release import Done
from checks.processes.kubernetes.support import CHART, DEADLINE, Json, attempt, output_of, refused, require, run, wait_for

# The selector of a release `etcd` of Bitnami's chart.
BITNAMI = {"app.kubernetes.io/name": "etcd", "app.kubernetes.io/instance": "etcd"}
PASSWORD = "s3cret"
AUTH = "--set=auth.rootPasswordSecret=quorate-root"


class Namespace:
    def __init__(self, api: Api, directory: Path, args: argparse.Namespace) -> None:
        self.api, self.name, self.directory, self.args = api, directory.name.replace("_", "-"), directory, args
        directory.mkdir()
        api.call("POST", "/api/v1/namespaces", {"metadata": {"name": self.name}})

    def path(self, kind: str) -> str:
        group = {"statefulsets": "apis/apps", "jobs": "apis/batch", "cronjobs": "apis/batch"}.get(kind, "api")
        return f"/{group}/v1/namespaces/{self.name}/{kind}"

    def get(self, kind: str, name: str = "") -> Json:
        return self.api.call("GET", f"{self.path(kind)}/{name}")

    def template(self) -> Json:
        return self.get("statefulsets", "quorate")["spec"]["template"]

    def kubectl(self, *args: str) -> str:
        return run("kubectl", "--namespace", self.name, *args)

    def apply(self, objects: str, *options: str) -> None:
        run("kubectl", "--namespace", self.name, "apply", "--validate=false", "--filename=-", *options, stdin=objects)

    def try_deploy(self, *options: str, values: Json | None = None, name: str = "quorate", chart: Path = CHART) -> Done:
        command = ("helm", "upgrade", "--install", "--namespace", self.name, "--no-hooks", "--disable-openapi-validation", "--values=-")
        return attempt(*command, name, chart, *options, stdin=json.dumps(values or {}))

    def deploy(self, *options: str, values: Json | None = None) -> str:
        return output_of(self.try_deploy(*options, values=values))

    def uninstall(self, name: str = "quorate") -> None:
        run("helm", "uninstall", "--namespace", self.name, "--no-hooks", name)


def render(*values: str) -> Done:
    return attempt("helm", "template", "quorate", CHART, *(f"--set={value}" for value in values))


def files(namespace: Namespace) -> None:
    run(ROOT / "packaging/helm/manifest", "--check")
    run("helm", "lint", "--strict", CHART)
    examples = re.findall(r"```yaml\n(# values.yaml\n.*?)```", (CHART / "README.md").read_text(), re.S)
    require(examples, "the README has no examples")
    for example in examples:
        run("helm", "install", "quorate", CHART, f"--namespace={namespace.name}", "--dry-run=server", "--disable-openapi-validation", "--values=-", stdin=example)


def storage_class(_: Namespace) -> None:
    plain = output_of(render())
    for value in ("global.storageClass=-", "global.defaultStorageClass=-"):
        # Version 0.2.0 rendered no class, and an upgrade must not add even an empty one.
        require(output_of(render(value)) == plain, f"{value} changes the objects")
    require("storageClassName: fast" in output_of(render("global.storageClass=-", "storage.className=fast")), "storage.className is ignored")


def own_files(namespace: Namespace) -> None:
    volume, mount = {"name": "own", "secret": {"secretName": "own", "defaultMode": 288}}, {"name": "own", "mountPath": "/database-ca"}
    namespace.deploy("--set=restore.snapshot=s3://bucket/a,tls.secretName=tls", values={"extraVolumes": [volume], "extraVolumeMounts": [mount]})
    pod = namespace.template()["spec"]
    require(volume in pod["volumes"], "the volume is missing")
    for container in pod["initContainers"] + pod["containers"]:
        require(mount in container["volumeMounts"], f"{container['name']} lacks the mount")
    refused(render("extraVolumes[0].name=data"), "which the chart controls")
    for path in ("/data", "/data/quorate/"):
        refused(render(f"extraVolumeMounts[0].name=own,extraVolumeMounts[0].mountPath={path}"), "members' data")
    # With --reuse-values, a release of an earlier chart lacks these values.
    require(output_of(render("extraVolumes=null,extraVolumeMounts=null,service.aliases=null")) == output_of(render()), "missing values have an effect")


def compaction(namespace: Namespace) -> None:
    sources: list[tuple[list[Json], bool]] = [
        ([], True),
        ([{"value": "0h0m"}], True),
        ([{"value": "0.5h"}], False),
        ([{"valueFrom": {"configMapKeyRef": {"name": "a", "key": "b"}}}], False),
    ]
    for given, warns in sources:
        env = [{"name": "ETCD_AUTO_COMPACTION_RETENTION"} | source for source in given]
        notes = namespace.deploy("--dry-run=client", values={"extraEnv": env}).partition("NOTES:")[2]
        require(("Automatic compaction is off" in notes) == warns, f"{env}: {notes}")


def volume_of_etcd(namespace: Namespace) -> None:
    namespace.deploy()
    variable = {"name": "QUORATE_REFUSE_ETCD_VOLUME", "value": "true"}
    require(variable in namespace.template()["spec"]["containers"][0]["env"], "the pods would start empty on etcd's volumes")
    refused(render(f"extraEnv[0].name={variable['name']},extraEnv[0].value=no"), "which the chart controls")


def aliases(_: Namespace) -> None:
    rendered = output_of(render("service.aliases={etcd},tls.certManager.issuerRef.name=ca"))
    require("- etcd.default.svc.cluster.local\n" in rendered, "the certificate lacks the alias")
    refused(render("service.aliases={quorate-members}"), "which the chart controls")


def spread(namespace: Namespace) -> None:
    def required() -> list[str]:
        terms = namespace.template()["spec"]["affinity"]["podAntiAffinity"].get("requiredDuringSchedulingIgnoredDuringExecution", [])
        return [term["topologyKey"] for term in terms]

    def schedule(ordinal: int, node: str) -> None:
        spec = {"nodeName": node, "containers": [{"name": "quorate", "image": "quorate"}]}
        namespace.api.call("POST", namespace.path("pods"), {"metadata": {"name": f"quorate-{ordinal}"}, "spec": spec})

    notes = namespace.deploy("--set=spread.nodes=preferred")
    require(not required(), "spread.nodes=preferred has no effect")
    namespace.api.call("POST", namespace.path("serviceaccounts"), {"metadata": {"name": "default"}})
    for ordinal, node in enumerate("aba"):
        schedule(ordinal, node)
    refused(namespace.try_deploy("--reset-values"), "quorate-0 and quorate-2 share the node a")
    require("may share a node" in notes, f"the notes do not name the risk: {notes}")
    namespace.api.call("DELETE", f"{namespace.path('pods')}/quorate-2", {"gracePeriodSeconds": 0})
    schedule(2, "c")
    own = {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "rack", "labelSelector": {"matchLabels": {"app": "other"}}}]}
    namespace.deploy(values={"affinity": {"podAntiAffinity": own}})
    require(required() == ["rack", "kubernetes.io/hostname"], f"the members may share a node: {required()}")


class Pods:
    """Runs the commands of a release's containers."""

    def __init__(self, namespace: Namespace, cleanup: ExitStack) -> None:
        self.namespace, self.cleanup = namespace, cleanup
        self.members: list[Member] = []
        # Replacements for further addresses in the commands.
        self.addresses: dict[str, str] = {}

    def create_volumes(self, name: str) -> None:
        self.volumes = self.namespace.directory / name
        self.volumes.mkdir()
        self.places = on_loopback(str(self.volumes))
        self.issue("tls", f"*.quorate-members.{self.namespace.name}.svc")

    def issue(self, name: str, *hosts: str) -> tuple[str, str]:
        """The certificate is for the loopback address too, since the pods' names do not resolve here."""
        return Authority(str(self.volumes)).issue(name, ",DNS:".join(("127.0.0.1", *hosts)))

    def command(self, container: Json, ordinal: int = 0) -> list[str]:
        """The container's command, with local addresses and paths."""
        place, env = self.places[ordinal], {"POD_NAME": f"quorate-{ordinal}", "POD_NAMESPACE": self.namespace.name}
        local = self.addresses | {"=/data/quorate": f"={place.data_dir}", "=/migration": f"={self.volumes}", "=/peer-tls": f"={self.volumes}"}
        local |= {"=/tls/": f"={self.volumes}/", "://0.0.0.0:2381": f"://127.0.0.1:{free_port()}"}
        for host, at in [("0.0.0.0", place), *((f"quorate-{k}.quorate-members", at) for k, at in enumerate(self.places))]:
            local |= {f"://{host}:2379": at.client_url.removeprefix("http"), f"://{host}:2380": at.peer_url.removeprefix("http")}

        def localize(text: str) -> str:
            text = expand(text, env).replace(f".{self.namespace.name}.svc:", ":")
            text = re.sub("|".join(map(re.escape, local)), lambda found: local[found[0]], text)
            require(not re.search(r"://(?!127\.0\.0\.1:)", text), f"{text} is not a loopback address")
            return text

        for variable in container["env"]:
            match variable:
                case {"value": value}:
                    env[variable["name"]] = localize(value)
                case {"valueFrom": {"secretKeyRef": {"name": "quorate-root", "key": "password"}}}:
                    env[variable["name"]] = PASSWORD
                case {"valueFrom": {"configMapKeyRef": {"name": "quorate-deployed", "key": key}}}:
                    env[variable["name"]] = self.namespace.get("configmaps", "quorate-deployed")["data"][key]
        return ["env", *(f"{name}={value}" for name, value in env.items()), str(self.namespace.args.quorate), *map(localize, container["args"][1:])]

    def start_pod(self, ordinal: int) -> Member:
        place, command = self.places[ordinal], self.command(self.namespace.template()["spec"]["containers"][0], ordinal)
        return self.cleanup.enter_context(Member(f"quorate-{ordinal}", place, command, f"{place.data_dir}.log"))

    def start_pods(self) -> None:
        self.members = [self.start_pod(ordinal) for ordinal in range(3)]

    def try_etcdctl(self, member: Member, *args: str, login: bool = True) -> Done:
        options = [f"--endpoints={member.place.client_url}", f"--command-timeout={DEADLINE}s", f"--dial-timeout={DEADLINE}s"]
        return attempt("etcdctl", *options, *([f"--user=root:{PASSWORD}"] if login else []), *args)

    def etcdctl(self, member: Member, *args: str, login: bool = True) -> str:
        return wait_for(" ".join(args), lambda: [output_of(self.try_etcdctl(member, *args, login=login))])[0]


def refusal(url: str, *certificate: str) -> str:
    context, address = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), urlsplit(url)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if certificate:
        context.load_cert_chain(*certificate)
    try:
        with context.wrap_socket(socket.create_connection((address.hostname, address.port), DEADLINE)) as stream:
            return repr(stream.recv(1))
    except OSError as error:
        return getattr(error, "reason", repr(error))


def first_start(namespace: Namespace) -> None:
    """No Job runs here, and no port may serve a stranger."""
    namespace.deploy(AUTH)
    with ExitStack() as cleanup:
        pods = Pods(namespace, cleanup)
        pods.create_volumes("volumes")
        pods.start_pods()
        pods.etcdctl(pods.members[0], "put", "key", "value")
        found = []
        for member in pods.members:
            pods.etcdctl(member, "get", "key")
            if "user name is empty" not in pods.try_etcdctl(member, "get", "key", login=False).stderr:
                found.append(f"{member.name} needs no user")
            if (reason := refusal(member.place.peer_url)) != "TLSV13_ALERT_CERTIFICATE_REQUIRED":
                found.append(f"the peer port of {member.name} needs no certificate ({reason})")
        require(not found, ", ".join(found))


def peer_certificate(namespace: Namespace) -> None:
    namespace.deploy(AUTH)
    secret = namespace.get("secrets", "quorate-peer-tls")["data"]
    ca, cert = namespace.directory / "ca.crt", namespace.directory / "tls.crt"
    for file in (ca, cert):
        file.write_bytes(base64.b64decode(secret[file.name]))
    for purpose in ("sslserver", "sslclient"):
        run("openssl", "verify", "-purpose", purpose, "-CAfile", ca, cert)
    names = f"DNS:*.quorate-members, DNS:*.quorate-members.{namespace.name}.svc\n"
    require(names in run("openssl", "x509", "-noout", "-text", "-in", cert), "the certificate lacks the pods' names")
    # Another key or scheme would split the members during the rolling update.
    for options in ([AUTH], ["--reset-values"]):
        namespace.deploy(*options)
        require(namespace.get("secrets", "quorate-peer-tls")["data"] == secret, f"{options} replaces the certificate")
        require(has_peer_tls(namespace), f"{options} turns TLS off")
    refused(attempt("helm", "template", "quorate", CHART, AUTH), "create the Secret quorate-peer-tls")
    require("kind: Secret" not in run("helm", "template", "quorate", CHART, AUTH, "--set=tls.peers=true"), "each rendering has another key")
    refused(render("tls.secretName=tls,tls.peers=false"), "cannot be combined")


def twin(namespace: Namespace) -> None:
    """Releases of the same name in two namespaces have their certificates from one issuer."""

    def names(of: str) -> list[str]:
        options = (f"--namespace={of}", "--set=tls.certManager.issuerRef.name=ca", "--show-only=templates/certificate.yaml")
        return re.findall(r'^    - "?([^"\n]+)', run("helm", "template", "quorate", CHART, *options), re.M)

    namespace.deploy("--set=tls.secretName=tls")
    with ExitStack() as cleanup:
        pods = Pods(namespace, cleanup)
        pods.create_volumes("volumes")
        own, other = pods.issue("tls", *names(namespace.name)), pods.issue("other", *names("other"))
        pods.start_pods()
        member = pods.members[0]
        health = ("endpoint", "health", f"--cacert={pods.volumes}/ca.crt", f"--cert={own[0]}", f"--key={own[1]}")
        wait_for("a quorum", lambda: [run(namespace.args.quorate, *health, f"--endpoints={member.place.client_url.replace('http:', 'https:')}")])
        reason = refusal(member.place.peer_url, *other)
        require(reason == "TLSV1_ALERT_ACCESS_DENIED", f"the peer port accepts the other release's certificate ({reason})")
    (job,) = namespace.get("jobs")["items"]
    endpoints = next(variable["value"] for variable in job["spec"]["template"]["spec"]["containers"][0]["env"] if variable["name"] == "ETCDCTL_ENDPOINTS")
    require(endpoints.count(".$(POD_NAMESPACE).svc:") == 3, f"the Jobs accept the other release's certificate for {endpoints}")
    namespace.kubectl("create", "secret", "generic", "other", f"--from-file=tls.crt={other[0]}")
    refused(namespace.try_deploy("--set=tls.secretName=other"), f"reissue it for *.quorate-members.{namespace.name}.svc")
    namespace.kubectl("create", "secret", "generic", "own", f"--from-file=tls.crt={own[0]}")
    namespace.deploy("--set=tls.secretName=own")


def has_peer_tls(namespace: Namespace) -> bool:
    return "--listen-peer-urls=https://0.0.0.0:2380" in namespace.template()["spec"]["containers"][0]["args"]


def plain_peers(namespace: Namespace) -> None:
    """A release with authentication and a plain peer port, as version 0.4.0 installed it, takes the refusal's steps."""
    namespace.deploy(AUTH, "--set=tls.peers=false")
    with ExitStack() as cleanup:
        pods = Pods(namespace, cleanup)
        pods.create_volumes("volumes")
        pods.start_pods()
        pods.etcdctl(pods.members[0], "put", "key", "kept")
        refused(namespace.try_deploy(AUTH), "set tls.peers=true")
        namespace.deploy(AUTH, "--set=networkPolicy.enabled=true")
        require(not has_peer_tls(namespace), "a rolling update changes the scheme")
        namespace.deploy(AUTH, "--set=tls.peers=true")
        require(has_peer_tls(namespace), "tls.peers has no effect")
        for member in pods.members:
            member.shut_down(DEADLINE)
        pods.start_pods()
        for member in pods.members:
            require("kept" in pods.etcdctl(member, "get", "key"), f"{member.name} has lost the key")


def restore_revision(_: Namespace) -> None:
    restore = "restore.snapshot=s3://bucket/a"
    require("--bump-revision=0\n" in output_of(render(restore, "restore.bumpRevision=0")), "0 leaves the choice to the command's default")
    for value in ("auto", "null"):
        refused(render(restore, f"restore.bumpRevision={value}"), "set restore.bumpRevision=")
    require("--bump-revision" not in output_of(render(restore, "restore.bumpRevision=0,image.tag=0.4.0-released")), "0.4.0 gets a flag that it rejects")


def old_images(_: Namespace) -> None:
    for tag in ("0.1.0", "0.1.1", "v0.1.2", "0.2.0", "0.3.0-arm64", f"0.3.0@sha256:{'0' * 64}"):
        refused(render(f"image.tag={tag}"), "upgrade through 0.4.0")
    refused(render("jobs.image=quorate:0.3.0"), "upgrade through 0.4.0")
    for tag in ("0.4.0", "v0.4.0", "0.10.0", "10.3.0", "latest"):
        require(f"image: quorate:{tag}\n" in output_of(render(f"image.tag={tag}")), f"the tag {tag} is not used")


def second_restore(namespace: Namespace) -> None:
    """Two installations restore the same snapshot. The second must begin above all that the first has written."""
    quorate, snapshot = namespace.args.quorate, namespace.directory / "saved.db"
    with Member.alone([str(quorate), "serve"], Place.local(f"{namespace.directory}/source")) as source:
        wait_for("a snapshot", lambda: [run(quorate, "snapshot", "save", snapshot, f"--endpoints={source.place.client_url}")])
    values, revisions = "--set=restore.snapshot=s3://bucket/a,replicas=1", []
    for volumes in ("first", "second"):
        with ExitStack() as cleanup:
            pods = Pods(namespace, cleanup)
            pods.create_volumes(volumes)
            pods.addresses = {"s3://bucket/a": str(snapshot), "/restore/requested": str(snapshot)}
            namespace.deploy(values)
            restore = pods.command(namespace.template()["spec"]["initContainers"][0])
            run(*restore)
            written = pods.etcdctl(pods.start_pod(0), "put", "key", "value", "--write-out=json", login=False)
            revisions.append(json.loads(written)["header"]["revision"])
            # The amount has a resolution of one second.
            time.sleep(1)
            namespace.deploy(values)
            again = pods.command(namespace.template()["spec"]["initContainers"][0])
            require(again == restore, "an upgrade changes the amount, so the members could restore different revisions")
        namespace.uninstall()
    require(revisions[1] > revisions[0] > 1_000_000_000, f"the first writes have the revisions {revisions}")


def anonymous_ports(_: Namespace) -> None:
    ports = "auth.rootPasswordSecret=root,tls.secretName=tls,zookeeper.enabled=true,consul.enabled=true"
    closed, opened = output_of(render(ports)), output_of(render(ports, "zookeeper.anonymous=true,consul.dns=true,consul.dnsAnonymous=true"))
    for setting in ('ETCD_ZOOKEEPER_REQUIRE_AUTH, value: "false"', 'ETCD_CONSUL_DNS_ANONYMOUS, value: "true"'):
        require(setting in opened and setting not in closed, f"{setting} does not follow its value")
    refused(render(ports, "consul.dns=true"), "set consul.dnsAnonymous=true")


def require_recorder(namespace: Namespace) -> Json:
    """Requires an object that keeps trying to record that the cluster has formed, and that is no hook, which tools may skip."""
    recorders = namespace.get("cronjobs")["items"]
    require(len(recorders) == 1, "nothing records a cluster that forms after the Jobs have ended")
    require(not any(key.endswith("/hook") for key in recorders[0]["metadata"].get("annotations", {})), "the recorder is a hook")
    job = recorders[0]["spec"]["jobTemplate"]["spec"]
    require("activeDeadlineSeconds" in job, "a pod that cannot start blocks all later attempts")
    pod = job["template"]["spec"]
    commands = [container["args"] for container in pod.get("initContainers", []) + pod["containers"]]
    require(commands == [["quorate", "debug", "chart", "record-formed", "quorate-formed"]], f"the recorder runs {commands}")
    account = f"--as=system:serviceaccount:{namespace.name}:{pod['serviceAccountName']}"
    wait_for("the recorder's permission", lambda: namespace.kubectl(account, "auth", "can-i", "patch", "configmap/quorate-formed"))
    namespace.kubectl("patch", "configmap", "quorate-formed", "--type=merge", '--patch={"data": {"state": "existing"}}')
    return pod


def require_record(namespace: Namespace, step: str) -> None:
    require(namespace.get("configmaps", "quorate-formed").get("data"), f"{step} removes the guard")


def manifest_guard(namespace: Namespace) -> None:
    """The first attempt has an image that the nodes cannot pull. No Job changes the membership, which users edit by hand."""
    manifest = (ROOT / "packaging/kubernetes.yaml").read_text()
    namespace.apply(manifest)
    corrected = manifest.replace("image: quorate", "image: registry.example/quorate")
    namespace.apply(corrected)
    require(require_recorder(namespace)["containers"][0]["image"] == "registry.example/quorate", "the recorder keeps the wrong image")
    require(not namespace.get("jobs")["items"], "the manifest has a Job")
    namespace.apply(corrected)
    require_record(namespace, "applying the manifest again")


def rendered_guard(namespace: Namespace) -> None:
    namespace.apply(output_of(render()))
    require_recorder(namespace)
    namespace.apply(output_of(render("jobs.enabled=false")), "--prune", "--selector=app=quorate", "--prune-allowlist=core/v1/ConfigMap")
    require_record(namespace, "jobs.enabled=false")
    # The pods' ports lead to etcd, whose readiness says nothing about the new cluster.
    require("kind: CronJob" not in output_of(render("migrate.from=http://etcd:2379")), "etcd counts as the cluster")


def guard_without_jobs(namespace: Namespace) -> None:
    options = ("--set=jobs.enabled=false", "--no-hooks=false")
    namespace.deploy(*options)
    require_recorder(namespace)
    namespace.deploy(*options)
    require_record(namespace, "an upgrade")


class Move(Pods):
    """The steps of "Replace Bitnami's etcd" in the manual, from a real etcd with authentication."""

    def __init__(self, namespace: Namespace, cleanup: ExitStack) -> None:
        super().__init__(namespace, cleanup)
        self.etcd = cleanup.enter_context(Member.alone([str(namespace.args.etcd)], Place.local(f"{namespace.directory}/etcd"), "--bcrypt-cost=4"))
        self.source = "http://etcd-0.etcd-headless:2379"
        self.addresses[self.source] = self.etcd.place.client_url
        for command in (["endpoint", "health"], ["user", "add", f"root:{PASSWORD}"], ["auth", "enable"]):
            self.etcdctl(self.etcd, *command, login=False)
        output_of(namespace.try_deploy(name="etcd", chart=namespace.args.bitnami or self.write_chart()))
        self.selector = namespace.get("services", "etcd")["spec"]["selector"]

    def write_chart(self) -> Path:
        """A chart with a Service like Bitnami's."""
        chart = self.namespace.directory / "chart"
        (chart / "templates").mkdir(parents=True)
        (chart / "Chart.yaml").write_text("{apiVersion: v2, name: etcd, version: 1.0.0}")
        spec = {"selector": BITNAMI, "ports": [{"port": 2379, "targetPort": "client"}]}
        (chart / "templates/service.yaml").write_text(json.dumps({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "etcd"}, "spec": spec}))
        return chart

    def backends(self) -> list[Member]:
        """Where port 2379 of the Service `etcd` leads."""
        service = self.namespace.get("services", "etcd")["spec"]
        if service["selector"] == self.selector:
            return [self.etcd]
        template = self.namespace.template()
        require(service["selector"].items() <= template["metadata"]["labels"].items(), "the Service selects no pod")
        (target,) = (port["targetPort"] for port in service["ports"] if port["port"] == 2379)
        named = {port["name"]: port["containerPort"] for port in template["spec"]["containers"][0]["ports"]}
        require(named.get(target, target) == 2379, f"the Service leads to port {target}")
        return self.members

    def put(self, key: str) -> None:
        self.etcdctl(self.backends()[0], "put", f"/{key}", "value")

    def expect(self, *keys: str) -> None:
        for member in self.backends():
            found = self.etcdctl(member, "get", "--prefix", "/", "--keys-only").split()
            require(found == sorted(f"/{key}" for key in keys), f"{member.name} has {found} instead of {keys}")

    def deploy(self, *values: str) -> None:
        self.namespace.deploy(AUTH, *(f"--set={value}" for value in values))

    def copy(self, volumes: str) -> None:
        self.create_volumes(volumes)
        self.deploy(f"migrate.from={self.source}")
        self.start_pods()
        for member in self.members:
            member.wait_until("its copy", lambda: "Ready" in member.log_text(), DEADLINE)
        self.namespace.kubectl("set", "selector", "service", "etcd", "app=quorate")

    def switch(self) -> None:
        self.deploy(f"migrate.from={self.source}", "migrate.switch=true")
        for name, text in self.namespace.get("configmaps", "quorate-migration")["data"].items():
            (self.volumes / name).write_text(text)
        (job,) = (job["spec"]["template"]["spec"] for job in self.namespace.get("jobs")["items"])
        for container in job["initContainers"] + job["containers"]:
            # Kubernetes retries a Job too.
            wait_for(container["name"], lambda: [run(*self.command(container))])
        refused(self.try_etcdctl(self.etcd, "put", "/stale", "value"), "corrupt")

    def go_back(self) -> None:
        self.namespace.uninstall()
        for member in self.members:
            member.kill()
        self.etcdctl(self.etcd, "alarm", "disarm")
        self.namespace.kubectl("set", "selector", "service", "etcd", ",".join(f"{key}={value}" for key, value in self.selector.items()))

    def finish(self) -> None:
        # In place of the hook.
        self.namespace.kubectl("create", "configmap", "quorate-formed", "--from-literal=state=existing")
        self.deploy()
        for ordinal in (2, 1, 0):
            self.members[ordinal].shut_down(DEADLINE)
            self.members[ordinal] = self.start_pod(ordinal)
            self.etcdctl(self.members[ordinal], "endpoint", "health")
        template = self.namespace.template()
        self.namespace.uninstall("etcd")
        self.etcd.kill()
        self.deploy("service.aliases={etcd}")
        require(self.namespace.template() == template, "an alias restarts the pods")


def bitnami(namespace: Namespace) -> None:
    with ExitStack() as cleanup:
        move = Move(namespace, cleanup)
        move.put("before")
        move.copy("first")
        move.put("forwarded")
        move.switch()
        move.put("lost")
        move.expect("before", "forwarded", "lost")
        move.go_back()
        move.put("back")
        move.expect("before", "forwarded", "back")
        move.copy("second")
        move.switch()
        move.put("switched")
        move.finish()
        move.put("after")
        move.expect("before", "forwarded", "back", "switched", "after")


CHECKS = {
    check.__name__: check
    for check in (files, storage_class, own_files, compaction, volume_of_etcd, aliases, spread, first_start, peer_certificate, twin,
                  plain_peers, restore_revision, old_images, second_restore, anonymous_ports, manifest_guard, rendered_guard, guard_without_jobs, bitnami)
}


def main() -> int:
    parser = argparse.ArgumentParser(prog="python3 -m checks.processes.kubernetes.loopback", description=__doc__)
    parser.add_argument("quorate", type=Path)
    parser.add_argument("etcd", type=Path)
    parser.add_argument("--tools", type=Path, help="a directory with Helm, kubectl and kube-apiserver, to search before PATH")
    parser.add_argument("--bitnami", type=Path, help="Bitnami's etcd chart; default: a stand-in with its Service")
    parser.add_argument("--only", nargs="+", choices=CHECKS, default=list(CHECKS))
    args, report = parser.parse_args(), Report(verbose=True)
    with report.part("chart") as directory, ExitStack() as cleanup:
        # None of the caller's settings may direct a program to another cluster.
        path = (f"{args.tools.resolve()}:" if args.tools else "") + os.environ["PATH"]
        for name in os.environ.keys() - environment(without=("ETCD", "HELM", "KUBE", "XDG")).keys():
            del os.environ[name]
        os.environ.update(PATH=path, HOME=str(directory))
        store = cleanup.enter_context(Member.alone([str(args.quorate), "serve"], Place.local(f"{directory}/store")))

        def spawn(*command: str) -> None:
            # The reconciler rejects a loopback address.
            command += ("--endpoint-reconciler-type=none",)
            cleanup.enter_context(Member(command[0], store.place, command, directory / f"{command[0]}.log", cwd=directory))

        wait_for("the store", lambda: attempt(args.quorate, "endpoint", "health", f"--endpoints={store.place.client_url}").returncode == 0)
        api = start_api_server(spawn, directory, store.place.client_url, "127.0.0.1", free_port())
        for name in args.only:
            with report.attempt(name):
                CHECKS[name](Namespace(api, directory / name, args))
    return report.finish()


if __name__ == "__main__":
    sys.exit(main())
