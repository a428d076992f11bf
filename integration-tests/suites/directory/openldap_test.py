"""Lookups that depend on OpenLDAP's names, indexes and limits. They need no cluster."""

import socket

import pytest

from harness.program import output
from suites.directory.ldap_servers import PEOPLE, Slapd, lines
from suites.directory.lookups import report

GROUPS_MAX = 1024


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
