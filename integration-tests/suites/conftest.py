"""The hooks of all suites. Their fixtures are in `harness/fixtures.py`."""

import os

import pytest

from harness import IS_LONG, logs

SOAK_TIMEOUT = 40 * 60

# Servers that run as another user must be able to read the files that a test writes.
os.umask(0o022)


def pytest_collection_modifyitems(items):
    for item in items:
        if (IS_LONG or item.get_closest_marker("soak")) and not item.get_closest_marker("timeout"):
            builds_a_release = "previous_package" in item.fixturenames
            item.add_marker(pytest.mark.timeout(SOAK_TIMEOUT, func_only=builds_a_release))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    """Adds the ends of the servers' logs to the report of a failure."""
    report = yield
    if report.failed and hasattr(report.longrepr, "addsection"):
        for path, tail in logs.tails():
            report.longrepr.addsection(str(path), tail)
        logs.keep(item.name)
    return report
