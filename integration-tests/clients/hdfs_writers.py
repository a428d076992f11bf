"""Writes over HDFS's wire protocols in the ways of clients that are not installed here: `hdfs_writers.py HOST:PORT`.

The gateway must have a peer gateway, and a short `fs.request_timeout`.
"""

import contextlib
import os
import socket
import struct
import sys
import zlib
from collections.abc import Callable

Fields = dict[int, list]
PROTOCOL = "org.apache.hadoop.hdfs.protocol.ClientProtocol"
CREATE, OVERWRITE = 1, 2
SUCCESS, ERROR, ERROR_CHECKSUM = 0, 1, 2
PACKET = 64 << 10


def varint(number: int) -> bytes:
    groups = [number >> shift & 0x7F for shift in range(0, max(number.bit_length(), 1), 7)]
    return bytes([group | 0x80 for group in groups[:-1]] + groups[-1:])


def delimited(data: bytes) -> bytes:
    return varint(len(data)) + data


def encode(fields: dict[int, object]) -> bytes:
    """Encodes a protobuf message. A list is a repeated field, a dictionary is a message, and None is omitted."""
    encoded = b""
    for tag, values in fields.items():
        for value in values if isinstance(values, list) else [values]:
            if isinstance(value, int):
                encoded += varint(tag * 8) + varint(value)
            elif value is not None:
                data = encode(value) if isinstance(value, dict) else value.encode() if isinstance(value, str) else value
                encoded += varint(tag * 8 + 2) + delimited(data)
    return encoded


def read_varint(read: Callable[[int], bytes]) -> int:
    (byte,) = read(1)
    return byte if byte < 0x80 else byte - 0x80 + (read_varint(read) << 7)


def decode(data: bytes) -> Fields:
    fields: Fields = {}
    rest = bytearray(data)

    def read(count: int) -> bytes:
        taken = bytes(rest[:count])
        del rest[:count]
        return taken

    while rest:
        tag, kind = divmod(read_varint(read), 8)
        number = read_varint(read)
        fields.setdefault(tag, []).append(read(number) if kind == 2 else number)
    return fields


class Connection:
    def __init__(self, host: str, port: int) -> None:
        self.socket = socket.create_connection((host, port), timeout=60)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.read = self.socket.makefile("rb").read

    def receive(self) -> Fields:
        return decode(self.read(read_varint(self.read)))


class RemoteError(Exception):
    """An exception of the NameNode. Its text is the class name followed by the message."""


class NameNode(Connection):
    def __init__(self, address: str, client: str) -> None:
        host, port = address.split(":")
        super().__init__(host, int(port))
        self.client, self.client_id, self.calls = client, os.urandom(16), 0
        self.socket.sendall(b"hrpc" + bytes([9, 0, 0]))
        self.send(-3, {2: {1: "root"}, 3: PROTOCOL})

    def send(self, call_id: int, *messages: dict) -> None:
        header = {1: 2, 3: call_id << 1 ^ call_id >> 31, 4: self.client_id}
        body = b"".join(delimited(encode(message)) for message in (header, *messages))
        self.socket.sendall(len(body).to_bytes(4, "big") + body)

    def call(self, method: str, request: dict) -> Fields:
        self.calls += 1
        self.send(self.calls, {1: method, 2: PROTOCOL, 3: 1}, request)
        self.read(4)
        header = self.receive()
        if header[2] != [SUCCESS]:
            raise RemoteError((header[4][0] + b": " + header[5][0]).decode())
        return self.receive()

    def create(self, path: str, flags: int = CREATE, block_size: int = 128 << 20) -> int:
        """Creates a file and returns its ID."""
        request = {1: path, 2: {1: 0o644}, 3: self.client, 4: flags, 5: 1, 6: 3, 7: block_size}
        return decode(self.call("create", request)[1][0])[13][0]

    def add_block(self, path: str, file_id: int | None, previous: dict | None = None, excluded: tuple = ()) -> Fields:
        request = {1: path, 2: self.client, 3: previous, 4: list(excluded), 5: file_id}
        return decode(self.call("addBlock", request)[1][0])

    def complete(self, path: str, file_id: int | None, last: dict | None) -> None:
        assert self.call("complete", {1: path, 2: self.client, 3: last, 4: file_id}) == {1: [1]}

    def length(self, path: str) -> int:
        return decode(self.call("getFileInfo", {1: path})[1][0])[3][0]

    def is_closed(self, path: str) -> bool:
        return self.call("isFileClosed", {1: path}) == {1: [1]}

    def read_file(self, path: str) -> bytes:
        data = b""
        for located in decode(self.call("getBlockLocations", {1: path, 2: 0, 3: 1 << 40})[1][0]).get(2, []):
            node = DataNode.reader(decode(located), self.client)
            is_last = False
            while not is_last:
                payload, header = struct.unpack(">IH", node.read(6))
                _, _, is_last, length = struct.unpack_from("<xqxqx?xi", node.read(header))
                data += node.read(payload - 4)[payload - 4 - length :]
        return data


