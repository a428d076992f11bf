"""`ozone sh bucket grant`, `revoke` and `grants` with real clients. The access model has the random cases."""

import json
from functools import partial

import pyarrow
import pyarrow.dataset
import pyarrow.fs
import pytest

from harness.logs import scratch_directory
from harness.program import assert_failed, output
from harness.wait import wait_for
from suites.directory.clients import S3, Refused
from suites.directory.testbed import DATA, can_read, secure_cluster


@pytest.fixture(scope="module")
def testbed():
    with scratch_directory() as directory, secure_cluster(directory, []) as started:
        yield started


def new_bucket(testbed, name, layout="FSO"):
    """Returns the shell and the S3 client of a user who is no admin, and who has a new bucket."""
    keys = testbed.access_key(f"{name}-owner")
    owner, s3 = testbed.shell(keys), S3(testbed.cluster, keys)
    output(owner.attempt("sh", "bucket", "create", f"--layout={layout}", f"/s3v/{name}"))
    for key in ("top", "2026/q3/old", "2026/q4/sales"):
        s3.write(name, key, DATA)
    return owner, s3


def buckets(s3):
    return [it["Name"] for it in s3.client.list_buckets()["Buckets"] if it["Name"].startswith("lake-")]


def access(shell, path):
    holders = json.loads(output(shell.attempt("sh", "bucket", "grants", path, "--json")))["access"]
    rows = [(it["name"] or it["kind"], [name for name in ("list", "read", "write") if it[name]], it) for it in holders]
    return {who: (" ".join(names), it["rule"], it["inPart"]) for who, names, it in rows if it["rule"] != "admin"}


@pytest.mark.parametrize("layout", ["FSO", "OBS"])
def test_a_group_works_in_a_shared_folder_until_it_is_revoked(testbed, layout):
    bucket, user = f"lake-{layout.lower()}", f"bob-{layout}"
    owner, _ = new_bucket(testbed, bucket, layout)
    keys, folder = testbed.access_key(user), f"/s3v/{bucket}/2026/q4"
    bob, shell = S3(testbed.cluster, keys), testbed.shell(keys)
    testbed.ozone("s3", "group", "add", f"team {layout}", user)
    output(owner.attempt("sh", "bucket", "grant", folder, "--group", f"team {layout}", "--read", "--write"))
    wait_for("the grant is in effect", partial(can_read, bob, bucket, "2026/q4/sales"))

    assert buckets(bob) == [bucket]
    bob.client.head_bucket(Bucket=bucket)
    assert not any(can_read(client, bucket, key) for client in (bob, shell) for key in ("top", "2026/q3/old"))
    bob.write(bucket, "2026/q4/own", DATA)
    batch = bob.client.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "top"}, {"Key": "2026/q4/own"}]})
    assert [[it["Key"] for it in batch[part]] for part in ("Errors", "Deleted")] == [["top"], ["2026/q4/own"]]
    filesystem = pyarrow.fs.S3FileSystem(
        access_key=keys["AWS_ACCESS_KEY_ID"],
        secret_key=keys["AWS_SECRET_ACCESS_KEY"],
        endpoint_override=testbed.cluster.environment["OZONE_S3_ENDPOINT"],
        region="us-east-1",
    )
    table, dataset = pyarrow.table({"n": [1, 2]}), f"{bucket}/2026/q4/out"
    pyarrow.dataset.write_dataset(table, dataset, format="parquet", filesystem=filesystem)
    assert pyarrow.dataset.dataset(dataset, filesystem=filesystem).to_table() == table
    assert filesystem.get_file_info(f"{bucket}/2026/q4").type == pyarrow.fs.FileType.Directory
    if layout == "FSO":
        hdfs = shell.hdfs()
        output(owner.attempt("fs", "-chmod", "700", f"/s3v/{bucket}/2026", folder))
        hdfs.write(bucket, "2026/q4/new/file", DATA)
        assert can_read(hdfs, bucket, "2026/q4/sales") and can_read(bob, bucket, "2026/q4/new/file")
        with pytest.raises(Refused):
            hdfs.write(bucket, "2026/file", DATA)
        assert output(shell.attempt("fs", "-ls", f"/s3v/{bucket}/2026")).split()[-1] == folder
        for command in (["-ls", "-R"], ["-get"], ["-du"]):
            assert shell.attempt("fs", *command, f"/s3v/{bucket}/2026").returncode != 0, command

    whole = ("list read write", "grant", False)
    own = {f"{bucket}-owner": ("list read write", "owner", False)}
    assert access(owner, folder).items() >= {f"team {layout}": whole, user: whole}.items()
    assert access(owner, f"/s3v/{bucket}")[user] == ("list read write", "grant", True)
    assert access(owner, f"/s3v/{bucket}/top") == {name: ("read write", *rest) for name, (_, *rest) in own.items()}
    assert_failed(shell.attempt("sh", "bucket", "grants", folder), "only its owner")
    revoked = owner.attempt("sh", "bucket", "revoke", folder, "--user", user)
    assert_failed(revoked, "can still list, read, write (grant)")
    output(owner.attempt("sh", "bucket", "revoke", f"/s3v/{bucket}", "--group", f"team {layout}"))
    wait_for("the grant has ended", lambda: not can_read(bob, bucket, "2026/q4/sales"))
    assert not can_read(shell, bucket, "2026/q4/sales") and buckets(bob) == []


