"""A development cluster believes a claimed name only from trusted Unix users, and only under its own host names."""

import json
import os
import shlex
import socket
from contextlib import contextmanager
from http.client import HTTPConnection
from urllib.parse import urlsplit

import pytest
from clients.hdfs_writers import NameNode, RemoteError

from harness import s3
from harness.dev import dev_cluster
from harness.logs import scratch_directory
from harness.program import IS_ROOT, NOBODY, assert_failed, attempt, output, program
from harness.tools import tool

pytestmark = pytest.mark.skipif(not IS_ROOT, reason="only root can act as several Unix users")

ROOT, OWNER, LISTED, STRANGER = 0, NOBODY, 65533, 65532
TRUSTED = [ROOT, OWNER, LISTED]
REFUSED = f"add {STRANGER} to `security.trusted_users`"
TEXT = "private text"
FILE = "/.reserved/volumes/s3v/first/key"
OPEN = f"/webhdfs/v1{FILE}?op=OPEN&user.name=root"


def as_user(uid):
    return ["setpriv", f"--reuid={uid}", f"--regid={uid}", "--clear-groups", "env", "HOME=/nonexistent"]


@contextmanager
def sockets_of(uid):
    """Makes `uid` the owner of the sockets that the block opens."""
    # The other user may be unable to read Python's library.
    "localhost".encode("idna")
    os.seteuid(uid)
    try:
        yield
    finally:
        os.seteuid(ROOT)


@contextmanager
def owned_cluster(*flags, settings):
    """Yields a cluster that runs as OWNER and has one private object."""
    with scratch_directory() as directory:
        server = directory / "ozone"
        server.write_text(f'#!/bin/sh\ncd /\nexec {shlex.join([*as_user(OWNER), str(program())])} "$@"\n')
        server.chmod(0o755)
        os.chown(directory, OWNER, OWNER)
        settings = ["om.admins=root", "scm.admins=root", *settings]
        with dev_cluster(directory, *flags, settings=settings, server=server) as cluster:
            client = s3.client(cluster.environment["OZONE_S3_ENDPOINT"], cluster.environment)
            client.create_bucket(Bucket="first")
            client.put_object(Bucket="first", Key="key", Body=TEXT)
            yield cluster


@pytest.fixture(scope="session")
def grpcurl():
    return tool("grpcurl")


@pytest.fixture(scope="module")
def cluster():
    settings = [f"security.trusted_users={LISTED}", "security.trusted_hosts=alias.test", "fs.always_issue_tokens=true"]
    with owned_cluster(settings=settings) as cluster:
        yield cluster


def ozone(cluster, uid, *arguments):
    addresses = {name: cluster.environment[name] for name in ("OZONE_OM_ADDRESS", "OZONE_SCM_ADDRESS")}
    return attempt([*as_user(uid), program(), *arguments, "--as=root"], addresses, cwd="/")


def request(endpoint, uid, target, headers=None, method="GET", body=None):
    connection = HTTPConnection(endpoint.removeprefix("http://"), timeout=60)
    try:
        with sockets_of(uid):
            connection.connect()
        connection.request(method, target, body, headers or {})
        response = connection.getresponse()
        return response.status, response.read().decode()
    finally:
        connection.close()


def file_length(uri, uid, path):
    with sockets_of(uid):
        name_node = NameNode(urlsplit(uri).netloc, "test")
    with name_node.socket:
        return name_node.length(path)


def test_commands_work_only_for_trusted_users(cluster):
    for uid in TRUSTED:
        assert output(ozone(cluster, uid, "sh", "key", "cat", "/s3v/first/key")) == TEXT
        output(ozone(cluster, uid, "admin", "datanode", "list"))
    for command in ("sh key cat /s3v/first/key", "s3 getsecret -u root", "admin datanode list"):
        assert_failed(ozone(cluster, STRANGER, *command.split()), REFUSED)


def test_typed_calls_work_only_for_trusted_users(grpcurl, cluster):
    def call(uid, variable, method):
        # The other user may be unable to reach the program's directory.
        command = ["sh", "-c", f'exec {shlex.join(as_user(uid))} /proc/self/fd/3 "$@" 3<"$0"', grpcurl]
        return attempt([*command, "-plaintext", "-H", "ozone-user: root", cluster.environment[variable], method])

    for manager in (
        ("OZONE_OM_ADDRESS", "ozone.om.v1.OzoneManager/ListVolumes"),
        ("OZONE_SCM_ADDRESS", "ozone.scm.v1.StorageContainerManager/ListNodes"),
    ):
        output(call(OWNER, *manager))
        assert_failed(call(STRANGER, *manager), REFUSED)