class DataNode(Connection):
    def __init__(self, block: Fields, index: int, client: str, operation: int, request: dict) -> None:
        identity = decode(decode(block[3][index])[1][0])
        super().__init__(identity[1][0].decode(), identity[4][0])
        header = {1: {1: block[1][0], 2: block[5][0]}, 2: client}
        self.socket.sendall(struct.pack(">HB", 28, operation) + delimited(encode({1: header, **request})))
        assert self.receive()[1] == [SUCCESS]
        self.sent = self.acked = self.offset = 0

    @classmethod
    def reader(cls, block: Fields, client: str) -> DataNode:
        """Connects to the first of the block's locations that is running."""
        request, last = {2: 0, 3: decode(block[1][0])[4][0]}, len(block[3]) - 1
        for index in range(last):
            with contextlib.suppress(ConnectionRefusedError):
                return cls(block, index, client, 81, request)
        return cls(block, last, client, 81, request)

    @classmethod
    def writer(cls, block: Fields, index: int, client: str, targets: list) -> DataNode:
        request = {2: targets, 4: 6, 5: 1 + len(targets), 6: 0, 7: 0, 8: 0, 9: {1: 1, 2: 512}}
        return cls(block, index, client, 80, request)

    def send(self, data: bytes, is_last: bool = False, is_corrupt: bool = False) -> None:
        self.socket.sendall(self.packet(data, is_last, is_corrupt))

    def packet(self, data: bytes, is_last: bool = False, is_corrupt: bool = False) -> bytes:
        """Returns the next packet, and counts it as sent."""
        sums = [zlib.crc32(data[at : at + 512]) ^ is_corrupt for at in range(0, len(data), 512)]
        header = struct.pack("<BqBqB?Bi", 0x09, self.offset, 0x11, self.sent, 0x18, is_last, 0x25, len(data))
        body = struct.pack(f">{len(sums)}I", *sums) + data
        self.sent, self.offset = self.sent + 1, self.offset + len(data)
        return struct.pack(">IH", 4 + len(body), len(header)) + header + body

    def ack(self) -> int:
        """Returns the status of the next acknowledgement."""
        ack = self.receive()
        assert ack[1] == [2 * self.acked], ack
        self.acked += 1
        return ack[2][0]

    def drain(self, unacknowledged: int = 0) -> None:
        while self.sent - self.acked > unacknowledged:
            assert self.ack() == SUCCESS


def ended(block: Fields, length: int) -> dict:
    return {**decode(block[1][0]), 4: length}


def write_block(namenode: NameNode, block: Fields, data: bytes, window: int = 80) -> dict:
    node = DataNode.writer(block, 0, namenode.client, block[3][1:])
    for at in range(0, len(data), PACKET):
        node.send(data[at : at + PACKET])
        node.drain(window - 1)
    node.send(b"", is_last=True)
    node.drain()
    return ended(block, len(data))


def expect_error(text: str, action: Callable[..., object], *arguments: object) -> None:
    try:
        action(*arguments)
    except RemoteError as error:
        assert text in str(error), error
    else:
        raise AssertionError(f"{action.__name__}{arguments} did not fail with {text}")


def small_windows(namenode: NameNode) -> None:
    for window in (1, 2, 3, 5, 8):
        path, data = f"/writers/window-{window}", os.urandom(20 * PACKET + window)
        file_id = namenode.create(path)
        namenode.complete(path, file_id, write_block(namenode, namenode.add_block(path, file_id), data, window))
        assert namenode.read_file(path) == data, window


