"""Runs the commands of docs/learn-raft.md, and draws its pictures from their output.

The picture SCRIPT-messages.svg is a sequence diagram of a script in crates/raft/tests/scripts. SCRIPT-logs.svg has
a panel for each `status` with a caption. Run this module to redraw them; checks.processes.manual compares them.
"""

import json
import os
import re
import subprocess
from html import escape
from pathlib import Path

from checks.support.harness import ROOT, Failed

PAGE = ROOT / "docs/learn-raft.md"
IMAGES = ROOT / "docs/images/raft"
CRATE = ROOT / "crates/raft"
TEST_ARGUMENTS = ["scripts", "--nocapture"]
COMMAND = "cargo test -p quorate-raft --test all -- " + " ".join(TEST_ARGUMENTS)

# The messages that each sequence diagram shows, and the other events beside changes of role.
SHOWN = {
    "terms": "Heartbeat|NewerTerm",
    "election": "PreVote|PreVoteResponse|Vote|VoteResponse",
    "split_vote": "Vote|VoteResponse",
    "replication": "Append|Appended|Commit|writes|commits|applies",
    "conflict_hints": "Append|Appended|Conflict|drops",
}
# The parts of a message that the page does not explain.
DETAILS = re.compile(r", (round|log ends) .*| for term \d+")
TERM_COLORS = ["#d0d7de", "#9ecbff", "#ffd37a", "#a6e3a1", "#dcb8ff", "#ffb3b3"]
INK, GRAY, RED = "#1f2328", "#59636e", "#cf222e"
WIDTH = 780


def color(term: int) -> str:
    return TERM_COLORS[term % len(TERM_COLORS)]


def text(x: int, y: int, words: str, anchor: str = "middle", style: str = "") -> str:
    return f'<text x="{x}" y="{y}" text-anchor="{anchor}" {style}>{escape(words, quote=False)}</text>'


def box(x: int, y: int, width: int, words: str, fill: str, style: str = "") -> str:
    """A label, centered on (x, y)."""
    return f'<rect x="{x - width // 2}" y="{y - 11}" width="{width}" height="22" rx="4" fill="{fill}" {style}/>' + text(x, y + 4, words)


def svg(height: int, parts: list[str]) -> str:
    """The background is opaque, so that the picture is also readable on a dark page."""
    size = f'width="{WIDTH}" height="{height}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {WIDTH} {height}" font-family="sans-serif" font-size="13" fill="{INK}">'
    return "\n".join([head, f'<rect {size} rx="8" fill="white"/>', *parts, "</svg>\n"])


def arrow(start: int, end: int, y: int, label: str, lost: bool) -> str:
    step = 1 if end > start else -1
    ink = RED if lost or re.search("refused|Conflict|NewerTerm", label) else GRAY
    tip = end - step * (24 if lost else 5)
    head = "m-5 -5l10 10m0 -10l-10 10" if lost else f"m{-7 * step} -4l{7 * step} 4l{-7 * step} 4"
    halo = 'stroke="white" stroke-width="4" paint-order="stroke"'
    line = f'<path d="M{start} {y}H{tip}{head}" fill="none" stroke="{ink}" stroke-width="1.5"/>'
    return text(start + 12 * step, y - 6, label, "start" if step > 0 else "end", halo) + line


