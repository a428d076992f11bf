"""Conversions and lifecycle transitions change where objects are stored, and nothing that an S3 client can see."""

import datetime
import json
import random
from contextlib import contextmanager

import pytest
from botocore.exceptions import ClientError

from harness import s3 as s3_clients
from harness.dev import dev_cluster
from harness.program import attempt, program
from harness.wait import wait_for

# A conversion does not use the last 5 % of the capacity.
pytestmark = [pytest.mark.soak, pytest.mark.usefixtures("free_space")]

MIB = 1 << 20
BUCKET, ADDRESS = "photos", "/s3v/photos"
CODE = "EC/rs-3-2-1024k"
CUSTOMER_KEY = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
TOMORROW = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=1)
OPTIONS = {
    "plain": {},
    "tagged": {"Tagging": "a=b", "Metadata": {"camera": "x"}, "ContentType": "image/png"},
    "sse-s3": {"ServerSideEncryption": "AES256"},
    "sse-c": CUSTOMER_KEY,
    "retained": {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": TOMORROW},
    "held": {"ObjectLockLegalHoldStatus": "ON"},
}


class Bucket:
    """A bucket with object lock, and the contents of all its versions."""

    def __init__(self, cluster):
        self.cluster, self.contents = cluster, {}
        self.s3 = s3_clients.client(cluster.environment["OZONE_S3_ENDPOINT"], cluster.environment)
        self.s3.create_bucket(Bucket=BUCKET, ObjectLockEnabledForBucket=True)

    def put(self, key, length, **options):
        body = random.Random(len(self.contents)).randbytes(length)
        self.contents[key, self.s3.put_object(Bucket=BUCKET, Key=key, Body=body, **options)["VersionId"]] = body

    def upload(self, key, **options):
        bodies = [random.Random(key).randbytes(length) for length in (5 * MIB + 1, 1000)]
        upload = {"Bucket": BUCKET, "Key": key}
        upload["UploadId"] = self.s3.create_multipart_upload(**upload, **options)["UploadId"]
        parts = [
            {"PartNumber": n, "ETag": self.s3.upload_part(**upload, PartNumber=n, Body=body, **secret(key))["ETag"]}
            for n, body in enumerate(bodies, 1)
        ]
        completed = self.s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts}, **secret(key))
        self.contents[key, completed["VersionId"]] = b"".join(bodies)

    def describe(self):
        """Verifies the contents, and returns all else that clients can see."""
        seen = [self.s3.list_object_versions(Bucket=BUCKET)]
        for (key, version), body in self.contents.items():
            name = {"Bucket": BUCKET, "Key": key, "VersionId": version}
            response = self.s3.get_object(**name, **secret(key))
            assert response.pop("Body").read() == body, name
            seen += [response, self.s3.head_object(**name, PartNumber=1, **secret(key))]
            seen.append(self.s3.get_object_tagging(**name))
        return [response | {"ResponseMetadata": None} for response in seen]

    def info(self):
        return json.loads(self.cluster.ozone("sh", "bucket", "info", ADDRESS, "--json"))

    def replication(self, key):
        config = json.loads(self.cluster.ozone("sh", "key", "info", f"{ADDRESS}/{key}", "--json"))["replicationConfig"]
        return config["replicationType"]

    def convert(self, *flags):
        return json.loads(self.cluster.ozone("sh", "bucket", "convert", ADDRESS, *flags, "--json"))

    def attempt(self, *arguments):
        return attempt([program(), *arguments], self.cluster.environment)

    def refusal(self, *arguments):
        outcome = self.attempt(*arguments)
        assert outcome.returncode != 0, outcome.stdout
        return outcome.stderr

    def causes(self):
        return [problem["code"] for problem in self.info()["conversion"]["problems"]]

    def await_progress(self):
        before = self.info()["conversion"]["done"]["objects"]
        wait_for("an object is converted", lambda: self.info()["conversion"]["done"]["objects"] > before, 120)


def secret(key):
    return CUSTOMER_KEY if "sse-c" in key else {}


@contextmanager
def new_bucket(directory, *settings):
    with dev_cluster(directory, "--processes", "--datanodes=5", settings=settings) as cluster:
        yield Bucket(cluster)


def test_conversion_survives_kills_and_keeps_every_version(directory):
    with new_bucket(directory, "limits.rewrite_bandwidth=2MiB") as bucket:
        for name, options in OPTIONS.items():
            bucket.upload(f"parts/{name}", **options)
            for length in (0, 100, 30_000, 2 * MIB + 1):
                bucket.put(name, length, **options)
        bucket.s3.delete_object(Bucket=BUCKET, Key="parts/plain")
        bucket.put("download", 24 * MIB)
        before = bucket.describe()

        assert bucket.convert("-r", CODE)["state"] == "RUNNING"
        for roles in (["s3g", "httpfs"], ["om"], ["dn1"]):
            bucket.await_progress()
            for role in roles:
                bucket.cluster.restart(role)
            wait_for("the OM serves", lambda: bucket.attempt("sh", "bucket", "info", ADDRESS).returncode == 0)
        assert bucket.convert("--wait", "--yes")["state"] == "DONE"
        assert bucket.describe() == before
        length = sum(map(len, bucket.contents.values()))
        assert bucket.info()["usedBytes"] == pytest.approx(length * 5 / 3, rel=0.01)

        # A download that began before the conversion ends after it.
        download = bucket.s3.get_object(Bucket=BUCKET, Key="download")
        first = download["Body"].read(1000)
        assert bucket.convert("-r", "THREE", "--wait")["state"] == "DONE"
        assert first + download["Body"].read() == bucket.contents["download", download["VersionId"]]
        assert bucket.describe() == before
        assert bucket.info()["usedBytes"] == pytest.approx(length * 3, rel=0.01)
        assert json.loads(bucket.cluster.ozone("admin", "fsck", "--json"))["healthy"]


