"""Replicates to a real MinIO and to O3, and compares both sides with boto3. It shares the stores of the import."""

import itertools
from random import Random

import pytest
from botocore.exceptions import ClientError

from harness import SEED
from harness.program import attempt
from harness.s3 import key_pair
from harness.wait import wait_for
from suites.s3_import.histories import MIB, in_days, observe, upload, write_randomly
from suites.s3_import.relay import relay


def create(store, *buckets):
    for bucket in buckets:
        store.s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)


def put_rule(store, bucket, remote, destination, **more):
    rule = {"ID": "r", "Status": "Enabled", "Priority": 1, "Filter": {"Prefix": ""}}
    rule |= {"DeleteMarkerReplication": {"Status": "Enabled"}, "Destination": {"Bucket": f"arn:aws:s3:::{destination}"}}
    document = {"Role": f"arn:aws:iam::000000000000:role/{remote}", "Rules": [rule | more]}
    store.s3.put_bucket_replication(Bucket=bucket, ReplicationConfiguration=document)
    assert store.s3.get_bucket_replication(Bucket=bucket)["ReplicationConfiguration"] == document


def without_ids(store, bucket):
    """Returns all that a client sees, apart from the IDs and times, and the label that records the source's."""
    entries = observe(store.s3, bucket)
    for entry in entries:
        del entry["VersionId"], entry["LastModified"]
        entry.get("Metadata", {}).pop("ozone-source", None)
    return entries


def status(store, bucket, key, **more):
    return store.s3.head_object(Bucket=bucket, Key=key, **more).get("ReplicationStatus")


@pytest.mark.parametrize("name", ["minio", pytest.param("o3", marks=pytest.mark.soak)])
def test_versions_tags_and_locks_arrive_and_follow_their_changes(request, name, o3, site):
    target, random, s3, bucket = request.getfixturevalue(name), Random(SEED), o3.s3, f"to-{name}"
    create(o3, bucket)
    create(target, "copy")
    if target is o3:
        o3.allow_replica_writes("copy")
    write_randomly(s3, bucket, random, 20, has_lock=True, deletes_absent_keys=target is o3)
    parts = {1: random.randbytes(5 * MIB + 7), 2: b"end"}
    upload(s3, bucket, "parts", parts, Tagging="a=b", ChecksumAlgorithm="CRC32", ObjectLockLegalHoldStatus="ON")
    upload(s3, bucket, "one-part", {1: b"x"}, ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=in_days(1))
    where = {"Bucket": bucket, "Key": "edited"}
    lock = {"ObjectLockLegalHoldStatus": "ON", "ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": in_days(3)}
    oldest = where | {"VersionId": s3.put_object(**where, Body=b"x", Tagging="a=b", **lock)["VersionId"]}
    for _ in range(9):
        s3.put_object(**where, Body=b"x")
    marker = s3.delete_object(**where)["VersionId"]
    site(f"remote set {name} --allow /s3v", target)
    put_rule(o3, bucket, name, "copy")
    write_randomly(s3, bucket, random, 10, has_lock=True, deletes_absent_keys=target is o3)
    wait_for("all is sent", lambda: [it for it in site(f"status {bucket}") if it["state"] != "current"], expected=[])

    s3.delete_object(**where, VersionId=marker)
    s3.delete_object_tagging(**oldest)
    s3.put_object_legal_hold(**oldest, LegalHold={"Status": "OFF"})
    shorter = {"Mode": "GOVERNANCE", "RetainUntilDate": in_days(1)}
    s3.put_object_retention(**oldest, Retention=shorter, BypassGovernanceRetention=True)
    wait_for("the changes are sent", lambda: status(o3, bucket, "edited"), expected="COMPLETED")
    if target is o3:
        assert observe(s3, "copy") == observe(s3, bucket) and status(o3, "copy", "parts") == "REPLICA"
    assert without_ids(target, "copy") == without_ids(o3, bucket)
    s3.delete_object(**where, VersionId=s3.head_object(**where)["VersionId"])
    if target is o3:
        site(f"status {bucket} --wait")
        assert s3.head_object(Bucket="copy", Key="edited")["VersionId"] == s3.head_object(**where)["VersionId"]
    else:
        wait_for("the rollback is reported", lambda: "current only here" in str(site(f"status {bucket} --keys")))
    s3.delete_bucket_replication(Bucket=bucket)
    assert status(o3, bucket, "parts") is None


@pytest.mark.soak
def test_the_owner_of_an_ordinary_destination_learns_the_grant_that_she_needs(o3, site):
    create(o3, "origin", "owned")
    site("remote set self --allow /s3v", o3)
    put_rule(o3, "origin", "self", "owned")
    o3.s3.put_object(Bucket="origin", Key="k", Body=b"x")
    wait_for("the cure is reported", lambda: "add this statement" in str(site("status origin --keys")))
    o3.allow_replica_writes("owned")
    site("resync origin")
    wait_for("the key is sent", lambda: status(o3, "origin", "k"), expected="COMPLETED")
    o3.s3.delete_bucket_replication(Bucket="origin")


