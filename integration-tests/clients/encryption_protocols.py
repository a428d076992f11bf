"""Writes and reads encrypted files over S3, WebHDFS and the command line: `encryption_protocols.py write|read`.

A file `WRITER-LENGTH` has the first LENGTH bytes of a text that all clients of the test can generate.
"""

import base64
import json
import os
import subprocess
import sys
import urllib.error
import urllib.parse
import urllib.request

import boto3
from botocore.config import Config

DEFAULTS = {
    "sse-s3": {"SSEAlgorithm": "AES256"},
    "sse-kms": {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": "payroll"},
}
LENGTHS = {"sse-s3": 600, "sse-kms": 200_000}
WRITERS = ["fs", "hdfs", "ofs", "rust", "s3", "sh", "store", "storeparts", "webhdfs"]
s3 = boto3.client("s3", endpoint_url=os.environ["OZONE_S3_ENDPOINT"], config=Config(s3={"addressing_style": "path"}))


def content(length: int) -> bytes:
    return b"".join(b"confidential %06d\n" % line for line in range(length // 20 + 1))[:length]


def ozone(line: str, data: bytes = b"", check: bool = True) -> subprocess.CompletedProcess[bytes]:
    return subprocess.run([os.environ["OZONE_PROGRAM"], *line.split()], input=data, capture_output=True, check=check)


def webhdfs(method: str, path: str, op: str, body: bytes | None = None, **parameters: int) -> bytes:
    query = urllib.parse.urlencode({"op": op, "user.name": os.environ["AWS_ACCESS_KEY_ID"], **parameters})
    url = f"{os.environ['OZONE_WEBHDFS_ENDPOINT']}/webhdfs/v1/.reserved/volumes{path}?{query}"
    request = urllib.request.Request(url + ("&data=true" if body else ""), body, method=method)
    with urllib.request.urlopen(request, timeout=60) as response:
        return bytes(response.read())


def write(bucket: str, length: int) -> None:
    data, root = content(length), f"/s3v/{bucket}"
    ozone(f"sh bucket create {root} --layout fso --inline always")
    rules = [{"ApplyServerSideEncryptionByDefault": DEFAULTS[bucket]}]
    s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration={"Rules": rules})
    s3.put_object(Bucket=bucket, Key=f"s3-{length}", Body=data)
    webhdfs("PUT", f"{root}/webhdfs-{length}", "CREATE", data[:100])
    webhdfs("POST", f"{root}/webhdfs-{length}", "APPEND", data[100:])
    ozone(f"sh key put {root}/sh-{length} -", data)
    ozone(f"fs -put - {root}/fs-{length}", data)


def read(bucket: str, length: int) -> None:
    data, root, start = content(length), f"/s3v/{bucket}", length // 3
    names = [f"{writer}-{length}" for writer in WRITERS]
    listed = {entry["Key"]: entry["Size"] for entry in s3.list_objects_v2(Bucket=bucket)["Contents"]}
    assert listed == dict.fromkeys(names, length), listed
    for name in names:
        whole = s3.get_object(Bucket=bucket, Key=name)
        assert whole["ServerSideEncryption"] == DEFAULTS[bucket]["SSEAlgorithm"], name
        assert whole.get("SSEKMSKeyId") == DEFAULTS[bucket].get("KMSMasterKeyID"), name
        assert whole["Body"].read() == data, name
        part = s3.get_object(Bucket=bucket, Key=name, Range=f"bytes={start}-{2 * start - 1}")
        assert part["Body"].read() == data[start : 2 * start], name
        assert webhdfs("GET", f"{root}/{name}", "OPEN") == data, name
        assert webhdfs("GET", f"{root}/{name}", "OPEN", offset=start, length=start) == data[start : 2 * start], name
        assert ozone(f"sh key cat {root}/{name}").stdout == data, name
    assert ozone("fs -cat " + " ".join(f"{root}/{name}" for name in names)).stdout == data * len(names)

    # Checksums are those of the plaintext.
    s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/hdfs-{length}", ChecksumAlgorithm="CRC32C")
    expected = s3.head_object(Bucket=bucket, Key="copy", ChecksumMode="ENABLED")["ChecksumCRC32C"]
    checksum = json.loads(ozone(f"sh key checksum {root}/webhdfs-{length} --json").stdout)["checksum"]
    assert bytes.fromhex(checksum) == base64.b64decode(expected)
    for writer in "hdfs", "ofs", "webhdfs", "storeparts":
        head = s3.head_object(Bucket=bucket, Key=f"{writer}-{length}", ChecksumMode="ENABLED")
        assert head["ChecksumCRC32C"] == expected, writer


def customer_key_gives_a_clear_error() -> None:
    path = "/s3v/encryption/hidden-customer/small"
    for line in (f"sh key cat {path}", f"fs -cat {path}"):
        refused = ozone(line, check=False)
        assert refused.returncode != 0 and not refused.stdout and b"SSE-C" in refused.stderr, refused
    ozone(f"sh key info {path}")
    try:
        message = webhdfs("GET", path, "OPEN")
    except urllib.error.HTTPError as error:
        message = error.read()
    assert b"SSE-C" in message, message[:200]


for each_bucket, each_length in LENGTHS.items():
    {"write": write, "read": read}[sys.argv[1]](each_bucket, each_length)
if sys.argv[1] == "read":
    customer_key_gives_a_clear_error()
