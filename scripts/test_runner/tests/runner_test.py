"""Tests that a run reports every failure and skip, and leaves no process behind."""

import io
import os
import subprocess
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from .. import crates
from ..modes import LINTS, QUICK, UNIT, of_crate
from ..results import SUMMARY_LINES_MAX, Results, from_cargo_test, from_junit, from_simulator
from ..steps import Step
from ..tools import Tool

JUNIT = """<testsuites><testsuite>
<testcase classname="it" name="passes"><system-err>thread 'a' panicked at a.rs:1:1:\nexpected</system-err></testcase>
<testcase classname="it" name="returns"><system-err>\nSKIPPED disks::returns: needs root\n</system-err></testcase>
<testcase classname="suite" name="skips"><skipped message="needs helm"/></testcase>
<testcase classname="it" name="hangs"><failure type="test timeout"/></testcase>
<testcase classname="it" name="panics"><failure type="test failure"/><system-err>progress
thread 'panics' (7) panicked at b.rs:2:1:
wrong content
stack backtrace:
   0: frame
the cluster's log</system-err></testcase>
</testsuite></testsuites>"""


class ResultsTest(unittest.TestCase):
    def test_junit_report(self):
        failed = [("it hangs", "test timeout\n"), ("it panics", "b.rs:2:1:\nwrong content\n")]
        skipped = [("it returns", "needs root"), ("suite skips", "needs helm")]
        self.assertEqual(from_junit(JUNIT), Results(1, failed, skipped))

    def test_output_of_the_simulator(self):
        output = "ok 1 (3 s)\nFAILED 2 --scenario a (4 s)\n  I3: stale\nread\n  replay: x\nok 3 (1 s)\n3 runs\n"
        failed = [("scripts/simulate.sh replay 2 --scenario a", "  I3: stale\nread\n")]
        self.assertEqual(from_simulator(output), Results(2, failed))

    def test_output_of_cargo_test(self):
        output = "test result: ok. 2 passed;\n---- a.rs - f stdout ----\nbad\nfailures:\ntest result: FAILED. 1 passed;"
        self.assertEqual(from_cargo_test(output), Results(3, [("a.rs - f", "bad\n")]))

    def test_last_lines_name_each_failure_with_its_message(self):
        for count in (1, 2, 18, 19, 36, 37, 500):
            failed = [(f"<test {n}>", "frame\n" * 100 + f"<cause {n}>") for n in range(count)]
            tail = "\n".join(Results(0, failed, [("other", "needs root")] * 50).summary()[-SUMMARY_LINES_MAX:])
            self.assertTrue(all(f"<test {n}>" in tail and f"<cause {n}>" in tail for n in range(count)), count)


class ModesTest(unittest.TestCase):
    def test_crate_is_found_by_its_name_or_directory(self):
        members = crates.workspace()
        for crate in members:
            for name in (crate.package, crate.short_name, f"./{crate.directory}/"):
                self.assertEqual(crates.find(name, members), crate)
        self.assertIsNone(crates.find("libs", members))

    def test_crate_is_built_alone(self):
        (step,) = of_crate(crates.find("om", crates.workspace()), ["a b"])
        self.assertIn("--package ozone-om --profile test -- --quiet 'a b'", step.command)

    def test_quick_mode_reports_tests_before_lints(self):
        self.assertLess(max(map(QUICK.index, UNIT)), min(map(QUICK.index, LINTS)))


@mock.patch("sys.stdout", io.TextIOWrapper(io.BytesIO()))
class StepTest(unittest.TestCase):
    def test_step_fails_if_its_program_fails_or_runs_no_test(self):
        crash = Step("a", "echo ok 1; exit 3", parse=from_simulator)
        self.assertEqual(crash.run(), Results(1, [("a (exit code 3)", "ok 1")]))
        with tempfile.TemporaryDirectory() as directory:
            old_report = Path(directory, "junit.xml")
            old_report.write_text(JUNIT)
            self.assertEqual(Step("a", "true", report=old_report).run(), Results(0, [("a (no test ran)", "")]))

    def test_missing_tool_is_a_skip_except_in_ci(self):
        tool, reason = Tool("X", "echo no package >&2; false", "x::"), "failed to install X: no package"
        with mock.patch.dict(os.environ, CI="true"):
            self.assertEqual(Step("a", "true", [tool]).run(), Results(failed=[("a", reason)]))
            with Step("a", "true", [tool]).start() as finish:
                self.assertEqual(finish(), Results(failed=[("a", reason)]))
        with mock.patch.dict(os.environ, CI=""):
            self.assertEqual(Step("a", "false", [tool]).run(), Results(skipped=[("a", reason)]))
            step = Step("a", 'runs() { [ "$*" = "-E (y) & not test(/^(x::)/)" ]; }; runs', optional=[tool], tests="y")
            self.assertEqual(step.run(), Results(1, skipped=[("the tests x::", reason)]))

    def test_detached_processes_end_with_their_step(self):
        ((_, pid),) = Step("a", "setsid -f sh -c 'sleep 600 & echo $!; wait' | head -n 1; false").run().failed
        self.assertTrue(pid.isdigit() and not Path("/proc", pid).exists(), pid)

    def test_processes_from_before_a_step_keep_running(self):
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as earlier:
            Step("a", "true").run()
            self.assertIsNone(earlier.poll())

    def test_background_step_keeps_its_exit_code_if_it_ends_during_another_step(self):
        with tempfile.TemporaryDirectory() as directory:
            os.mkfifo(pipe := Path(directory, "pid"))
            with Step("a", f"echo $$ >{pipe}; nice; exit 3").start() as finish:
                waits = Step("b", f"read pid <{pipe}; while [ -e /proc/$pid ]; do sleep 0.01; done")
                self.assertEqual(waits.run(), Results(1))
                ((name, output),) = finish().failed
        self.assertEqual((name, output.splitlines()[-1]), ("a (exit code 3)", "19"))

    def test_background_step_ends_with_an_interrupted_run(self):
        with tempfile.TemporaryDirectory() as directory:
            os.mkfifo(pipe := Path(directory, "pid"))
            with self.assertRaises(SystemExit), Step("a", f"echo $$ >{pipe}; exec sleep 600").start():
                pid = pipe.read_text().strip()
                raise SystemExit
        self.assertFalse(Path("/proc", pid).exists())