def messages(output: str, shown: str) -> str:
    """One vertical line for each member, in the color of its term. A message is drawn when it arrives or is lost."""
    members = sorted(set(re.findall(r"^  (n\d) ", output, re.MULTILINE)))
    x = {member: 100 + i * (WIDTH - 200) // (len(members) - 1) for i, member in enumerate(members)}
    # The command `elect` hides its election, and reports only the winner.
    elected = re.search(r"(n\d) leads in term (\d+)", output)
    parts = [text(x[member], 24, member + (" (leader)" if elected and elected[1] == member else ""), style='font-weight="bold"') for member in members]
    terms = {member: [(32, int(elected[2]) if elected else 0)] for member in members}
    y = 32
    for line in output.splitlines():
        if message := re.fullmatch(rf"  (n\d) ([→✗]) (n\d)  (\[\d+\] (?:{shown})\b.*)", line):
            y += 30
            parts.append(arrow(x[message[1]], x[message[3]], y, DETAILS.sub("", message[4]), message[2] == "✗"))
        elif not elected and (role := re.fullmatch(r"  (n\d) is (follower|candidate|leader) (?:of n\d )?in term (\d+)", line)):
            member, term = role[1], int(role[3])
            if " of " not in line or term != terms[member][-1][1]:
                y += 24
                terms[member].append((y, term))
                parts.append(box(x[member], y, 132, f"{role[2]}, term {term}", color(term), f'stroke="{INK}"' if role[2] == "leader" else ""))
        elif event := re.fullmatch(rf"  (n\d) ((?:{shown}) [^,]*).*", line):
            y += 24
            label = re.sub(r"writes \d+: entries (\d+).*", r"writes \1 to disk", event[2])
            parts.append(box(x[event[1]], y, 16 + 7 * len(label), label, "#eff2f5"))
    lines = [f'<path d="M{x[member]} {top}V{y + 18}" stroke="{color(term)}" stroke-width="6"/>' for member in members for top, term in terms[member]]
    return svg(y + 30, lines + parts)


def logs(output: str) -> str:
    """One row for each member. An entry is filled if that member knows it to be committed."""
    # An Append shows a configuration entry as ID(NEW VOTERS/OLD VOTERS).
    configurations = {entry: "old+new" if old else "new" for entry, old in re.findall(r"(\d+@\d+)\([\w,]+/(n?)", output)}
    width = 104 if configurations else 52
    parts: list[str] = []
    y = 0
    for number, (caption, rows) in enumerate(re.findall(r'^> status "(.*)"\n((?:  .*\n)+)', output, re.MULTILINE), 1):
        y += 30
        parts.append(text(16, y, f"{number}. {caption}", "start"))
        for member, role, term, log, commit in re.findall(r"(n\d) ([\w-]+), term (\d+), log (.*), commit (\d+)", rows):
            y += 27
            parts.append(text(32, y, f"{member}: {role}, term {term}", "start", 'font-weight="bold"' if role == "leader" else f'fill="{GRAY}"'))
            for entry in log.split():
                index, entry_term = map(int, entry.split("@"))
                ink, label = color(entry_term), f"{entry} {configurations.get(entry, '')}".strip()
                fill, style = (ink, "") if index <= int(commit) else ("white", f'stroke="{ink}" stroke-width="3" stroke-dasharray="6 2"')
                parts.append(box(200 + (index - 1) * (width + 6) + width // 2, y - 4, width, label, fill, style))
        y += 10
    if not parts:
        raise Failed("the script has no status with a caption")
    return svg(y + 12, parts)


def run(script: str, test_build: Path | None) -> str:
    """The output of the page's command. With `test_build`, the same test is taken from that build instead of Cargo."""
    command = COMMAND.split()
    if test_build:
        artifacts = [json.loads(line) for line in test_build.read_text().splitlines()]
        programs = [a["executable"] for a in artifacts if a.get("executable") and Path(a["target"]["src_path"]) == CRATE / "tests/all.rs"]
        if not programs:
            raise Failed(f"{test_build} does not list the tests of quorate-raft")
        command = [programs[0], *TEST_ARGUMENTS]
    result = subprocess.run(command, cwd=CRATE, env=os.environ | {"QUORATE_SCRIPT": script}, stdout=subprocess.PIPE, encoding="utf-8")
    if result.returncode:
        raise Failed(f"the script {script} failed:\n{result.stdout}")
    return result.stdout


def pictures(test_build: Path | None = None) -> dict[Path, str]:
    """Each picture of the page, drawn from the command in its section."""
    drawn: dict[Path, str] = {}
    for section in PAGE.read_text().split("\n## "):
        outputs: dict[str, str] = {}
        for command in re.findall(r"^\$ (.*)", section, re.MULTILINE):
            if not (match := re.fullmatch(rf"QUORATE_SCRIPT=(\w+) {re.escape(COMMAND)}", command)):
                raise Failed(f"{PAGE.name} has a command that this check cannot run: {command}")
            outputs[match[1]] = run(match[1], test_build)
        for script, kind in re.findall(r"\(images/raft/(\w+)-(messages|logs)\.svg\)", section):
            if script not in outputs:
                raise Failed(f"{PAGE.name} shows a picture of {script} without its command")
            drawn[IMAGES / f"{script}-{kind}.svg"] = logs(outputs[script]) if kind == "logs" else messages(outputs[script], SHOWN[script])
    return drawn


def check(test_build: Path | None) -> None:
    drawn = pictures(test_build)
    stored = {path: path.read_text() for path in IMAGES.iterdir()}
    if stale := sorted(path.name for path in drawn | stored if drawn.get(path) != stored.get(path)):
        raise Failed(f"outdated or unused pictures: {', '.join(stale)}; redraw them with python3 -m checks.processes.manual.raft")


def redraw() -> None:
    drawn = pictures()
    for path in IMAGES.glob("*.svg"):
        path.unlink()
    for path, picture in drawn.items():
        path.write_text(picture)


if __name__ == "__main__":
    redraw()
