"""Lookups that depend on OpenLDAP's names, indexes and limits. They need no cluster."""

import json
import socket
import time

import pytest

from harness.program import output
from suites.directory.ldap_servers import BASE, DEFAULT_POLICY, PASSWORD, PEOPLE, SERVICE_PASSWORD, Slapd, lines
from suites.directory.lookups import ldap_test, report

GROUPS_MAX = 1024
LONG_AGO = "20200101000000Z"


def add_groups(slapd, prefix, count, member):
    groups = (
        lines({"dn": slapd.group_dn(f"{prefix}{n}"), "objectClass": "groupOfNames", "member": member})
        for n in range(count)
    )
    output(slapd.client("ldapadd", stdin="\n".join(groups)))


def add_dynamic_group(slapd, name, user):
    slapd.add(slapd.group_dn(name), objectClass="groupOfURLs", memberURL=f"ldap:///{PEOPLE}??sub?(uid={user})")


def test_an_alias_is_never_the_name(slapd):
    slapd.add_user("jsmith")
    slapd.set("jsmith", "uid", ["a.smith", "jsmith"])
    errors = [it["error"] for it in report(slapd, 5, "jsmith", "a.smith")["users"]]
    assert errors == [None, "user `a.smith` must use the name `jsmith`"]

    slapd.add(f"cn=Bo,{PEOPLE}", objectClass=["person", "uidObject"], sn="Bo", uid=["bo", "bob"])
    for found in report(slapd, 5, "bo", "bob")["users"]:
        assert "is ambiguous" in found["error"]


def state(slapd, user, **changes):
    return json.loads(ldap_test(slapd, "--json", user, **changes).stdout)["users"][0]["error"]


@pytest.mark.parametrize(
    ("limits", "attribute", "logins", "cause"),
    [
        ({"pwdMaxAge": "86400"}, "pwdChangedTime", 0, "expired password"),
        ({"pwdMaxAge": "86400", "pwdGraceAuthNLimit": "2"}, "pwdChangedTime", 2, "expired password"),
        ({"pwdMaxAge": "86400", "pwdGraceAuthNLimit": "2", "pwdGraceExpiry": "60"}, "pwdChangedTime", 0, "expired"),
        ({"pwdMaxIdle": "86400"}, "pwdChangedTime", 0, "last login"),
        ({}, "pwdAccountLockedTime", 0, "disabled"),
    ],
)
def test_an_account_ends_when_its_policy_refuses_the_bind(slapd, limits, attribute, logins, cause):
    slapd.add_user("ann")
    slapd.set("ann", "pwdPolicySubentry", slapd.add_policy(f"cn=own,{BASE}", **limits))
    assert state(slapd, "ann") is None
    slapd.set("ann", attribute, LONG_AGO)
    for _ in range(logins):
        assert state(slapd, "ann") is None and slapd.accepts("ann", PASSWORD)
    assert cause in state(slapd, "ann") and not slapd.accepts("ann", PASSWORD)


def test_an_account_is_idle_since_its_last_login(slapd):
    slapd.add_user("ann")
    assert slapd.accepts("ann", PASSWORD)
    slapd.set("ann", "pwdChangedTime", LONG_AGO)
    slapd.set("ann", "pwdPolicySubentry", policy := slapd.add_policy(f"cn=own,{BASE}", pwdMaxIdle="86400"))
    assert state(slapd, "ann") is None and slapd.accepts("ann", PASSWORD)
    # Nobody can set the time of a login.
    slapd.modify(policy, "replace", "pwdMaxIdle", "1")
    time.sleep(2)
    assert "last login" in state(slapd, "ann") and not slapd.accepts("ann", PASSWORD)


def test_a_lockout_is_no_lock_even_if_its_failures_are_hidden(slapd):
    slapd.add_user("blind", SERVICE_PASSWORD)
    slapd.add_user("ann")
    for password in ["wrong"] * slapd.FAILURES_MAX + [PASSWORD]:
        assert not slapd.accepts("ann", password)
    assert [state(slapd, "ann", bind_dn=slapd.user_dn(name)) for name in ("o3", "blind")] == [None, None]
    slapd.set("ann", "pwdAccountLockedTime", LONG_AGO)
    assert state(slapd, "ann").endswith("is disabled")


