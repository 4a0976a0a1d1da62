"""The chart under tools that only render it. Kustomize and kubectl are real; Argo CD's order of steps is imitated."""

import itertools
import json
import time

from checks.processes.kubernetes.release import Release
from checks.processes.kubernetes.steps import create_archive, lose_all_volumes, lose_volume, require_authentication
from checks.processes.kubernetes.support import CHART, Json, attempt, output_of, refused, require, run, wait_for

APPLY = ("apply", "--filename=-")


def render(release: Release, *values: str) -> str:
    """Passes the chart through Kustomize, which refuses an object that appears twice."""
    (release.directory / "chart.yaml").write_text(release.helm("template", "quorate", CHART, *(f"--set={value}" for value in values)))
    (release.directory / "kustomization.yaml").write_text(f"namespace: {release.namespace}\nresources: [chart.yaml]\n")
    return run("kubectl", "kustomize", release.directory)


def has_formed(release: Release) -> bool:
    return "state" in release.api.call("GET", f"{release.path}/configmaps/quorate-formed").get("data", {})


def keeps_members(release: Release) -> None:
    members = release.members()
    # A Job would remove members within a few seconds.
    time.sleep(10)
    release.verify("a change of storage and replicas fails", 3)
    require(release.members() == members, "the membership has changed")


def kustomize(release: Release) -> None:
    """Everything is applied at once."""
    file = create_archive(release) / "saved.db"
    settings = (*require_authentication(release), "networkPolicy.enabled=true")
    release.kubectl(*APPLY, stdin=render(release, *settings))
    release.verify("apply the rendered chart", 3)
    wait_for("the guard against an empty start", lambda: has_formed(release))
    wait_for("authentication", lambda: "user name is empty" in release.try_client("get", "a", credentials=[]).stderr)
    refused(attempt("kubectl", *APPLY, stdin=render(release, *settings, "replicas=1", "storage.size=20Gi")), "immutable")
    keeps_members(release)
    release.kubectl(*APPLY, stdin=render(release, *settings, "replicas=5"))
    release.verify("scale to 5", 5)
    release.stop_writing()
    release.client("snapshot", "save", str(file))
    file.chmod(0o644)
    saved = list(release.acknowledged)
    lose_all_volumes(release)

    release.kubectl("delete", "--cascade=foreground", "statefulsets,cronjobs,jobs,configmaps,pvc", "--selector=app=quorate")
    restore = render(release, *settings, "backup.existingClaim=archive", "restore.snapshot=/backup/saved.db", "restore.bumpRevision=1000000000")
    release.kubectl("apply", "--server-side", "--force-conflicts", "--filename=-", stdin=restore)
    release.acknowledged = saved
    release.verify("restore a snapshot", 3)
    wait_for("the guard against another restore", lambda: has_formed(release))
    release.kubectl("apply", "--server-side", "--filename=-", stdin=restore)
    lose_volume(release, "quorate-0")
    lose_all_volumes(release)


def synchronize(release: Release, *values: str, runs_hooks: bool = True) -> str:
    """Applies one wave after another, and runs each hook anew to its end. Returns the error that stops it, if any."""
    listed = release.kubectl("create", "--dry-run=client", "--output=jsonpath={@}{\"\\n\"}", "--filename=-", stdin=render(release, *values))

    def note(item: Json, name: str) -> str:
        return item["metadata"].get("annotations", {}).get(f"argocd.argoproj.io/{name}", "")

    def wave(item: Json) -> int:
        return int(note(item, "sync-wave") or 0)

    for _, group in itertools.groupby(sorted(map(json.loads, listed.splitlines()), key=wave), wave):
        items = [item for item in group if runs_hooks or not note(item, "hook")]
        if not items:
            continue
        hooks = [f"job/{item['metadata']['name']}" for item in items if note(item, "hook")]
        for hook in hooks:
            release.kubectl("delete", "--ignore-not-found", hook)
        done = attempt("kubectl", *APPLY, stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))
        if done.returncode:
            return done.stderr
        for hook in hooks:
            output_of(attempt("kubectl", "--namespace", release.namespace, "wait", "--for=condition=Complete", "--timeout=240s", hook))
    return ""


def argo(release: Release) -> None:
    for replicas in (3, 1, 3):
        release.expect_scaling(replicas)
        error = synchronize(release, f"replicas={replicas}")
        require(not error, error)
        release.verify(f"synchronize {replicas} replicas", replicas)
    require("immutable" in synchronize(release, "replicas=1", "storage.size=20Gi"), "the storage was changed")
    keeps_members(release)
    require(not synchronize(release), "the revert has failed")
    lose_all_volumes(release)


def argo_without_hooks(release: Release) -> None:
    """Argo CD skips hooks when it synchronizes selected objects, and does not repeat one that has failed."""
    error = synchronize(release, runs_hooks=False)
    require(not error, error)
    release.verify("synchronize without hooks", 3)
    wait_for("the guard against an empty start", lambda: has_formed(release))
    lose_all_volumes(release)
