"""A user is one entry of the directory. A later entry with her name gets nothing until an admin confirms it."""

import getpass
import json
import time

import pytest

from harness import s3
from harness.program import assert_failed, output
from harness.wait import wait_for
from suites.directory.clients import S3, Console, Refused, sts_login
from suites.directory.ldap_servers import PASSWORD, PEOPLE, lines
from suites.directory.revocation_test import expect_within_cache_time, log_in_everywhere, readers
from suites.directory.testbed import CACHE_TIME, can_read, secure_cluster

REPLACED = "belonged to an earlier entry of the LDAP directory"


def replace(ldap, user):
    ldap.end_account(user, "deleted")
    ldap.add_user(user)


def test_a_new_entry_gets_nothing_until_an_admin_resumes_the_name(testbed, ldap, user):
    clients = log_in_everywhere(testbed, user)
    clients["access key"].client.create_bucket(Bucket=f"of-{user}")
    testbed.ozone("tenant", "create", f"with-{user}")
    member = s3.exported(testbed.ozone("tenant", "user", "assign", user, f"--tenant=with-{user}"))
    replace(ldap, user)
    with pytest.raises(Refused, match=REPLACED):
        sts_login(testbed.cluster, user, PASSWORD)
    with pytest.raises(Refused, match=REPLACED):
        Console(testbed.cluster, "/session/password", user=user, password=PASSWORD)
    expect_within_cache_time(lambda: readers(clients, "open/a"), [])
    assert_failed(testbed.shell(member).attempt("whoami"), REPLACED)
    assert_failed(testbed.attempt("s3", "accesskey", "create", "-u", user), f"the bucket `/s3v/of-{user}`")
    assert f"/s3v/of-{user}" in testbed.ozone("s3", "user", "info", user)
    assert "refused, because" in testbed.ozone("s3", "user", "list", f"--prefix={user}")

    # The end of a suspension says nothing about the entry.
    testbed.ozone("s3", "user", "suspend", user)
    testbed.ozone("s3", "user", "resume", user)
    with pytest.raises(Refused, match=REPLACED):
        sts_login(testbed.cluster, user, PASSWORD)
    testbed.ozone("s3", "user", "resume", user)
    sts_login(testbed.cluster, user, PASSWORD)
    expect_within_cache_time(lambda: can_read(clients["access key"], "lake", "open/a"), True)
    output(testbed.shell(member).attempt("whoami"))


def test_an_unused_key_belongs_to_the_entry_of_its_creation(testbed, ldap, user):
    client = S3(testbed.cluster, testbed.access_key(user))
    replace(ldap, user)
    time.sleep(CACHE_TIME)
    assert not can_read(client, "lake", "open/a")


def test_a_key_can_come_before_its_entry(testbed, ldap):
    client = S3(testbed.cluster, testbed.access_key("early"))
    ldap.add_user("early")
    expect_within_cache_time(lambda: can_read(client, "lake", "open/a"), True)


def test_a_moved_and_renamed_entry_is_the_same_user(testbed, ldap, user):
    client = S3(testbed.cluster, testbed.access_key(user))
    ldap.add(unit := f"ou=moved,{PEOPLE}", objectClass="organizationalUnit", ou="moved")
    # Active Directory cannot keep the old RDN's value, and OpenLDAP would lose the name without it.
    keeps = [] if ldap.user_attribute == "uid" else ["-r"]
    output(ldap.client("ldapmodrdn", *keeps, "-s", unit, ldap.user_dn(user), "cn=Ann Moved"))
    time.sleep(CACHE_TIME)
    assert can_read(client, "lake", "open/a")
    sts_login(testbed.cluster, user, PASSWORD)


def rename(ldap, old, new):
    if ldap.user_attribute != "uid":
        ldap.modify(ldap.user_dn(old), "replace", ldap.user_attribute, new)
    output(ldap.client("ldapmodrdn", "-r", ldap.user_dn(old), ldap.user_dn(new).partition(",")[0]))


