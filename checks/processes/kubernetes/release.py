"""A release named `quorate` in a namespace of its own, with a client that keeps writing to it."""

import itertools
import json
import subprocess
import threading
import time
from pathlib import Path

from checks.processes.kubernetes.nodes import Nodes
from checks.processes.kubernetes.pod import judge_of
from checks.processes.kubernetes.support import CHART, DEADLINE, Json, attempt, output_of, require, run, wait_for

Done = subprocess.CompletedProcess[str]
# A rolling update is a series of events, each of which may be slow.
WAIT = ("--wait", "--wait-for-jobs", f"--timeout={3 * DEADLINE}s")


class Release:
    def __init__(self, nodes: Nodes, namespace: str) -> None:
        self.nodes, self.api, self.namespace = nodes, nodes.api, namespace
        self.path = f"/api/v1/namespaces/{namespace}"
        self.directory: Path = nodes.directory / "releases" / namespace
        self.directory.mkdir(parents=True)
        self.service = f"quorate.{namespace}.svc"
        # The options with which clients connect.
        self.credentials: list[str] = []
        self.acknowledged: list[str] = []
        self.keys = (f"/written/{number}" for number in itertools.count())
        self.writer: threading.Thread | None = None
        self.began = time.monotonic()
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.api.call("POST", "/api/v1/namespaces", {"metadata": {"name": namespace, "labels": labels}})
        wait_for("the service account", lambda: self.api.call("GET", f"{self.path}/serviceaccounts/default"))

    def try_helm(self, *args: str | Path) -> Done:
        return attempt("helm", "--namespace", self.namespace, *args)

    def helm(self, *args: str | Path) -> str:
        return output_of(self.try_helm(*args))

    def kubectl(self, *args: str | Path, stdin: str = "") -> str:
        return run("kubectl", "--namespace", self.namespace, *args, stdin=stdin)

    def try_install(self, *values: str, options: tuple[str, ...] = WAIT) -> Done:
        return self.try_helm("install", "quorate", CHART, *options, *(f"--set={value}" for value in values))

    def install(self, *values: str, options: tuple[str, ...] = WAIT) -> None:
        output_of(self.try_install(*values, options=options))

    def uninstall(self, *options: str, volumes: bool = False) -> None:
        done = self.try_helm("uninstall", "quorate", "--cascade=foreground", "--wait", *options)
        # Helm sometimes stops waiting early, and reports an object that is still being deleted.
        if "status: Terminating" not in done.stderr:
            output_of(done)
        objects = ("get", "statefulsets,jobs,services,pdb,pods", "--selector=app=quorate", "--output=name")
        wait_for("the release's objects to be deleted", lambda: not self.kubectl(*objects))
        if volumes:
            self.kubectl("delete", "pvc", "--selector=app=quorate")

    def try_upgrade(self, *values: str, options: tuple[str, ...] = WAIT) -> Done:
        for value in values:
            if value.startswith("replicas="):
                self.expect_scaling(int(value.removeprefix("replicas=")))
        return self.try_helm("upgrade", "quorate", CHART, "--reuse-values", *options, *(f"--set={value}" for value in values))

    def upgrade(self, *values: str, options: tuple[str, ...] = WAIT) -> None:
        output_of(self.try_upgrade(*values, options=options))

    def roll_back(self) -> None:
        self.helm("rollback", "quorate", *WAIT)

    def pods(self) -> dict[str, Json]:
        """The members' pods by name."""
        pods = self.nodes.pods.all(self.namespace)
        return {pod["metadata"]["name"]: pod for pod in pods if pod["metadata"]["labels"].get("app") == "quorate"}

    def explain(self, fault: str, *pods: str) -> None:
        for pod in pods:
            judge_of(self.namespace, pod).explain(fault)

    def expect_scaling(self, replicas: int) -> None:
        """The members beyond this number are removed, and get new IDs if their pods return."""
        for fault in ("removed", "rejoin"):
            self.explain(fault, *sorted(self.pods())[replicas:])

    def log(self, pod: str) -> str:
        file = self.nodes.directory / "logs" / self.namespace / f"{pod}.log"
        return file.read_text(errors="replace") if file.exists() else ""

    def delete_pods(self, *names: str, volumes: bool = False) -> None:
        """Deletes the pods, or all of them, and waits until they are gone."""
        pods = {name: pod["metadata"]["uid"] for name, pod in self.pods().items() if name in names or not names}
        if volumes:
            self.explain("lost-data", *pods)
            self.kubectl("delete", "--wait=false", *(f"pvc/data-{name}" for name in pods))
        self.kubectl("delete", "--wait=false", "--ignore-not-found", *(f"pod/{name}" for name in pods))
        wait_for("the pods to be deleted", lambda: not any(uid in self.nodes.pods.objects for uid in pods.values()))

    def host(self, pod: str) -> str:
        return f"{pod}.quorate-members.{self.namespace}.svc"

    def try_client(self, *args: str, pod: str = "", credentials: list[str] | None = None) -> Done:
        """Runs a client command against the Service, or one pod."""
        endpoint = f"--endpoints={self.host(pod) if pod else self.service}:2379"
        return attempt(self.nodes.images["quorate"], *args, endpoint, *(self.credentials if credentials is None else credentials))

    def client(self, *args: str, pod: str = "") -> str:
        """Like `try_client`, but repeats the command until it succeeds."""
        return wait_for(f"quorate {' '.join(args)}", lambda: [output_of(self.try_client(*args, pod=pod))])[0]

    def members(self) -> dict[str, str]:
        """The members' IDs by name. One that has not started is named by its ID."""
        listed = json.loads(self.client("member", "list", "-o", "json"))["members"]
        return {member.get("name") or member["ID"]: member["ID"] for member in listed}

    def start_writing(self) -> None:
        def write() -> None:
            while self.writer is threading.current_thread():
                key = next(self.keys)
                if self.try_client("put", key, "value").returncode == 0:
                    self.acknowledged.append(key)
                time.sleep(0.25)

        if not self.writer:
            self.writer = threading.Thread(target=write, daemon=True)
            self.writer.start()

    def stop_writing(self) -> None:
        writer, self.writer = self.writer, None
        if writer:
            writer.join()

    def is_rolled_out(self, replicas: int) -> bool:
        (stateful_set,) = self.nodes.sets.all(self.namespace)
        status, pods = stateful_set["status"], self.pods()
        return (
            status.get("observedGeneration") == stateful_set["metadata"]["generation"]
            and len(pods) == replicas
            and all(is_ready(pod) and pod["metadata"]["labels"]["controller-revision-hash"] == status["updateRevision"] for pod in pods.values())
        )

    def verify(self, step: str, replicas: int) -> None:
        """Requires that the pods are exactly the members of one cluster, which accepts writes and has lost none."""
        wait_for(f"{replicas} ready pods after: {step}", lambda: self.is_rolled_out(replicas))
        self.start_writing()
        before = len(self.acknowledged)
        wait_for(f"a write after: {step}", lambda: len(self.acknowledged) > before)
        written, pods, members = set(self.acknowledged), sorted(self.pods()), sorted(self.members())
        require(members == pods, f"{step}: the members are {members}, but the pods are {pods}")
        for pod in pods:
            lost = written - set(self.client("get", "--prefix", "/written/", "--keys-only", pod=pod).split())
            require(not lost, f"{step}: {pod} lacks the acknowledged writes {sorted(lost)}")
        self.passed(f"{step} ({len(written)} writes intact)")

    def passed(self, step: str) -> None:
        print(f"ok {time.monotonic() - self.began:4.0f} s  {self.namespace}: {step}", flush=True)

    def remove(self) -> None:
        self.stop_writing()
        self.api.call("DELETE", f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets")
        self.api.call("DELETE", f"/apis/batch/v1/namespaces/{self.namespace}/cronjobs")


def is_ready(pod: Json) -> bool:
    conditions = {condition["type"]: condition["status"] for condition in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]
