"""Tests the Helm chart with Helm and Kubernetes' real control plane. Test nodes run the pods as local processes.

Everything runs in new network, mount and PID namespaces, so nothing reaches the outside or outlives the check. Needs root,
`ip`, `openssl`, `age-keygen`, `dig`, and Helm, kubectl, kubeadm and Kubernetes' servers in PATH or --tools.
"""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from checks.processes.kubernetes import control_plane, network
from checks.processes.kubernetes.nodes import Nodes
from checks.processes.kubernetes.release import Release
from checks.processes.kubernetes.scenarios import CURRENT, OLD_TAG, SCENARIOS

PROGRAMS = ("helm", "kubectl", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "ip", "openssl", "nsenter", "setpriv",
            "kubeadm", "age-keygen", "dig")


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python3 -m checks.processes.kubernetes", description=__doc__)
    parser.add_argument("quorate", type=Path)
    parser.add_argument("--old", type=Path, help="the binary of version 0.4.0; without it, upgrades change only the image's tag")
    parser.add_argument("--tools", type=Path, help="a directory to search before PATH")
    parser.add_argument("--only", nargs="+", choices=SCENARIOS, default=list(SCENARIOS))
    parser.add_argument("--etcd", type=Path, default=shutil.which("etcd"), help="the etcd to migrate from; default: the one in PATH")
    parser.add_argument("--ipv6", action="store_true", help="give pods and Services only IPv6 addresses")
    parser.add_argument("--jobs", type=int, default=3, help="scenarios to run at the same time")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    return parser.parse_args()


def isolate(args: argparse.Namespace) -> int:
    """Runs this program again in new namespaces, with none of the caller's credentials, proxies or settings."""
    path = (f"{args.tools.resolve()}:" if args.tools else "") + os.environ["PATH"]
    if missing := [program for program in PROGRAMS if not shutil.which(program, path=path)]:
        sys.exit(f"not found: {', '.join(missing)}")
    if os.geteuid() != 0:
        sys.exit("the namespaces need root")
    if not args.old:
        print("Without --old, upgrades change only the image's tag.", flush=True)
    directory = tempfile.mkdtemp(prefix="quorate-kubernetes-")
    unshare = ["setpriv", "--pdeathsig=KILL", "unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    command = [*unshare, sys.executable, *sys.orig_argv[1:], "--inside", directory]
    env = {"PATH": path, "HOME": directory} | ({"QUORATE_TEST_IPV6": "1"} if args.ipv6 else {})
    code = subprocess.run(command, env=env).returncode
    for name in ("images", "volumes", "pods") if code else ("",):
        shutil.rmtree(Path(directory, name), ignore_errors=True)
    if code:
        print(f"The logs are in {directory}.")
    return code


def passes(nodes: Nodes, name: str) -> bool:
    release = Release(nodes, name.replace("_", "-"))
    try:
        SCENARIOS[name](release)
        return True
    except Exception:
        print(f"FAILED {name}: {traceback.format_exc()}{release.kubectl('get', 'statefulsets,jobs,pvc')}")
        for pod in sorted(release.pods()):
            print(f"{pod}:", *release.log(pod).splitlines()[-8:], sep="\n  ", flush=True)
        return False
    finally:
        release.remove()


def crash(failure: threading.ExceptHookArgs) -> None:
    """A failure of the test nodes would otherwise show only as a timeout."""
    traceback.print_exception(failure.exc_value)
    os._exit(1)


def check(args: argparse.Namespace) -> int:
    directory, threading.excepthook = args.inside, crash
    (directory / "images").mkdir()
    # Copies, so that a build may replace the binary meanwhile.
    current = Path(shutil.copy(args.quorate, directory / "images/quorate"))
    images = {"quorate": current, f"quorate:{CURRENT}": current}
    if args.etcd:
        images["etcd"] = args.etcd.resolve()
    if args.old:
        images[f"quorate:{OLD_TAG}"] = args.old.resolve()
    network.create(directory)
    nodes = Nodes(control_plane.start(current, directory / "control-plane"), images, directory)
    with ThreadPoolExecutor(args.jobs) as pool:
        results = list(pool.map(lambda name: passes(nodes, name), args.only))
    print(f"{sum(results)} of {len(results)} scenarios passed", flush=True)
    return int(not all(results))


if __name__ == "__main__":
    options = arguments()
    sys.exit(check(options) if options.inside else isolate(options))