def test_copy_outlasts_its_read_lease_in_a_secure_cluster(directory):
    settings = ("limits.rewrite_bandwidth=1MiB", "om.read_token_ttl=2s", "om.read_lease_max=1s")
    with dev_cluster(directory, "--secure", settings=settings) as cluster:
        body = random.Random(0).randbytes(12 * MIB)
        (directory / "in").write_bytes(body)
        cluster.ozone("sh", "bucket", "create", ADDRESS, "-r", "ONE")
        cluster.ozone("sh", "key", "put", f"{ADDRESS}/key", "in")
        cluster.ozone("sh", "bucket", "convert", ADDRESS, "-r", "THREE")

        def conversion():
            return json.loads(cluster.ozone("sh", "bucket", "info", ADDRESS, "--json"))["conversion"]

        wait_for("the copy ends", lambda: conversion()["state"] != "RUNNING", 120)
        assert (conversion()["state"], conversion()["problems"]) == ("DONE", [])
        cluster.ozone("sh", "key", "get", f"{ADDRESS}/key", "out")
        assert (directory / "out").read_bytes() == body


def test_conversion_asks_before_it_weakens_data_or_cannot_finish(directory):
    with new_bucket(directory) as bucket:
        bucket.put("key", 2 * MIB)
        convert = ("sh", "bucket", "convert", ADDRESS)
        assert "survives fewer" in bucket.refusal(*convert, "-r", "xor-2-1-1024k")
        assert "datanodes" in bucket.refusal(*convert, "-r", "rs-6-3-1024k")
        assert "bucket convert" in bucket.refusal("sh", "key", "rewrite", ADDRESS)
        assert "bucket convert" in bucket.attempt("fs", "-setrep", "3", ADDRESS).stderr
        assert bucket.info()["replicationConfig"]["replicationFactor"] == "THREE"
        bucket.cluster.ozone("sh", "bucket", "set-replication-config", ADDRESS, "-r", "ONE")
        assert "survives fewer" in bucket.refusal(*convert)

        assert "object lock" in bucket.refusal(*convert, "--yes", "--wait").splitlines()[-1]
        bucket.convert("-r", "rs-6-3-1024k", "--yes")
        wait_for("the cause is reported", bucket.causes, 60, ["INSUFFICIENT_DATANODES"])
        assert bucket.convert("--cancel")["state"] == "CANCELLED"
        assert bucket.replication("key") == "RATIS"

        bucket.cluster.kill("s3g")
        assert bucket.convert("-r", CODE, "--wait", "--yes")["state"] == "DONE", "the other gateway is a worker too"
        assert bucket.replication("key") == "EC"


def test_transition_changes_only_the_class_and_the_replication(directory):
    with new_bucket(directory, f"s3.storage_classes.GLACIER={CODE}") as bucket:
        for name, options in OPTIONS.items():
            bucket.put(f"old/{name}", 2 * MIB, **options)
        bucket.upload("old/parts")
        staying = {"old/small": 100_000, "new": 2 * MIB}
        for key, length in staying.items():
            bucket.put(key, length)
        expected = bucket.describe()

        def put_rule(storage_class):
            transition = {"Date": datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC), "StorageClass": storage_class}
            rule = {"ID": "cool", "Status": "Enabled", "Filter": {"Prefix": "old/"}, "Transitions": [transition]}
            bucket.s3.put_bucket_lifecycle_configuration(Bucket=BUCKET, LifecycleConfiguration={"Rules": [rule]})
            assert bucket.s3.get_bucket_lifecycle_configuration(Bucket=BUCKET)["Rules"] == [rule]

        with pytest.raises(ClientError, match=r"s3\.storage_classes\.DEEP_ARCHIVE"):
            put_rule("DEEP_ARCHIVE")
        put_rule("GLACIER")

        def listed_classes():
            return {it["Key"]: it["StorageClass"] for it in bucket.s3.list_objects_v2(Bucket=BUCKET)["Contents"]}

        classes = {key: "STANDARD" if key in staying else "GLACIER" for key, _ in bucket.contents}
        wait_for("the objects have moved", listed_classes, 120, classes)
        moved = {version for key, version in bucket.contents if key not in staying}
        for seen in expected[0]["Versions"] + expected[1:]:
            if seen["VersionId"] in moved and "ETag" in seen:
                seen["StorageClass"] = "GLACIER"
        assert bucket.describe() == expected
        assert all((bucket.replication(key) == "RATIS") == (key in staying) for key in classes)
        assert f"storage class chose {CODE}" in bucket.attempt("sh", "bucket", "convert", ADDRESS).stderr
