"""Writes random histories with boto3, and reads all that a client can see of them."""

import hashlib
from datetime import UTC, datetime, timedelta

MIB = 1 << 20
KEYS = ["plain", "a b+c%2F&=?#", "dir/ü€/<\"x'>", "dir/tab\there", "folder-1", "z" * 200]
TAGS = ["", "", "a=1", "k%20%2B=v%20%3D%2F&empty="]
FIELDS = "ETag ContentType CacheControl ContentDisposition Metadata StorageClass ServerSideEncryption".split()
FIELDS += ["ObjectLockMode", "ObjectLockRetainUntilDate", "ChecksumCRC32", "ChecksumSHA256"]


def in_days(days):
    return datetime.now(UTC).replace(microsecond=0) + timedelta(days=days)


def upload(s3, bucket, key, parts, **options):
    """Writes a multipart object. `parts` maps numbers to data."""
    where = {"Bucket": bucket, "Key": key}
    where["UploadId"] = s3.create_multipart_upload(**where, **options)["UploadId"]
    checksum = {name: value for name, value in options.items() if name == "ChecksumAlgorithm"}
    wanted = ["ETag", *(f"Checksum{name}" for name in checksum.values())]
    listed = []
    for number, data in parts.items():
        part = s3.upload_part(**where, **checksum, PartNumber=number, Body=data)
        listed.append({"PartNumber": number} | {name: part[name] for name in wanted})
    s3.complete_multipart_upload(**where, MultipartUpload={"Parts": listed})


def write_randomly(s3, bucket, random, steps, has_lock=False, deletes_absent_keys=True):
    """MinIO stores no marker for the delete of an absent key, so it cannot hold a history with one."""
    present = set()
    for _ in range(steps):
        where = {"Bucket": bucket, "Key": random.choice(KEYS)}
        if random.random() < 0.25 and (deletes_absent_keys or where["Key"] in present):
            s3.delete_object(**where)
            present.discard(where["Key"])
            continue
        present.add(where["Key"])
        choices = [
            {"ContentType": "text/plain; charset=utf-8", "CacheControl": "max-age=1,  public"},
            {"Metadata": {"owner": "a  b", "n": str(random.random())}, "ContentDisposition": 'inline; filename="x"'},
            {"StorageClass": "REDUCED_REDUNDANCY"},
            {"ServerSideEncryption": "AES256"},
            {"ChecksumAlgorithm": random.choice(["CRC32", "SHA256"])},
        ]
        if has_lock:
            mode = random.choice(["GOVERNANCE", "COMPLIANCE"])
            choices += [{"ObjectLockMode": mode, "ObjectLockRetainUntilDate": in_days(2)}]
            choices += [{"ObjectLockLegalHoldStatus": "ON"}]
        options = {name: value for choice in choices if random.random() < 0.3 for name, value in choice.items()}
        body = random.randbytes(random.choice([0, 1, 4096, 200_000]))
        s3.put_object(**where, **options, Body=body, Tagging=random.choice(TAGS))


def listing(s3, bucket):
    """Returns the versions and the delete markers, each in their order."""
    pages = list(s3.get_paginator("list_object_versions").paginate(Bucket=bucket))
    names = ["Key", "VersionId", "LastModified", "IsLatest"]
    return [
        [{name: entry[name] for name in names + more} for page in pages for entry in page.get(kind, [])]
        for kind, more in [("Versions", ["Size"]), ("DeleteMarkers", [])]
    ]


def observe(s3, bucket):
    versions, markers = listing(s3, bucket)
    for version in versions:
        where = {"Bucket": bucket, "Key": version["Key"], "VersionId": version["VersionId"]}
        found = s3.get_object(**where, ChecksumMode="ENABLED")
        version |= {name: found.get(name) for name in FIELDS}
        version["held"] = found.get("ObjectLockLegalHoldStatus") == "ON"
        version["data"] = hashlib.sha256(found["Body"].read()).hexdigest()
        version["tags"] = {tag["Key"]: tag["Value"] for tag in s3.get_object_tagging(**where)["TagSet"]}
    return versions + markers
