"""Judges a load by checks/known-failures.txt."""

from checks.support.harness import ROOT

FILE = "checks/known-failures.txt"


def known_failures() -> dict[str, list[str]]:
    """For each listed load, the failure that it must show, and then those that it may. The tests of member-sim check the file's form."""
    lines = [line.split("|") for line in (ROOT / FILE).read_text().splitlines() if line and not line.startswith("#")]
    return {case.strip(): failure.strip().split("; possibly ") for check, case, failure, _cause in lines if check.strip() == "limits"}


def judge(name: str, failures: list[str]) -> bool:
    """Whether a load has ended as the list says. Prints anything but a plain pass."""
    listed = known_failures().get(name, [])
    unlisted = [failure for failure in failures if not any(part in failure for part in listed)]
    for failure in failures:
        advice = f"  FAILED: fix the failure, or add it to {FILE}:\nlimits | {name} | {failure} | CAUSE"
        print(advice if failure in unlisted else f"  known failure: {failure}")
    if listed and not any(listed[0] in failure for failure in failures):
        print(f"  FAILED: {FILE} lists a failure that did not occur: {listed[0]}")
        return False
    return not unlisted
