"""Imports from and replicates to other stores as they are: MinIO, SeaweedFS, Garage, and stand-ins for the others."""

import itertools
import json
import secrets
from random import Random

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from harness import SEED, s3
from harness.daemon import daemon, free_ports
from harness.program import attempt, run
from harness.tools import tool
from harness.wait import wait_for
from suites.s3_import.conftest import DOMAIN, Store
from suites.s3_import.histories import MIB, in_days, listing, observe, upload
from suites.s3_import.stand_in import Response, amazon, apache_ozone, ceph, error, stand_in, tunnel


def contents(store, bucket):
    found = {}
    for entry in store.s3.list_objects_v2(Bucket=bucket).get("Contents", []):
        read = store.s3.get_object(Bucket=bucket, Key=entry["Key"])
        metadata = {name.lower(): value for name, value in read["Metadata"].items() if name != "ozone-source"}
        found[entry["Key"]] = (read["Body"].read(), read["ContentType"], metadata)
    return found


def versioned(bucket, *stores):
    for store in stores:
        store.s3.create_bucket(Bucket=bucket)
        store.s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    return bucket


def fill(store, bucket):
    random, options = Random(SEED), {"Metadata": {"origin": "lab"}, "ContentType": "text/csv"}
    upload(store.s3, bucket, "parts", {1: random.randbytes(5 * MIB + 3), 2: random.randbytes(9)}, **options)
    for key in ("a", "dir/b c+ü", "z"):
        store.s3.put_object(Bucket=bucket, Key=key, Body=random.randbytes(100), **options)
    store.s3.put_object(Bucket=bucket, Key="empty", ContentType="text/plain")


def is_ready(store):
    try:
        return bool(store.s3.list_buckets())
    except (BotoCoreError, ClientError):
        return False


@pytest.fixture
def garage(directory):
    (rpc, port), settings = free_ports(2), directory / "garage.toml"
    settings.write_text(
        f'metadata_dir = "{directory}/meta"\ndata_dir = "{directory}/data"\nreplication_factor = 1\n'
        f'rpc_bind_addr = "127.0.0.1:{rpc}"\nrpc_public_addr = "127.0.0.1:{rpc}"\n'
        f'rpc_secret = "{secrets.token_hex(32)}"\n'
        f'[s3_api]\ns3_region = "us-east-1"\napi_bind_addr = "127.0.0.1:{port}"\n'
    )
    command, key = [tool("garage"), "-c", settings], (f"GK{secrets.token_hex(12)}", secrets.token_hex(32))
    with daemon([*command, "server"], directory / "garage.log", lambda: attempt([*command, "status"]).returncode == 0):
        run([*command, "layout", "assign", "-z", "z", "-c", "1G", run([*command, "node", "id", "-q"]).split("@")[0]])
        run([*command, "layout", "apply", "--version", "1"])
        run([*command, "key", "import", "--yes", *key])
        run([*command, "key", "allow", "--create-bucket", key[0]])
        yield Store(f"http://127.0.0.1:{port}", s3.key_pair(*key))


