"""CopyObject and UploadPartCopy share their source's blocks, and respond as if they had copied the bytes."""

import base64
import hashlib
import json
import os
import random
import re
import signal
import zlib
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest
from botocore.exceptions import ClientError

from harness.logs import scratch_directory
from harness.wait import wait_for
from suites.s3_import.conftest import master_key
from suites.s3_import.histories import MIB, upload
from suites.snapshots.testbed import OWNER, Site

# The gateway's blocks have 1 MiB.
DATA = random.Random(1).randbytes(6 * MIB + 7)
PARTS = {1: DATA[: 5 * MIB], 2: DATA[5 * MIB :]}
KMS = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "one"}
ENCRYPTIONS = {
    "none": {},
    "s3": {"ServerSideEncryption": "AES256"},
    "kms": KMS,
    "other-kms": KMS | {"SSEKMSKeyId": "two", "SSEKMSEncryptionContext": base64.b64encode(b'{"a":"b"}').decode()},
    "customer": {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "1" * 32},
    "other-customer": {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "2" * 32},
}


@pytest.fixture(scope="module")
def site():
    with scratch_directory() as directory, ExitStack() as cleanup:
        (keys := directory / "kms.keys").touch(0o600)
        keys.write_text(f"one 1 {master_key()}\ntwo 1 {master_key()}\n")
        site = Site(directory, cleanup, "--datanodes=3", settings=[f"s3.kms=file:{keys}"])
        site.create_bucket("flat", "--layout=obs")
        site.create_bucket("tree", "--layout=fso")
        yield site


@pytest.fixture(scope="module")
def owner(site):
    return site.create_user(OWNER)


@pytest.fixture
def s3(owner):
    return owner.s3


def datanodes(site):
    return [role for role in site.cluster.roles if role.startswith("dn")]


@contextmanager
def moving(site, *, read, written):
    """Requires that the block reads so many bytes, and writes so many to each datanode, give or take 10 %."""

    def totals():
        names = ["ozone_datanode_sent_bytes_total", "ozone_datanode_received_bytes_total"]
        return [sum(site.metric(role, name) for role in datanodes(site)) for name in names]

    before = totals()
    yield
    sent, stored = (after - earlier for after, earlier in zip(totals(), before, strict=True))
    # A read can be hedged, and a write returns before its last replica has finished.
    assert sent >= read if read else sent == 0
    assert 0.9 * written <= stored / 3 <= 1.1 * written


def customer_key(name, prefix=""):
    return {prefix + option: value for option, value in ENCRYPTIONS[name].items() if "Customer" in option}


def etag(data):
    return f'"{hashlib.md5(data).hexdigest()}"'


def crc32(data):
    return base64.b64encode(zlib.crc32(data).to_bytes(4)).decode()


def read(s3, bucket, key, **options):
    return s3.get_object(Bucket=bucket, Key=key, ChecksumMode="ENABLED", **options)["Body"].read()


def copy(s3, source, bucket, key, data=DATA, **options):
    result = s3.copy_object(CopySource=source, Bucket=bucket, Key=key, **options)["CopyObjectResult"]
    assert (result["ETag"], result["ChecksumCRC32"]) == (etag(data), crc32(data))


def copy_parts(s3, source, key, ranges, encryption="none", **options):
    where = {"Bucket": "tree", "Key": key}
    started = s3.create_multipart_upload(**where, ChecksumAlgorithm="CRC32", **ENCRYPTIONS[encryption])
    where["UploadId"], parts = started["UploadId"], []
    for number, (start, end) in enumerate(ranges, 1):
        options |= customer_key(encryption) | {"PartNumber": number, "CopySourceRange": f"bytes={start}-{end - 1}"}
        result = s3.upload_part_copy(**where, CopySource=source, **options)["CopyPartResult"]
        parts.append({"PartNumber": number, "ETag": etag(DATA[start:end]), "ChecksumCRC32": crc32(DATA[start:end])})
        assert (result["ETag"], result["ChecksumCRC32"]) == (parts[-1]["ETag"], parts[-1]["ChecksumCRC32"])
    s3.complete_multipart_upload(**where, MultipartUpload={"Parts": parts})


def put(s3, key, **options):
    s3.put_object(Bucket="flat", Key=key, Body=DATA, ChecksumAlgorithm="CRC32", **options)


def test_copies_outlive_their_sources_and_free_their_blocks(site, s3):
    """Each copy is the source of the next one, which has another key."""
    copies, before = [], "none"
    put(s3, "none")
    for encryption in ["none", "s3", "kms", "other-kms", "customer", "other-customer", "s3", "none"]:
        source = "/".join(copies[-1][:2]) if copies else "flat/none"
        copies.append(("tree" if len(copies) % 3 else "flat", f"copy-{len(copies)}", encryption))
        moved = len(DATA) if (before == "none") != (encryption == "none") else 0
        with moving(site, read=moved, written=moved):
            copy(s3, source, *copies[-1][:2], **ENCRYPTIONS[encryption], **customer_key(before, "CopySource"))
        before = encryption

    # Three sets of 7 blocks were written, and only the last copy's set loses all its owners.
    for bucket, key, _ in [("flat", "none", ""), copies.pop(1), copies.pop()]:
        s3.delete_object(Bucket=bucket, Key=key)
    wait_for("the last copy is purged", lambda: site.metric("om", "ozone_om_purged_blocks_total") >= 7)
    wait_for("the datanodes have deleted it", site.stored_blocks, expected=3 * 14)
    site.check_consistency()
    for bucket, key, encryption in copies:
        assert read(s3, bucket, key, **customer_key(encryption)) == DATA
        s3.delete_object(Bucket=bucket, Key=key)
    wait_for("all blocks are purged", site.stored_blocks, expected=0)


