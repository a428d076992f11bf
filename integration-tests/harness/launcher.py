"""Runs pytest for scripts/pytest.sh, whose arguments it takes. As root, a run has up to three phases:

1. The session fixtures of the selected tests in `ISOLATED_SUITES` download and build their tools.
2. These tests run in a process without an outward route.
3. The tests of the other suites run on the machine's network, because Maven downloads while it runs some of them.
"""

import io
import os
import signal
import subprocess
import sys
import tempfile
from contextlib import redirect_stdout
from pathlib import Path
from xml.etree import ElementTree

import pytest
from pytest import ExitCode

from harness.isolation import can_isolate, isolated
from harness.phases import CONNECTED, DIRECTORY_VARIABLE, DOWNLOAD, ISOLATED, PHASE_VARIABLE, phase_of
from harness.program import Command

PYTEST = [sys.executable, "-m", "pytest"]


class Downloads:
    """A pytest plugin that runs only the session fixtures of the isolated tests, and notes what the run needs."""

    def __init__(self) -> None:
        self.phases: set[str] = set()
        self.report: str | None = None
        self.stops_at_failure = False

    @pytest.hookimpl(tryfirst=True)
    def pytest_configure(self, config: pytest.Config) -> None:
        self.report, self.stops_at_failure = config.option.xmlpath, config.option.maxfail == 1
        config.option.xmlpath, config.option.maxfail, config.option.usepdb = None, 0, False

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> None:
        if session.testsfailed or session.config.option.collectonly:
            session.items = []
        self.phases = {phase_of(item) for item in session.items}
        session.items = [item for item in session.items if phase_of(item) == ISOLATED]
        for item in session.items:
            assert isinstance(item, pytest.Function)
            scopes = {name: found[-1].scope for name, found in item._fixtureinfo.name2fixturedefs.items()}
            item.fixturenames = [name for name in item.fixturenames if scopes.get(name) == "session"]

    def run(self, arguments: list[str]) -> None:
        # pytest warns that it cannot rewrite the assertions of a plugin that is already imported.
        options = ["--setup-only", "--numprocesses=0", "--capture=no", "-Wignore::pytest.PytestAssertRewriteWarning"]
        with redirect_stdout(io.StringIO()) as output:
            code = pytest.main([*arguments, *options], [self])
        if (self.phases and code != ExitCode.OK) or code == ExitCode.INTERRUPTED:
            print(output.getvalue(), flush=True)
            # A failed download fails only the tests that need it, in the next phase.
            if code != ExitCode.TESTS_FAILED:
                sys.exit(code)


def call(command: Command) -> int:
    with subprocess.Popen(command) as process:
        # The terminal sends SIGINT to pytest too, which then stops its servers.
        signal.signal(signal.SIGINT, lambda *_: None)
        signal.signal(signal.SIGTERM, lambda *_: process.terminate())
        code = process.wait()
    return code if code >= 0 else 128 - code


def merge_reports(parts: list[Path], report: Path) -> None:
    merged = ElementTree.Element("testsuites")
    for part in parts:
        merged.extend(ElementTree.parse(part).getroot())
    report.parent.mkdir(parents=True, exist_ok=True)
    ElementTree.ElementTree(merged).write(report, encoding="utf-8")


def run_phases(arguments: list[str], directory: Path) -> int:
    os.environ.update({PHASE_VARIABLE: DOWNLOAD, DIRECTORY_VARIABLE: str(directory)})
    print("collecting the tests, and installing the tools of the suites with test hosts", flush=True)
    downloads = Downloads()
    downloads.run(arguments)
    if not downloads.phases:
        # pytest has only something to print, such as its help, a list of tests or an error.
        del os.environ[PHASE_VARIABLE]
        return call([*isolated(directory), *PYTEST, *arguments])
    code = 0
    for phase, prefix in ((ISOLATED, isolated(directory)), (CONNECTED, [])):
        if phase in downloads.phases:
            os.environ[PHASE_VARIABLE] = phase
            report = [f"--junitxml={directory / phase}.xml"] if downloads.report else []
            code = max(code, call([*prefix, *PYTEST, *arguments, *report]))
        if code > ExitCode.TESTS_FAILED or (code and downloads.stops_at_failure):
            break
    if downloads.report:
        merge_reports(sorted(directory.glob("*.xml")), Path(downloads.report))
    return code


def main() -> int:
    if not can_isolate():
        # The tests that need namespaces are skipped.
        os.execv(sys.executable, [*PYTEST, *sys.argv[1:]])
    with tempfile.TemporaryDirectory(prefix="ozone-run-") as name:
        os.chmod(name, 0o755)
        return run_phases(sys.argv[1:], Path(name))


if __name__ == "__main__":
    sys.exit(main())
