"""A step is left out only if it has passed with exactly the same inputs."""

import subprocess
import tempfile
import unittest
from dataclasses import replace
from pathlib import Path

from runner import Outcome, Status, Step, select
from selection import Sources, is_slow, is_within, left_out, read_record, updated, write_record
from steps import STEPS

ROOT = Path(__file__).resolve().parent.parent
EXAMPLE = [
    Step("install/tool", "install 1", inputs="lock"),
    Step("lint", ""),
    Step("first", "", needs="install/tool", inputs="a"),
    Step("second", "", needs="first", inputs="ab"),
    Step("third", "", inputs="c/file"),
]


class Changes(unittest.TestCase):
    def setUp(self):
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.git("init")
        for name in ["lock", "a/file", "ab/file", "c/file", "c/other"]:
            self.write(name, name)
        self.commit()
        self.recorded = Sources.read(self.root).fingerprints(EXAMPLE)

    def git(self, *arguments):
        identity = ["-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
        subprocess.run(["git", *identity, *arguments], cwd=self.root, check=True, capture_output=True)

    def write(self, name, text="changed"):
        (self.root / name).parent.mkdir(exist_ok=True)
        (self.root / name).write_text(text)

    def commit(self, *options):
        self.git("add", "--all")
        self.git("commit", "--message=change", *options)

    def running(self, steps=EXAMPLE):
        reasons = left_out(steps, Sources.read(self.root).fingerprints(steps), self.recorded)
        return " ".join(step.name for step in steps if step.name not in reasons)

    def test_other_files_and_the_history_do_not_count(self):
        self.write("c/other")
        self.assertEqual(self.running(), "lint")
        self.commit("--amend")
        self.assertEqual(self.running(), "lint")

    def test_a_step_without_a_record_runs(self):
        del self.recorded["third"]
        self.assertEqual(self.running(), "lint third")

    def test_every_kind_of_change_counts_before_and_after_its_commit(self):
        for change in [
            lambda: self.write("a/file"),
            lambda: self.write("a/new file"),
            lambda: (self.root / "a/file").chmod(0o755),
            lambda: self.git("mv", "a/file", "a/renamed"),
            lambda: self.git("mv", "a/renamed", "elsewhere"),
            lambda: (self.root / "a/new file").unlink(),
        ]:
            change()
            self.assertEqual(self.running(), "install/tool lint first")
            self.assertNotIn("first", Sources.read(self.root).fingerprints(EXAMPLE))
            self.commit()
            self.assertEqual(self.running(), "install/tool lint first")
            self.recorded = Sources.read(self.root).fingerprints(EXAMPLE)

    def test_a_step_brings_what_it_needs(self):
        self.write("ab/file")
        self.assertEqual(self.running(), "install/tool lint first second")

    def test_scripts_and_preparations_count(self):
        self.assertEqual(self.running([*EXAMPLE[:-1], replace(EXAMPLE[-1], script="true")]), "lint third")
        self.assertEqual(self.running([replace(EXAMPLE[0], script="install 2"), *EXAMPLE[1:]]), "install/tool lint first second")
        self.write("lock")
        self.commit()
        self.assertEqual(self.running(), "install/tool lint first second")

    def test_the_record_can_be_read_again(self):
        file = self.root / "record"
        self.assertEqual(read_record(file), {})
        write_record(file, EXAMPLE, self.recorded | {"removed step": "1"})
        self.assertEqual(read_record(file), self.recorded)


class Recording(unittest.TestCase):
    def test_only_a_pass_is_recorded_and_a_failure_removes_the_entry(self):
        for status in Status:
            expected = {Status.OK: {"a": "new"}, Status.FAILED: {}}.get(status, {"a": "old"})
            self.assertEqual(updated({"a": "old"}, {"a": Outcome(status)}, {"a": "new"}, {"a": "new"}), expected, status)

    def test_a_pass_with_uncommitted_or_changing_inputs_is_not_recorded(self):
        for before, after in [({}, {}), ({}, {"a": "1"}), ({"a": "1"}, {}), ({"a": "1"}, {"a": "2"})]:
            self.assertEqual(updated({}, {"a": Outcome(Status.OK)}, before, after), {})


class RealSteps(unittest.TestCase):
    files = [file for file in subprocess.check_output(["git", "ls-files"], cwd=ROOT, text=True).splitlines() if (ROOT / file).exists()]

    def running_after(self, *changed):
        sources = Sources(dict.fromkeys(self.files, ""), [])
        reasons = left_out(STEPS, replace(sources, changed=list(changed)).fingerprints(STEPS), sources.fingerprints(STEPS))
        return {step.name for step in STEPS} - reasons.keys()

    def test_every_input_exists(self):
        for path in {path for step in STEPS for path in step.inputs.split()}:
            self.assertTrue(any(is_within(file, [path]) for file in self.files), f"{path} is an input in .ci/steps.py, but Git has no such path")

    def test_the_lints_and_the_workspaces_tests_always_run(self):
        self.assertLessEqual({step.name for step in select(STEPS, ["lint", "test/workspace", "tools/ci"])}, self.running_after())

    def test_a_slow_step_has_its_own_code_as_an_input(self):
        for step in filter(is_slow, STEPS):
            words = step.script.split()
            modules = [word.replace(".", "/") for word in words if word.startswith("checks.")]
            for path in modules + [word for word in words if word.startswith("checks/")]:
                self.assertTrue(is_within(path, step.inputs.split()), f"{step.name} lacks the input {path}")

    def test_a_change_in_member_runs_real_processes_but_not_the_longest_steps(self):
        running = self.running_after("crates/member/src/lib.rs")
        self.assertLessEqual({"etcd/compare", "processes/durability", "processes/pairs", "compat/data"}, running)
        self.assertFalse(running & {"bugs", "console", "processes/faults", "test/schedules", "tools/benchmarks", "tools/fuzz"})
