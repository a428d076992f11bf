"""A flush that ends with a full packet while another thread writes. The gateway cannot tell it from a plain write."""

import base64
import json
import os
import select
import signal
import socket

import pytest
from clients.hdfs_writers import SUCCESS, DataNode, NameNode, RemoteError, decode

from harness import s3
from harness.program import attempt, output
from harness.tools import tool
from harness.wait import wait_for

FULL = 64_512
# Far more than the sockets and the gateway buffer, so an early acknowledgement arrives first.
PACKETS_MAX = 1000
CLIENT = "DFSClient_NONMAPREDUCE_1_1"


class Stream:
    """A block write that is stopped after an early acknowledgement, with its later packets still unacknowledged."""

    def __init__(self, address, path):
        self.namenode, self.path, self.data = NameNode(address, CLIENT), path, b""
        self.file_id = self.namenode.create(path)
        self.block = block = self.namenode.add_block(path, self.file_id)
        self.node, self.is_within_packet = DataNode.writer(block, 0, CLIENT, block[3][1:]), False
        # The gateway syncs by itself if the client pauses between two packets, so every pause is within one.
        for _ in range(PACKETS_MAX):
            self.send(starts_next=True)
            if select.select([self.node.socket], [], [], 0)[0]:
                break
        assert self.node.ack() == SUCCESS
        self.flushed = self.data[:FULL]

    def send(self, starts_next=False):
        packet = os.urandom(FULL)
        self.data += packet
        self.node.socket.sendall(self.node.packet(packet)[self.is_within_packet :] + b"\0" * starts_next)
        self.is_within_packet = starts_next

    def fsync(self, namenode):
        namenode.call("fsync", {1: self.path, 2: CLIENT, 3: 2 * len(self.flushed), 4: self.file_id})

    def recover_pipeline(self, namenode):
        """Starts to continue the block at the second gateway."""
        updated = decode(namenode.call("updateBlockForPipeline", {1: self.block[1][0], 2: CLIENT})[1][0])
        request = {4: 3, 5: 1, 6: len(self.flushed), 7: len(self.data), 8: 0, 9: {1: 1, 2: 512}}
        self.node = DataNode({**self.block, 5: updated[5]}, 1, CLIENT, 80, request)

    def assert_readable(self, namenode):
        read = namenode.read_file(self.path)
        assert len(read) >= len(self.flushed) and self.data.startswith(read), f"{len(read)} bytes are readable"


def test_flush_of_full_packet_is_visible_and_survives_the_gateway(gateways):
    first, second = gateways.addresses
    writing = gateways.start(0)
    gateways.start(1)
    other = NameNode(second, "other")

    Stream(first, "/read").assert_readable(other)

    stream = Stream(first, "/reported")
    stream.fsync(other)
    assert other.length(stream.path) >= len(stream.flushed)
    for _ in range(40):
        stream.send()
    stream.node.drain(39)
    assert other.length(stream.path) >= stream.node.acked * FULL, "the client does not report its second flush"

    for path in "/killed-and-read", "/killed-and-recovered":
        stream = Stream(first, path)
        writing.send_signal(signal.SIGKILL)
        writing.wait()
        if path == "/killed-and-recovered":
            assert other.call("recoverLease", {1: path, 2: other.client}) == {1: [1]}
        stream.assert_readable(other)
        writing = gateways.start(0)


def test_every_way_to_take_over_a_file_keeps_its_acknowledged_data(gateways):
    first, second = gateways.addresses
    gateways.start(1)
    other = NameNode(second, "other")

    def orphaned(path):
        writing = gateways.start(0)
        stream = Stream(first, path)
        writing.send_signal(signal.SIGKILL)
        writing.wait()
        return stream

    def recover_lease(stream):
        assert other.call("recoverLease", {1: stream.path, 2: other.client}) == {1: [1]}
        stream.assert_readable(other)

    stream = orphaned("/resumed")
    stream.recover_pipeline(NameNode(second, CLIENT))
    recover_lease(stream)

    stream = orphaned("/appended")
    with pytest.raises(RemoteError, match="AlreadyBeingCreatedException"):
        other.call("append", {1: stream.path, 2: other.client})
    assert other.length(stream.path) >= len(stream.flushed)

    stream = orphaned("/quota/file")
    other.call("setQuota", {1: "/quota", 2: 100, 3: 1000})
    with pytest.raises(RemoteError, match="failed to recover the data"):
        recover_lease(stream)
    other.call("setQuota", {1: "/quota", 2: 100, 3: 1 << 30})
    recover_lease(stream)


@pytest.mark.soak
def test_a_gateway_syncs_when_its_client_disconnects(gateways):
    gateways.start(0)
    gateways.start(1)
    stream = Stream(gateways.addresses[0], "/file")
    assert stream.namenode.length(stream.path) == 0
    stream.node.socket.shutdown(socket.SHUT_WR)
    wait_for("the file has all whole packets", lambda: stream.namenode.length(stream.path), expected=len(stream.data))