@pytest.mark.parametrize(("source", "target"), [("none", "none"), ("kms", "customer")])
def test_multipart_source(site, s3, source, target):
    upload(s3, "flat", "parts", PARTS, ChecksumAlgorithm="CRC32", **ENCRYPTIONS[source])
    with moving(site, read=0, written=0):
        copy_parts(s3, "flat/parts", "aligned", [(0, 5 * MIB), (5 * MIB, len(DATA))], target)
    with moving(site, read=len(DATA), written=0):
        copy(s3, "flat/parts", "tree", "whole", **ENCRYPTIONS[target])
    # Only the ends of the range are copied, unless it is a part of an encrypted segment.
    start, end = MIB // 2, 4 * MIB + MIB // 2
    with moving(site, read=end - start, written=MIB if source == "none" else end - start):
        copy_parts(s3, "flat/parts", "unaligned", [(start, end)], target)
    s3.delete_object(Bucket="flat", Key="parts")
    for key, data in [("aligned", DATA), ("whole", DATA), ("unaligned", DATA[start:end])]:
        assert read(s3, "tree", key, **customer_key(target)) == data
    across = f"bytes={5 * MIB - 9}-{5 * MIB + 9}"
    assert read(s3, "tree", "whole", Range=across, **customer_key(target)) == DATA[5 * MIB - 9 : 5 * MIB + 10]


def test_copy_onto_itself(site, owner, s3):
    put(s3, "self", Tagging="a=b", Metadata={"old": "1"}, **KMS)
    with moving(site, read=0, written=0):
        copy(s3, "flat/self", "flat", "self", MetadataDirective="REPLACE", ContentType="text/csv", **ENCRYPTIONS["s3"])
    head = s3.head_object(Bucket="flat", Key="self")
    assert (head["ContentType"], head["Metadata"], head["ServerSideEncryption"]) == ("text/csv", {}, "AES256")
    assert s3.get_object_tagging(Bucket="flat", Key="self")["TagSet"] == [{"Key": "a", "Value": "b"}]
    assert read(s3, "flat", "self") == DATA
    owner.run("sh", "key", "get", "/s3v/flat/self", file := site.cluster.directory / "self")
    assert file.read_bytes() == DATA
    site.check_consistency()


def test_copy_needs_permission_to_read_the_source(site, s3):
    put(s3, "private")
    bob = site.create_user("bob").s3
    bob.create_bucket(Bucket="bobs")
    with pytest.raises(ClientError, match="AccessDenied"):
        copy(bob, "flat/private", "bobs", "copy")
    allow = {"Effect": "Allow", "Principal": {"AWS": "bob"}, "Action": "s3:GetObject"}
    policy = {"Statement": [allow | {"Resource": "arn:aws:s3:::flat/private"}]}
    s3.put_bucket_policy(Bucket="flat", Policy=json.dumps(policy))
    with moving(site, read=0, written=0):
        copy(bob, "flat/private", "bobs", "copy")
    s3.delete_bucket_policy(Bucket="flat")
    assert read(bob, "bobs", "copy") == DATA


def test_imported_etag_is_not_taken_for_an_md5(site, owner, s3):
    s3.create_bucket(Bucket="imported")
    allow = {"Effect": "Allow", "Principal": {"AWS": OWNER}, "Action": "s3:ReplicateObject"}
    policy = {"Statement": [allow | {"Resource": "arn:aws:s3:::imported/*"}]}
    s3.put_bucket_policy(Bucket="imported", Policy=json.dumps(policy))

    def as_import(request, **_):
        for name, value in {"version-id": "null", "modified": "1000", "etag": "ab" * 16}.items():
            request.headers[f"x-amz-ozone-replica-{name}"] = value

    s3.meta.events.register("before-sign.s3.PutObject", as_import)
    s3.put_object(Bucket="imported", Key="old", Body=DATA, ChecksumAlgorithm="CRC32")
    s3.meta.events.unregister("before-sign.s3.PutObject", as_import)
    owner.run("sh", "key", "rename", "/s3v/imported", "old", "renamed")
    assert s3.head_object(Bucket="imported", Key="renamed")["ETag"] == f'"{"ab" * 16}"'
    with moving(site, read=2 * len(DATA), written=0):
        copy(s3, "imported/renamed", "flat", "from-import")
        owner.run("sh", "key", "cp", "/s3v/imported/renamed", "/s3v/flat/from-import")
    assert s3.head_object(Bucket="flat", Key="from-import")["ETag"] == etag(DATA)


def test_source_is_overwritten_while_it_is_hashed(site, s3):
    upload(s3, "flat", "changing", PARTS, ChecksumAlgorithm="CRC32", **KMS)

    def checks():
        return re.findall(r'(?im)^ozone_om_calls_total{op="authorize".*', site.status(site.leader(), "/metrics"))

    def signal_datanodes(number):
        for role in datanodes(site):
            os.kill(site.cluster.roles[role].pid, number)

    before = checks()
    with moving(site, read=2 * len(DATA), written=len(DATA)), ThreadPoolExecutor(1) as pool:
        signal_datanodes(signal.SIGSTOP)
        try:
            copying = pool.submit(copy, s3, "flat/changing", "tree", "one-version", **KMS)
            wait_for("the copy has looked its source up", lambda: checks() != before)
            s3.put_object(Bucket="flat", Key="changing", Body=b"")
        finally:
            signal_datanodes(signal.SIGCONT)
        copying.result()
    assert read(s3, "tree", "one-version") == DATA
    site.check_consistency()
