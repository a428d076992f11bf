"""The bytes that Hadoop's patterns of reads and writes cost in an erasure-coded bucket."""

import os
import re
import socket
import urllib.parse

import pytest
from clients.hdfs_writers import DataNode, NameNode, decode, ended

from harness import s3
from harness.dev import dev_cluster
from harness.hadoop import stored_blocks
from harness.host import fetch
from harness.logs import scratch_directory
from harness.wait import wait_for

MIB = 1 << 20
FULL = 64_512
CLIENT = "DFSClient_NONMAPREDUCE_1_1"
ROOT = "/.reserved/volumes/s3v/coded"


@pytest.fixture(scope="module")
def cluster():
    with scratch_directory() as directory, dev_cluster(directory, "--processes", "--datanodes=5") as cluster:
        cluster.ozone("sh", "bucket", "create", "/s3v/coded", "--layout=fso", "--type=EC", "--replication=rs-3-2-1024k")
        yield cluster


def connect(cluster):
    return NameNode(cluster.environment["OZONE_HDFS_URI"].removeprefix("hdfs://"), CLIENT)


def test_a_file_with_many_pauses_is_encoded_again_after_its_close(cluster):
    namenode, path, data = connect(cluster), f"{ROOT}/paused", os.urandom(8 * 20 * FULL)
    file_id = namenode.create(path)
    block = namenode.add_block(path, file_id)
    node = DataNode.writer(block, 0, CLIENT, block[3][1:])
    for number in range(len(data) // FULL):
        node.send(data[number * FULL : (number + 1) * FULL])
        if number % 20 == 19:
            node.drain()
    assert len(stored_blocks(cluster, "/s3v/coded/paused")) >= 8
    node.send(b"", is_last=True)
    node.drain()
    namenode.complete(path, file_id, ended(block, len(data)))
    wait_for("the file has one block", lambda: len(stored_blocks(cluster, "/s3v/coded/paused")) == 1)
    assert namenode.read_file(path) == data


def test_a_seek_costs_much_less_than_a_stripe(cluster):
    client = s3.client(cluster.environment["OZONE_S3_ENDPOINT"], cluster.environment)
    data, namenode = os.urandom(24 * MIB), connect(cluster)
    client.put_object(Bucket="coded", Key="table", Body=data)
    located = decode(decode(namenode.call("getBlockLocations", {1: f"{ROOT}/table", 2: 0, 3: 1 << 40})[1][0])[2][0])
    presigned = urllib.parse.urlsplit(client.generate_presigned_url("get_object", {"Bucket": "coded", "Key": "table"}))
    webhdfs = urllib.parse.urlsplit(cluster.environment["OZONE_WEBHDFS_ENDPOINT"])

    def get(url, target, header=""):
        connection = socket.create_connection((url.hostname, url.port), timeout=60)
        connection.sendall(f"GET {target} HTTP/1.1\r\nHost: {url.netloc}\r\n{header}\r\n".encode())
        return connection, connection.makefile("rb")

    def over_hdfs(offset):
        node = DataNode(located, 0, CLIENT, 81, {2: offset, 3: len(data) - offset})
        return node.socket, node.read.__self__

    def sent():
        pages = [fetch(f"http://{role.http_address}/metrics") for name, role in cluster.roles.items() if "dn" in name]
        return sum(map(float, re.findall(r"(?m)^ozone_datanode_sent_bytes_total\S* (\S+)", "\n".join(pages))))

    target = f"{presigned.path}?{presigned.query}"
    for protocol, start_read in {
        "hdfs": over_hdfs,
        "s3": lambda offset: get(presigned, target, f"Range: bytes={offset}-\r\n"),
        "s3a": lambda offset: get(presigned, target, f"Range: bytes={offset}-{len(data) - 1}\r\n"),
        "webhdfs": lambda offset: get(webhdfs, f"/webhdfs/v1{ROOT}/table?op=OPEN&user.name=root&offset={offset}"),
    }.items():
        before, offsets = sent(), range(70_001, 12 * MIB, 3 * MIB)
        for offset in offsets:
            connection, stream = start_read(offset)
            with connection, stream:
                assert data[offset : offset + 1000] in stream.read(64 << 10), protocol
        # Without the limit, each read would cost at least two stripes of 3 MiB.
        assert 0 < (sent() - before) / len(offsets) < 2 * MIB, protocol
