"""Two secure clusters are paired and switched with the manual's commands. Applications change only their address."""

import base64
import json
import re
import secrets
from concurrent.futures import ThreadPoolExecutor

import hdfs_native
import pytest
from botocore.exceptions import ClientError

from harness import ROOT, s3
from harness.hadoop import class_path
from harness.manual import code_block
from harness.program import assert_failed, give_files, run
from harness.tools import self_signed_certificate
from harness.wait import TIMEOUT, wait_for
from suites.s3_import.histories import listing, observe
from suites.site_replication.pair_test import Side

PAGE = "site-replication.md"
BOB = {"AWS": "bob"}
ENCRYPTION = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}
EXPIRY = {"Rules": [{"ID": "old", "Status": "Enabled", "Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 30}}]}


def policy(effect, action, resource, **more):
    statement = {"Effect": effect, "Action": action, "Resource": f"arn:aws:s3:::{resource}", **more}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


class Sites:
    def __init__(self, servers, directory, om_settings=""):
        self.east, self.west = both = servers(2)
        self.directory = directory
        self.om_settings = om_settings
        with ThreadPoolExecutor() as pool:
            list(pool.map(self.start, both))
        (directory / "pair.secret").write_text(secrets.token_hex(32))

    def start(self, server):
        server.run(f"init --managers {server.address}")
        self_signed_certificate(server.directory / "s3", server.address)
        server.configure("om", f'replication = "RATIS/ONE"\n{self.om_settings}')
        server.configure("s3", 'tls_certificate = "s3.pem"\ntls_key = "s3.key"')
        server.configure("fs", 'simple_auth_networks = ["127.0.0.0/8"]')
        give_files(server.directory)
        server.start()
        server.run(f"health --wait {TIMEOUT}s")

    def follow(self, heading, *, scheme="https", options=""):
        """Runs the `ozone` commands of a section of the manual. `options` are those of `site pair`."""
        block = code_block(f"{PAGE}#{heading}").replace("pair.secret", str(self.directory / "pair.secret"))
        for name in ("east", "west"):
            server = getattr(self, name)
            port = 9879 if scheme == "https" else 9878
            block = block.replace(f"https://{name}.example.com:9879", f"{scheme}://{server.address}:{port}")
            block = block.replace(f"{name}-s3-ca.pem", str(server.directory / "s3.pem"))
        for name, commands in re.findall(r"^# on (east|west)\n((?:ozone .*\n)+)", block, flags=re.MULTILINE):
            for line in commands.splitlines():
                done = getattr(self, name).attempt(line + f" --every 1s {options}" * line.startswith("ozone site pair"))
                assert done.returncode == 0 and "missing" not in done.stderr, f"{line}\n{done.stdout}{done.stderr}"

    def unshared(self):
        return {entry["key"]: entry["reason"] for entry in self.east.json("site status / --keys")}


@pytest.fixture
def sites(servers, directory):
    return Sites(servers, directory)


@pytest.fixture(scope="session")
def hadoop():
    return class_path("hadoop-versions", "hadoop.version=3.5.0")


def create(client, bucket):
    client.create_bucket(Bucket=bucket)
    client.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})


def is_refused(call, **arguments):
    try:
        call(**arguments)
    except ClientError as error:
        return error.response["ResponseMetadata"]["HTTPStatusCode"] == 403
    return False


def count_words(server, hadoop, directory, output):
    """Runs the job, and returns its result."""
    address, source = f"hdfs://{server.address}:8020", ROOT / "integration-tests/clients/hadoop-versions/WordCount.java"
    java = ["java", "-Xmx512m", "-XX:+UseSerialGC", "-cp", hadoop]
    run([*java, source, address, "/user/etl/in", f"/user/etl/{output}", directory / "job"], {"HADOOP_USER_NAME": "etl"})
    with hdfs_native.Client(address).read(f"/user/etl/{output}/part-r-00000") as result:
        return result.read().decode()


def write_input(server, name, text):
    with hdfs_native.Client(f"hdfs://{server.address}:8020").create(f"/user/etl/in/{name}") as file:
        file.write(text.encode())


def test_the_drill_moves_an_s3_application_and_a_hadoop_job(hadoop, sites, directory, monkeypatch):
    monkeypatch.setenv("HADOOP_USER_NAME", "etl")
    east, west = sites.east, sites.west
    owner, reader = east.access_key("app"), east.access_key("reader")
    east.run("tenant create acme")
    tenant = s3.exported(east.run("tenant user assign bob --tenant acme"))
    (declared := directory / "declared.toml").write_text(
        f"[policies.reports]\ndocument = '{policy('Allow', 's3:GetObject', 'shop/reports/*')}'\n"
        '[groups.analysts]\nusers = ["reader"]\npolicies = ["reports"]\n'
    )
    east.run(f"apply {declared}")
    create(app := east.s3(owner), "shop")
    app.put_bucket_encryption(Bucket="shop", ServerSideEncryptionConfiguration=ENCRYPTION)
    app.put_bucket_lifecycle_configuration(Bucket="shop", LifecycleConfiguration=EXPIRY)
    app.put_bucket_policy(Bucket="shop", Policy=policy("Deny", "s3:GetObject*", "shop/private/*", Principal="*"))
    for key in ("reports/1", "private/1"):
        app.put_object(Bucket="shop", Key=key, Body=b"one")
    assert not list(hdfs_native.Client(f"hdfs://{east.address}:8020").list_status("/"))
    east.run("fs -mkdir -p /s3v/hdfs/user/etl")
    east.run("fs -chown etl /s3v/hdfs/user/etl")
    write_input(east, "1", "a b a")
    assert count_words(east, hadoop, directory, "first") == "a\t2\nb\t1\n"
    sites.follow("Pair two clusters")
    create(east.s3(tenant), "shop")
    east.s3(tenant).put_object(Bucket="shop", Key="own", Body=b"acme")

    def check(server, number):
        client, limited = server.s3(owner), server.s3(reader)
        assert client.put_object(Bucket="shop", Key=f"new/{number}", Body=b"x")["ServerSideEncryption"] == "AES256"
        assert client.get_bucket_lifecycle_configuration(Bucket="shop")["Rules"] == EXPIRY["Rules"]
        assert limited.get_object(Bucket="shop", Key="reports/1")["Body"].read() == b"one"
        assert is_refused(client.get_object, Bucket="shop", Key="private/1")
        assert is_refused(limited.get_object, Bucket="shop", Key=f"new/{number}")
        assert client.list_objects_v2(Bucket="shop")["KeyCount"] == 1 + number
        assert [it["Key"] for it in observe(server.s3(tenant), "shop")] == ["own"]
        write_input(server, str(number), "b")
        assert count_words(server, hadoop, directory, f"run{number}") == f"a\t2\nb\t{number}\n"

    sites.follow("Run a drill")
    check(west, 2)
    # What changes during the drill goes back too. The owner's rules are still her own.
    west.s3(owner).put_bucket_lifecycle_configuration(Bucket="shop", LifecycleConfiguration=EXPIRY)
    create(west.s3(late := west.access_key("late")), "late")
    west.s3(late).put_object(Bucket="late", Key="k", Body=b"late")
    sites.follow("Switch back")
    check(east, 3)
    assert east.s3(late).get_object(Bucket="late", Key="k")["Body"].read() == b"late"
    assert not any(it["differingSettings"] for it in east.json("site status --wait"))
    assert {it["differentKeys"] for it in east.json("site verify --all --content")} == {0}

    east.run("s3 revokesecret -u late")
    east.run("s3 user suspend reader")
    east.json("site status --wait")
    wait_for("the revoked key is refused", lambda: is_refused(west.s3(late).get_object, Bucket="late", Key="k"))
    wait_for("the user is suspended", lambda: is_refused(west.s3(reader).get_object, Bucket="shop", Key="reports/1"))


def test_what_cannot_follow_is_named_and_nothing_local_is_replaced(sites):
    east, west = sites.east, sites.west
    theirs, ours = west.access_key("alice"), east.access_key("alice")
    for client, text in [(west.s3(theirs), b"west"), (east.s3(ours), b"east")]:
        create(client, "both")
        client.put_object(Bucket="both", Key="k", Body=text)
    east.s3(ours).create_bucket(Bucket="scratch")
    admin = east.access_key(east.json("whoami")["user"])
    sites.follow("Pair two clusters", scheme="http")
    expected = {"access key alice": "https", "bucket /s3v/both": "not a replica", "bucket /s3v/scratch": "versioning"}
    wait_for("the names are reported", lambda: set(sites.unshared()), expected=set(expected))
    assert all(cause in sites.unshared()[name] for name, cause in expected.items())
    assert_failed(east.attempt("site verify --all"), "left out 3 names")
    assert "SITE_FAILING" in west.attempt("admin status --json").stdout
    assert west.metric("om", "ozone_om_site_failing") == 1

    sites.follow("Pair two clusters")
    wait_for("the secret is sent", lambda: "has its own" in sites.unshared()["access key alice"])
    assert west.s3(theirs).get_object(Bucket="both", Key="k")["Body"].read() == b"west"
    west.run("site demote / --force")
    wait_for("the key is replaced", lambda: not is_refused(west.s3(ours).list_buckets))
    assert is_refused(west.s3(admin).list_buckets)
    assert len(observe(west.s3(ours), "both")) == 1
    assert_failed(west.attempt("site promote --all"), "left out 2 names")
    wait_for("east is fenced", lambda: east.json("site status /")[0]["role"], expected="fenced")
    assert_failed(east.attempt("site remote delete west"), "unpair")
    east.run("site unpair")
    east.run("site remote delete west")


def erase(client, bucket):
    for entry in listing(client, bucket)[0]:
        client.delete_object(Bucket=bucket, Key=entry["Key"], VersionId=entry["VersionId"])
    client.delete_bucket(Bucket=bucket)


def keys_in(client, bucket):
    return [it["Key"] for it in listing(client, bucket)[0]]


def bucket_names(client):
    return [it["Name"] for it in client.list_buckets()["Buckets"]]


def test_a_deleted_bucket_stays_deleted_and_its_name_gives_no_one_its_data(sites):
    east, west = sites.east, sites.west
    alice, bob = east.access_key("alice"), east.access_key("bob")
    for bucket in ("again", "taken", "gone", "stopped", "excluded"):
        create(east.s3(alice), bucket)
        east.s3(alice).put_bucket_policy(Bucket=bucket, Policy=policy("Allow", "s3:*", f"{bucket}/*", Principal=BOB))
        east.s3(alice).put_object(Bucket=bucket, Key="old", Body=b"alice")
    sites.follow("Pair two clusters")
    east.json("site status --wait")
    west.stop("server")
    for bucket, keys in [("again", alice), ("taken", bob), ("gone", None)]:
        erase(east.s3(alice), bucket)
        if keys:
            create(east.s3(keys), bucket)
            east.s3(keys).put_object(Bucket=bucket, Key="new", Body=b"x")
    east.run("site stop stopped")
    west.start()
    wait_for("the bucket is reported", lambda: set(sites.unshared()), expected={"bucket /s3v/stopped"})
    east.run("site replicate stopped west")
    pair = f"site pair west https://{west.address}:9879 --remote-ca-file {west.directory}/s3.pem"
    east.run(f"{pair} --pair-secret-file {sites.directory}/pair.secret --exclude /s3v/excluded")
    assert "/s3v/excluded" not in [it["bucket"] for it in east.json("site status --wait")]
    assert keys_in(west.s3(alice), "again") == keys_in(west.s3(bob), "taken") == ["new"]
    assert bucket_names(west.s3(alice)) == ["again", "stopped"]

    leftovers = [it["name"] for it in west.json("sh bucket list /site-leftovers")]
    assert [name.split("-")[1] for name in leftovers] == ["again", "excluded", "gone", "taken"]
    assert "4 deleted buckets" in west.attempt("site status").stderr
    west.run(f"sh bucket link /site-leftovers/{leftovers[2]} /s3v/link")
    assert all(is_refused(west.s3(keys).get_object, Bucket="link", Key="old") for keys in (alice, bob))
    assert west.run("sh key cat /s3v/link/old") == "alice"
    west.run("sh bucket delete /s3v/link")
    sites.follow("Run a drill")
    assert bucket_names(east.s3(alice)) == ["again", "excluded", "stopped"]
    east.s3(alice).put_object(Bucket="excluded", Key="new", Body=b"x")
    west.run("admin fsck")
    assert_failed(east.attempt("site promote / typo"), "typo")


def test_the_owners_and_acls_of_versions_follow_and_no_policy_stops_that(servers, directory):
    # With such a short TTL, each read of a block first needs a new token.
    sites = Sites(servers, directory, 'read_token_ttl = "2s"')
    east, west = sites.east, sites.west
    alice, bob = east.access_key("alice"), east.access_key("bob")
    owner = east.s3(alice)
    for bucket in ("shared", "closed"):
        create(owner, bucket)
        owner.put_object(Bucket=bucket, Key="private", Body=bytes(100_000))
    others = {"Principal": "*", "Condition": {"StringNotEquals": {"aws:username": "alice"}}}
    owner.put_bucket_policy(Bucket="closed", Policy=policy("Deny", "s3:*", "closed*", **others))
    east.run("sh bucket addacl /s3v/shared -a user:bob:rl,user:bob:r[DEFAULT]")
    for key in ("inherited", "revoked"):
        owner.put_object(Bucket="shared", Key=key, Body=b"x")
    sites.follow("Pair two clusters")
    east.json("site status --wait")
    east.run("sh key removeacl /s3v/shared/revoked -a user:bob:r")
    east.json("site status --wait")
    assert {it["differentKeys"] for it in east.json("site verify --all --content")} == {0}
    for change in (lambda it: it.create_bucket(Bucket="new"), lambda it: it.delete_bucket_policy(Bucket="closed")):
        with pytest.raises(ClientError, match="follows `east`"):
            change(west.s3(alice))
    sites.follow("Run a drill")
    for server in (east, west):
        keys = ("private", "inherited", "revoked")
        assert [key for key in keys if not is_refused(server.s3(bob).get_object, Bucket="shared", Key=key)] == [keys[1]]
    assert keys_in(west.s3(alice), "closed") == ["private"]
    west.json("site status --wait")
    verified = west.json("site verify --all --content")
    assert {it["differentKeys"] for it in verified} == {0} and sum(it["equalKeys"] for it in verified) == 4


def test_a_restored_primary_loses_the_deleted_buckets_and_reports_the_unsent_ones(sites):
    east, west = sites.east, sites.west
    client = east.s3(alice := east.access_key("alice"))
    for bucket in ("again", "gone"):
        create(client, bucket)
        client.put_object(Bucket=bucket, Key="old", Body=b"x")
    sites.follow("Pair two clusters")
    east.json("site status --wait")
    Side(east, "east").back_up()
    for bucket in ("again", "gone"):
        erase(client, bucket)
    create(client, "again")
    client.put_object(Bucket="again", Key="new", Body=b"x")
    east.json("site status --wait")
    Side(east, "east").restore()
    create(client, "unsent")
    west.run("site promote --all")
    wait_for("east is fenced", lambda: east.json("site status /")[0]["role"], expected="fenced")
    east.run("site demote --all")
    west.json("site status --wait")
    assert bucket_names(client) == ["again", "unsent"] and keys_in(client, "again") == ["new"]
    assert sites.unshared().keys() == {"bucket /s3v/unsent"}
    sites.follow("Switch back")
    assert bucket_names(west.s3(alice)) == ["again", "unsent"] and keys_in(west.s3(alice), "again") == ["new"]


def test_a_site_that_is_built_again_gets_everything_back(sites):
    client = sites.east.s3(alice := sites.east.access_key("alice"))
    create(client, "versions")
    sites.east.run("sh bucket create /s3v/tree --layout FSO --user alice")
    for bucket in ("versions", "tree"):
        client.put_object(Bucket=bucket, Key="k", Body=b"x")
    sites.follow("Pair two clusters")
    sites.east.json("site status --wait")
    sites.east.stop("server")
    sites.west.run("site promote --all")
    sites.east.install()
    sites.start(sites.east)
    sites.follow("Replace a lost site")
    sites.follow("Switch back")
    for bucket in ("versions", "tree"):
        assert sites.east.s3(alice).get_object(Bucket=bucket, Key="k")["Body"].read() == b"x"


def test_a_restored_replica_undoes_no_revocation_when_it_is_promoted(sites):
    east, west = sites.east, sites.west
    keys = east.access_key("alice")
    sites.follow("Pair two clusters")
    east.json("site status --wait")
    Side(west, "west").back_up()
    east.run("s3 revokesecret -u alice")
    east.json("site status --wait")
    east.stop("server")
    Side(west, "west").restore()
    west.run("site promote --all")
    Side(east, "east").boot()
    east.run("site demote --all --no-wait")
    wait_for("the restore is reported", lambda: "was restored" in str(west.json("site status /")[0]["error"]))
    assert is_refused(east.s3(keys).list_buckets)


def readable(client, bucket, keys):
    return [key for key in keys if not is_refused(client.get_object, Bucket=bucket, Key=key)]


def test_a_failover_undoes_no_revocation_that_was_still_unsent(sites):
    east, west = sites.east, sites.west
    alice, bob = east.access_key("alice"), east.access_key("bob")
    create(east.s3(alice), "shared")
    east.run("sh bucket addacl /s3v/shared -a user:bob:rl,user:bob:r[DEFAULT]")
    below = east.s3(alice).put_object(Bucket="shared", Key="above", Body=b"x")["VersionId"]
    keys = ("same", "newer", "tagged", "above")
    first = {it: east.s3(alice).put_object(Bucket="shared", Key=it, Body=b"x")["VersionId"] for it in keys}
    sites.follow("Pair two clusters")
    east.json("site status --wait")
    west.stop("server")
    for key in first:
        east.run(f"sh key removeacl /s3v/shared/{key} -a user:bob:r")
    east.stop("server")
    west.start()
    west.run("site promote --all")
    west.s3(alice).put_object(Bucket="shared", Key="newer", Body=b"y")
    tags = {"TagSet": [{"Key": "a", "Value": "b"}]}
    for key, version in (("tagged", first["tagged"]), ("above", below)):
        west.s3(alice).put_object_tagging(Bucket="shared", Key=key, VersionId=version, Tagging=tags)
    east.start()
    east.run("site demote --all --no-wait")
    west.json("site status --wait")
    sites.follow("Switch back")
    for client in (east.s3(bob), west.s3(bob)):
        assert all(is_refused(client.get_object, Bucket="shared", Key=it, VersionId=first[it]) for it in first)
        assert readable(client, "shared", first) == ["newer"]


def test_a_former_primary_that_is_not_fenced_yet_undoes_no_change_of_the_new_one(sites):
    east, west = sites.east, sites.west
    alice, bob = east.access_key("alice"), east.access_key("bob")
    create(east.s3(alice), "shared")
    east.run("sh bucket addacl /s3v/shared -a user:bob:rl")
    keys = ("revoked", "granted", "revoked-later")
    for key in keys:
        east.s3(alice).put_object(Bucket="shared", Key=key, Body=b"x")
    east.run("sh key addacl /s3v/shared/revoked -a user:bob:r")
    sites.follow("Pair two clusters")
    east.json("site status --wait")
    east.stop("server")
    west.run("site promote --all")
    west.run("sh key removeacl /s3v/shared/revoked -a user:bob:r")
    for key in ("granted", "revoked-later"):
        west.run(f"sh key addacl /s3v/shared/{key} -a user:bob:r")
    west.stop("server")
    east.start()
    # These changes are both later and more numerous than those of the new primary.
    for key in keys:
        for user in ("carol", "dave"):
            east.run(f"sh key addacl /s3v/shared/{key} -a user:{user}:r")
    west.start()
    east.run("site demote --all --no-wait")
    west.json("site status --wait")
    sites.follow("Switch back")
    east.run("sh key removeacl /s3v/shared/revoked-later -a user:bob:r")
    east.json("site status --wait")
    for server in (east, west):
        assert readable(server.s3(bob), "shared", keys) == ["granted"]
    assert east.json("site verify shared")[0]["equalKeys"] == len(keys)


def test_a_restored_primary_that_is_demoted_undoes_no_revocation(sites):
    east, west = sites.east, sites.west
    alice, bob = east.access_key("alice"), east.access_key("bob")
    create(east.s3(alice), "shared")
    east.run("sh bucket addacl /s3v/shared -a user:bob:rl,user:bob:r[DEFAULT]")
    keys = ("revoked", "kept")
    for key in keys:
        east.s3(alice).put_object(Bucket="shared", Key=key, Body=b"x")
    sites.follow("Pair two clusters")
    east.json("site status --wait")
    Side(east, "east").back_up()
    east.run("sh key removeacl /s3v/shared/revoked -a user:bob:r")
    east.json("site status --wait")
    Side(east, "east").restore()
    # This change has the epoch of the revocation, and a later time.
    east.run("sh key addacl /s3v/shared/revoked -a user:carol:r")
    west.run("site promote --all")
    east.run("site demote --all --no-wait")
    west.json("site status --wait")
    sites.follow("Switch back")
    east.json("site status --wait")
    for server in (east, west):
        assert readable(server.s3(bob), "shared", keys) == ["kept"]


def test_a_restored_primary_that_continues_undoes_no_revocation_until_a_resync(sites):
    east, west = sites.east, sites.west
    client, bob = east.s3(alice := east.access_key("alice")), west.s3(east.access_key("bob"))
    create(client, "shared")
    east.run("sh bucket addacl /s3v/shared -a user:bob:rl,user:bob:r[DEFAULT]")
    where = {"Bucket": "shared", "Key": "k"}
    version = client.put_object(**where, Body=b"x")["VersionId"]
    sites.follow("Pair two clusters")
    east.json("site status --wait")
    Side(east, "east").back_up()
    east.run("sh key removeacl /s3v/shared/k -a user:bob:r")
    client.put_object(**where, Body=b"y")
    east.json("site status --wait")
    Side(east, "east").restore()
    east.s3(alice).put_object(**where, Body=b"z")
    for path in ("/", "shared"):
        west.run(f"site demote {path} --force")
    # A copy's ACL follows its data, so only the bucket's owner can read it at once.
    wait_for("east continues", lambda: west.s3(alice).get_object(**where)["Body"].read(), expected=b"z")
    east.json("site status --wait")
    assert bob.get_object(**where)["Body"].read() == b"z"
    assert is_refused(bob.get_object, **where, VersionId=version)
    east.run("site resync shared")
    east.json("site status --wait")
    assert not is_refused(bob.get_object, **where, VersionId=version)


def test_the_copies_from_before_a_pair_get_the_acls_of_their_originals(sites):
    east, west = sites.east, sites.west
    for server in (east, west):
        create(server.s3(), "shared")
    east.s3().put_object(Bucket="shared", Key="private", Body=b"x")
    for server in (east, west):
        server.run("sh bucket addacl /s3v/shared -a user:bob:rl,user:bob:r[DEFAULT]")
    east.s3().put_object(Bucket="shared", Key="inherited", Body=b"x")
    west.run("site demote shared --writer mover")
    keys = {name.replace("AWS", "REMOTE"): value for name, value in west.access_key("mover").items()}
    east.run(f"site remote set old http://{west.address}:9878", **keys)
    east.run("site replicate shared old")
    east.json("site status --wait")
    bob = west.s3(east.access_key("bob"))
    sites.follow("Pair two clusters")
    west.run("site demote / --force")
    east.json("site status --wait")
    assert readable(bob, "shared", ["private", "inherited"]) == ["inherited"]


def test_a_primarys_hidden_versions_take_no_quota_and_keep_no_bucket(sites):
    east, west = sites.east, sites.west
    client = east.s3(alice := east.access_key("alice"))
    create(client, "full")
    east.run("sh bucket setquota /s3v/full --space-quota 3MB")
    east.run("sh volume setquota /s3v --space-quota 3MB")
    where = {"Bucket": "full", "Key": "k"}
    version = client.put_object(**where, Body=bytes(2 << 20))["VersionId"]
    sites.follow("Pair two clusters")
    east.json("site status --wait")
    client.delete_object(**where, VersionId=version)
    sites.follow("Run a drill")
    client = west.s3(alice)
    client.put_object(**where, Body=bytes(2 << 20))
    with pytest.raises(ClientError, match="QuotaExceeded"):
        client.put_object(**where, Body=bytes(2 << 20))
    assert all("site-pair" not in server.run("apply --export") for server in (east, west))
    west.run("sh bucket clrquota /s3v/full --space-quota")
    west.run("sh volume clrquota /s3v --space-quota")
    erase(client, "full")
    west.json("site status --wait")
    assert bucket_names(client) == bucket_names(east.s3(alice)) == []
    assert len(west.json("sh bucket list /site-leftovers")) == 1
    for server in (east, west):
        server.run("admin fsck")
        assert "site-" not in server.run("apply --export")


def test_locks_and_deletes_follow_exactly(sites):
    east, west = sites.east, sites.west
    client = east.s3(alice := east.access_key("alice"))
    client.create_bucket(Bucket="locks", ObjectLockEnabledForBucket=True)
    client.put_object(Bucket="locks", Key="free", Body=b"x")
    default = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 30}}}
    client.put_object_lock_configuration(Bucket="locks", ObjectLockConfiguration=default)
    where = {"Bucket": "locks", "Key": "locked"}
    where["VersionId"] = client.put_object(**where, Body=b"x")["VersionId"]
    sites.follow("Pair two clusters", options="--deletes")
    east.json("site status --wait")
    assert "ObjectLockMode" not in west.s3(alice).head_object(Bucket="locks", Key="free")
    client.put_object_retention(**where, Retention={}, BypassGovernanceRetention=True)
    east.json("site status --wait")
    client.delete_object(**where)
    assert not any(it["keptKeys"] for it in east.json("site status --wait"))
    assert keys_in(west.s3(alice), "locks") == ["free"]


