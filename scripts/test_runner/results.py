"""Reads the results of test programs, and summarizes a run."""

import re
from dataclasses import dataclass, field
from xml.etree import ElementTree

SUMMARY_LINES_MAX = 36
"""The failures get this many lines, so that the last 40 lines of a run name all of them."""
LINE_LENGTH_MAX = 300


@dataclass
class Results:
    """The number of tests that passed, and the name and message of each other one."""

    passed: int = 0
    failed: list[tuple[str, str]] = field(default_factory=list)
    skipped: list[tuple[str, str]] = field(default_factory=list)

    def add(self, other: Results) -> None:
        self.passed += other.passed
        self.failed += other.failed
        self.skipped += other.skipped

    def counts(self) -> str:
        return f"{self.passed} passed, {len(self.failed)} failed, {len(self.skipped)} skipped"

    def summary(self) -> list[str]:
        """Returns the lines that name the skipped tests, and then the failed ones."""
        skips = [f"SKIPPED {name}: {reason}" for name, reason in self.skipped]
        share = SUMMARY_LINES_MAX // max(len(self.failed), 1)
        if share >= 2:
            entries = ([f"FAILED {name}", *_excerpt(message, share - 1)] for name, message in self.failed)
            return skips + [line for entry in entries for line in entry]
        lines = [f"FAILED {name}:{''.join(_excerpt(message, 1))}" for name, message in self.failed]
        return skips + [" | ".join(lines[n::SUMMARY_LINES_MAX]) for n in range(min(len(lines), SUMMARY_LINES_MAX))]


def _excerpt(message: str, count: int) -> list[str]:
    """Keeps both ends of a message, because a panic starts with its cause and a Python traceback ends with it."""
    lines = [f"  {line[:LINE_LENGTH_MAX]}" for line in message.splitlines() if line.strip()]
    return lines if len(lines) <= count else lines[: count // 2] + lines[count // 2 - count :]


def from_junit(report: str) -> Results:
    """Reads a JUnit report of cargo-nextest, pytest or Playwright."""
    results = Results()
    for case in ElementTree.fromstring(report).iter("testcase"):
        name, stderr = f"{case.get('classname')} {case.get('name')}", case.findtext("system-err", "")
        if problems := [*case.iter("failure"), *case.iter("error")]:
            problem = problems[0]
            cause = problem.get("message") or problem.get("type", "")
            results.failed.append((name, _panics(stderr) or f"{cause}\n{problem.text or ''}"))
        # See integration-tests/src/skip.rs.
        elif skip := re.search(r"^SKIPPED \S+: (.*)", stderr, re.MULTILINE):
            results.skipped.append((name, skip[1]))
        elif (skipped := case.find("skipped")) is not None:
            results.skipped.append((name, skipped.get("message") or "its test program did not run it"))
        else:
            results.passed += 1
    return results


def _panics(stderr: str) -> str:
    """Returns the locations and messages of a Rust test's panics, without backtraces and the logs that follow them."""
    pattern = r"^thread [^\n]* panicked at (.*?)(?=^stack backtrace:|^note: run with `RUST_BACKTRACE|\Z)"
    return "".join(re.findall(pattern, stderr, re.MULTILINE | re.DOTALL))


def from_simulator(output: str) -> Results:
    """Reads the output of `ozone-cluster-sim --verbose`."""
    failures = re.findall(r"^FAILED (.*) \(.*\n((?:(?!  replay: ).*\n)*)", output, re.MULTILINE)
    passed = len(re.findall(r"^ok \d", output, re.MULTILINE))
    return Results(passed, [(f"scripts/simulate.sh replay {case}", violation) for case, violation in failures])


def from_cargo_test(output: str) -> Results:
    """Reads the output of `cargo test`."""
    pattern = r"^---- ([^\n]*) stdout ----\n(.*?)(?=^---- |^failures:|^stack backtrace:)"
    passed = sum(map(int, re.findall(r"^test result: \w+\. (\d+) passed", output, re.MULTILINE)))
    return Results(passed, re.findall(pattern, output, re.MULTILINE | re.DOTALL))
