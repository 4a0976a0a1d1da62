"""Checks that the working tree is compatible with the released versions: its public Rust API, and a rolling upgrade under load.

The releases are built from the git history into target/compat, once. The exit code is 1 if a check fails.
"""

import argparse
import functools
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "interop"))

import releases  # noqa: E402
import upgrade  # noqa: E402
from api import Api, breaking_changes  # noqa: E402

ACCEPTED = Path(__file__).with_name("accepted.txt")
current_documentation = functools.cache(releases.current_documentation)
current_binary = functools.cache(releases.current_binary)


def check_api(version: str) -> tuple[str, list[str]]:
    released = Api(releases.released_documentation(version))
    changes = breaking_changes(released, Api(current_documentation(), released))
    lines = (line.partition(" ") for line in ACCEPTED.read_text().splitlines() if not line.startswith("#"))
    accepted = [change for versions, _, change in lines if version in versions.split(",")]
    problems = [change for change in changes if change not in accepted]
    problems += [f"no longer applies, remove it from {ACCEPTED.name}: {change}" for change in accepted if change not in changes]
    return f"{len(released.facts)} facts about {len(released.crates)} crates, {len(accepted)} accepted differences", problems


def check_upgrade(version: str, released: Path | None, current: Path | None) -> tuple[str, list[str]]:
    try:
        return upgrade.check(released or releases.released_binary(version), current or current_binary())
    except RuntimeError as error:
        return "aborted", [str(error)]


def prebuilt(argument: str) -> tuple[str, Path]:
    version, _, path = argument.partition("=")
    if version not in releases.RELEASES or not Path(path).is_file():
        raise argparse.ArgumentTypeError("expected a released version, `=`, and the path of its binary")
    return version, Path(path).resolve()


def main() -> int:
    parser = argparse.ArgumentParser(prog="python3 checks/compat", description=__doc__)
    parser.add_argument("--only", choices=["api", "upgrade"], help="run one of the two checks")
    parser.add_argument("--release", action="append", choices=list(releases.RELEASES), help="check against this version only")
    parser.add_argument("--binary", action="append", default=[], type=prebuilt, metavar="VERSION=PATH", help="a prebuilt release")
    parser.add_argument("--current", type=lambda path: Path(path).resolve(), metavar="PATH", help="the binary to upgrade to")
    options = parser.parse_args()
    checks = {
        "api": check_api,
        "upgrade": lambda version: check_upgrade(version, dict(options.binary).get(version), options.current),
    }
    failed = False
    for name in [options.only] if options.only else checks:
        for version in options.release or releases.RELEASES:
            summary, problems = checks[name](version)
            print(f"{name} {version}: {'FAILED' if problems else 'ok'} ({summary})", *problems, sep="\n  ", flush=True)
            failed |= bool(problems)
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