@pytest.fixture
def seaweedfs(directory):
    ports, secret = free_ports(8), secrets.token_hex(16)
    identity = {"name": "test", "credentials": [{"accessKey": "test", "secretKey": secret}], "actions": ["Admin"]}
    (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
    names = [f"-{role}.port{kind}" for role in ("s3", "master", "volume", "filer") for kind in ("", ".grpc")]
    command = [
        tool("weed"),
        f"-logdir={directory}",
        "server",
        f"-dir={directory}",
        "-ip=127.0.0.1",
        "-ip.bind=127.0.0.1",
    ]
    command += ["-s3", f"-s3.config={directory}/s3.json", "-s3.port.iceberg=0", "-master.telemetry=false"]
    command += ["-master.volumeSizeLimitMB=64", "-volume.max=100", *map("{}={}".format, names, ports, strict=True)]
    command += [f"-{role}.localSocket={directory}/{role}.sock" for role in ("s3", "filer")]
    store = Store(f"http://127.0.0.1:{ports[0]}", s3.key_pair("test", secret))
    with daemon(command, directory / "weed.log", lambda: is_ready(store)):
        yield store


@pytest.mark.parametrize("behave", [apache_ozone, ceph])
def test_parts_without_offsets_and_metadata_without_a_get_arrive(behave, minio, o3):
    bucket = behave.__name__.replace("_", "-")
    minio.s3.create_bucket(Bucket=bucket)
    fill(minio, bucket)
    with stand_in(minio, behave) as source:
        o3.pull(source, bucket)
        o3.pull(source, bucket, "--verify")
    assert observe(o3.s3, bucket) == observe(minio.s3, bucket)


@pytest.mark.soak
@pytest.mark.parametrize("name", ["garage", "seaweedfs"])
def test_a_real_store_is_imported_and_followed(request, name, o3):
    source = request.getfixturevalue(name)
    source.s3.create_bucket(Bucket=name)
    fill(source, name)
    o3.pull(source, name)
    assert contents(o3, name) == contents(source, name)
    source.s3.delete_object(Bucket=name, Key="a")
    source.s3.put_object(Bucket=name, Key="z", Body=b"new", ContentType="text/plain")
    assert o3.pull(source, name, "--delete")["deleted"] == 1
    assert contents(o3, name) == contents(source, name)
    o3.pull(source, name, "--verify")


@pytest.mark.soak
def test_versions_are_replicated_to_seaweedfs(seaweedfs, o3, site):
    bucket = versioned("to-seaweedfs", o3, seaweedfs)
    fill(o3, bucket)
    o3.s3.put_object(Bucket=bucket, Key="z", Body=b"new", ContentType="text/plain")
    o3.s3.delete_object(Bucket=bucket, Key="a")
    site("remote set weed", seaweedfs)
    site(f"replicate {bucket} weed")
    assert site(f"status {bucket} --wait")[0]["keptKeys"] == 0
    site(f"stop {bucket}")
    assert contents(seaweedfs, bucket) == contents(o3, bucket)
    assert [len(it) for it in listing(seaweedfs.s3, bucket)] == [len(it) for it in listing(o3.s3, bucket)]


@pytest.mark.parametrize("has_versions", [False, True])
def test_only_unchanged_copies_follow_the_sources_deletes(has_versions, minio, o3):
    bucket = f"deletes-{has_versions}".lower()
    versioned(bucket, minio) if has_versions else minio.s3.create_bucket(Bucket=bucket)
    keys = ["day/old", "logs/1", "stays", "taken"]
    ids = {key: minio.s3.put_object(Bucket=bucket, Key=key, Body=b"x").get("VersionId", "null") for key in keys}
    o3.pull(minio, bucket)
    for key in ("taken", "own"):
        o3.s3.put_object(Bucket=bucket, Key=key, Body=b"written in O3")
    for key in ("day/old", "taken"):
        minio.s3.delete_object(Bucket=bucket, Key=key, VersionId=ids[key])
    # MinIO no longer lists `logs/1`.
    minio.s3.put_object(Bucket=bucket, Key="logs", Body=b"x")
    assert o3.pull(minio, bucket)["deleted"] == 0
    assert f"extra: {bucket}/day/old" in o3.pull(minio, bucket, "--verify", code=5)["lines"]
    planned = o3.pull(minio, bucket, "--delete", "--dry-run")["deleted"]
    assert "day/old" in contents(o3, bucket)
    assert o3.pull(minio, bucket, "--delete")["deleted"] == planned == 1 + has_versions
    assert set(contents(o3, bucket)) == {"logs", "logs/1", "own", "stays", "taken"}
    o3.pull(minio, bucket, "--verify")
    minio.s3.create_bucket(Bucket=f"{bucket}-empty")
    assert "the source is empty" in o3.pull(minio, f"{bucket}-empty", bucket, "--delete", code=1)["lines"]
    assert len(contents(o3, bucket)) == 5


def test_deletes_are_followed_in_a_bucket_with_directories(minio, o3, cluster):
    bucket = "deletes-in-tree"
    minio.s3.create_bucket(Bucket=bucket)
    cluster.ozone("sh", "bucket", "create", f"/s3v/{bucket}", "--layout=FILE_SYSTEM_OPTIMIZED", "--user=mover")
    stale = ["day/1/old", "day/old", "shared/old", "taken"]
    for key in [*stale, "day/stays"]:
        minio.s3.put_object(Bucket=bucket, Key=key, Body=b"x")
    o3.pull(minio, bucket)
    for key in ("shared/own", "taken"):
        o3.s3.put_object(Bucket=bucket, Key=key, Body=b"written in O3")
    for key in stale:
        minio.s3.delete_object(Bucket=bucket, Key=key)
    planned = o3.pull(minio, bucket, "--delete", "--dry-run")["deleted"]
    assert o3.pull(minio, bucket, "--delete")["deleted"] == planned == 3
    assert {key for key in contents(o3, bucket) if not key.endswith("/")} == {"day/stays", "shared/own", "taken"}
    assert o3.pull(minio, bucket, "--delete")["deleted"] == 0
    o3.pull(minio, bucket, "--verify")


def test_an_import_deletes_nothing_that_site_replication_wrote(minio, o3, site):
    primary, bucket = versioned("other-site", o3), versioned("two-origins", o3, minio)
    # MinIO takes the ID `null` for one of its own, and responds that it lacks that version.
    o3.s3.put_bucket_versioning(Bucket=primary, VersioningConfiguration={"Status": "Suspended"})
    o3.s3.put_object(Bucket=primary, Key="unversioned", Body=b"x")
    o3.s3.put_bucket_versioning(Bucket=primary, VersioningConfiguration={"Status": "Enabled"})
    for key in ("deleted", "versioned"):
        o3.s3.put_object(Bucket=primary, Key=key, Body=b"x")
    o3.s3.delete_object(Bucket=primary, Key="deleted")
    site("remote set itself", o3)
    site(f"demote {bucket} --writer mover")
    site(f"replicate {primary} itself/{bucket}")
    site(f"status {primary} --wait")
    for line in (f"stop {primary}", f"promote {bucket} --force", f"stop {bucket}"):
        site(line)
    ids = {key: minio.s3.put_object(Bucket=bucket, Key=key, Body=b"x")["VersionId"] for key in ("stale", "stays")}
    o3.allow_replica_writes(bucket)
    o3.pull(minio, bucket)
    minio.s3.delete_object(Bucket=bucket, Key="stale", VersionId=ids["stale"])
    assert o3.pull(minio, bucket, "--delete")["deleted"] == 1
    assert [it for it in observe(o3.s3, bucket) if it["Key"] != "stays"] == observe(o3.s3, primary)


def test_a_marker_that_minio_stops_listing_keeps_its_object_deleted(minio, o3):
    bucket = versioned("unlisted", minio)
    minio.s3.put_object(Bucket=bucket, Key="a/b", Body=b"deleted")
    minio.s3.delete_object(Bucket=bucket, Key="a/b")
    o3.pull(minio, bucket)
    minio.s3.put_object(Bucket=bucket, Key="a", Body=b"x")
    assert o3.pull(minio, bucket, "--delete")["deleted"] == 0
    assert list(contents(o3, bucket)) == ["a"]


def test_a_copy_that_cannot_be_deleted_holds_back_no_new_version(minio, o3, site):
    bucket = versioned("locked-copy", o3)
    minio.s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    default = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}}
    minio.s3.put_object_lock_configuration(Bucket=bucket, ObjectLockConfiguration=default)
    old = o3.s3.put_object(Bucket=bucket, Key="k", Body=b"old")["VersionId"]
    site("remote set vault", minio)
    site(f"replicate {bucket} vault --deletes")
    site(f"status {bucket} --wait")
    o3.s3.delete_object(Bucket=bucket, Key="k", VersionId=old)
    o3.s3.put_object(Bucket=bucket, Key="k", Body=b"new")
    site(f"status {bucket} --wait")
    site(f"stop {bucket}")
    assert contents(minio, bucket)["k"][0] == b"new" and len(listing(minio.s3, bucket)[0]) == 2


