"""A bucket with default encryption encrypts its older and its restored objects in the background."""

import base64
import json
import random
import secrets

import pytest

from harness.wait import wait_for
from suites.s3_import.histories import MIB, upload
from suites.snapshots.testbed import OWNER, Site

SIZES = {"empty": 0, "inline": 100, "small": 70_000, "large": 2 * MIB + 5}
KMS = {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": "payroll"}


@pytest.fixture
def site(directory, cleanup):
    (keys := directory / "kms.keys").touch(0o600)
    keys.write_text(f"payroll 1 {base64.b64encode(secrets.token_bytes(32)).decode()}\n")
    return Site(directory, cleanup, "--datanodes=3", settings=[f"s3.kms=file:{keys}"])


def set_default(user, bucket, default):
    rules = [{"ApplyServerSideEncryptionByDefault": default}]
    user.s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration={"Rules": rules})


def work(user, address):
    return user.json("sh", "bucket", "info", address)["conversion"]


def wait_until_encrypted(user, address):
    def is_done():
        return not (now := work(user, address))["counting"] and now["unencrypted"]["objects"] == 0

    wait_for("all objects are encrypted", is_done)


def observe(user, bucket):
    """Returns the kinds of encryption, and everything else that a GET reveals about each version."""
    kinds, found = set(), []
    for version in user.s3.list_object_versions(Bucket=bucket)["Versions"]:
        where = {"Bucket": bucket, "Key": version["Key"], "VersionId": version["VersionId"]}
        for selector in [{}, {"PartNumber": 2}] if version["Key"] == "parts" else [{}]:
            response = user.s3.get_object(**where, **selector, ChecksumMode="ENABLED")
            kinds.add((response.pop("ServerSideEncryption", None), response.pop("SSEKMSKeyId", None)))
            del response["ResponseMetadata"]
            found.append(response | {"Body": response["Body"].read(), "Listed": version})
    return kinds, found


def test_older_versions_are_encrypted_and_otherwise_stay_the_same(site):
    owner, generator = site.create_user(OWNER), random.Random(1)
    address = site.create_bucket("data", "--layout=obs", "--inline=always")
    owner.s3.put_bucket_versioning(Bucket="data", VersioningConfiguration={"Status": "Enabled"})
    options = {"Metadata": {"a": "b"}, "Tagging": "c=d", "ChecksumAlgorithm": "CRC32"}
    for _ in range(2):
        for key, size in SIZES.items():
            owner.s3.put_object(Bucket="data", Key=key, Body=generator.randbytes(size), **options)
        upload(owner.s3, "data", "parts", {1: generator.randbytes(5 * MIB), 2: b"the end"}, **options)
    kinds, before = observe(owner, "data")
    assert kinds == {(None, None)}

    set_default(owner, "data", KMS)
    wait_until_encrypted(owner, address)
    assert observe(owner, "data") == ({("aws:kms", "payroll")}, before)
    site.check_consistency()


def test_a_restored_file_is_encrypted_and_then_counts_as_unchanged(site):
    owner = site.create_user(OWNER)
    address = site.create_bucket("data", "--layout=fso")
    for key in ("kept", "deleted"):
        owner.s3.put_object(Bucket="data", Key=key, Body=key.encode() * 1000)
    owner.run("sh", "snapshot", "create", address, "plain")
    set_default(owner, "data", {"SSEAlgorithm": "AES256"})
    wait_until_encrypted(owner, address)
    owner.s3.delete_object(Bucket="data", Key="deleted")

    owner.restore(address, "--from=plain")
    wait_until_encrypted(owner, address)
    assert work(owner, address)["done"]["objects"] == 3
    owner.restore(address, "--from=plain")
    now = work(owner, address)
    assert (now["unencrypted"]["objects"], now["done"]["objects"]) == (0, 3)

    with site.hdfs.append(f"{address}/deleted") as file:
        file.write(b"more")
    found = owner.s3.get_object(Bucket="data", Key="deleted")
    assert (found["ServerSideEncryption"], found["Body"].read()) == ("AES256", b"deleted" * 1000 + b"more")
    site.check_consistency()


def test_a_user_who_may_not_use_a_key_cannot_have_objects_encrypted_with_it(site):
    owner = site.create_user(OWNER)
    address = site.create_bucket("data")
    owner.s3.put_object(Bucket="data", Key="k", Body=b"text")
    denial = {"Effect": "Deny", "Principal": {"AWS": OWNER}, "Action": "kms:*", "Resource": "arn:aws:kms:::key/payroll"}
    site.admin.s3.put_bucket_policy(Bucket="data", Policy=json.dumps({"Statement": [denial]}))
    set_default(owner, "data", KMS)
    [problem] = wait_for("the attempt has failed", lambda: work(owner, address)["problems"])
    assert problem["key"] == "k" and "kms:GenerateDataKey" in problem["message"], problem
    assert "ServerSideEncryption" not in owner.s3.get_object(Bucket="data", Key="k")
    wait_for("the status reports it", lambda: "kms:GenerateDataKey" in site.admin.attempt("admin", "status").stdout)

    set_default(site.admin, "data", KMS)
    wait_until_encrypted(owner, address)
    assert site.admin.s3.get_object(Bucket="data", Key="k")["SSEKMSKeyId"] == "payroll"
