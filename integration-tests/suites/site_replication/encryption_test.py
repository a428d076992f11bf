"""Each site encrypts its older objects in the background, while replication continues."""

from harness.wait import wait_for
from suites.s3_import.histories import observe
from suites.site_replication import clusters_test, pair_test
from suites.site_replication.clusters_test import ENCRYPTION, create

sides, sites = pair_test.sides, clusters_test.sites
BODIES = {"empty": b"", "small": b"text", "large": b"text" * 100_000}


def fill(client, bucket):
    for key, body in [*BODIES.items()] * 2:
        client.put_object(Bucket=bucket, Key=key, Body=body)


def encrypt(client, bucket):
    client.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration=ENCRYPTION)


def wait_for_versions(client, plain):
    expected = [version | {"ServerSideEncryption": "AES256"} for version in plain]
    wait_for("all versions are encrypted", lambda: observe(client, "data"), expected=expected)


def wait_for_tree(server, client):
    """Waits until neither the files nor the snapshots of the rounds have plaintext."""

    def is_encrypted():
        snapshots = [f".snapshot/{it['name']}/" for it in server.json("sh snapshot list /s3v/tree")]
        try:
            found = [client.get_object(Bucket="tree", Key=at + key) for at in ["", *snapshots] for key in BODIES]
        except client.exceptions.NoSuchKey:
            # A round has replaced the snapshot.
            return False
        assert [it["Body"].read() for it in found] == [*BODIES.values()] * (1 + len(snapshots))
        return snapshots and all("ServerSideEncryption" in it for it in found)

    wait_for("no plaintext is left", is_encrypted)


def test_the_default_of_a_paired_cluster_encrypts_both_sites(sites):
    east, west = sites.east, sites.west
    create(client := east.s3(alice := east.access_key("alice")), "data")
    east.run("sh bucket create /s3v/tree --layout FSO --user alice")
    for bucket in ("data", "tree"):
        fill(client, bucket)
    sites.follow("Pair two clusters")
    east.json("site status --wait")
    plain = observe(client, "data")
    for bucket in ("data", "tree"):
        encrypt(client, bucket)
    for server in (east, west):
        wait_for_versions(server.s3(alice), plain)
        wait_for_tree(server, server.s3(alice))
    east.json("site status --wait")
    east.run("site verify --all --content")
    assert not sites.unshared()


def test_a_destination_that_gets_its_default_later_follows_meanwhile_and_keeps_no_plaintext(sides):
    east, west = sides
    source, destination = (side.clients["s3v"] for side in sides)
    for side in sides:
        side.server.run("sh bucket create /s3v/tree --layout FSO --user alice")
    for bucket in ("data", "tree"):
        fill(source, bucket)
    west.site("demote data tree --writer mover")
    east.site("replicate data west")
    east.site("replicate tree west --every 1s")
    east.site("status --wait")
    plain = observe(source, "data")
    for bucket in ("data", "tree"):
        encrypt(source, bucket)
    wait_for_versions(source, plain)
    wait_for_tree(east.server, source)

    source.put_object_tagging(Bucket="data", Key="large", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    east.site("status --wait")
    tagged = [version | {"ServerSideEncryption": None} for version in observe(source, "data")]
    assert observe(destination, "data") == tagged

    # The source is idle from here on.
    for bucket in ("data", "tree"):
        encrypt(destination, bucket)
    wait_for_versions(destination, tagged)
    wait_for_tree(west.server, destination)
    east.site("status --wait")
    assert not east.differences()
