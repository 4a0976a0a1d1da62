"""The checks of the chart that need only an API server on a loopback port, and therefore no root.

No controllers or hooks run. Where a check needs pods, it runs their commands with loopback addresses and local directories.
"""

import argparse
import json
import os
import re
import sys
from contextlib import ExitStack
from pathlib import Path

from checks.support.harness import ROOT, Member, Place, Report, environment, free_port, on_loopback
from checks.processes.kubernetes.control_plane import Api, start_api_server
from checks.processes.kubernetes.pod import expand
from checks.processes.kubernetes.release import Done
from checks.processes.kubernetes.support import CHART, DEADLINE, Json, attempt, output_of, refused, require, run, wait_for

# The selector of a release `etcd` of Bitnami's chart.
BITNAMI = {"app.kubernetes.io/name": "etcd", "app.kubernetes.io/instance": "etcd"}
PASSWORD = "s3cret"


class Namespace:
    def __init__(self, api: Api, directory: Path, args: argparse.Namespace) -> None:
        self.api, self.name, self.directory, self.args = api, directory.name.replace("_", "-"), directory, args
        directory.mkdir()
        api.call("POST", "/api/v1/namespaces", {"metadata": {"name": self.name}})

    def path(self, kind: str) -> str:
        group = {"statefulsets": "apis/apps", "jobs": "apis/batch"}.get(kind, "api")
        return f"/{group}/v1/namespaces/{self.name}/{kind}"

    def get(self, kind: str, name: str = "") -> Json:
        return self.api.call("GET", f"{self.path(kind)}/{name}")

    def template(self) -> Json:
        return self.get("statefulsets", "quorate")["spec"]["template"]

    def kubectl(self, *args: str) -> str:
        return run("kubectl", "--namespace", self.name, *args)

    def try_deploy(self, *options: str, values: Json | None = None, name: str = "quorate", chart: Path = CHART) -> Done:
        command = ("helm", "upgrade", "--install", "--namespace", self.name, "--no-hooks", "--disable-openapi-validation", "--values=-")
        return attempt(*command, name, chart, *options, stdin=json.dumps(values or {}))

    def deploy(self, *options: str, values: Json | None = None) -> str:
        return output_of(self.try_deploy(*options, values=values))

    def uninstall(self, name: str = "quorate") -> None:
        run("helm", "uninstall", "--namespace", self.name, "--no-hooks", name)


def render(*values: str) -> Done:
    return attempt("helm", "template", "quorate", CHART, *(f"--set={value}" for value in values))


def files(_: Namespace) -> None:
    run(ROOT / "packaging/helm/manifest", "--check")
    run("helm", "lint", "--strict", CHART)
    examples = re.findall(r"```yaml\n(# values.yaml\n.*?)```", (CHART / "README.md").read_text(), re.S)
    require(examples, "the README has no examples")
    for example in examples:
        run("helm", "template", "quorate", CHART, "--values=-", stdin=example)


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


class Move:
    """The steps of "Replace Bitnami's etcd" in the manual, from a real etcd with authentication."""

    def __init__(self, namespace: Namespace, cleanup: ExitStack) -> None:
        self.namespace, self.cleanup = namespace, cleanup
        self.etcd = cleanup.enter_context(Member.alone([str(namespace.args.etcd)], Place.local(f"{namespace.directory}/etcd"), "--bcrypt-cost=4"))
        self.source = "http://etcd-0.etcd-headless:2379"
        self.members: list[Member] = []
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

    def try_etcdctl(self, member: Member, *args: str, login: bool = True) -> Done:
        options = [f"--endpoints={member.place.client_url}", f"--command-timeout={DEADLINE}s", f"--dial-timeout={DEADLINE}s"]
        return attempt("etcdctl", *options, *([f"--user=root:{PASSWORD}"] if login else []), *args)

    def etcdctl(self, member: Member, *args: str, login: bool = True) -> str:
        return wait_for(" ".join(args), lambda: [output_of(self.try_etcdctl(member, *args, login=login))])[0]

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
        self.namespace.deploy("--set=auth.rootPasswordSecret=quorate-root", *(f"--set={value}" for value in values))

    def command(self, container: Json, ordinal: int = 0) -> list[str]:
        """The container's command, with local addresses and paths."""
        place, env = self.places[ordinal], {"POD_NAME": f"quorate-{ordinal}", "POD_NAMESPACE": self.namespace.name}
        local = {self.source: self.etcd.place.client_url, "=/data/quorate": f"={place.data_dir}", "=/migration": f"={self.volumes}"}
        for host, at in [("0.0.0.0", place), *((f"quorate-{k}.quorate-members", at) for k, at in enumerate(self.places))]:
            local |= {f"http://{host}:2379": at.client_url, f"http://{host}:2380": at.peer_url}

        def localize(text: str) -> str:
            text = expand(text, env).replace(f".{self.namespace.name}.svc", "")
            text = re.sub("|".join(map(re.escape, local)), lambda found: local[found[0]], text)
            require(not re.search(r"://(?!127\.0\.0\.1:)", text), f"{text} is not a loopback address")
            return text

        for variable in container["env"]:
            match variable:
                case {"value": value}:
                    env[variable["name"]] = localize(value)
                case {"valueFrom": {"secretKeyRef": {"name": "quorate-root", "key": "password"}}}:
                    env[variable["name"]] = PASSWORD
        return ["env", *(f"{name}={value}" for name, value in env.items()), str(self.namespace.args.quorate), *map(localize, container["args"][1:])]

    def start_pod(self, ordinal: int) -> Member:
        place, command = self.places[ordinal], self.command(self.namespace.template()["spec"]["containers"][0], ordinal)
        return self.cleanup.enter_context(Member(f"quorate-{ordinal}", place, command, f"{place.data_dir}.log"))

    def copy(self, volumes: str) -> None:
        self.volumes = self.namespace.directory / volumes
        self.volumes.mkdir()
        self.places = on_loopback(str(self.volumes))
        self.deploy(f"migrate.from={self.source}")
        self.members = [self.start_pod(ordinal) for ordinal in range(3)]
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


CHECKS = {check.__name__: check for check in (files, storage_class, own_files, compaction, volume_of_etcd, aliases, bitnami)}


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
