"""Each kind of encryption as applications use it, beside plain objects. Bytes say which they are, so that disks can be searched for them afterwards."""

import base64
import io
import os

import boto3
from boto3.s3.transfer import TransferConfig
from botocore.config import Config

BUCKET = "encryption"
s3 = boto3.client("s3", endpoint_url=os.environ["OZONE_S3_ENDPOINT"], config=Config(s3={"addressing_style": "path"}))
KEY = os.urandom(32)
CUSTOMER = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": KEY}
# How each is written, and what its reads need.
KINDS = {
    "open": ({}, {}),
    "hidden-s3": ({"ServerSideEncryption": "AES256"}, {}),
    "hidden-kms": ({"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "payroll"}, {}),
    "hidden-customer": (CUSTOMER, CUSTOMER),
}
# In the commit itself, in a packed block, in a block of chunks, in parts.
SIZES = {"inline": 600, "small": 50_000, "large": 3_000_000, "parts": 11_000_000}

s3.create_bucket(Bucket=BUCKET)
for kind, (write, read) in KINDS.items():
    for place, size in SIZES.items():
        key = f"{kind}/{place}"
        line = f"{kind} in {place}, ".encode()
        data = (line * (size // len(line) + 1))[:size]
        parts = TransferConfig(multipart_threshold=5 << 20, multipart_chunksize=5 << 20)
        s3.upload_fileobj(io.BytesIO(data), BUCKET, key, ExtraArgs=write, Config=parts)
        head = s3.head_object(Bucket=BUCKET, Key=key, **read)
        assert head["ContentLength"] == size, f"{key}: {head}"
        assert head.get("ServerSideEncryption") == write.get("ServerSideEncryption"), f"{key}: {head}"
        assert s3.get_object(Bucket=BUCKET, Key=key, **read)["Body"].read() == data, key
        middle = s3.get_object(Bucket=BUCKET, Key=key, Range=f"bytes={size // 2}-{size // 2 + 99}", **read)
        assert middle["Body"].read() == data[size // 2 : size // 2 + 100], key
        end = s3.get_object(Bucket=BUCKET, Key=key, Range=f"bytes=-{size // 2}", **read)
        assert end["Body"].read() == data[-(size // 2) :], key
        if place == "parts":
            second = s3.get_object(Bucket=BUCKET, Key=key, PartNumber=2, **read)
            assert (second["PartsCount"], second["Body"].read()) == (3, data[5 << 20 : 10 << 20]), key
sizes = {found["Key"]: found["Size"] for found in s3.list_objects_v2(Bucket=BUCKET)["Contents"]}
assert sizes == {f"{kind}/{place}": size for kind in KINDS for place, size in SIZES.items()}, sizes
# Logs are searched for it afterwards, however they might spell it.
for spelled in (base64.b64encode(KEY).decode(), KEY.hex(), list(KEY)):
    print("secret:", spelled)