@pytest.mark.soak
def test_data_survives_a_second_gateway_that_dies_right_after_it_has_resumed_the_file(gateways):
    om = gateways.cluster.environment["OZONE_OM_ADDRESS"]
    grpcurl = [tool("grpcurl"), "-plaintext", "-H=ozone-user: root", "-d=@", om]
    writing = gateways.start(0)
    gateways.start(1)
    other, stream = NameNode(gateways.addresses[1], "other"), Stream(gateways.addresses[0], "/file")
    # This is the first step of a pipeline recovery. It makes the epoch of the recorded write stream stale.
    resume = {"bucket": {"volume": "s3v", "bucket": "hdfs"}, "lease": stream.file_id, "holder": CLIENT, "epoch": 2}
    output(attempt([*grpcurl, "ozone.om.v1.OzoneManager/ResumeFile"], stdin=json.dumps(resume)))
    writing.kill()
    writing.wait()
    assert other.length(stream.path) == 0
    assert other.call("recoverLease", {1: stream.path, 2: other.client}) == {1: [1]}
    stream.assert_readable(other)


@pytest.mark.soak
def test_pipeline_recovery_reads_unsynced_stripes_from_the_datanodes(gateways):
    first, second = gateways.addresses
    # The gateway would sync the stripes if it gave up on a slow datanode.
    timeouts = [f"fs.client.{name}_timeout=2min" for name in ("slow_replica", "slow_finish")]
    writing, standby = gateways.start(0, *timeouts), gateways.start(1)
    gateways.cluster.ozone("sh", "bucket", "create", "/s3v/coded", "--layout=fso", "--type=EC", "-rxor-2-1-512k")
    stream = Stream(first, "/.reserved/volumes/s3v/coded/file")
    assert stream.namenode.length(stream.path) == 0
    for gateway in writing, standby:
        gateway.kill()
        gateway.wait()
    gateways.start(1)
    other = NameNode(second, CLIENT)
    stream.recover_pipeline(other)
    wait_for("the stripes are in the file", lambda: other.length(stream.path) >= len(stream.flushed))
    stream.assert_readable(other)


def test_the_admins_command_keeps_the_acknowledged_data(gateways):
    writing = gateways.start(0)
    gateways.start(1)
    other = NameNode(gateways.addresses[1], "other")
    for path in "/alive", "/killed":
        stream = Stream(gateways.addresses[0], path)
        if path == "/killed":
            writing.send_signal(signal.SIGKILL)
            writing.wait()
        gateways.cluster.ozone("admin", "om", "lease", "recover", f"--path=/s3v/hdfs{path}")
        assert other.is_closed(path)
        stream.assert_readable(other)


def test_the_data_of_a_dead_gateway_is_saved_although_nobody_asks_for_it(gateways):
    writing = gateways.start(0)
    gateways.start(1)
    other, environment = NameNode(gateways.addresses[1], "other"), gateways.cluster.environment
    client = s3.client(environment["OZONE_S3_ENDPOINT"], environment)
    for bucket in "plain", "encrypted":
        gateways.cluster.ozone("sh", "bucket", "create", f"/s3v/{bucket}", "--layout=fso")
    # Only the standby has the unsynced data of an encrypted file.
    rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
    client.put_bucket_encryption(Bucket="encrypted", ServerSideEncryptionConfiguration={"Rules": [rule]})
    streams = [Stream(gateways.addresses[0], f"/.reserved/volumes/s3v/{it}/file") for it in ("plain", "encrypted")]
    assert [other.length(stream.path) for stream in streams] == [0, 0]
    writing.send_signal(signal.SIGKILL)
    writing.wait()
    for stream in streams:
        # Unlike a read, a status makes no gateway look for the data.
        wait_for(f"{stream.path} has its data", lambda stream=stream: other.length(stream.path) >= len(stream.flushed))
        stream.assert_readable(other)
        assert not other.is_closed(stream.path)
    # The command computes this checksum from the plaintext.
    read = json.loads(gateways.cluster.ozone("sh", "key", "checksum", "/s3v/encrypted/file", "--json"))["checksum"]
    reported = client.head_object(Bucket="encrypted", Key="file", ChecksumMode="ENABLED")["ChecksumCRC32C"]
    assert base64.b64decode(reported) == bytes.fromhex(read)


def test_data_that_exceeds_a_quota_is_not_copied_until_the_quota_is_raised(gateways):
    def written():
        files = gateways.cluster.directory.rglob("containers/*/*")
        return sum(file.stat().st_size for file in files if file.suffix in (".small", ".bulk"))

    writing = gateways.start(0)
    gateways.start(1)
    other, stream = NameNode(gateways.addresses[1], "other"), Stream(gateways.addresses[0], "/quota/file")
    other.call("setQuota", {1: "/quota", 2: 100, 3: 1000})
    writing.kill()
    assert other.read_file(stream.path) == b""
    before = written()
    for _ in range(4):
        assert other.read_file(stream.path) == b""
    with pytest.raises(RemoteError, match="remove this cause"):
        other.call("recoverLease", {1: stream.path, 2: other.client})
    assert 0 < written() < before + FULL

    other.call("setQuota", {1: "/quota", 2: 100, 3: 1 << 30})
    stream.assert_readable(other)
    assert other.call("recoverLease", {1: stream.path, 2: other.client}) == {1: [1]}
    stream.assert_readable(other)