def test_hadoop_rpc_works_only_for_trusted_users(cluster):
    for variable, path in ("OZONE_HDFS_URI", FILE), ("OZONE_OFS_URI", "/s3v/first/key"):
        for uid in TRUSTED:
            assert file_length(cluster.environment[variable], uid, path) == len(TEXT)
        with pytest.raises(RemoteError, match=REFUSED):
            file_length(cluster.environment[variable], STRANGER, path)


def test_webhdfs_works_only_for_trusted_users_under_trusted_names(cluster):
    endpoint = cluster.environment["OZONE_WEBHDFS_ENDPOINT"]
    for uid in TRUSTED:
        assert request(endpoint, uid, OPEN) == (200, TEXT)
    status, body = request(endpoint, STRANGER, OPEN)
    assert status == 403 and REFUSED in body
    for host in ("localhost:1", "alias.test", socket.gethostname()):
        assert request(endpoint, OWNER, OPEN, {"Host": host}) == (200, TEXT)
    for agent in ("Mozilla/5.0", "Mozilla/5.0 PowerShell/7", "app"):
        status, body = request(endpoint, OWNER, OPEN, {"Host": "page.invalid", "User-Agent": agent})
        assert status == 403 and "security.trusted_hosts" in body


def test_a_delegation_token_works_for_everybody_under_any_name(cluster):
    endpoint = cluster.environment["OZONE_WEBHDFS_ENDPOINT"]
    issued = json.loads(request(endpoint, OWNER, "/webhdfs/v1/?op=GETDELEGATIONTOKEN&user.name=root")[1])
    target = f"/webhdfs/v1{FILE}?op=OPEN&delegation={issued['Token']['urlString']}"
    assert request(endpoint, STRANGER, target, {"Host": "other.invalid"}) == (200, TEXT)


def test_metrics_name_buckets_only_to_trusted_users_under_trusted_names(cluster):
    endpoint = cluster.roles["om"].http_address
    for uid, host, is_named in (OWNER, "localhost", True), (STRANGER, "localhost", False), (OWNER, "a.invalid", False):
        status, body = request(endpoint, uid, "/metrics", {"Host": host})
        assert (status, '"first"' in body) == (200, is_named)
        assert request(endpoint, uid, "/health/live", {"Host": host}) == (200, "live\n")


def test_other_ports_need_a_credential_from_everybody(cluster):
    gateway, console = cluster.environment["OZONE_S3_ENDPOINT"], cluster.environment["OZONE_CONSOLE_ENDPOINT"]
    form = {"Content-Type": "application/x-www-form-urlencoded"}
    assume = "Action=AssumeRole&Version=2011-06-15&RoleArn=arn:aws:iam::000000000000:role/any&RoleSessionName=test"
    for uid in OWNER, STRANGER:
        assert request(gateway, uid, "/first/key")[0] == 403
        assert request(gateway, uid, "/", form, "POST", assume)[0] == 403
        assert request(gateway, uid, "/_iceberg/v1/first/namespaces")[0] == 401
        assert request(console, uid, "/api/v1/session")[0] == 401


def test_signatures_and_public_buckets_work_for_everybody_under_any_name(cluster):
    endpoint, host = cluster.environment["OZONE_S3_ENDPOINT"], "host.docker.internal"
    signer = s3.client(f"http://{host}", cluster.environment)
    url = signer.generate_presigned_url("get_object", {"Bucket": "first", "Key": "key"})
    assert request(endpoint, STRANGER, url.removeprefix(f"http://{host}"), {"Host": host}) == (200, TEXT)
    client = s3.client(endpoint, cluster.environment)
    client.create_bucket(Bucket="public")
    client.delete_public_access_block(Bucket="public")
    client.put_object(Bucket="public", Key="key", Body="public text")
    allow = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::public/*"}
    client.put_bucket_policy(Bucket="public", Policy=json.dumps({"Version": "2012-10-17", "Statement": [allow]}))
    assert request(endpoint, STRANGER, "/public/key", {"Host": host}) == (200, "public text")


def test_loopback_in_simple_auth_networks_admits_only_the_owner_of_a_secure_cluster():
    with owned_cluster("--secure", "--processes", settings=["fs.simple_auth_networks=127.0.0.0/8"]) as cluster:
        endpoint, uri = cluster.environment["OZONE_WEBHDFS_ENDPOINT"], cluster.environment["OZONE_HDFS_URI"]
        assert request(endpoint, OWNER, OPEN) == (200, TEXT)
        assert file_length(uri, OWNER, FILE) == len(TEXT)
        assert request(endpoint, STRANGER, OPEN)[0] == 403
        assert request(endpoint, OWNER, OPEN, {"Host": "page.invalid"})[0] == 403
        with pytest.raises(RemoteError, match=REFUSED):
            file_length(uri, STRANGER, FILE)
