"""A file from Hadoop has a whole-object CRC32C over S3, however it was written."""

import hashlib
import json
import random
import urllib.request
from urllib.parse import urlencode

import pytest
from clients.hdfs_writers import DataNode, NameNode, ended

from harness import ROOT, s3
from harness.dev import dev_cluster
from harness.host import HTTP
from harness.program import run
from harness.tools import install
from harness.wait import wait_for

ENCRYPTION = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}


@pytest.fixture(scope="session")
def python_with_crt():
    return install("the AWS Common Runtime", "scripts/clients.sh crt.txt") + "/python3"


class Bucket:
    """A bucket of an ordinary user, and the bytes that each of its files must have."""

    def __init__(self, cluster, user, name, python):
        self.cluster, self.user, self.name, self.python = cluster, user, name, python
        self.variables = cluster.environment | s3.key_pair(user.access_key, user.secret_key)
        self.s3 = s3.client(self.variables["OZONE_S3_ENDPOINT"], self.variables)
        self.root, self.files, self.random = (f"/.reserved/volumes/s3v/{name}", {}, random.Random(1))
        cluster.ozone("sh", "bucket", "create", f"/s3v/{name}", "--layout=fso", "--inline=always", f"-u{user.name}")

    def webhdfs(self, method, key, op, body=None, **query):
        query = urlencode({"op": op, "user.name": self.user.name, **query} | ({} if body is None else {"data": "true"}))
        url = f"{self.variables['OZONE_WEBHDFS_ENDPOINT']}/webhdfs/v1{self.root}/{key}?{query}"
        HTTP.open(urllib.request.Request(url, body, method=method), timeout=60).close()

    def write(self, key, *lengths):
        """Creates a file, and appends to it for each further length."""
        for index, length in enumerate(lengths):
            data = self.random.randbytes(length)
            self.webhdfs(*(("POST", key, "APPEND") if index else ("PUT", key, "CREATE")), data)
            self.files[key] = self.files.get(key, b"") + data

    def truncate(self, key, length):
        self.webhdfs("POST", key, "TRUNCATE", newlength=length)
        self.files[key] = self.files[key][:length]

    def concat(self, key, *sources):
        self.webhdfs("POST", key, "CONCAT", sources=",".join(f"{self.root}/{source}" for source in sources))
        self.files[key] += b"".join(self.files.pop(source) for source in sources)

    def flush(self, key, count, close):
        """Writes a file over hdfs:// with an hflush after each packet, which makes the gateway merge its blocks."""
        namenode = NameNode(self.variables["OZONE_HDFS_URI"].removeprefix("hdfs://"), f"writer-{key}")
        path, self.files[key] = f"{self.root}/{key}", b""
        file_id = namenode.create(path)
        block = namenode.add_block(path, file_id)
        node = DataNode.writer(block, 0, namenode.client, block[3][1:])
        for _ in range(count):
            packet = self.random.randbytes(512)
            node.send(packet)
            node.drain()
            self.files[key] += packet
        if close:
            node.send(b"", is_last=True)
            node.drain()
            namenode.complete(path, file_id, ended(block, len(self.files[key])))
        return node

    def is_encrypted(self):
        heads = (self.s3.head_object(Bucket=self.name, Key=key) for key, data in self.files.items() if data)
        return all("ServerSideEncryption" in head for head in heads)

    def verify(self):
        command = [self.python, ROOT / "integration-tests/clients/verified_download.py", self.name, *self.files]
        assert run(command, self.variables).split() == [hashlib.sha256(it).hexdigest() for it in self.files.values()]
        listed = self.s3.list_objects_v2(Bucket=self.name)["Contents"]
        kinds = {entry["Key"]: (entry["ChecksumAlgorithm"], entry["ChecksumType"]) for entry in listed}
        assert kinds == dict.fromkeys(self.files, (["CRC32C"], "FULL_OBJECT"))
        for key, data in self.files.items():
            name = {"Bucket": self.name, "Key": key}
            # This boto3 cannot compute a CRC32C.
            whole = self.s3.get_object(**name)
            assert (whole["Body"].read(), whole["ChecksumType"]) == (data, "FULL_OBJECT"), key
            attributes = self.s3.get_object_attributes(**name, ObjectAttributes=["Checksum"])["Checksum"]
            for other in (attributes, self.s3.head_object(**name, ChecksumMode="ENABLED")):
                assert other["ChecksumCRC32C"] == whole["ChecksumCRC32C"], key
        name = {"Bucket": self.name, "Key": "large", "ChecksumMode": "ENABLED"}
        assert "ChecksumCRC32C" not in self.s3.head_object(**name, Range="bytes=1-2")
        info = json.loads(self.cluster.ozone("sh", "key", "info", f"/s3v/{self.name}/large", "--json"))
        assert info["checksum"] == "CRC32C " + self.s3.head_object(**name, PartNumber=1)["ChecksumCRC32C"]


def test_boto3_verifies_the_files_of_hadoop(directory, python_with_crt):
    with dev_cluster(directory) as cluster:
        user = cluster.create_user("alice")
        plain, encrypted = (Bucket(cluster, user, name, python_with_crt) for name in ("plain", "encrypted"))
        encrypted.s3.put_bucket_encryption(Bucket=encrypted.name, ServerSideEncryptionConfiguration=ENCRYPTION)
        for bucket in plain, encrypted:
            bucket.write("empty", 0)
            bucket.write("inline", 100, 50)
            bucket.write("large", 1_500_000)
            bucket.write("appended", 100, 70_000, *[300] * 12)
            for key, length in (("cut-in-block", 150_000), ("cut-at-block", 70_000), ("cut-to-nothing", 0)):
                bucket.write(key, 70_000, 70_000, 70_000)
                bucket.truncate(key, length)
            for key, length in ("joined", 70_000), ("small", 10), ("last", 80_000):
                bucket.write(key, length)
            bucket.concat("joined", "small", "last")
            bucket.flush("flushed", 20, close=True)
            writer = bucket.flush("open", 10, close=False)
            bucket.verify()
            writer.socket.close()
            cluster.ozone("admin", "om", "lease", "recover", f"--path=/s3v/{bucket.name}/open")

        plain.s3.put_object(Bucket=plain.name, Key="large", Body=b"more", WriteOffsetBytes=len(plain.files["large"]))
        plain.files["large"] += b"more"
        plain.s3.put_bucket_encryption(Bucket=plain.name, ServerSideEncryptionConfiguration=ENCRYPTION)
        wait_for("all files are encrypted", plain.is_encrypted)
        plain.verify()
