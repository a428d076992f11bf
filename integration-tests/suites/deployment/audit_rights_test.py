"""The audit log shows all changes that a key has made, and what each change of a right was."""

import json

import pytest

from harness import s3
from harness.logs import scratch_directory
from suites.deployment.audit_search_test import deletes, run, search, user
from suites.directory.clients import S3, Console, Refused
from suites.directory.testbed import DATA, secure_cluster
from suites.iceberg.rest import Rest


@pytest.fixture(scope="module")
def testbed():
    with scratch_directory() as directory, secure_cluster(directory, []) as testbed:
        yield testbed


def test_a_key_finds_the_changes_of_all_that_came_from_it(testbed):
    cluster, bob = testbed.cluster, testbed.cluster.create_user("bob")
    endpoint, keys = cluster.environment["OZONE_S3_ENDPOINT"], s3.key_pair(bob.access_key, bob.secret_key)
    run(testbed.shell(keys), "iceberg", "create", "lake", f"--endpoint={endpoint}")
    session = s3.temporary_keys(s3.client(endpoint, keys, "sts"))
    client = S3(cluster, session)

    client.write("lake", "s3", b"x")
    client.client.delete_object(Bucket="lake", Key="s3")
    testbed.admin.client.create_bucket(Bucket="closed")
    with pytest.raises(Refused):
        client.write("closed", "a", b"x")
    run(testbed.shell(session), "fs", "-mkdir", "/s3v/lake/native")
    temporary, secret, token = session.values()
    console = Console(cluster, "/session", accessKey=temporary, secretKey=secret, sessionToken=token)
    console.call("POST", "/volumes/s3v/buckets", name="of-console")
    testbed.shell(keys).hdfs().write("lake", "hdfs", DATA)
    catalog = Rest(endpoint, bob, "lake")
    catalog.call("POST", "namespaces", {"namespace": ["n"]})
    catalog.create("n", "t")
    catalog.call("DELETE", "namespaces/n/tables/t?purgeRequested=true")

    of_user = search(testbed, "--user=bob")
    assert [it for it in of_user if bob.access_key not in (it.get("access_key"), it.get("origin_key"))] == []
    of_key = search(testbed, f"--key={bob.access_key}")
    assert [it for it in of_user if it not in of_key] == []
    assert {it["protocol"] for it in of_key} == {"s3", "native", "console", "hdfs"}
    [deleted] = search(testbed, f"--key={temporary}", "--op=delete")
    assert (deleted["resource"], deleted["origin_key"]) == ("/s3v/lake/s3", bob.access_key)
    assert "allowed reads have records only" in testbed.attempt("admin", "audit", "--key=bob").stderr


def test_a_path_finds_the_restore_of_its_prefix(testbed):
    ann, shell = user(testbed, "ann")
    ann.create_bucket(Bucket="flat")
    for key in ("log-1", "top"):
        ann.put_object(Bucket="flat", Key=key, Body=b"x")
    run(shell, "sh", "snapshot", "create", "/s3v/flat", "before")
    for key in ("log-2", "topic"):
        ann.put_object(Bucket="flat", Key=key, Body=b"x")
    run(shell, "sh", "snapshot", "restore", "--from=before", "--prefix", "/s3v/flat/log-", "--yes")
    run(shell, "sh", "snapshot", "restore", "--from=before", "/s3v/flat/top", "--yes")
    assert deletes(testbed, "s3://flat/log-2") == [("ann", "START_RESTORE", "/s3v/flat/log-", None)]
    assert deletes(testbed, "s3://flat/topic") == []


def test_each_change_of_a_right_is_named(testbed):
    statement = {"Effect": "Allow", "Action": "s3:GetObject", "Resource": "*"}
    (policy := testbed.directory / "policy.json").write_text(json.dumps({"Statement": [statement]}))
    testbed.access_key("cat")
    testbed.admin.client.create_bucket(Bucket="rules")
    key = s3.exported(testbed.ozone("s3", "accesskey", "create", "-u", "cat", "-e"))["AWS_ACCESS_KEY_ID"]
    changes = {
        f"s3 accesskey expire {key} -u cat --never": ("secret cat", f"never expire key {key}"),
        f"s3 accesskey delete {key} -u cat": ("secret cat", f"revoke key {key}"),
        "s3 revokesecret -u cat": ("secret cat", "revoke all keys"),
        f"s3 policy create read {policy}": ("policy read", "put policy"),
        "s3 policy attach read -u cat": ("identity cat", "attach policy read to user"),
        "s3 policy detach read -u cat": ("identity cat", "detach policy read from user"),
        "s3 policy delete read": ("policy read", "delete policy"),
        "s3 group add dev cat": ("identity dev", "add user cat to group"),
        "s3 group remove dev cat": ("identity dev", "remove user cat from group"),
        "s3 user suspend cat": ("identity cat", "suspend user"),
        "s3 user resume cat": ("identity cat", "resume user"),
        "sh bucket addacl /s3v/rules -a user:cat:r": ("/s3v/rules", "add user:cat:r[ACCESS]"),
        "sh bucket grant /s3v/rules --user cat --read": ("/s3v/rules/", "grant read to user cat"),
        "s3 user delete cat --yes": ("identity cat", "delete user"),
    }
    for command in changes:
        testbed.ozone(*command.split())
    found = [(it["resource"], it["change"]) for it in search(testbed) if "change" in it]
    assert found[-len(changes) - 1 :] == [("secret cat", f"create key {key}"), *changes.values()]


def test_the_first_user_of_the_filesystem_is_not_its_creator(testbed):
    testbed.ozone("sh", "bucket", "create", "--layout=FSO", "--user=dan", "/s3v/of-dan")
    testbed.clients("dan")[1].write("of-dan", "a", DATA)
    [created] = search(testbed, "--path=/s3v/hdfs", "--op=create_bucket")
    assert (created.get("user"), created["reason"]) == (None, "fs-root")
