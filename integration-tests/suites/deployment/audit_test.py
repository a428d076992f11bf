"""The audit log says who deleted an object: each item of a batch has a record, with its version and the access key."""

import base64
import json
import shlex

import pytest
from botocore.exceptions import ClientError

from harness import s3
from harness.logs import scratch_directory
from harness.wait import wait_for
from suites.directory.clients import send
from suites.directory.testbed import secure_cluster


@pytest.fixture(scope="module")
def testbed():
    with scratch_directory() as directory, secure_cluster(directory, []) as testbed:
        yield testbed


def client(testbed, keys, service="s3"):
    return s3.client(testbed.cluster.environment["OZONE_S3_ENDPOINT"], keys, service)


def second_key(testbed, user):
    """Returns a key whose ID is not the user's name."""
    testbed.cluster.create_user(user)
    return s3.exported(testbed.ozone("s3", "accesskey", "create", "-u", user, "-e"))


def versioned_bucket(app, name, *keys):
    """Returns the version of each key."""
    app.create_bucket(Bucket=name)
    app.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
    return {key: app.put_object(Bucket=name, Key=key, Body=b"x")["VersionId"] for key in keys}


def assert_records(testbed, keys, fields, expected):
    """Waits until the records with `fields` and that key have the `expected` resources, results and versions."""
    wanted = fields | {"access_key": keys["AWS_ACCESS_KEY_ID"], "client": "127.0.0.1"}

    def found():
        lines = [line for line in testbed.audit_lines() if wanted["access_key"] in line]
        records = [dict(word.split("=", 1) for word in shlex.split(line)[1:]) for line in lines]
        return sorted((it["resource"], it["result"], it["version"]) for it in records if wanted.items() <= it.items())

    wait_for(f"the audit log has the records of {wanted}", found, expected=sorted(expected))


def test_each_entry_of_delete_objects_has_a_record(testbed):
    keys = second_key(testbed, "app")
    app = client(testbed, keys)
    versions = versioned_bucket(app, "data", "erased", "hidden", "kept", "single")
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:Delete*", "Resource": "arn:aws:s3:::data/kept"}
    app.put_bucket_policy(Bucket="data", Policy=json.dumps({"Version": "2012-10-17", "Statement": [deny]}))
    objects = [{"Key": key, "VersionId": versions[key]} for key in ("erased", "kept")] + [{"Key": "hidden"}]
    deleted = app.delete_objects(Bucket="data", Delete={"Objects": objects})["Deleted"]
    [marker] = [it["DeleteMarkerVersionId"] for it in deleted if it["Key"] == "hidden"]
    app.delete_object(Bucket="data", Key="single", VersionId=versions["single"])
    with pytest.raises(ClientError, match="AccessDenied"):
        app.delete_object(Bucket="data", Key="kept", VersionId=versions["kept"])
    other = second_key(testbed, "stranger")
    with pytest.raises(ClientError, match="AccessDenied"):
        client(testbed, other).delete_objects(Bucket="data", Delete={"Objects": [{"Key": "a b"}, {"Key": "hidden"}]})
    refused = [(resource, "PERMISSION_DENIED", "-") for resource in ("/s3v/data", "/s3v/data/a b", "/s3v/data/hidden")]
    assert_records(testbed, other, {"user": "stranger", "op": "DeleteObjects", "decision": "deny"}, refused)

    for op, expected in {
        "COMMIT_KEY": [(f"/s3v/data/{key}", "SUCCESS", version) for key, version in versions.items()],
        "DELETE_KEYS": [("/s3v/data/erased", "SUCCESS", versions["erased"]), ("/s3v/data/hidden", "SUCCESS", marker)],
        "DELETE_KEY": [("/s3v/data/single", "SUCCESS", versions["single"])],
        "DeleteObject": [("/s3v/data/kept", "PERMISSION_DENIED", versions["kept"])],
        "DeleteObjects": [("/s3v/data/kept", "PERMISSION_DENIED", versions["kept"])],
    }.items():
        assert_records(testbed, keys, {"user": "app", "op": op}, expected)


def test_the_console_and_the_command_line_have_a_record_for_each_key(testbed):
    keys, other = second_key(testbed, "ann"), second_key(testbed, "eve")
    versions = versioned_bucket(client(testbed, keys), "files", "a", "b", "c")

    def delete(keys, *objects):
        basic = base64.b64encode("{AWS_ACCESS_KEY_ID}:{AWS_SECRET_ACCESS_KEY}".format_map(keys).encode()).decode()
        headers = {"Authorization": f"Basic {basic}", "Content-Type": "application/json"}
        body = json.dumps({"objects": [{"key": key, "versionId": version} for key, version in objects]})
        console = testbed.cluster.environment["OZONE_CONSOLE_ENDPOINT"]
        send(console, "POST", "/api/v1/volumes/s3v/buckets/files/objects/delete", body, headers)

    fields = {"op": "DELETE_KEYS", "protocol": "console"}
    delete(other, *versions.items())
    refused = [(f"/s3v/files/{key}", "PERMISSION_DENIED", version) for key, version in versions.items()]
    assert_records(testbed, other, fields | {"user": "eve", "decision": "deny"}, refused)
    delete(keys, ("a", versions["a"]), ("b", "malformed"))
    expected = [("/s3v/files/a", "SUCCESS", versions["a"]), ("/s3v/files/b", "INVALID_ARGUMENT", "malformed")]
    assert_records(testbed, keys, fields | {"user": "ann"}, expected)

    session = s3.temporary_keys(client(testbed, keys, "sts"))
    assert_records(testbed, keys, {"op": "AssumeRole"}, [(session["AWS_ACCESS_KEY_ID"], "SUCCESS", "-")])
    result = testbed.shell(session).attempt("sh", "bucket", "delete", "-r", "-y", "/s3v/files")
    assert result.returncode == 0, result.stderr
    expected = [(f"/s3v/files/{key}", "SUCCESS", versions[key]) for key in "bc"]
    assert_records(testbed, session, {"op": "DELETE_KEYS", "protocol": "native", "user": "ann"}, expected)


def test_the_refusal_of_a_token_over_webhdfs_names_its_key(testbed):
    keys = second_key(testbed, "tom")
    shell = testbed.shell(keys)
    printed = shell.attempt("sh", "token", "print", "--json", "-t", str(shell.hdfs().token))
    text = json.loads(printed.stdout)["urlString"]
    # The password follows the identifier, and a byte with its length precedes each.
    forged = bytearray(base64.urlsafe_b64decode(text + "=="))
    forged[forged[0] + 2] ^= 1
    for query in (base64.urlsafe_b64encode(forged).decode().rstrip("="), f"{text}&doas=ann"):
        target = f"/webhdfs/v1/?op=GETHOMEDIRECTORY&delegation={query}"
        assert send(testbed.cluster.environment["OZONE_WEBHDFS_ENDPOINT"], "GET", target)[0].status == 403
    assert_records(testbed, keys, {"protocol": "webhdfs", "decision": "deny"}, [("-", "UNAUTHENTICATED", "-")] * 2)


def test_a_refusal_names_the_unknown_key(testbed):
    keys = s3.key_pair("DELETEDKEY", "secret")
    with pytest.raises(ClientError, match="InvalidAccessKeyId"):
        client(testbed, keys).get_object(Bucket="data", Key="k")
    assert_records(testbed, keys, {"role": "s3g", "user": "-"}, [("/s3v/data/k", "UNAUTHENTICATED", "-")])