@pytest.mark.soak
def test_an_unfit_destination_is_refused_by_name(minio, o3, cluster, site):
    create(o3, "first", "second")
    create(minio, "fit")
    for bucket in ("unversioned", "unlocked"):
        minio.s3.create_bucket(Bucket=bucket)
    minio.s3.put_bucket_versioning(Bucket="unlocked", VersioningConfiguration={"Status": "Enabled"})
    site("remote set own --allow /s3v", o3)
    put_rule(o3, "second", "own", "first")
    for store, destination, cause in [
        (minio.but(keys=key_pair("source", "wrong")), "fit", "SignatureDoesNotMatch"),
        (o3.but(ca_file=None), "second", "certificate"),
        (minio, "missing", "NoSuchBucket"),
        (minio, "unversioned", "versioning is not enabled"),
        (minio, "unlocked", "no object lock"),
        (o3, "second", "loop"),
    ]:
        site("remote set unfit --allow /s3v/first", store)
        with pytest.raises(ClientError, match=f"remote `unfit`.*{cause}"):
            put_rule(o3, "first", "unfit", destination)
    site("replicate second own", fails="this bucket itself")
    site("replicate second own/first", fails="is not a replica")
    site("remote delete own", fails="in use")
    with pytest.raises(ClientError, match="no admin has allowed"):
        put_rule(o3, "second", "unfit", "fit")
    secret = minio.keys["AWS_SECRET_ACCESS_KEY"].encode()
    assert attempt(["grep", "-rlF", secret, cluster.data]).stdout == ""


@pytest.mark.soak
def test_a_failing_object_blocks_no_other_and_never_arrives_as_plaintext(minio, o3, cluster, site):
    bucket, customer = "mixed", {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
    create(o3, bucket)
    create(minio, bucket)
    site("remote set plain --allow /s3v", minio)
    put_rule(o3, bucket, "plain", bucket, Filter={"Prefix": "in/"})
    upload(o3.s3, bucket, "in/kms", {1: b"secret"}, ServerSideEncryption="aws:kms", SSEKMSKeyId="new")
    unreadable = o3.s3.put_object(Bucket=bucket, Key="in/customer", Body=b"secret", **customer)["VersionId"]
    o3.s3.delete_object(Bucket=bucket, Key="in/customer")
    for key in ("in/native", "in/twice", "out"):
        cluster.ozone("sh", "key", "put", f"/s3v/{bucket}/{key}", __file__)
    for _ in range(2):
        o3.s3.delete_object(Bucket=bucket, Key="in/twice")

    def unsent():
        return {entry["key"]: entry["state"] for entry in site(f"status {bucket} --keys")}

    wait_for("both are reported", unsent, expected={"in/kms": "failed", "in/customer": "kept"})
    assert [status(o3, bucket, key) for key in ("in/kms", "in/native", "out")] == ["FAILED", "COMPLETED", None]
    assert status(o3, bucket, "in/customer", VersionId=unreadable, **customer) == "FAILED"
    assert [entry["Key"] for entry in observe(minio.s3, bucket)] == ["in/native", "in/twice", "in/twice"]
    site("remote set plain --allow /s3v --kms-key old", minio)
    site(f"resync {bucket}")
    site(f"status {bucket} --wait")
    arrived = [(entry["Key"], entry.get("ServerSideEncryption")) for entry in observe(minio.s3, bucket)]
    assert arrived == [("in/kms", "aws:kms"), ("in/native", None), ("in/twice", None), ("in/twice", None)]

    with relay(minio, lambda data: data.replace(b"Side-Encryption", b"Side-Irrelevant")) as ignoring:
        site("remote set plain", ignoring)
        o3.s3.put_object(Bucket=bucket, Key="in/ignored", Body=b"secret", ServerSideEncryption="AES256")
        wait_for("it fails", lambda: "ignores requests for encryption" in str(site(f"status {bucket}")))
        site(f"stop {bucket}")
    assert len(observe(minio.s3, bucket)) == len(arrived)


@pytest.mark.soak
def test_lost_responses_duplicate_nothing_in_another_store(minio, o3, site):
    bucket, writes = "lossy", itertools.count()
    create(o3, bucket)
    create(minio, bucket)
    write_randomly(o3.s3, bucket, Random(SEED), 40, deletes_absent_keys=False)

    def lose(data):
        is_write = b"x-amz-version-id" in data.lower() and b"last-modified" not in data.lower()
        return None if is_write and next(writes) % 7 == 0 else data

    with relay(minio, lose) as lossy:
        site("remote set lossy", lossy)
        site(f"replicate {bucket} lossy")
        site(f"status {bucket} --wait")
        site(f"stop {bucket}")
    assert next(writes) >= 40 and without_ids(minio, bucket) == without_ids(o3, bucket)


@pytest.mark.soak
def test_a_mirror_keeps_encryption_and_reports_a_file_that_it_cannot_copy(o3, cluster, site):
    for bucket in ("tree", "mirror"):
        cluster.ozone("sh", "bucket", "create", f"/s3v/{bucket}", "--layout=FILE_SYSTEM_OPTIMIZED", "--user=mover")
    o3.s3.put_object(Bucket="tree", Key="bad", Body=b"x", SSECustomerAlgorithm="AES256", SSECustomerKey="k" * 32)
    write_randomly(o3.s3, "tree", random := Random(SEED), 30)
    parts = {1: random.randbytes(5 * MIB), 2: b"end"}
    upload(o3.s3, "tree", "kms", parts, ServerSideEncryption="aws:kms", SSEKMSKeyId="new")
    site("remote set mirrors", o3)
    site("replicate tree mirrors/mirror", fails="--writer mover")
    site("demote mirror --writer mover")
    site("replicate tree mirrors/mirror")
    wait_for("the file is reported", lambda: "`bad`" in str(site("status tree")))
    site("promote mirror", fails="incomplete copy")
    o3.s3.delete_object(Bucket="tree", Key="bad")
    assert observe(o3.s3, "mirror") == observe(o3.s3, "tree")
    assert site("status tree --wait")[0]["state"] == "current"
    assert site("promote mirror")[0]["role"] == "primary"
