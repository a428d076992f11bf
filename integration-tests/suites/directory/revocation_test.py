"""Changes in the directory end a user's access, whichever credential and protocol she uses."""

import getpass
import time

import pytest

from harness.program import assert_failed, output
from harness.wait import wait_for
from suites.directory.clients import S3, Console, Hdfs, Refused, Unavailable, sts_login
from suites.directory.ldap_servers import PASSWORD, Slapd
from suites.directory.testbed import CACHE_TIME, can_read, secure_cluster, write_policies


def log_in_everywhere(testbed, user, password=PASSWORD):
    cluster, shell = testbed.cluster, testbed.shell()
    output(shell.log_in(user, password))
    return dict(zip(("access key", "delegation token"), testbed.clients(user), strict=True)) | {
        "STS session": S3(cluster, sts_login(cluster, user, password)),
        "console": Console(cluster, "/session/password", user=user, password=password),
        "command line": shell,
        "token of a login": shell.hdfs(),
    }


def readers(clients, key):
    return [name for name, client in clients.items() if can_read(client, "lake", key)]


def reconnected(testbed, clients):
    """The gateway verifies the token of an open HDFS connection only once a minute."""
    return {name: Hdfs(testbed.cluster, it.token) if isinstance(it, Hdfs) else it for name, it in clients.items()}


def expect_within_cache_time(observe, expected):
    """Keeps the caches in use. Only an observation that starts too late fails, so the machine's speed is irrelevant."""
    deadline = time.monotonic() + CACHE_TIME
    while True:
        is_late = time.monotonic() > deadline
        if (observed := observe()) == expected:
            return
        assert not is_late, f"after {CACHE_TIME} s, expected {expected}, but got {observed}"
        time.sleep(0.2)


def test_access_follows_membership_of_a_nested_group(testbed, ldap, user):
    clients = log_in_everywhere(testbed, user)
    assert readers(clients, "sales/a") == list(clients)
    ldap.leave("analysts", ldap.user_dn(user))
    expect_within_cache_time(lambda: readers(clients, "sales/a"), [])
    assert readers(clients, "open/a") == list(clients)
    ldap.join("analysts", ldap.user_dn(user))
    expect_within_cache_time(lambda: readers(clients, "sales/a"), list(clients))


@pytest.mark.parametrize("state", ["disabled", "deleted", pytest.param("expired", marks=pytest.mark.soak)])
def test_ended_account_loses_every_credential(testbed, ldap, user, state):
    clients = log_in_everywhere(testbed, user)
    assert readers(clients, "open/a") == list(clients)
    ldap.end_account(user, state)
    with pytest.raises(Refused):
        sts_login(testbed.cluster, user, PASSWORD)
    expect_within_cache_time(lambda: readers(clients, "open/a"), [])
    keys = testbed.cluster.environment
    admin = Console(
        testbed.cluster, "/session", accessKey=keys["AWS_ACCESS_KEY_ID"], secretKey=keys["AWS_SECRET_ACCESS_KEY"]
    )
    verdict = admin.call("POST", "/access-tests", user=user, action="GetObject", bucket="lake", key="open/a")
    assert (verdict["allowed"], verdict["rule"]) == (False, "USER_REFUSED")
    for command in (["info", user], ["list", f"--prefix={user}"]):
        assert "refused by the directory" in testbed.ozone("s3", "user", *command)


def test_an_admin_without_an_account_gets_no_token_that_would_be_refused(testbed, user):
    certificates = testbed.directory / f"admin-of-{user}"
    testbed.ozone("admin", "cert", "issue", certificates.name, certificates)
    uri = testbed.cluster.environment["OZONE_HDFS_URI"]
    result = testbed.attempt("sh", f"--certificates={certificates}", f"--as={user}", "token", "get", uri)
    assert_failed(result, f"user `{certificates.name}` is neither in the LDAP directory")


