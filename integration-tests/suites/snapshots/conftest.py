"""The fixtures of the tests that need no faults."""

import pytest

from suites.snapshots.testbed import OWNER, Site


@pytest.fixture(autouse=True)
def hadoop_user(monkeypatch):
    monkeypatch.setenv("HADOOP_USER_NAME", OWNER)


@pytest.fixture
def small_site(directory, cleanup):
    return Site(directory, cleanup, "--datanodes=3")


@pytest.fixture
def owner(small_site):
    return small_site.create_user(OWNER)
