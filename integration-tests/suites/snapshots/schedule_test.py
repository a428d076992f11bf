"""Scheduled snapshots, and what an admin's schedule withstands."""

import json
import secrets
from random import Random
from urllib.error import HTTPError

import pytest
from botocore.exceptions import ClientError

from harness.objects import read
from harness.wait import wait_for
from suites.snapshots.testbed import OWNER, Site

SCHEDULE = ("sh", "snapshot", "schedule")


def wait_for_snapshot(user, address):
    return wait_for("the schedule has taken a snapshot", lambda: user.snapshots(address))[0]


def test_the_owners_key_cannot_remove_an_admins_snapshots(small_site, owner):
    address, admin = small_site.create_bucket("data", "--layout=fso"), small_site.admin
    owner.s3.put_object(Bucket="data", Key="key", Body=b"precious")
    admin.run(*SCHEDULE, "set", address, "--every=2s", "--keep=900", "--yes")
    name, schedule = wait_for_snapshot(owner, address), admin.json(*SCHEDULE, "show", address)["effective"]
    owner.s3.delete_object(Bucket="data", Key="key")

    for command in [
        ("sh", "snapshot", "delete", address, name),
        ("sh", "snapshot", "rename", address, name, "mine"),
        (*SCHEDULE, "set", address, "--every=1s", "--keep=1", "--yes"),
        (*SCHEDULE, "remove", address),
        (*SCHEDULE, "exempt", address, "--yes"),
    ]:
        refused = owner.attempt(*command)
        assert refused.returncode != 0 and "admin" in refused.stderr, (command, refused.stderr)
    for command in [
        ("sh", "bucket", "delete", address, "--recursive", "--yes"),
        ("fs", "-rm", "-r", "-skipTrash", address),
    ]:
        refused = owner.attempt(*command)
        assert refused.returncode != 0 and "snapshot" in refused.stderr, (command, refused.stderr)
    with pytest.raises(ClientError, match="BucketNotEmpty|AccessDenied"):
        owner.s3.delete_bucket(Bucket="data")
    for method, op, query in [
        ("DELETE", "DELETESNAPSHOT", {"snapshotname": name}),
        ("PUT", "RENAMESNAPSHOT", {"oldsnapshotname": name, "snapshotname": "mine"}),
    ]:
        with pytest.raises(HTTPError) as refusal:
            owner.webhdfs(method, address, op, **query)
        assert json.load(refusal.value)["RemoteException"]["exception"] == "AccessControlException"
    # The same call works on a snapshot of her own.
    owner.webhdfs("PUT", address, "CREATESNAPSHOT", snapshotname="own")
    owner.webhdfs("DELETE", address, "DELETESNAPSHOT", snapshotname="own")

    assert admin.json(*SCHEDULE, "show", address)["effective"] == schedule
    owner.restore(address, f"--from={name}")
    assert read(owner.s3, "data", "key") == b"precious"
    admin.run("sh", "snapshot", "delete", address, name)
    assert name not in owner.snapshots(address)


def test_a_conversion_finishes_in_a_bucket_with_a_schedule(small_site, owner):
    address, data = small_site.create_bucket("data", "--replication=THREE"), Random(0).randbytes(3 << 20)
    etag = owner.s3.put_object(Bucket="data", Key="key", Body=data)["ETag"]
    owner.run(*SCHEDULE, "set", address, "--every=2s", "--keep=900", "--yes")
    name = wait_for_snapshot(owner, address)

    converted = owner.json("sh", "bucket", "convert", address, "--replication=xor-2-1-512k", "--wait", "--yes")
    assert converted["state"] == "DONE"
    assert owner.json("sh", "key", "info", f"{address}/key")["replicationConfig"]["replicationType"] == "EC"
    assert read(owner.s3, "data", "key") == read(owner.s3, "data", f".snapshot/{name}/key") == data

    owner.s3.delete_object(Bucket="data", Key="key")
    owner.restore(f"{address}/key", f"--from={name}")
    assert (read(owner.s3, "data", "key"), owner.s3.head_object(Bucket="data", Key="key")["ETag"]) == (data, etag)
    small_site.check_consistency()


def test_the_s3_volume_gets_a_schedule_before_its_first_bucket(small_site):
    admin = small_site.admin
    assert "s3v" not in admin.run("sh", "volume", "list")
    admin.run(*SCHEDULE, "set", "/s3v", "--hourly=24")
    admin.run("sh", "bucket", "create", "/s3v/first")
    assert admin.json(*SCHEDULE, "show", "/s3v/first")["effective"]


def test_a_replica_follows_an_exemption(directory, cleanup):
    for name in ("east", "west"):
        (directory / name).mkdir()
    east, west = [Site(directory / name, cleanup, "--datanodes=3") for name in ("east", "west")]
    owner, address = east.create_user(OWNER), east.create_bucket("cache", "--layout=fso")
    owner.s3.put_object(Bucket="cache", Key="key", Body=b"data")
    east.admin.run(*SCHEDULE, "set", "/s3v", "--every=1s", "--keep=900")
    (secret := directory / "pair.secret").write_text(secrets.token_hex(32))
    west.pair(east, "east", secret, "--replica")
    east.pair(west, "west", secret)

    def scheduled():
        listed = west.admin.attempt("sh", "snapshot", "list", address)
        return listed.returncode == 0 and "auto-" in listed.stdout

    wait_for("the replica has a scheduled snapshot", scheduled)
    east.admin.run(*SCHEDULE, "exempt", address, "--yes")
    wait_for("the replica is exempt", lambda: west.admin.json(*SCHEDULE, "show", address)["exempt"])
    wait_for("the replica has no scheduled snapshot", lambda: not scheduled())
    east.admin.run(*SCHEDULE, "remove", address)
    wait_for("the default applies to the replica again", scheduled)
    east.admin.run("sh", "bucket", "delete", address, "--recursive", "--yes")
    wait_for("the replica has no such bucket", lambda: "cache" not in west.admin.run("sh", "bucket", "list", "/s3v"))