def test_a_kms_key_that_the_replica_lacks_is_reported(sites):
    east, west = sites.east, sites.west

    def add_key(server):
        server.stop("server")
        (keys := server.directory / "kms.keys").write_text(f"reports 1 {base64.b64encode(bytes(32)).decode()}\n")
        keys.chmod(0o600)
        server.configure("s3", f'kms = "file:{keys}"')
        give_files(server.directory)
        server.start()
        server.run(f"health --wait {TIMEOUT}s")

    add_key(east)
    create(client := east.s3(alice := east.access_key("alice")), "vault")
    rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": "reports"}}
    client.put_bucket_encryption(Bucket="vault", ServerSideEncryptionConfiguration={"Rules": [rule]})
    sites.follow("Pair two clusters")
    wait_for("the key is reported", lambda: "s3.kms" in sites.unshared().get("bucket /s3v/vault", ""))
    assert west.json("site status /")[0]["state"] == "failing"
    add_key(west)
    east.json("site status --wait")
    sites.follow("Run a drill")
    assert west.s3(alice).put_object(Bucket="vault", Key="k", Body=b"x")["SSEKMSKeyId"] == "reports"


def test_a_user_empties_and_deletes_her_bucket_with_directories(sites):
    east, west = sites.east, sites.west
    client = east.s3(alice := east.access_key("alice"))
    east.run("sh bucket create /s3v/inbox --layout FSO --user alice")
    sites.follow("Pair two clusters")
    for key in ("first", "second"):
        client.put_object(Bucket="inbox", Key=key, Body=b"x")
        east.json("site status --wait")
        assert [it["Key"] for it in west.s3(alice).list_objects_v2(Bucket="inbox")["Contents"]] == [key]
        client.delete_object(Bucket="inbox", Key=key)
        east.json("site status --wait")
    client.delete_bucket(Bucket="inbox")
    east.json("site status --wait")
    assert bucket_names(client) == bucket_names(west.s3(alice)) == []
    for server in (east, west):
        wait_for("nothing is left", lambda it=server: it.json("sh bucket list /site-leftovers"), expected=[])
        server.run("admin fsck")
