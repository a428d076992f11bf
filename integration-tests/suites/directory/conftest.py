"""Each LDAP server, and a cluster that uses it. The tests of a module share them, so each test has its own user."""

import getpass
import itertools
from contextlib import ExitStack

import pytest

from harness.logs import scratch_directory
from harness.tools import tool
from suites.directory.ldap_servers import Samba, Slapd
from suites.directory.policies import allow, path
from suites.directory.testbed import secure_cluster, write_policies

NUMBERS = itertools.count(1)


@pytest.fixture(scope="session")
def openldap_installed():
    """Its package also has the clients that change both servers' entries."""
    tool("slapd")


@pytest.fixture(scope="session", params=["slapd", pytest.param("samba", marks=pytest.mark.soak)])
def server_type(request, openldap_installed):
    if request.param == "slapd":
        return Slapd
    request.getfixturevalue("privileges")
    tool("samba")
    return Samba


@pytest.fixture(scope="module")
def ldap(server_type):
    """A server in which the group `Data Readers` contains the group `analysts`."""
    with scratch_directory() as directory, ExitStack() as cleanup, server_type(directory, cleanup) as server:
        server.add_group("analysts")
        server.add_group("Data Readers", server.group_dn("analysts"))
        yield server


@pytest.fixture
def slapd(openldap_installed, directory, cleanup):
    """An OpenLDAP server for one test."""
    (directory / "slapd").mkdir()
    return cleanup.enter_context(Slapd(directory / "slapd", cleanup))


@pytest.fixture
def user(ldap):
    """The name of a new member of `analysts`."""
    name = f"ann{next(NUMBERS)}"
    ldap.join("analysts", ldap.add_user(name))
    return name


@pytest.fixture(scope="module")
def testbed(ldap):
    """A cluster in which modes let all users read `lake/open/a`, and Ranger lets `Data Readers` read `lake/sales/a`."""
    with scratch_directory() as directory:
        policy = allow(1, path("/sales"), "read execute", groups=["Data Readers"])
        settings = [*ldap.settings(), f"om.local_users={[getpass.getuser(), 'svc-*']}"]
        with secure_cluster(directory, settings + write_policies(directory, "hadoop", "hdfs", 1, [policy])) as testbed:
            testbed.create_bucket("lake", "open/a", "sales/a", private=["sales"])
            testbed.bind("lake", "hadoop")
            yield testbed
