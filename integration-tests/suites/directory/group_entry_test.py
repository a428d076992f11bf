"""A later entry with a group's name gives nothing until an admin confirms it, and no deny of a name is lost."""

import getpass
import json
import time

from harness.program import output
from harness.wait import wait_for
from suites.directory.clients import S3
from suites.directory.ldap_servers import GROUPS, lines
from suites.directory.revocation_test import expect_within_cache_time, readers
from suites.directory.testbed import CACHE_TIME, DATA, can_read, secure_cluster


def replace(ldap, group, user):
    ldap.delete_group(group)
    ldap.add_group(group, ldap.user_dn(user))


def group_info(testbed, group):
    return json.loads(testbed.ozone("s3", "group", "info", group, "--json"))


def attach(testbed, group, **resources):
    """Gives a group a policy, which allows and denies reading the given resources."""
    statements = [
        {"Effect": effect, "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{name}"}
        for effect, name in resources.items()
    ]
    (file := testbed.directory / f"{group}.json").write_text(
        json.dumps({"Version": "2012-10-17", "Statement": statements})
    )
    testbed.ozone("s3", "policy", "create", group, file)
    testbed.ozone("s3", "policy", "attach", group, "--group", group)


def test_a_new_entry_has_the_denies_of_its_name_and_none_of_its_grants(testbed, ldap, user):
    ldap.add_group("crew", ldap.user_dn(user))
    keys = ["of-crew/a", "not-of-crew/a", "open/a"]
    testbed.create_bucket("modes", *keys)
    for directory, mode in (("of-crew", "750"), ("not-of-crew", "705")):
        testbed.ozone("fs", "-chgrp", "crew", f"/s3v/modes/{directory}")
        testbed.ozone("fs", "-chmod", mode, f"/s3v/modes/{directory}")
    testbed.bind("modes", "hadoop")
    clients = testbed.clients(user)

    def expect(*readable):
        for client in clients:
            expect_within_cache_time(lambda it=client: [key for key in keys if can_read(it, "modes", key)], [*readable])

    expect("of-crew/a", "open/a")
    replace(ldap, "crew", user)
    expect("open/a")
    assert json.loads(testbed.ozone("s3", "user", "info", user, "--json"))["unconfirmedGroups"] == ["crew"]
    whoami = json.loads(output(testbed.shell(testbed.access_key(user)).attempt("whoami", "--json")))
    assert whoami["unconfirmedGroups"] == ["crew"] and "crew" not in whoami["groups"]
    assert group_info(testbed, "crew")["inheritance"]
    wait_for("a task reports the group", lambda: "crew" in str(testbed.task("LDAP groups")))
    testbed.ozone("s3", "group", "resume", "crew")
    expect("of-crew/a", "open/a")


def test_the_policies_of_a_new_entry_only_deny(testbed, ldap, user):
    ldap.add_group("temps", ldap.user_dn(user))
    ldap.add_group("all", ldap.user_dn(user))
    keys = ["own/a", "own/secret", "theirs/a"]
    testbed.ozone("sh", "bucket", "create", "--layout=OBS", "/s3v/objects")
    for key in keys:
        testbed.admin.write("objects", key, DATA)
    attach(testbed, "all", Allow="objects/own/*")
    attach(testbed, "temps", Allow="objects/theirs/*", Deny="objects/own/secret")
    credentials = testbed.access_key(user)
    clients = [S3(testbed.cluster, credentials), testbed.shell(credentials)]

    def expect(*readable):
        for client in clients:
            wait_for(
                "the policies apply",
                lambda it=client: [key for key in keys if can_read(it, "objects", key)],
                expected=[*readable],
            )

    expect("own/a", "theirs/a")
    replace(ldap, "temps", user)
    expect("own/a")
    testbed.ozone("s3", "group", "resume", "temps")
    expect("own/a", "theirs/a")

    # A renamed group keeps its denies until an admin resumes the new name.
    output(ldap.client("ldapmodrdn", "-r", ldap.group_dn("temps"), "cn=interns"))
    expect("own/a")
    assert group_info(testbed, "interns")["formerNames"] == ["temps"]
    testbed.ozone("s3", "group", "resume", "interns")
    expect("own/a", "own/secret")


def test_a_new_entry_of_a_name_without_rules_stops_nobody(testbed, ldap, user):
    ldap.add_group("mailing-list", ldap.user_dn(user))
    clients = dict(zip(("S3", "HDFS"), testbed.clients(user), strict=True))
    assert readers(clients, "sales/a") == list(clients)
    replace(ldap, "mailing-list", user)
    wait_for("the new entry is seen", lambda: "mailing-list" in testbed.ozone("s3", "user", "info", user))
    time.sleep(CACHE_TIME)
    assert readers(clients, "sales/a") == list(clients)
    clients["S3"].client.create_bucket(Bucket=f"of-{user}")


def test_a_grant_records_its_group_before_any_listing(slapd, directory, cleanup):
    settings = [*slapd.settings(cache_ttl="1h"), f"om.local_users={[getpass.getuser()]}"]
    testbed = cleanup.enter_context(secure_cluster(directory, settings))
    testbed.create_bucket("lake", "a")
    granted = ["of-acl", "of-mode", "of-policy", "of-posix-acl", "of-share"]
    for group in [*granted, "unused"]:
        slapd.add_group(group)
    testbed.ozone("sh", "bucket", "addacl", "/s3v/lake", "--acl=group:of-acl:r")
    testbed.ozone("fs", "-chgrp", "of-mode", "/s3v/lake/a")
    attach(testbed, "of-policy", Allow="lake/*")
    testbed.ozone("fs", "-setfacl", "-m", "group:of-posix-acl:r--", "/s3v/lake/a")
    testbed.ozone("sh", "bucket", "grant", "/s3v/lake", "--group", "of-share", "--read")
    for group in [*granted, "unused"]:
        slapd.delete_group(group)
        slapd.add_group(group)
    question = testbed.attempt("s3", "user", "resume", "--new-entries").stderr
    assert f"entries: {', '.join(granted)}" in question and "unused" not in question
    with slapd.outage():
        testbed.ozone("fs", "-chgrp", "unknown", "/s3v/lake/a")


def test_all_groups_are_recorded_with_their_namesakes_despite_the_size_limit(slapd, directory, cleanup):
    names = [f"g{number:03}" for number in range(600)]
    units = [f"ou={name},{GROUPS}" for name in names]

    def add(entries):
        output(slapd.client("ldapadd", stdin="\n".join(map(lines, entries))))

    def add_groups(dns):
        add({"dn": dn, "objectClass": "groupOfNames", "member": slapd.admin_dn} for dn in dns)

    add({"dn": unit, "objectClass": "organizationalUnit"} for unit in units)
    add_groups(f"cn=admins,{unit}" for unit in units)
    add_groups(map(slapd.group_dn, names))
    settings = [*slapd.settings(), f"om.local_users={[getpass.getuser()]}"]
    testbed = cleanup.enter_context(secure_cluster(directory, settings))
    wait_for("the groups are listed", lambda: testbed.task("LDAP groups")["steps"] > 0)
    output(slapd.client("ldapdelete", *map(slapd.group_dn, names)))
    add_groups(map(slapd.group_dn, names))
    question = testbed.attempt("s3", "user", "resume", "--new-entries").stderr
    assert f"entries: {', '.join(names)}" in question
