"""A site that loses blocks says so, keeps the other site's copies, and gets its data back from there."""

import json
from random import Random

import pytest

from harness import SEED
from harness.program import assert_failed
from harness.wait import wait_for
from suites.s3_import.histories import MIB, observe, upload
from suites.site_replication import pair_test

sides = pair_test.sides
ENCRYPTED = {"ServerSideEncryption": "AES256"}


def fill(client, bucket, random):
    """Writes objects of every stored form."""
    for name, options in [("plain", {}), ("encrypted", ENCRYPTED)]:
        for _ in range(2):
            client.put_object(Bucket=bucket, Key=f"{name}/small", Body=random.randbytes(300_000), **options)
        client.put_object(Bucket=bucket, Key=f"{name}/large", Body=random.randbytes(17 * MIB), **options)
        # Only a mirror keeps a gap in the numbers.
        parts = {1: random.randbytes(5 * MIB), 3 if bucket == "tree" else 2: random.randbytes(70_000)}
        upload(client, bucket, f"{name}/parts", parts, ChecksumAlgorithm="CRC32", **options)
        # Copies share the blocks, and an encrypted one has wrapped keys in place of salts.
        for source in ("small", "parts"):
            original = {"Bucket": bucket, "Key": f"{name}/{source}"}
            client.copy_object(Bucket=bucket, Key=f"{name}/{source}-copy", CopySource=original, **options)
        where = {"Bucket": bucket, "Key": f"{name}/part-copy"}
        where["UploadId"] = client.create_multipart_upload(**where, **options)["UploadId"]
        part = client.upload_part_copy(**where, PartNumber=1, CopySource={"Bucket": bucket, "Key": f"{name}/small"})
        parts = [{"PartNumber": 1, "ETag": part["CopyPartResult"]["ETag"]}]
        client.complete_multipart_upload(**where, MultipartUpload={"Parts": parts})


def view(side):
    client, found = side.clients["s3v"], {"data": observe(side.clients["s3v"], "data")}
    for entry in client.list_objects_v2(Bucket="tree")["Contents"]:
        where = {"Bucket": "tree", "Key": entry["Key"]}
        whole, first = client.get_object(**where), client.head_object(**where, PartNumber=1)
        parts = (first["ContentLength"], first.get("PartsCount"))
        found[entry["Key"]] = (hash(whole["Body"].read()), whole["ETag"], parts)
    return found


def resync(primary):
    for bucket in ("data", "tree"):
        primary.site(f"resync {bucket}")
    wait_for("the repair ends", primary.differences, expected={})


@pytest.fixture
def paired(sides):
    (east, west), random = sides, Random(SEED)
    for side in sides:
        side.server.run("sh bucket create /s3v/tree --layout FSO --user alice")
    for bucket in ("data", "tree"):
        fill(east.clients["s3v"], bucket, random)
    west.site("demote data tree --writer mover")
    east.site("replicate data west --deletes")
    east.site("replicate tree west --every 1s")
    east.site("status --wait")
    assert view(west) == view(east) and not east.differences()
    saved = [json.loads(side.server.attempt("admin status --json").stdout)["space"]["saved"] for side in sides]
    assert saved[0] >= 4 * (5 * MIB + 670_000) and saved[1] == 0
    return east, west


def test_a_replica_without_its_blocks_is_not_complete_and_is_repaired(paired):
    east, west = paired
    west.lose_blocks()
    for side in paired:
        wait_for("the loss is reported", lambda it=side: "has lost data" in (it.status()["error"] or ""))
        assert side.status()["completeAt"] is None
    assert set(east.differences().values()) == {"unreadable-copy"}
    assert_failed(west.attempt("promote data"), "has lost data")
    resync(east)
    assert view(west) == view(east)
    wait_for("no snapshot has the old blocks", lambda: not west.lost_keys())
    west.server.run("admin container prune --yes")
    assert {it["state"] for it in east.site("status --wait")} == {"current"}


def test_a_primary_without_its_blocks_deletes_no_copy_and_is_repaired(paired):
    east, west = paired
    client, before = east.clients["s3v"], view(west)
    client.put_object(Bucket="tree", Key="gone", Body=(gone := bytes(300_000)))
    erased = {"Bucket": "data", "Key": "gone"}
    erased["VersionId"] = client.put_object(**erased, Body=gone)["VersionId"]
    east.site("status --wait")
    east.lose_blocks()
    assert set(east.differences().values()) == {"unreadable"}
    client.delete_object(Bucket="tree", Key="gone")
    client.delete_object(**erased)
    east.site("status --wait")
    (kept,) = west.status("tree")["keptSnapshots"]
    assert west.clients["s3v"].get_object(Bucket="tree", Key=f".snapshot/{kept['name']}/gone")["Body"].read() == gone
    assert west.clients["s3v"].get_object(**erased)["Body"].read() == gone
    resync(east)
    assert view(east) == before


@pytest.mark.parametrize("side", ["primary", "replica"])
def test_a_corrupt_block_is_repaired(sides, side):
    (east, _), damaged, data = sides, sides[side == "replica"], Random(SEED).randbytes(300_000)
    east.clients["s3v"].put_object(Bucket="data", Key="k", Body=data)
    pair_test.pair_all(*sides)
    damaged.server.stop("server")
    segments = [it for it in damaged.server.directory.glob("**/containers/*/*") if data[1000:1016] in it.read_bytes()]
    assert len(segments) == 1
    segments[0].write_bytes(segments[0].read_bytes().replace(data[1000:1016], bytes(16)))
    damaged.boot()
    assert list(east.differences()) == ["/s3v/data/k"]
    wait_for("it is reported", lambda: "CONTAINERS_UNHEALTHY" in damaged.server.attempt("admin status --json").stdout)
    east.site("resync data")
    wait_for("the repair ends", east.differences, expected={})
    assert damaged.clients["s3v"].get_object(Bucket="data", Key="k")["Body"].read() == data