def test_wrong_passwords_are_no_lock_if_the_policy_has_no_lockout(slapd):
    slapd.modify(DEFAULT_POLICY, "replace", "pwdLockout", "FALSE")
    slapd.add_user("ann")
    for _ in range(slapd.FAILURES_MAX):
        assert not slapd.accepts("ann", "wrong")
    assert slapd.accepts("ann", PASSWORD) and slapd.values("ann", "pwdAccountLockedTime")
    assert [state(slapd, "ann"), state(slapd, "ann", default_policy=DEFAULT_POLICY)] == [None, None]
    assert "set om.ldap.default_policy" in report(slapd, 5)["servers"][0]["error"]


def test_an_admins_lock_counts_if_the_unknown_default_may_enforce_it(slapd):
    slapd.add_policy(f"cn=lenient,{BASE}", pwdLockout="FALSE")
    slapd.add_user("ann")
    slapd.set("ann", "pwdAccountLockedTime", LONG_AGO)
    assert state(slapd, "ann").endswith("is disabled") and not slapd.accepts("ann", PASSWORD)


def test_a_policy_that_ends_accounts_needs_the_setting_of_the_default(slapd):
    slapd.modify(DEFAULT_POLICY, "add", "pwdMaxAge", "86400")
    assert "set om.ldap.default_policy" in report(slapd, 5)["servers"][0]["error"]
    assert "is no policy" in report(slapd, 5, default_policy=PEOPLE)["servers"][0]["error"]
    slapd.add_user("ann")
    slapd.set("ann", "pwdChangedTime", LONG_AGO)
    report(slapd, 0, "ann", default_policy="none")
    assert "expired password" in report(slapd, 5, "ann", default_policy=DEFAULT_POLICY)["users"][0]["error"]


@pytest.mark.parametrize("others", [5100, pytest.param(20_000, marks=pytest.mark.soak)])
def test_finds_each_kind_of_group_with_the_default_indexes(slapd, others):
    """The server refuses a search that would examine over 5,000 entries."""
    add_groups(slapd, "other", others, slapd.admin_dn)
    ann = slapd.add_user("ann")
    slapd.add_group("plain", ann)
    slapd.add(slapd.group_dn("unique"), objectClass="groupOfUniqueNames", uniqueMember=slapd.group_dn("plain"))
    slapd.add(slapd.group_dn("auxiliary"), objectClass=["posixGroup", "team"], gidNumber="1", uniqueMember=ann)
    slapd.add(slapd.group_dn("posix"), objectClass="posixGroup", gidNumber="2", memberUid="ann")
    add_dynamic_group(slapd, "dynamic", "ann")
    add_dynamic_group(slapd, "foreign", "o3")
    (found,) = report(slapd, 0, "ann")["users"]
    assert found["groups"] == ["auxiliary", "dynamic", "plain", "posix", "unique"]
    assert (found["ignored"], found["ignoredError"]) == ([], None)


def test_finds_more_groups_than_the_size_limit_up_to_its_own(slapd):
    ann = slapd.add_user("ann")
    add_dynamic_group(slapd, "dynamic", "ann")
    # The dynamic group comes last, so at first it is the only one beyond the limit.
    for prefix, count, total in [("a", 500, 501), ("b", GROUPS_MAX - 501, GROUPS_MAX)]:
        add_groups(slapd, prefix, count, ann)
        assert len(report(slapd, 0, "ann")["users"][0]["groups"]) == total
    slapd.add_group("last", ann)
    assert f"more than {GROUPS_MAX} groups" in report(slapd, 5, "ann")["users"][0]["error"]


def test_connects_to_an_ipv6_address(openldap_installed, directory, cleanup):
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this machine has no IPv6 loopback address")
    slapd = cleanup.enter_context(Slapd(directory, cleanup, "::1"))
    found = report(slapd, 0, "o3", urls=[slapd.url, slapd.start_tls_url])
    assert [server["error"] for server in found["servers"]] == [None, None]


def test_a_locked_password_disables_the_account_if_its_hash_is_readable(slapd):
    slapd.add_user("ann", "{CRYPT}!$6$salt$hash")
    assert report(slapd, 5, "ann", bind_dn=slapd.admin_dn)["users"][0]["error"].endswith("is disabled")