def flush_of_full_packets(namenode: NameNode) -> None:
    path = "/writers/flushed"
    block = namenode.add_block(path, namenode.create(path))
    node = DataNode.writer(block, 0, namenode.client, block[3][1:])
    for packets in (1, 1, 3, 3, 10, 10):
        for _ in range(packets):
            node.send(bytes(PACKET))
        node.drain()
        assert namenode.length(path) == node.offset, "an acknowledged flush is not in the file"


def without_file_id(namenode: NameNode, other: NameNode) -> None:
    for file_id in (None, 0):
        for length in (0, 700, 1024, 2500):
            path, data, last = f"/writers/no-id-{file_id}-{length}", os.urandom(length), None
            namenode.create(path, block_size=1024)
            expect_error("LeaseExpiredException", other.add_block, path, file_id)
            expect_error("LeaseExpiredException", other.complete, path, file_id, None)
            for at in range(0, length, 1024):
                last = write_block(namenode, namenode.add_block(path, file_id, last), data[at : at + 1024])
            for _attempt in range(2):
                namenode.complete(path, file_id, last)
            expect_error("LeaseExpiredException", namenode.add_block, path, file_id)
            namenode.call("append", {1: path, 2: namenode.client})
            namenode.complete(path, file_id, write_block(namenode, namenode.add_block(path, file_id), b"more"))
            assert namenode.is_closed(path) and namenode.read_file(path) == data + b"more"
        expect_error("FileNotFoundException", namenode.add_block, "/writers/absent", file_id)


def open_file_is_exclusive(namenode: NameNode, other: NameNode) -> None:
    path = "/writers/open"
    expect_error("FileNotFoundException", namenode.create, path, OVERWRITE)
    namenode.create(path)
    for writer, reason in ((namenode, "is already the current lease holder"), (other, "is currently owned by")):
        for text in ("AlreadyBeingCreatedException", reason):
            expect_error(text, writer.create, path)
            expect_error(text, writer.call, "append", {1: path, 2: writer.client})
    other.complete(path, other.create(path, CREATE | OVERWRITE), None)
    expect_error("FileAlreadyExistsException", namenode.create, path)


def fan_out(namenode: NameNode, other: NameNode) -> None:
    for ending in ("close", "recover"):
        path, data = f"/writers/fan-out-{ending}", b""
        file_id = namenode.create(path)
        block = namenode.add_block(path, file_id)
        nodes = [DataNode.writer(block, index, namenode.client, []) for index in range(2)]
        # Every packet is a flush, even if it looks full and other packets follow it.
        for lengths in ([100], [PACKET] * 12, [1, 70_000, 512]):
            ends = []
            for length in lengths:
                packet = os.urandom(length)
                data += packet
                ends.append(len(data))
                for node in nodes:
                    node.send(packet)
            for end in ends:
                assert [node.ack() for node in nodes] == [SUCCESS, SUCCESS]
                assert other.length(path) >= end, "an acknowledged packet is not in the file"
        if ending == "close":
            for node in nodes:
                node.send(b"", is_last=True)
                node.drain()
            namenode.complete(path, file_id, ended(block, len(data)))
        else:
            assert other.call("recoverLease", {1: path, 2: other.client}) == {1: [1]}
            nodes[0].send(b"too late")
            nodes[1].send(b"too late", is_corrupt=True)
            assert [node.ack() for node in nodes] == [ERROR, ERROR_CHECKSUM]
        assert other.is_closed(path) and other.read_file(path) == data


def standby_alone_promises_nothing(namenode: NameNode) -> None:
    path = "/writers/standby-only"
    file_id = namenode.create(path)
    block = namenode.add_block(path, file_id)
    standby = DataNode.writer(block, 1, namenode.client, [])
    standby.send(b"stored nowhere")
    assert standby.ack() == ERROR
    # A client that has excluded every gateway gets the one that it is talking to.
    assert namenode.add_block(path, file_id, excluded=tuple(block[3]))[3] == block[3][:1]


def main(address: str) -> None:
    native, other, hbase = (NameNode(address, name) for name in ("native", "other", "DFSClient_NONMAPREDUCE_1_1"))
    small_windows(native)
    flush_of_full_packets(native)
    without_file_id(native, other)
    open_file_is_exclusive(native, other)
    fan_out(hbase, other)
    standby_alone_promises_nothing(hbase)
    native.call("delete", {1: "/writers", 2: 1})
    print("wire: small windows, no file ID, fan-out, exclusive writers")


if __name__ == "__main__":
    main(sys.argv[1])
