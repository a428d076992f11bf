"""Checks that a user gets the same decision over S3, HDFS, WebHDFS and the native API, for every kind of rule.

The cluster must use certificates, and accept simple authentication from loopback.
"""

import http.client
import json
import os
import socket
import struct
import subprocess
import urllib.parse
from collections.abc import Callable
from typing import Any

import boto3
from botocore.exceptions import ClientError

OPERATIONS = ["read", "write", "list", "delete", "rename"]
CLIENT_PROTOCOL = b"org.apache.hadoop.hdfs.protocol.ClientProtocol"


def ozone(*arguments: str, stdin: str = "") -> str:
    """Runs a command with the admin's certificate."""
    command = [os.environ["OZONE_PROGRAM"], *arguments]
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
    assert done.returncode == 0, (arguments, done.stderr)
    return done.stdout


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def message(*fields: bytes | int | None) -> bytes:
    """Encodes a protobuf message whose fields are numbered from 1."""
    encoded = b""
    for number, value in enumerate(fields, 1):
        if isinstance(value, bytes):
            encoded += varint(number << 3 | 2) + varint(len(value)) + value
        elif value is not None:
            encoded += varint(number << 3) + varint(value)
    return encoded


def rpc_frame(call_id: int, *parts: bytes) -> bytes:
    # A repeated client ID and call ID would be a retry, and get the first response.
    header = message(2, None, call_id << 1 ^ call_id >> 31, os.urandom(16))
    body = b"".join(varint(len(part)) + part for part in (header, *parts))
    return struct.pack(">I", len(body)) + body


class User:
    """Performs each operation over each protocol. A method returns whether the operation was allowed."""

    def __init__(self, name: str) -> None:
        self.name = name
        secret = json.loads(ozone("s3", "getsecret", "-u", name, "--json"))
        self.keys = {"AWS_ACCESS_KEY_ID": secret["accessKey"], "AWS_SECRET_ACCESS_KEY": secret["secretKey"]}
        self.client = boto3.client(
            "s3",
            endpoint_url=os.environ["OZONE_S3_ENDPOINT"],
            aws_access_key_id=secret["accessKey"],
            aws_secret_access_key=secret["secretKey"],
        )

    def s3(self, operation: str, bucket: str, key: str) -> bool:
        s3 = self.client
        calls: dict[str, Callable[[], Any]] = {
            "read": lambda: s3.get_object(Bucket=bucket, Key=key)["Body"].read(),
            "write": lambda: s3.put_object(Bucket=bucket, Key=key, Body=b"new"),
            "list": lambda: s3.list_objects_v2(Bucket=bucket, Prefix="dir/", Delimiter="/")["KeyCount"],
            "delete": lambda: s3.delete_object(Bucket=bucket, Key=key),
            "rename": lambda: s3.rename_object(Bucket=bucket, Key=f"{key}.new", RenameSource=f"{bucket}/{key}"),
        }
        try:
            return bool(calls[operation]())
        except ClientError as error:
            if error.response["Error"]["Code"] != "AccessDenied":
                raise
            return False

    def hdfs(self, operation: str, bucket: str, key: str) -> bool:
        directory = f"/.reserved/volumes/s3v/{bucket}".encode()
        path = directory + b"/" + key.encode()
        method, request = {
            "read": (b"getBlockLocations", message(path, 0, 100)),
            "write": (b"create", message(path, message(0o644), b"writer", 3, 0, 3, 1 << 20)),
            "list": (b"getListing", message(directory + b"/dir", b"", 0)),
            "delete": (b"delete", message(path, 0)),
            "rename": (b"rename2", message(path, path + b".new", 0)),
        }[operation]
        context = rpc_frame(-3, message(None, message(self.name.encode()), CLIENT_PROTOCOL))
        address = urllib.parse.urlsplit(os.environ["OZONE_HDFS_URI"])
        with socket.create_connection((address.hostname, address.port or 0), timeout=60) as connection:
            connection.sendall(b"hrpc\x09\0\0" + context + rpc_frame(0, message(method, CLIENT_PROTOCOL, 1), request))
            with connection.makefile("rb") as stream:
                response = stream.read(struct.unpack(">I", stream.read(4))[0])
        assert b"Exception" not in response or b"AccessControlException" in response, response
        return b"Exception" not in response

    def web(self, method: str, path: str, **query: str) -> bool:
        connection = http.client.HTTPConnection(os.environ["OZONE_WEBHDFS_ENDPOINT"].removeprefix("http://"))
        parameters = urllib.parse.urlencode({"user.name": self.name, **query})
        connection.request(method, f"/webhdfs/v1/.reserved/volumes/s3v/{path}?{parameters}")
        response = connection.getresponse()
        body = response.read()
        connection.close()
        assert b"AccessControlException" in body if response.status >= 300 else b'"boolean":false' not in body, body
        return response.status < 300

    def webhdfs(self, operation: str, bucket: str, key: str) -> bool:
        path = f"{bucket}/{key}"
        calls: dict[str, Callable[[], bool]] = {
            "read": lambda: self.web("GET", path, op="OPEN"),
            "write": lambda: self.web("PUT", path, op="CREATE", data="true", overwrite="true"),
            "list": lambda: self.web("GET", f"{bucket}/dir", op="LISTSTATUS"),
            "delete": lambda: self.web("DELETE", path, op="DELETE"),
            "rename": lambda: self.web("PUT", path, op="RENAME", destination=f"/.reserved/volumes/s3v/{path}.new"),
        }
        return calls[operation]()

    def native(self, operation: str, bucket: str, key: str) -> bool:
        path = f"/s3v/{bucket}"
        arguments = {
            "read": ["cat", f"{path}/{key}"],
            "write": ["put", f"{path}/{key}", __file__],
            "list": ["list", path, "--prefix", "dir/"],
            "delete": ["delete", f"{path}/{key}"],
            "rename": ["rename", path, key, f"{key}.new"],
        }[operation]
        command = [os.environ["OZONE_PROGRAM"], "sh", "key", *arguments]
        environment = {**os.environ, **self.keys, "OZONE_CERTIFICATES": ""}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        assert done.returncode == 0 or "PERMISSION_DENIED" in done.stderr, (arguments, done.stderr)
        return done.returncode == 0 and (operation != "list" or "dir/" in done.stdout)


