"""The status names a failing directory, and a change of the bind password locks nobody out."""

import getpass
import json
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.wait import wait_for
from suites.directory.clients import S3, Refused, Unavailable, sts_login
from suites.directory.ldap_servers import PASSWORD
from suites.directory.testbed import CACHE_TIME, can_read, secure_cluster

DOWN, DEGRADED = {"LDAP_UNAVAILABLE", "LDAP_SERVER_FAILING"}, {"LDAP_SERVER_FAILING"}


@pytest.fixture
def testbed(slapd, directory, cleanup):
    slapd.add_user("ann")
    settings = [*slapd.settings(), f"om.local_users={[getpass.getuser()]}"]
    testbed = cleanup.enter_context(secure_cluster(directory, settings))
    testbed.create_bucket("lake", "a")
    return testbed


def expect_problems(testbed, codes):
    def problems():
        status = json.loads(testbed.attempt("admin", "status", "--json").stdout)
        return {it["code"] for it in status["problems"] if it["code"].startswith("LDAP_")}

    wait_for("the status has the directory's state", problems, expected=codes)


def test_a_new_bind_password_locks_nobody_out_and_the_status_follows(slapd, testbed):
    ann, file = S3(testbed.cluster, testbed.access_key("ann")), slapd.directory / "password"

    def check_service():
        time.sleep(CACHE_TIME)
        assert can_read(ann, "lake", "a")
        assert can_read(S3(testbed.cluster, sts_login(testbed.cluster, "ann", PASSWORD)), "lake", "a")

    def wrong_binds():
        return len(slapd.values("o3", "pwdFailureTime"))

    def log_in(_):
        with pytest.raises(Unavailable):
            sts_login(testbed.cluster, "ann", PASSWORD)

    # The directory changes before the file.
    assert can_read(ann, "lake", "a")
    slapd.set_password("o3", "second")
    check_service()
    assert wrong_binds() == 0

    file.write_text("mistyped")
    expect_problems(testbed, DEGRADED)
    check_service()
    assert wrong_binds() == 1
    assert "refuses the password" in testbed.ozone("admin", "task", "list", "--role=om")

    # A restart of the server ends the session, and the file has another wrong password.
    with slapd.outage():
        expect_problems(testbed, DOWN)
        file.write_text("mistyped again")
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(log_in, range(8)))
    assert wrong_binds() == 2

    file.write_text("second")
    expect_problems(testbed, set())
    check_service()

    # A password that must be changed opens no session, but ends no key.
    slapd.set("ann", "pwdReset", "TRUE")
    with pytest.raises(Refused):
        sts_login(testbed.cluster, "ann", PASSWORD)
    time.sleep(CACHE_TIME)
    assert can_read(ann, "lake", "a")
