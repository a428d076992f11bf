"""Tests that a cluster refuses an upload before its body, and bounds the data that is not committed."""

import base64
import hashlib
import json
import re
import socket
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import urlsplit
from urllib.request import ProxyHandler, build_opener

import pytest
from botocore.exceptions import ClientError
from clients.hdfs_writers import NameNode, write_block

from harness import s3
from harness.dev import dev_cluster
from harness.files import contents, find
from harness.program import assert_failed, attempt, program
from harness.wait import TIMEOUT, wait_for

MIB = 1 << 20


def announce(url, length, *headers):
    """Sends the head of a PUT that waits for `100 Continue`. Returns the connection and the first status."""
    address = urlsplit(url)
    connection = socket.create_connection((address.hostname, address.port), TIMEOUT)
    head = [f"PUT {address.path}?{address.query} HTTP/1.1", f"Host: {address.netloc}", f"Content-Length: {length}"]
    connection.sendall("\r\n".join([*head, "Expect: 100-continue", *headers, "", ""]).encode())
    with connection.makefile("rb") as response:
        return connection, int(response.readline().split()[1])


def first_status(*arguments):
    connection, status = announce(*arguments)
    connection.close()
    return status


def put_whole(url, body, headers):
    """Sends the whole body before it reads the response, as a browser does. Returns the status and the text."""
    address = urlsplit(url)
    with closing(HTTPConnection(address.netloc, timeout=TIMEOUT)) as connection:
        connection.request("PUT", f"{address.path}?{address.query}", body, headers)
        response = connection.getresponse()
        return response.status, response.read().decode()


def test_open_files_are_committed_in_steps(directory):
    settings = ["om.replication=RATIS/ONE", "om.admins=root", "fs.unsynced_max=1MiB"]
    with dev_cluster(directory, "--datanodes=1", settings=settings) as cluster:

        def lengths(key):
            info = json.loads(cluster.ozone("sh", "key", "info", "--json", f"/s3v/hdfs/{key}"))
            return [block["length"] for block in info["ozoneKeyLocations"]]

        namenode = NameNode(urlsplit(cluster.environment["OZONE_HDFS_URI"]).netloc, "native")
        file_id = namenode.create("/rpc")
        namenode.complete("/rpc", file_id, write_block(namenode, namenode.add_block("/rpc", file_id), bytes(6 * MIB)))
        assert sum(lengths("rpc")) == 6 * MIB > 3 * max(lengths("rpc"))

        # The first sync beyond the quota ends the upload, and the file keeps the earlier ones.
        cluster.ozone("sh", "bucket", "setquota", "/s3v/hdfs", "--space-quota=10MB")
        url = f"{cluster.environment['OZONE_WEBHDFS_ENDPOINT']}/webhdfs/v1/web?op=CREATE&data=true&user.name=root"
        status, text = put_whole(url, bytes(24 * MIB), {"Content-Type": "application/octet-stream"})
        assert status == 403 and "DSQuotaExceededException" in text, text
        assert 0 < sum(lengths("web")) <= 4 * MIB


def test_uploads_are_checked_before_their_data(directory):
    settings = ["om.replication=RATIS/ONE", "om.read_token_ttl=2s"]
    with dev_cluster(directory, "--secure", "--datanodes=1", settings=settings) as cluster:
        users = {name: cluster.create_user(name) for name in ("alice", "bob")}
        keys = {name: s3.key_pair(user.access_key, user.secret_key) for name, user in users.items()}
        clients = {name: s3.client(cluster.environment["OZONE_S3_ENDPOINT"], keys[name]) for name in users}
        alice, bob = clients.values()
        alice.create_bucket(Bucket="box", ObjectOwnership="ObjectWriter")
        alice.put_object(Bucket="box", Key="drop", Body=b"secret")
        grants = {"s3:ListBucket": "box", "s3:PutObject": "box/drop"}
        statements = [
            {"Effect": "Allow", "Principal": {"AWS": "bob"}, "Action": action, "Resource": f"arn:aws:s3:::{resource}"}
            for action, resource in grants.items()
        ]
        alice.put_bucket_policy(Bucket="box", Policy=json.dumps({"Statement": statements}))
        cluster.ozone("sh", "bucket", "setquota", "/s3v/box", "--space-quota=12MB")
        # These leave the gateway with a grant that has unused block ids.
        for key in "abcd":
            alice.put_object(Bucket="box", Key=key, Body=bytes(2 * MIB))

        def presigned(user, key):
            return clients[user].generate_presigned_url("put_object", {"Bucket": "box", "Key": key})

        def purged_blocks():
            with build_opener(ProxyHandler({})).open(f"http://{cluster.roles['om'].http_address}/metrics") as page:
                return sum(map(int, re.findall(r"^ozone_om_purged_blocks_total (\d+)", page.read().decode(), re.M)))

        connection, status = announce(presigned("alice", "abandoned"), 3 * MIB)
        with connection:
            assert (status, purged_blocks()) == (100, 0)
            connection.sendall(bytes(2 * MIB))
        wait_for("the abandoned upload's grant is released", purged_blocks)

        console = f"{cluster.environment['OZONE_CONSOLE_ENDPOINT']}/api/v1/volumes/s3v/buckets/box/object/upload"
        for user, key, length, expected in [
            ("bob", "new", 1, (403, 403)),
            ("alice", "new", 5 * MIB, (403, 409)),
            ("alice", "a", 5 * MIB, (100, 100)),
        ]:
            basic = base64.b64encode(f"{user}:{users[user].secret_key}".encode()).decode()
            headers = (f"Authorization: Basic {basic}", "Content-Type: application/octet-stream")
            over_s3 = first_status(presigned(user, key), length)
            assert (over_s3, first_status(f"{console}?key={key}&overwrite=true", length, *headers)) == expected
        assert put_whole(f"{console}?key=new", bytes(24 * MIB), {"Content-Type": "application/octet-stream"})[0] == 401

        started = alice.create_multipart_upload(Bucket="box", Key="parts", ChecksumAlgorithm="SHA256")["UploadId"]
        part = console.replace("object/upload", f"uploads/part?key=parts&uploadId={started}&number=1")
        assert put_whole(part, b"part", dict(header.split(": ") for header in headers))[0] == 200
        (listed,) = alice.list_parts(Bucket="box", Key="parts", UploadId=started)["Parts"]
        assert base64.b64decode(listed["ChecksumSHA256"]) == hashlib.sha256(b"part").digest()

        with open(large := directory / "large", "wb") as file:
            file.write(bytes(5 * MIB) + (marker := b"the end of a refused upload"))
        put = [program(), "sh", "key", "put", "/s3v/box/new", large]
        assert_failed(attempt(put, cluster.environment), "QUOTA_EXCEEDED")
        files = [path for path in find(cluster.data, "dn*/**/*") if path.is_file() and path.name != "reserve"]
        assert files and not any(marker in content for content in contents(files))

        def audited_refusals():
            lines = (cluster.data / "log/audit.log").read_text().splitlines()
            return sum("COMMIT_KEY" in line and "bob" in line for line in lines)

        wait_for("bob's refusals are audited", audited_refusals, expected=2)
        with pytest.raises(ClientError, match="AccessDenied"):
            bob.put_object(Bucket="box", Key="drop", Body=b"!", WriteOffsetBytes=6)
        bob.put_object(Bucket="box", Key="drop", Body=b"replaced")