PROTOCOLS = [User.s3, User.hdfs, User.webhdfs, User.native]
KEYS = [f"dir/{protocol.__name__}-{operation}" for protocol in PROTOCOLS for operation in ("delete", "rename")]
KEYS.append("dir/read")


def policy(bucket: str, effect: str, actions: list[str], **extra: object) -> str:
    resources = [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"]
    statement = {"Effect": effect, "Action": actions, "Resource": resources, **extra}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


class Bucket:
    """A filesystem bucket of `owner`. Each method adds a rule."""

    def __init__(self, owner: User, name: str) -> None:
        self.owner, self.name = owner, name
        ozone("sh", "bucket", "create", f"/s3v/{name}", "--layout", "FSO", "--as", owner.name)

    def fill(self, **arguments: str) -> Bucket:
        for key in KEYS:
            self.owner.client.put_object(Bucket=self.name, Key=key, Body=b"data", **arguments)
        return self

    def policy(self, effect: str, *actions: str) -> Bucket:
        document = policy(self.name, effect, list(actions), Principal={"AWS": "bob"})
        self.owner.client.put_bucket_policy(Bucket=self.name, Policy=document)
        return self

    def group_policy(self, effect: str) -> Bucket:
        ozone("s3", "policy", "create", self.name, "-", stdin=policy(self.name, effect, ["s3:*"]))
        ozone("s3", "policy", "attach", self.name, "--group", "staff")
        return self

    def enable_acls(self) -> Bucket:
        controls = {"Rules": [{"ObjectOwnership": "ObjectWriter"}]}
        self.owner.client.put_bucket_ownership_controls(Bucket=self.name, OwnershipControls=controls)
        return self

    def s3_acl(self) -> Bucket:
        self.owner.client.put_bucket_acl(Bucket=self.name, GrantRead="id=bob", GrantWrite="id=bob")
        return self

    def native_acl(self, rights: str) -> Bucket:
        subjects = ("user:bob", "group:staff")
        entries = ",".join(f"{subject}:{rights}{scope}" for subject in subjects for scope in ("", "[DEFAULT]"))
        ozone("sh", "bucket", "addacl", f"/s3v/{self.name}", "-a", entries)
        return self

    def modes(self, directory: str, files: str) -> Bucket:
        for path, mode in [*((key, files) for key in KEYS), ("dir", directory), ("", "755")]:
            assert self.owner.web("PUT", f"{self.name}/{path}", op="SETPERMISSION", permission=mode)
        return self


def check_trash(alice: User, bob: User) -> None:
    """A Deny on a key also applies to its path in the trash."""
    bucket = Bucket(alice, "trash").name
    document = json.loads(policy(bucket, "Allow", ["s3:*"], Principal={"AWS": "bob"}))
    allow = document["Statement"][0]
    document["Statement"].append({**allow, "Effect": "Deny", "Resource": f"arn:aws:s3:::{bucket}/secret"})
    alice.client.put_bucket_policy(Bucket=bucket, Policy=json.dumps(document))
    for name, expected in [("secret", False), ("secret1767225600000", False), ("public", True)]:
        key = f"user/alice/.Trash/Current/{name}"
        alice.client.put_object(Bucket=bucket, Key=key, Body=b"data")
        assert [protocol(bob, "read", bucket, key) for protocol in PROTOCOLS] == [expected] * len(PROTOCOLS), name


def main() -> None:
    alice, bob, carol = User("alice"), User("bob"), User("carol")
    ozone("s3", "group", "add", "staff", "carol")
    everything, reading = OPERATIONS, ["read", "list"]
    cases: list[tuple[Bucket, User, list[str]]] = [
        (Bucket(alice, "private").fill(), bob, []),
        (Bucket(alice, "policy-allow").fill().policy("Allow", "s3:*"), bob, everything),
        (Bucket(alice, "policy-read").fill().policy("Allow", "s3:GetObject", "s3:ListBucket"), bob, reading),
        (Bucket(alice, "policy-deny").native_acl("a").fill().policy("Deny", "s3:*"), bob, []),
        (Bucket(alice, "group-allow").fill().group_policy("Allow"), carol, everything),
        (Bucket(alice, "group-deny").native_acl("a").fill().group_policy("Deny"), carol, []),
        (Bucket(alice, "s3-acl").enable_acls().s3_acl().fill(GrantRead="id=bob"), bob, everything),
        (Bucket(alice, "object-acl").enable_acls().fill(GrantRead="id=bob"), bob, ["read"]),
        (Bucket(alice, "policy-write").fill().policy("Allow", "s3:PutObject"), bob, ["write"]),
        (Bucket(alice, "policy-delete").fill().policy("Allow", "s3:DeleteObject"), bob, ["delete"]),
        (Bucket(alice, "native-allow").native_acl("a").fill(), bob, everything),
        (Bucket(alice, "native-read").native_acl("rl").fill(), bob, reading),
        (Bucket(alice, "mode-allow").fill().modes("777", "666"), bob, everything),
        (Bucket(alice, "mode-read").fill().modes("755", "644"), bob, reading),
        (Bucket(alice, "mode-deny").fill().modes("700", "600").policy("Allow", "s3:*"), bob, []),
        (Bucket(alice, "no-delete").fill().modes("777", "666").policy("Deny", "s3:Delete*"), bob, [*reading, "write"]),
    ]
    wrong = []
    for bucket, user, allowed in cases:
        for protocol in PROTOCOLS:
            for operation in OPERATIONS:
                key = "dir/read" if operation == "read" else f"dir/{protocol.__name__}-{operation}"
                if protocol(user, operation, bucket.name, key) != (operation in allowed):
                    wrong.append((bucket.name, protocol.__name__, operation))
    assert not wrong, f"wrong decisions: {wrong}"
    check_trash(alice, bob)


if __name__ == "__main__":
    main()
