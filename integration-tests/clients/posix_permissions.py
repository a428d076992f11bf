"""Checks that modes and POSIX ACLs give the same decisions over S3, WebHDFS and the command line.

The cluster must have `om.groups={staff=['bob'],operators=['otto']}`, `om.superuser_group=operators` and
`fs.root_mode=755`, and must not have a filesystem root yet.
"""

import functools
import http.client
import json
import os
import subprocess
import time
import urllib.parse
from collections.abc import Callable
from typing import Any

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

ADMIN = "root"
ROOT = "/s3v/hdfs"


def ozone(user: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Runs the command line as a user."""
    command = [os.environ["OZONE_PROGRAM"], *arguments, "--as", user]
    return subprocess.run(command, input="data", capture_output=True, text=True, check=False, timeout=60)


def admin(*arguments: str) -> str:
    """Runs a command that must succeed, and returns its output."""
    done = ozone(ADMIN, *arguments)
    assert done.returncode == 0, done.stderr
    return done.stdout


@functools.cache
def s3(user: str) -> Any:
    """Returns an S3 client with the user's credentials."""
    secret = json.loads(admin("s3", "getsecret", "-u", user, "--json"))
    return boto3.client(
        "s3",
        endpoint_url=os.environ["OZONE_S3_ENDPOINT"],
        aws_access_key_id=secret["accessKey"],
        aws_secret_access_key=secret["secretKey"],
        config=Config(retries={"max_attempts": 0}, s3={"addressing_style": "path"}),
    )


def web(user: str, method: str, path: str, query: str, body: bytes | None = None) -> tuple[int, bytes]:
    """Runs a WebHDFS operation, and returns its status and body."""
    connection = http.client.HTTPConnection(urllib.parse.urlsplit(os.environ["OZONE_WEBHDFS_ENDPOINT"]).netloc)
    data = "" if body is None else "&data=true"
    connection.request(method, f"/webhdfs/v1{path}?user.name={user}&op={query}{data}", body)
    response = connection.getresponse()
    return response.status, response.read()


def web_allows(user: str, method: str, path: str, query: str, body: bytes | None = None) -> bool:
    """Returns whether a WebHDFS operation succeeds. Its only other outcome must be a denial."""
    status, text = web(user, method, path, query, body)
    assert status in (200, 201) or b"AccessControlException" in text, text
    return status in (200, 201)


def s3_allows(call: Callable[..., object], **arguments: object) -> bool:
    """Returns whether an S3 call in the root bucket succeeds. Its only other outcome must be a denial."""
    try:
        call(Bucket="hdfs", **arguments)
    except ClientError as error:
        if error.response["ResponseMetadata"]["HTTPStatusCode"] != 403:
            raise
        return False
    return True


def cli_allows(user: str, *arguments: str) -> bool:
    """Returns whether a command succeeds. Its only other outcome must be a denial."""
    done = ozone(user, *arguments)
    assert done.returncode == 0 or "PERMISSION_DENIED" in done.stderr, done.stderr
    return done.returncode == 0


def status(path: str) -> tuple[str, str]:
    """Returns the owner and the mode of a path."""
    found = json.loads(web(ADMIN, "GET", path, "GETFILESTATUS")[1])["FileStatus"]
    return found["owner"], found["permission"]


def check_root_belongs_to_admin() -> None:
    """No user can take the root's name, and its first user does not own it."""
    assert not s3_allows(s3("bob").create_bucket)
    assert not cli_allows("bob", "sh", "bucket", "create", ROOT, "-l", "FSO")
    assert not cli_allows("bob", "sh", "volume", "create", "/s3v")
    assert web_allows("carol", "GET", "/", "LISTSTATUS")
    assert status("/") == (ADMIN, "755")
    code, text = web("carol", "PUT", "/mine", "MKDIRS")
    expected = 'Permission denied: user=carol, access=WRITE, inode="/":root:supergroup:drwxr-xr-x'
    assert (code, json.loads(text)["RemoteException"]["message"]) == (403, expected)


def create_files() -> None:
    """Gives alice a directory with files of several modes."""
    assert web_allows("otto", "PUT", "/a", "MKDIRS&permission=775")
    assert web_allows("otto", "PUT", "/a", "SETOWNER&owner=alice&group=staff")
    assert web_allows("alice", "PUT", "/a/closed", "MKDIRS&permission=700")
    for name, mode in [("world", 644), ("group", 660), ("own", 600), ("acl", 600), ("closed/file", 666)]:
        assert web_allows("alice", "PUT", f"/a/{name}", f"CREATE&permission={mode}", b"data")
    assert web_allows("alice", "PUT", "/a/acl", "MODIFYACLENTRIES&aclspec=user:carol:r--")


def check_protocols_agree() -> None:
    """Each user gets the same decision on each file over all protocols."""
    for name, readers, writers in [
        ("world", "bob carol", ""),
        ("group", "bob", "bob"),
        ("own", "", ""),
        ("acl", "carol", ""),
        ("closed/file", "", ""),
    ]:
        key = f"a/{name}"
        for user in ["bob", "carol"]:
            reads = [
                web_allows(user, "GET", f"/{key}", "OPEN"),
                web_allows(user, "GET", f"/{key}", "CHECKACCESS&fsaction=r--"),
                web_allows(user, "GET", f"/{key}", "GETXATTRS"),
                s3_allows(s3(user).get_object, Key=key),
                s3_allows(s3(user).head_object, Key=key),
                cli_allows(user, "sh", "key", "cat", f"{ROOT}/{key}"),
            ]
            assert reads == [user in readers] * len(reads), (user, key, reads)
            writes = [
                web_allows(user, "POST", f"/{key}", "APPEND", b"more"),
                s3_allows(s3(user).put_object, Key=key, Body=b"new"),
                s3_allows(s3(user).create_multipart_upload, Key=key),
                s3_allows(s3(user).put_object_tagging, Key=key, Tagging={"TagSet": []}),
                cli_allows(user, "sh", "key", "put", f"{ROOT}/{key}", "-"),
            ]
            assert writes == [user in writers] * len(writes), (user, key, writes)
    assert status("/a/group") == ("bob", "640"), "an overwrite without a mode must keep the file private"


def check_s3_operations() -> None:
    """Listings, copies and batch deletes follow the modes, and a bucket's settings stay with its owner."""
    bob = s3("bob")
    visible = ["a/", "a/acl", "a/closed/", "a/group", "a/own", "a/world"]
    for start in ["", "a/closed/"]:
        assert not s3_allows(bob.list_objects_v2, StartAfter=start), start
    assert not s3_allows(bob.list_object_versions)
    for operation, field in [(bob.list_objects_v2, "Contents"), (bob.list_object_versions, "Versions")]:
        page = operation(Bucket="hdfs", Prefix="a/", Delimiter="/")
        listed = [entry["Key"] for entry in page[field]] + [entry["Prefix"] for entry in page["CommonPrefixes"]]
        assert sorted(listed) == visible, listed
    assert not s3_allows(bob.list_objects_v2, Prefix="a/closed/", Delimiter="/")
    assert "Uploads" not in s3("carol").list_multipart_uploads(Bucket="hdfs")
    assert not s3_allows(bob.copy_object, Key="a/copy", CopySource="hdfs/a/own")
    assert s3_allows(bob.copy_object, Key="a/copy", CopySource="hdfs/a/world")
    assert status("/a/copy") == ("bob", "644")
    deleted = bob.delete_objects(Bucket="hdfs", Delete={"Objects": [{"Key": "a/copy"}, {"Key": "a/closed/file"}]})
    assert ([entry["Key"] for entry in deleted["Deleted"]], len(deleted["Errors"])) == (["a/copy"], 1), deleted
    reads = ["get_bucket_policy", "get_bucket_acl", "get_bucket_policy_status", "get_public_access_block"]
    for operation in [*reads, "delete_bucket_policy", "delete_bucket"]:
        assert not s3_allows(getattr(bob, operation)), operation


def check_policy_opens_only_objects() -> None:
    """A policy gives full access to objects, but does not override a mode."""
    assert s3_allows(s3(ADMIN).put_object, Key="objects/one", Body=b"data")
    assert not s3_allows(s3("carol").put_object, Key="objects/one", Body=b"new")
    statement = {"Effect": "Allow", "Principal": {"AWS": "carol"}, "Action": "s3:*", "Resource": "arn:aws:s3:::hdfs/*"}
    s3(ADMIN).put_bucket_policy(Bucket="hdfs", Policy=json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    deadline = time.monotonic() + 30
    while not s3_allows(s3("carol").put_object, Key="objects/one", Body=b"new"):
        assert time.monotonic() < deadline, "the policy did not take effect"
        time.sleep(0.05)
    assert web_allows("carol", "PUT", "/objects/two", "CREATE", b"data")
    assert not s3_allows(s3("carol").get_object, Key="a/own")
    assert not web_allows("carol", "GET", "/a/own", "OPEN")


def check_flag() -> None:
    """Only the bucket's owner turns the permissions off and on."""
    assert not cli_allows("alice", "sh", "bucket", "update", ROOT, "--posix-permissions=false")
    for flag, is_enforced in [("--posix-permissions=false", False), ("--posix-permissions", True)]:
        admin("sh", "bucket", "update", ROOT, flag)
        assert json.loads(admin("sh", "bucket", "info", ROOT, "--json"))["posixPermissions"] == is_enforced
        assert web_allows("carol", "GET", "/a/own", "OPEN") != is_enforced


check_root_belongs_to_admin()
create_files()
check_protocols_agree()
check_s3_operations()
check_policy_opens_only_objects()
check_flag()