def test_a_new_password_ends_what_came_from_the_old_one_and_no_key(testbed, ldap, user):
    clients = log_in_everywhere(testbed, user)
    assert readers(clients, "open/a") == list(clients)
    # OpenLDAP dates a password in whole seconds.
    second = int(time.time())
    wait_for("the next second", lambda: int(time.time()) > second)
    ldap.set_password(user, "Another-pass-2")
    of_key = ["access key", "delegation token"]
    expect_within_cache_time(lambda: readers(reconnected(testbed, clients), "open/a"), of_key)
    later = log_in_everywhere(testbed, user, "Another-pass-2")
    assert readers(later, "open/a") == list(later)


NO_OVERLAY = ("overlay ppolicy", "ppolicy_default")


@pytest.mark.parametrize(
    "without",
    [(*NO_OVERLAY, "moduleload ppolicy", "access to attrs=pwdFailureTime", "lastbind"), NO_OVERLAY, ()],
    ids=["plain", "module and lastbind", "overlay"],
)
def test_of_all_that_changes_an_entry_only_a_new_password_ends_logins(openldap_installed, directory, cleanup, without):
    (directory / "slapd").mkdir()
    slapd = cleanup.enter_context(Slapd(directory / "slapd", cleanup, without=without))
    dn = slapd.add_user("ann")
    settings = [*slapd.settings(), f"om.local_users={[getpass.getuser()]}"]
    testbed = cleanup.enter_context(
        secure_cluster(directory, settings + write_policies(directory, "hadoop", "hdfs", 1, []))
    )
    testbed.create_bucket("lake", "a")
    testbed.bind("lake", "hadoop")
    clients, of_key = log_in_everywhere(testbed, "ann"), ["access key", "delegation token"]

    def expect_after_cache_time(expected):
        time.sleep(CACHE_TIME)
        assert readers(reconnected(testbed, clients), "a") == expected

    expect_after_cache_time(list(clients))
    slapd.add_group("staff", dn)
    assert slapd.accepts("ann", PASSWORD)
    last_login = time.time()
    for _ in range(slapd.FAILURES_MAX):
        assert not slapd.accepts("ann", "wrong")
    expect_after_cache_time(list(clients))

    wait_for("no change can be taken for the note of a login", lambda: time.time() > last_login + 6)
    output(slapd.client("ldappasswd", "-s", "Another-pass-2", dn))
    if not without:
        slapd.set("ann", "pwdReset", [])
    expect_after_cache_time(of_key)
    later = log_in_everywhere(testbed, "ann", "Another-pass-2")
    expect_after_cache_time(of_key)
    assert readers(later, "a") == list(later)

    # The server notes a login just before a user changes her own password.
    output(slapd.client("ldappasswd", "-s", "Third-pass-3", login=(dn, "Another-pass-2")))
    clients = later
    expect_after_cache_time(of_key)


def test_only_an_admins_suspension_ends_the_logins_for_good(testbed, ldap, user):
    clients = log_in_everywhere(testbed, user)
    ldap.end_account(user, "disabled")
    expect_within_cache_time(lambda: readers({"job": clients["token of a login"]}, "open/a"), [])
    ldap.enable(user)
    expect_within_cache_time(lambda: readers({"job": clients["token of a login"]}, "open/a"), ["job"])
    expect_within_cache_time(lambda: readers(reconnected(testbed, clients), "open/a"), list(clients))
    testbed.ozone("s3", "user", "suspend", user)
    testbed.ozone("s3", "user", "resume", user)
    later = log_in_everywhere(testbed, user)
    assert readers(later, "open/a") == list(later)
    expect_within_cache_time(lambda: readers(reconnected(testbed, clients), "open/a"), ["access key"])


def test_unreachable_directory_admits_only_local_users(testbed, ldap, user):
    clients = log_in_everywhere(testbed, user)
    local = dict(zip(("S3", "HDFS"), testbed.clients("svc-backup"), strict=True))
    assert readers(clients, "sales/a") == list(clients)
    with ldap.outage():
        with pytest.raises(Unavailable):
            sts_login(testbed.cluster, user, PASSWORD)
        with pytest.raises(Unavailable):
            Console(testbed.cluster, "/session/password", user=user, password=PASSWORD)
        time.sleep(CACHE_TIME)
        for client in clients.values():
            with pytest.raises(Unavailable):
                client.read("lake", "sales/a")
        assert readers(local, "open/a") == list(local)
    expect_within_cache_time(lambda: readers(clients, "sales/a"), list(clients))
