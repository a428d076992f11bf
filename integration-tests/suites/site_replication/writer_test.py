"""The policies that restrict a replica's writer, and the users who may hide its versions."""

import json

import pytest
from botocore.exceptions import ClientError

from harness.program import assert_failed
from harness.wait import wait_for
from suites.s3_import.histories import listing
from suites.site_replication import pair_test
from suites.site_replication.pair_test import is_refused, pair_all

sides = pair_test.sides


def statement(effect, actions, keys="*", **more):
    resources = [f"arn:aws:s3:::data/{keys}", *(["arn:aws:s3:::data"] if keys == "*" else [])]
    return {"Effect": effect, "Action": [f"s3:{name}" for name in actions.split()], "Resource": resources, **more}


def policy(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def attach(side, user, *statements):
    (file := side.server.directory / f"{user}.json").write_text(policy(*statements))
    side.server.run(f"s3 policy create of-{user} {file}")
    side.server.run(f"s3 policy attach of-{user} -u {user}")


def as_site(side, user, volume, **more):
    """Returns a client that sends the headers of site replication."""
    client = side.server.s3(side.server.access_key(user))

    def add(request, **_):
        for name, value in {"volume": volume, **more}.items():
            request.headers[f"x-amz-ozone-replica-{name.replace('_', '-')}"] = value

    client.meta.events.register("before-sign.s3", add)
    return client


def erase(side, user, volume, key, version, **more):
    client = as_site(side, user, volume, site="true", version_id=version, modified="1", erased="true")
    return lambda: client.delete_object(Bucket="data", Key=key, **more)


def reader(client, key):
    return lambda: client.get_object(Bucket="data", Key=key)["Body"].read()


def test_the_writers_own_deny_applies_in_every_volume_and_her_allow_only_in_hers(sides):
    east, west = sides
    versions = {}
    for volume, client in east.clients.items():
        client.put_object(Bucket="data", Key="private/k", Body=b"x")
        versions[volume] = client.put_object(Bucket="data", Key="k", Body=b"x")["VersionId"]
    pair_all(east, west)
    attach(west, "mover", statement("Deny", "GetObject*", "private/*"), statement("Allow", "DeleteObjectVersion"))
    for volume in ("s3v", "acme"):
        writer = as_site(west, "mover", volume)
        wait_for(f"the Deny applies in {volume}", lambda writer=writer: is_refused(reader(writer, "private/k")))
        assert reader(writer, "k")() == b"x"
        assert_failed(east.attempt(f"verify /{volume}/data --content"), "AccessDenied")
    assert is_refused(erase(west, "mover", "acme", "k", versions["acme"], VersionId=versions["acme"]))
    erase(west, "mover", "s3v", "k", versions["s3v"], VersionId=versions["s3v"])()
    assert [it["Key"] for it in listing(west.clients["s3v"], "data")[0]] == ["private/k"]


def test_a_bucket_policy_stops_the_writer_only_if_it_denies_replication(sides):
    east, west = sides
    unencrypted = {"Null": {"s3:x-amz-server-side-encryption": "true"}}
    for_clients = [
        statement("Deny", "GetObject GetObjectVersion", "private/*", Principal="*"),
        statement("Deny", "PutObject", "private/*", Principal="*", Condition=unencrypted),
    ]
    for_writer = [
        statement("Deny", "*", "closed/*", Principal="*"),
        statement("Deny", "ReplicateDelete PutObjectLegalHold", "private/*", Principal="*"),
    ]
    versions = {}
    for volume in ("s3v", "acme"):
        west.clients[volume].put_bucket_policy(Bucket="data", Policy=policy(*for_clients))
        east.clients[volume].put_object(Bucket="data", Key="closed/k", Body=b"x")
        versions[volume] = east.clients[volume].put_object(Bucket="data", Key="private/k", Body=b"x")["VersionId"]
    pair_all(east, west)
    for volume, version in versions.items():
        writer = as_site(west, "mover", volume)
        assert reader(writer, "private/k")() == reader(writer, "closed/k")() == b"x"
        assert is_refused(reader(west.clients[volume], "private/k"))
        west.clients[volume].put_bucket_policy(Bucket="data", Policy=policy(*for_clients, *for_writer))
        wait_for("the new policy applies", lambda writer=writer: is_refused(reader(writer, "closed/k")))
        assert reader(writer, "private/k")() == b"x"
        assert is_refused(erase(west, "mover", volume, "private/k", version))
        with pytest.raises(ClientError, match="AccessDenied"):
            release = as_site(west, "mover", volume, site="true").put_object_legal_hold
            release(Bucket="data", Key="private/k", LegalHold={"Status": "OFF"})


def test_replicating_deletes_is_not_enough_to_hide_a_version_or_remove_a_marker(sides):
    east, west = sides
    own, replica = east.clients["s3v"], west.clients["s3v"]
    versions = [own.put_object(Bucket="data", Key="k", Body=body)["VersionId"] for body in (b"1", b"2")]
    marker = own.delete_object(Bucket="data", Key="k")["VersionId"]
    pair_all(east, west)
    for user, more in [
        ("carol", ""),
        ("dave", "DeleteObjectVersion"),
        ("erin", "ReplicateObject GetObjectVersion ListBucketVersions"),
    ]:
        attach(west, user, statement("Allow", f"DeleteObject ReplicateDelete {more}"))
    for version in (marker, versions[1]):
        with pytest.raises(ClientError, match="s3:DeleteObjectVersion"):
            erase(west, "carol", "s3v", "k", version)()
    erase(west, "dave", "s3v", "k", marker)()
    assert reader(replica, "k")() == b"2"
    erase(west, "erin", "s3v", "k", versions[1])()
    assert reader(replica, "k")() == b"1"

    # A replica's clients can delete only its hidden versions.
    with pytest.raises(ClientError, match="is a replica"):
        replica.delete_object(Bucket="data", Key="k", VersionId=versions[0])
    replica.delete_object(Bucket="data", Key="k", VersionId=versions[1])
    assert [it["VersionId"] for it in listing(replica, "data")[0]] == versions[:1]
