"""Stands in for a container runtime. Started in a new mount namespace, it builds a read-only root with the binary and the
volumes, and executes the container's command there as the container's user. Its argument is a JSON object from `pod.py`.
"""

import ctypes
import json
import os
import sys

READ_ONLY, REMOUNT, BIND = 1, 32, 4096
libc = ctypes.CDLL(None, use_errno=True)


def mount(source: str, target: str, kind: str = "", flags: int = 0) -> None:
    if libc.mount(source.encode(), target.encode(), kind.encode(), ctypes.c_ulong(flags), None):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), target)


def bind(source: str, target: str, is_read_only: bool) -> None:
    os.makedirs(target if os.path.isdir(source) else os.path.dirname(target), exist_ok=True)
    if not os.path.exists(target):
        open(target, "w").close()
    mount(source, target, flags=BIND)
    if is_read_only:
        mount("", target, flags=REMOUNT | BIND | READ_ONLY)


def main() -> None:
    spec = json.loads(sys.argv[1])
    root = spec["root"]
    os.umask(0o022)
    mount("tmpfs", root, "tmpfs")
    # A development build is not static, and needs this machine's libraries.
    libraries = [(path, path, True) for path in ("/lib", "/lib64") if os.path.exists(path)]
    devices = [(path, path, False) for path in ("/dev/null", "/dev/urandom", "/proc")]
    for source, target, is_read_only in libraries + devices + spec["mounts"]:
        bind(source, root + target, is_read_only)
    mount("", root, flags=REMOUNT | BIND | READ_ONLY)
    os.chroot(root)
    os.chdir("/")
    os.setgroups([spec["fsGroup"]])
    os.setgid(spec["runAsGroup"])
    os.setuid(spec["runAsUser"])
    os.execve(f"{spec['env']['PATH']}/{spec['args'][0]}", spec["args"], spec["env"])


if __name__ == "__main__":
    main()
