"""Checks that the working tree is compatible with the released versions: their stored data, and an upgrade that stops all members.
From 0.4.0, it also checks a rolling upgrade under load, one with a witness, and one with TLS and authentication.

The first uses the files in `fixtures`. The upgrades and `--record` build the releases from the git history into target/compat.
The exit code is 1 if a check fails.
"""

import argparse
import functools
import sys
from collections.abc import Callable
from pathlib import Path

from checks.processes.compat import earliest, releases, secured, stored, takeovers, upgrade

FIXTURES = Path(__file__).resolve().with_name("fixtures")
# The checks of a rolling upgrade, and the release that it must start from.
ROLLING, ROLLING_FROM = ("upgrade", "witness", "secured"), "0.4.0"
Scenario = Callable[[str, Path, Path], tuple[str, list[str]]]
current_binary = functools.cache(releases.current_binary)


def check_upgrade(scenario: Scenario, version: str, released: Path | None, current: Path | None) -> tuple[str, list[str]]:
    try:
        return scenario(version, released or releases.released_binary(version), current or current_binary())
    except RuntimeError as error:
        return "aborted", [str(error)]


def check_data(version: str, current: Path | None) -> tuple[str, list[str]]:
    try:
        check = earliest.check if version in earliest.VERSIONS else stored.check
        return check(version, FIXTURES / f"data-{version}.tar.xz", current or current_binary())
    except (RuntimeError, OSError) as error:
        return "aborted", [str(error)]


def record(version: str, released: Path | None) -> tuple[str, list[str]]:
    write = earliest.record if version in earliest.VERSIONS else stored.record
    write(version, released or releases.released_binary(version), FIXTURES / f"data-{version}.tar.xz")
    return "recorded", []


def prebuilt(argument: str) -> tuple[str, Path]:
    version, _, path = argument.partition("=")
    if version not in releases.RELEASES or not Path(path).is_file():
        raise argparse.ArgumentTypeError("expected a released version, `=`, and the path of its binary")
    return version, Path(path).resolve()


def main() -> int:
    parser = argparse.ArgumentParser(prog="python3 -m checks.processes.compat", description=__doc__)
    parser.add_argument("--only", action="append", choices=["data", "stopped", *ROLLING], help="run this check only")
    parser.add_argument("--record", action="store_true", help="write the fixtures of the releases instead")
    parser.add_argument("--release", action="append", choices=list(releases.RELEASES), help="check against this version only")
    parser.add_argument("--binary", action="append", default=[], type=prebuilt, metavar="VERSION=PATH", help="a prebuilt release")
    parser.add_argument("--current", type=lambda path: Path(path).resolve(), metavar="PATH", help="the current binary")
    options = parser.parse_args()
    checks = {
        "data": lambda version: check_data(version, options.current),
        "stopped": lambda version: check_upgrade(upgrade.check_stopped, version, dict(options.binary).get(version), options.current),
        "upgrade": lambda version: check_upgrade(upgrade.check, version, dict(options.binary).get(version), options.current),
        "witness": lambda version: check_upgrade(takeovers.check, version, dict(options.binary).get(version), options.current),
        "secured": lambda version: check_upgrade(secured.check, version, dict(options.binary).get(version), options.current),
    }
    failed = False
    for name in options.only or checks:
        for version in options.release or releases.RELEASES:
            if options.record and name != "data":
                continue
            if name in ROLLING and version != ROLLING_FROM:
                if options.release:
                    print(f"{name} {version}: does not apply, because a rolling upgrade starts from {ROLLING_FROM}")
                continue
            summary, problems = record(version, dict(options.binary).get(version)) if options.record else checks[name](version)
            print(f"{name} {version}: {'FAILED' if problems else 'ok'} ({summary})", *problems, sep="\n  ", flush=True)
            failed |= bool(problems)
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
