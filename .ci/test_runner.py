"""A step that did not do all its work is never reported as "ok"."""

import tempfile
import unittest
from pathlib import Path

from runner import Lane, Runner, Step, excerpt, select


def statuses(*steps, strict=False, keep_going=True, timeout=600):
    with tempfile.TemporaryDirectory() as logs:
        outcomes = Runner(Path(logs), strict=strict, keep_going=keep_going, timeout=timeout).run(list(steps))
    return [outcome.status.value for outcome in outcomes.values()]


class Outcomes(unittest.TestCase):
    def test_any_failing_command_fails_its_step(self):
        for script in ["false\ntrue", "false | cat", "echo $UNSET_VARIABLE", "kill -9 $$", "echo 'skipped: x'; false"]:
            self.assertEqual(statuses(Step("a", script), Step("b", "true", needs="a")), ["FAILED", "not run"], script)

    def test_incomplete_steps_are_skipped_or_fail(self):
        for step in [Step("a", "true", programs="sh no-such-program"), Step("a", "echo 'skipped: needs root' >&2")]:
            others = Step("b", "true", needs="a"), Step("c", "true", programs="sh")
            self.assertEqual(statuses(step, *others), ["skipped", "skipped", "ok"])
            self.assertEqual(statuses(step, *others, strict=True), ["FAILED", "not run", "ok"])

    def test_a_failure_ends_the_run_unless_it_keeps_going(self):
        steps = Step("a", "false", Lane.EXCLUSIVE), Step("b", "true")
        self.assertEqual(statuses(*steps, keep_going=False), ["FAILED", "not run"])
        self.assertEqual(statuses(*steps), ["FAILED", "ok"])

    def test_a_step_that_hangs_fails(self):
        self.assertEqual(statuses(Step("a", "exec sleep 600"), timeout=0), ["FAILED"])

    def test_the_excerpt_names_a_failed_test_that_many_lines_follow(self):
        noise = "test other ... ok\n" * 500
        report = f"failures:\n\n---- a::b stdout ----\n{noise}thread 'a::b' panicked at a.rs:1:1:\nwrong\n\nfailures:\n    a::b\n"
        self.assertEqual(excerpt(noise + report + noise), "---- a::b stdout ----\nthread 'a::b' panicked at a.rs:1:1:\nwrong")
        self.assertEqual(excerpt("a\nb\nc\n", limit=2), "b\nc")

    def test_a_selection_includes_what_it_needs(self):
        steps = [Step("a", ""), Step("b", "", needs="a"), Step("c", ""), Step("d/x", "", needs="b"), Step("d/y", "")]
        self.assertEqual([step.name for step in select(steps, ["d"])], ["a", "b", "d/x", "d/y"])
        self.assertRaises(LookupError, select, steps, ["x"])