def test_a_new_name_is_refused_until_an_admin_resumes_it(testbed, ldap, user):
    sts_login(testbed.cluster, user, PASSWORD)
    for old, new in ((user, f"{user}-b"), (f"{user}-b", user)):
        rename(ldap, old, new)
        with pytest.raises(Refused, match=f"had the name `{old}`"):
            sts_login(testbed.cluster, new, PASSWORD)
        assert_failed(testbed.attempt("s3", "accesskey", "create", "-u", new), f"had the name `{old}`")
        testbed.ozone("s3", "user", "resume", new)
        sts_login(testbed.cluster, new, PASSWORD)

    testbed.ozone("s3", "user", "delete", user, "--yes")
    rename(ldap, user, f"{user}-c")
    with pytest.raises(Refused, match="had the name"):
        sts_login(testbed.cluster, f"{user}-c", PASSWORD)


def test_a_newcomer_who_has_met_an_old_name_can_take_another(testbed, ldap, user):
    sts_login(testbed.cluster, user, PASSWORD)
    replace(ldap, user)
    with pytest.raises(Refused, match=REPLACED):
        sts_login(testbed.cluster, user, PASSWORD)
    rename(ldap, user, f"{user}-b")
    sts_login(testbed.cluster, f"{user}-b", PASSWORD)


def test_all_entries_are_recorded_despite_the_size_limit(slapd, directory, cleanup):
    """Anybody may give a file or an ACL entry to a user who makes no request."""
    users = ["u", "U1", "\u00e9mile", *(f"u{number:04}" for number in range(1200)), "zoe"]

    def add_all():
        entries = [{"dn": slapd.user_dn(it), "objectClass": "account", "uid": it} for it in users]
        output(slapd.client("ldapadd", stdin="\n".join(map(lines, entries))))

    add_all()
    settings = [*slapd.settings(), f"om.local_users={[getpass.getuser()]}"]
    testbed = cleanup.enter_context(secure_cluster(directory, settings))
    wait_for("the users are listed", lambda: testbed.task("LDAP entries")["steps"] > 0)
    output(slapd.client("ldapdelete", *map(slapd.user_dn, users)))
    add_all()
    question = testbed.attempt("s3", "user", "resume", "--new-entries").stderr
    assert ", ".join(sorted(users)) in question


def test_one_command_confirms_a_migrated_directory(slapd, directory, cleanup):
    users = ["ann", "bob", "cat", "dan", "eve"]
    for user in users:
        slapd.add_user(user)
    slapd.add_group("staff", slapd.user_dn("ann"))
    settings = [*slapd.settings(), f"om.local_users={[getpass.getuser()]}"]
    testbed = cleanup.enter_context(secure_cluster(directory, settings))
    testbed.create_bucket("lake", "a")
    clients = {user: S3(testbed.cluster, testbed.access_key(user)) for user in users[:4]}
    testbed.ozone("s3", "user", "suspend", "cat")
    # Only the background task can know of eve, who makes no request.
    testbed.ozone("sh", "bucket", "create", "/s3v/of-eve", "--user=eve")

    def is_eve_refused():
        replace(slapd, "eve")
        return "eve" in testbed.attempt("s3", "user", "resume", "--new-entries").stderr

    wait_for("the entry of a bucket's owner is recorded", is_eve_refused)
    assert can_read(clients["ann"], "lake", "a")
    for user in users[:3]:
        replace(slapd, user)
    slapd.delete_group("staff")
    slapd.add_group("staff", slapd.user_dn("ann"))
    expect_within_cache_time(lambda: readers(clients, "a"), ["dan"])
    assert_failed(testbed.attempt("s3", "user", "resume", "--new-entries"), "ann, bob, eve")
    assert_failed(testbed.attempt("s3", "user", "resume", "--new-entries"), "groups to their new entries: staff")
    assert readers(clients, "a") == ["dan"]
    result = testbed.attempt("s3", "user", "resume", "--new-entries", "--yes", "--json")
    assert json.loads(output(result)) == {"users": ["ann", "bob", "eve"], "groups": ["staff"]}
    assert "stay refused: cat" in result.stderr
    assert "Unconfirmed" not in testbed.ozone("s3", "user", "info", "ann")
    expect_within_cache_time(lambda: readers(clients, "a"), ["ann", "bob", "dan"])