def test_the_commands_name_what_other_rules_change(testbed):
    owner, s3 = new_bucket(testbed, "site", "OBS")
    testbed.access_key("eve")
    statement = {"Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::site/2026/q3/*"}
    denial = {"Principal": {"AWS": "eve"}, "Action": "s3:PutObject", "Resource": "arn:aws:s3:::site/*"}
    statements = [statement | {"Effect": "Allow"}, denial | {"Effect": "Deny"}]
    s3.client.delete_public_access_block(Bucket="site")
    s3.client.put_bucket_policy(Bucket="site", Policy=json.dumps({"Statement": statements}))
    assert access(owner, "/s3v/site")["the public"] == ("read", "bucket policy", True)
    assert "the public" not in access(owner, "/s3v/site/2026/q4")

    grant = partial(owner.attempt, "sh", "bucket", "grant")
    assert_failed(grant("/s3v/site/2026", "--user=eve", "--read", "--write"), "cannot write (bucket policy)")
    assert_failed(owner.attempt("sh", "bucket", "revoke", "/s3v/site", "--user=eve"), "can still read in part")
    assert len(json.loads(s3.client.get_bucket_policy(Bucket="site")["Policy"])["Statement"]) == 2
    mistyped = grant("/s3v/site/2062", "--user=vee", "--read")
    assert mistyped.returncode == 0 and "no user `vee`" in mistyped.stderr and "no files" in mistyped.stderr
    # The policy can be read and stored again with its grants.
    s3.client.put_bucket_policy(Bucket="site", Policy=s3.client.get_bucket_policy(Bucket="site")["Policy"])
    assert access(owner, "/s3v/site/2062")["vee"] == ("list read", "grant", False)
    lines = partial(filter, lambda line: "op=CHANGE_GRANT" in line and "reason=policy-or-ownership" in line)
    wait_for("the rule is audited", lambda: any(lines(testbed.audit_lines())))


def test_hadoops_relative_chmod_opens_no_object_to_the_buckets_acl(testbed):
    owner, _ = new_bucket(testbed, "closed")
    carol, hdfs = S3(testbed.cluster, testbed.access_key("carol")), owner.hdfs()
    output(owner.attempt("sh", "bucket", "addacl", "/s3v/closed", "-a", "user:carol:r"))
    with pytest.raises(Refused, match="o-r"):
        hdfs.set_mode("closed", "top", 0o664)
    hdfs.set_mode("closed", "top", 0o660)
    assert not can_read(carol, "closed", "top")
    output(owner.attempt("fs", "-cp", "-p", "/s3v/closed/2026/q3/old", "/s3v/closed/copy"))
    assert not can_read(carol, "closed", "copy")
