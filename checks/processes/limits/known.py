"""Judges a load by checks/known-failures.txt."""

from checks.support.harness import ROOT

FILE = "checks/known-failures.txt"


def known_failures() -> dict[str, str]:
    """The expected failure of each listed load. The tests of member-sim check the file's form."""
    lines = [line.split("|") for line in (ROOT / FILE).read_text().splitlines() if line and not line.startswith("#")]
    return {case.strip(): failure.strip() for check, case, failure, _cause in lines if check.strip() == "limits"}


def judge(name: str, failures: list[str]) -> bool:
    """Whether a load has ended as the list says. Prints anything but a plain pass."""
    expected = known_failures().get(name)
    unlisted = [failure for failure in failures if not (expected and expected in failure)]
    for failure in failures:
        advice = f"  FAILED: fix the failure, or add it to {FILE}:\nlimits | {name} | {failure} | CAUSE"
        print(advice if failure in unlisted else f"  known failure: {failure}")
    if expected and not failures:
        print(f"  FAILED: it passes, but {FILE} lists it")
        return False
    return not unlisted
