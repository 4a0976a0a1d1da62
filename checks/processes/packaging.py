"""Checks that the image's files can be made from a binary of any name. `packaging/check` tests their content, and needs root."""

import os
import subprocess
import sys
import tarfile

from checks.support.harness import ROOT, Report

# Machine numbers in an ELF header.
AMD64, ARM64, RISCV = 62, 183, 243
# The binary's name and machine, the archive's name, and the target whose license notices it gets.
CASES = [
    ("quorate-amd64", AMD64, "rootfs-amd64.tar", "x86_64"),
    ("quorate-arm64", ARM64, "rootfs-arm64.tar", "aarch64"),
    ("quorate-x86_64", AMD64, "rootfs-x86_64.tar", "x86_64"),
    ("quorate-1.0-patched", ARM64, "rootfs-patched.tar", "aarch64"),
    ("quorate-riscv64", RISCV, "rootfs-riscv64.tar", "x86_64"),
]
# Stands in for Cargo, and records its arguments. The step `lint/licenses` runs the real one.
CARGO = """#!/bin/sh
echo "$@" >"$0.arguments"
echo '{"packages": []}'
"""


def main() -> int:
    report = Report()
    with report.part("rootfs") as directory:
        (directory / "cargo").write_text(CARGO)
        (directory / "cargo").chmod(0o755)
        (directory / "ca.crt").write_text("-----BEGIN CERTIFICATE-----\n")
        env = os.environ | {"PATH": f"{directory}:{os.environ['PATH']}", "CA_BUNDLE": f"{directory}/ca.crt"}
        for name, machine, archive, target in CASES:
            with report.attempt(name):
                (directory / name).write_bytes(b"\x7fELF".ljust(18, b"\0") + machine.to_bytes(2, "little"))
                subprocess.run([ROOT / "packaging/container/rootfs", name], cwd=directory, env=env, check=True, stdout=subprocess.DEVNULL)
                with tarfile.open(directory / archive) as files:
                    report.check(f"{name} has notices", files.getmember("./usr/share/doc/quorate/third-party-licenses").size > 0)
                arguments = (directory / "cargo.arguments").read_text()
                report.check(f"{name} has the notices of {target}", f"={target}-" in arguments, arguments)
    return report.finish()


if __name__ == "__main__":
    sys.exit(main())
