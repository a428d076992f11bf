"""One step of a run: its tools, its command and its results."""

import os
import shlex
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from . import process, tools
from .results import SUMMARY_LINES_MAX, Results, from_junit

# One line of the summary names the step.
OUTPUT_LINES_MAX = SUMMARY_LINES_MAX - 1


@dataclass(frozen=True)
class Step:
    """A shell command. It counts as one test, unless it writes a JUnit `report` or `parse` reads its output."""

    name: str
    command: str
    needs: Sequence[tools.Tool] = ()
    optional: Sequence[tools.Tool] = ()
    """Tools that only some of the tests need. The command must be one of cargo-nextest."""
    tests: str = ""
    """A filter expression that selects tests. The command must be one of cargo-nextest."""
    report: Path | None = None
    parse: Callable[[str], Results] | None = None
    in_background: bool = False
    """Whether it uses the CPU time that later steps leave. It must have no optional tools, report or real timers."""

    def run(self) -> Results:
        if reason := self._install():
            return _not_run(self.name, reason)
        results, filters = Results(), [f"({self.tests})"] if self.tests else []
        for tool in self.optional:
            if reason := tools.install(tool):
                results.add(_not_run(f"the tests {tool.tests}", reason))
                filters.append(f"not test(/^({tool.tests})/)")
        arguments = ["-E", " & ".join(filters)] if filters else []
        results.add(self._execute(f"{self.command} {shlex.join(arguments)}"))
        return results

    @contextmanager
    def start(self) -> Iterator[Callable[[], Results]]:
        """Starts the step in the background, and yields a function that waits for its results."""
        if reason := self._install():
            yield lambda: _not_run(self.name, reason)
            return
        with process.in_background(["bash", "-c", self.command]) as finish:
            yield lambda: self._results(*finish())

    def _install(self) -> str | None:
        """Installs the tools that the step needs. If that fails, returns the reason."""
        return next(filter(None, map(tools.install, self.needs)), None)

    def _execute(self, command: str) -> Results:
        if self.report:
            self.report.unlink(missing_ok=True)
        return self._results(*process.run(["bash", "-c", command]))

    def _results(self, code: int, output: str) -> Results:
        if self.report:
            results = from_junit(self.report.read_text("utf-8")) if self.report.exists() else Results()
        else:
            results = self.parse(output) if self.parse else Results(passed=int(code == 0))
        if not results.failed and (code != 0 or results == Results()):
            cause = f"exit code {code}" if code != 0 else "no test ran"
            results.failed.append((f"{self.name} ({cause})", "\n".join(output.splitlines()[-OUTPUT_LINES_MAX:])))
        return results


def _not_run(name: str, reason: str) -> Results:
    """In CI, a missing tool is a failure, because a change must not land untested."""
    return Results(failed=[(name, reason)]) if os.environ.get("CI") == "true" else Results(skipped=[(name, reason)])