def test_a_dry_run_names_archived_versions(minio, o3):
    bucket = versioned("archive", minio)
    for key in ("cold", "warm"):
        minio.s3.put_object(Bucket=bucket, Key=key, Body=b"x")
    with stand_in(minio, amazon) as source:
        planned = o3.pull(source, bucket, "--dry-run", code=1)
        assert "restore it first" in planned["lines"]
        done = o3.pull(source, bucket, code=1)
    assert (planned["failed"], planned["copied"]) == (done["failed"], done["copied"]) and done["failed"] == 1


def test_a_public_bucket_is_read_by_its_host_name_through_a_proxy(minio, o3):
    bucket = "public"
    minio.s3.create_bucket(Bucket=bucket)
    fill(minio, bucket)
    arns = [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"]
    allow = {"Effect": "Allow", "Principal": "*", "Action": ["s3:GetObject", "s3:ListBucket"], "Resource": arns}
    minio.s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Version": "2012-10-17", "Statement": [allow]}))
    with tunnel(minio) as (address, requests):
        options = ["--source-virtual-host", f"--source-proxy=http://me:pw@{address}"]
        o3.pull(minio.but(endpoint=f"http://{DOMAIN}", keys={}), bucket, "--source-anonymous", *options)
        o3.pull(minio.but(endpoint=f"http://{DOMAIN}"), bucket, "--verify", "--skip-settings", *options)
    assert set(requests) == {(f"{bucket}.{DOMAIN}:80", "Basic bWU6cHc=")}
    assert contents(o3, bucket) == contents(minio, bucket)


def test_expired_keys_are_renewed_by_the_profiles_process(o3, cluster, directory):
    bucket, plain = "renewed", o3.but(endpoint=cluster.environment["OZONE_S3_ENDPOINT"], ca_file=None)
    o3.s3.create_bucket(Bucket=bucket)
    fill(o3, bucket)
    first, second = (s3.temporary_keys(s3.client(plain.endpoint, o3.keys, "sts")) for _ in range(2))
    printed, reads = directory / "keys.json", itertools.count()
    (directory / "config").write_text(f"[profile old]\ncredential_process = cat {printed}\n")

    def issue(keys):
        printed.write_text(
            json.dumps(dict(zip(["AccessKeyId", "SecretAccessKey", "SessionToken"], keys.values(), strict=True)))
        )

    def expire(request, forward):
        if json.loads(printed.read_text())["SessionToken"] == first["AWS_SESSION_TOKEN"]:
            issue(second)
        if request.headers["x-amz-security-token"] == first["AWS_SESSION_TOKEN"] and next(reads) > 8:
            return error(400, "ExpiredToken")
        return forward()

    issue(first)
    with stand_in(plain, expire) as source:
        target = o3.but(keys=o3.keys | {"AWS_CONFIG_FILE": str(directory / "config")})
        target.pull(source.but(keys={}), bucket, "renewed-copy", "--source-profile=old")
    assert next(reads) > 9 and contents(o3, "renewed-copy") == contents(o3, bucket)


def test_minio_gets_each_version_once_and_an_import_brings_back_only_its_own(minio, o3, site):
    bucket, put = versioned("quirks", o3, minio), o3.s3.put_object
    put(Bucket=bucket, Key="a", Body=b"hides a/b")
    put(Bucket=bucket, Key="folder/")
    site("remote set quirks", minio)
    site(f"replicate {bucket} quirks --deletes")
    site(f"status {bucket} --wait")
    for body in (b"first", b"second"):
        put(Bucket=bucket, Key="a/b", Body=body)
        site(f"status {bucket} --wait")
    put(Bucket=bucket, Key="cold", Body=b"x", StorageClass="STANDARD_IA")
    put(Bucket=bucket, Key="crowded", Body=b"x", Metadata={"m": "x" * 2000})
    versions = [put(Bucket=bucket, Key="rolled-back", Body=body)["VersionId"] for body in (b"good", b"bad")]
    o3.s3.delete_object(Bucket=bucket, Key="folder/")
    site(f"status {bucket} --wait")
    o3.s3.delete_object(Bucket=bucket, Key="rolled-back", VersionId=versions[1])
    site(f"resync {bucket}")
    assert site(f"status {bucket} --wait")[0]["keptKeys"] == 0

    minio.s3.delete_object(Bucket=bucket, Key="a", VersionId=minio.s3.head_object(Bucket=bucket, Key="a")["VersionId"])
    assert [it["Key"] for it in listing(minio.s3, bucket)[0]] == ["a/b", "a/b", "cold", "crowded", "rolled-back"]
    wait_for("the gap is reported", lambda: "has lost `a`" in str(site(f"status {bucket}")))
    site(f"stop {bucket}")
    before = listing(o3.s3, bucket)[0]
    minio.s3.put_object(Bucket=bucket, Key="cold", Body=b"written in MinIO")
    o3.allow_replica_writes(bucket)
    assert o3.pull(minio, bucket)["copied"] == 1
    assert len(listing(o3.s3, bucket)[0]) == len(before) + 1
    assert o3.pull(minio, bucket)["copied"] == 0


@pytest.mark.parametrize("name", ["minio", pytest.param("seaweedfs", marks=pytest.mark.soak)])
def test_equal_versions_with_full_metadata_are_told_apart(request, name, o3, site):
    target, options = request.getfixturevalue(name), {"Metadata": {"m": "x" * 2000}, "CacheControl": "max-age=1"}
    bucket, ids = versioned(f"full-{name}", o3, target), []
    options["Tagging"] = "&".join(f"{n}=x" for n in range(10))
    site(f"remote set full-{name}", target)
    site(f"replicate {bucket} full-{name} --deletes")
    for count in (1, 2, 3):
        ids.append(o3.s3.put_object(Bucket=bucket, Key="k", Body=b"same", **options)["VersionId"])
        upload(o3.s3, bucket, "parts", {1: b"same"}, **options)
        assert site(f"status {bucket} --wait")[0]["keptKeys"] == 0
        assert len(listing(target.s3, bucket)[0]) == 2 * count
    copies = listing(target.s3, bucket)[0]
    assert target.s3.head_object(Bucket=bucket, Key="k")["CacheControl"].startswith("max-age=1,ozone-source=")
    o3.s3.delete_object(Bucket=bucket, Key="k", VersionId=ids[1])
    site(f"resync {bucket}")
    assert site(f"status {bucket} --wait")[0]["keptKeys"] == 0
    site(f"stop {bucket}")
    assert listing(target.s3, bucket)[0] == copies[:1] + copies[2:]
    target.s3.put_object(Bucket=bucket, Key="k", Body=b"same", Metadata=options["Metadata"])
    o3.allow_replica_writes(bucket)
    assert o3.pull(target, bucket, "--quick", "--skip-settings")["copied"] == 1


def test_a_store_that_drops_the_label_is_reported_and_gets_no_version_more_than_twice(minio, o3, site):
    bucket = versioned("no-label", o3, minio)

    def without_label(_, forward):
        return forward().without(lambda name: name == "cache-control")

    with stand_in(minio, without_label) as target:
        site("remote set no-label", target)
        site(f"replicate {bucket} no-label")
        for count in (1, 2, 3):
            version = o3.s3.put_object(Bucket=bucket, Key="k", Body=b"x", Metadata={"m": "x" * 2000})
            where = {"Bucket": bucket, "Key": "k", "VersionId": version["VersionId"]}
            wait_for("it is reported", lambda it=where: o3.s3.head_object(**it)["ReplicationStatus"], expected="FAILED")
            assert len(listing(minio.s3, bucket)[0]) == 2 * count
        assert "without the label" in str(site(f"status {bucket} --keys"))
        site(f"stop {bucket}")


def test_amazon_gets_a_digest_with_each_upload_and_may_fail_a_completion_late(minio, o3, cluster, site):
    bucket, completions = "to-amazon", itertools.count()
    for store in (o3, minio):
        store.s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    lock = {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": in_days(1)}
    upload(o3.s3, bucket, "parts", {1: bytes(5 * MIB), 2: b"end"}, **lock)
    cluster.ozone("sh", "key", "put", f"/s3v/{bucket}/native", __file__)

    def behave(request, forward):
        if request.method == "POST" and "uploadId" in request.query and next(completions) == 0:
            return Response(200, {}, error(500, "InternalError").body)
        return amazon(request, forward)

    with stand_in(minio, behave) as target:
        site("remote set amazon", target)
        site(f"replicate {bucket} amazon")
        site(f"status {bucket} --wait")
        site(f"stop {bucket}")
    assert contents(minio, bucket) == contents(o3, bucket) and len(listing(minio.s3, bucket)[0]) == 2
    assert "Uploads" not in minio.s3.list_multipart_uploads(Bucket=bucket)
