"""Prints the license notices of everything that is linked into `quorate`, and fails on a license that is not permissive.

Usage: python3 packaging/licenses.py amd64|arm64
"""

import json
import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parent.parent
MACHINES = {"amd64": "x86_64", "arm64": "aarch64"}
PERMISSIVE = {"0BSD", "Apache-2.0", "Apache-2.0 WITH LLVM-exception", "BSD-2-Clause", "BSD-3-Clause", "BSL-1.0", "CC0-1.0",
              "CDLA-Permissive-2.0", "ISC", "MIT", "MIT-0", "Unicode-3.0", "Unlicense", "Zlib"}
NOTICE = re.compile(r"(licen[cs]e|copying|copyright|notice|unlicense)([-_.](?!rs$)[\w.-]*)?$", re.IGNORECASE)


@dataclass(frozen=True, order=True)
class Crate:
    name: str
    version: str
    license: str
    directory: Path
    authors: str

    def notices(self) -> list[str]:
        """Including those of the C code that it bundles."""
        files = sorted(path for path in self.directory.rglob("*") if NOTICE.match(path.name) and path.is_file())
        return [path.read_text(errors="replace").strip() for path in files]


def cargo(*arguments: str) -> str:
    return subprocess.run(["cargo", *arguments, "--locked"], cwd=REPOSITORY, check=True, stdout=subprocess.PIPE, text=True).stdout


def crates(arch: str) -> list[Crate]:
    """Without the workspace's own, and without those that only run during the build."""
    target = f"{MACHINES[arch]}-unknown-linux-musl"
    tree = cargo("tree", "--package=quorate-cli", "--edges=normal,no-proc-macro", "--prefix=none", f"--target={target}")
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
    packages = json.loads(cargo("metadata", "--format-version=1", f"--filter-platform={target}"))["packages"]
    return sorted(
        Crate(it["name"], it["version"], (it["license"] or "none").replace("/", " OR "), Path(it["manifest_path"]).parent, ", ".join(it["authors"]))
        for it in packages if it["source"] and (it["name"], f"v{it['version']}") in linked
    )


def is_permissive(expression: str) -> bool:
    """Evaluates an SPDX expression, in which AND binds more tightly than OR."""
    while inner := re.search(r"\(([^()]*)\)", expression):
        expression = expression.replace(inner[0], "MIT" if is_permissive(inner[1]) else "none")
    return any(all(name.strip() in PERMISSIVE for name in choice.split(" AND ")) for choice in expression.split(" OR "))


def notices(arch: str) -> str:
    """Each text appears once, after the crates that have it."""
    linked, users = crates(arch), dict[str, list[str]]()
    if refused := [f"{crate.name} ({crate.license})" for crate in linked if not is_permissive(crate.license)]:
        sys.exit(f"packaging/licenses.py: not permissive: {', '.join(refused)}")
    for crate in linked:
        for text in dict.fromkeys(crate.notices() or [f"This crate has no license file. Its authors are: {crate.authors or 'not named'}."]):
            users.setdefault(text, []).append(f"{crate.name} {crate.version} ({crate.license})")
    sections = ["\n".join([*names, "", text]) for text, names in users.items()]
    runtime = ("Quorate contains the crates below, and Rust's standard library (MIT OR Apache-2.0, copyright The Rust Project Developers).\n"
               "The static binary also contains musl (MIT, copyright Rich Felker and others).")
    return f"\n\n{'=' * 80}\n".join([runtime, *sections]) + "\n"


if __name__ == "__main__":
    if len(sys.argv) != 2 or sys.argv[1] not in MACHINES:
        sys.exit(__doc__)
    sys.stdout.write(notices(sys.argv[1]))
