"""The programs that use the clients: how they are built, and what their packages need.

All that is built or installed goes to one directory, and stays there for the next time.
"""

import os
import shutil
import subprocess
import sys
from dataclasses import dataclass, field

HERE = os.path.dirname(os.path.abspath(__file__))


@dataclass
class Client:
    """One program that checks."""

    name: str
    command: list[str]
    env: dict[str, str] = field(default_factory=dict)


class Missing(Exception):
    """What this machine lacks for a client."""


def need(program: str, what: str) -> None:
    if not shutil.which(program):
        raise Missing(f"{what} is not installed")


def go(dir: str, package: str = ".") -> list[str]:
    """Builds a program in Go."""
    need("go", "Go")
    os.makedirs(dir, exist_ok=True)
    path = os.path.join(dir, "clientv3-features" if package != "." else "clientv3-checks")
    subprocess.run(["go", "build", "-o", path, package], cwd=os.path.join(HERE, "go"), check=True)
    return [path]


def java(dir: str) -> list[str]:
    """Builds the program in Java, and finds what it needs."""
    need("java", "Java")
    need("mvn", "Maven")
    classes, path = os.path.join(dir, "java"), os.path.join(dir, "java", "classpath")
    goals = [
        "compile",
        "dependency:build-classpath",
        f"-Dmdep.outputFile={path}",
        f"-DbuildDirectory={classes}",
    ]
    subprocess.run(["mvn", "-q", "-B", "-f", os.path.join(HERE, "java", "pom.xml"), *goals], check=True)
    with open(path) as file:
        return ["java", "-cp", f"{classes}/classes:{file.read().strip()}", "quorate.Features"]


def node(dir: str) -> list[str]:
    """Installs the package for Node beside a copy of the program."""
    need("npm", "Node")
    to = os.path.join(dir, "node")
    shutil.copytree(os.path.join(HERE, "node"), to, dirs_exist_ok=True)
    quiet = ["--no-audit", "--no-fund", "--loglevel=error"]
    subprocess.run(["npm", "install", *quiet], cwd=to, check=True, stdout=subprocess.DEVNULL)
    return ["node", os.path.join(to, "features.js")]


def python_packages(dir: str) -> str:
    """Installs the packages of `all-requirements.txt`, and returns where."""
    to, wanted = os.path.join(dir, "python"), os.path.join(HERE, "all-requirements.txt")
    if not os.path.exists(os.path.join(to, "etcd3gw")):
        pip = [sys.executable, "-m", "pip", "install", "--quiet", "--target", to, "--requirement", wanted]
        subprocess.run(pip, check=True)
    return to
