"""What docs/operations/migration.md promises to those who come from MinIO."""

import re
import urllib.error

from botocore.exceptions import ClientError

from harness.dev import dev_cluster
from harness.host import HTTP
from harness.manual import PAGES
from harness.program import attempt, output, program
from harness.s3 import client, exported, key_pair, temporary_keys
from harness.wait import wait_for


def test_health_urls_follow_the_cluster(directory):
    settings = ["scm.heartbeat=200ms", "scm.stale_after=3s"]
    with dev_cluster(directory, "--processes", "--secure", settings=settings) as cluster:
        endpoint = cluster.environment["OZONE_S3_ENDPOINT"]

        def status(name: str) -> int:
            try:
                with HTTP.open(f"{endpoint}/minio/health/{name}", timeout=30) as response:
                    return int(response.status)
            except urllib.error.HTTPError as error:
                return error.code

        def wait_for_statuses(situation: str, *expected: int) -> None:
            names = ("live", "ready", "cluster/read", "cluster")
            wait_for(situation, lambda: tuple(map(status, names)), expected=expected)

        wait_for_statuses("the cluster serves", 200, 200, 200, 200)
        s3 = client(endpoint, cluster.environment)
        s3.create_bucket(Bucket="data")
        s3.put_object(Bucket="data", Key="key", Body=bytes(100_000))
        cluster.kill("dn1")
        cluster.kill("dn2")
        wait_for_statuses("one replica is left", 200, 200, 200, 503)
        cluster.kill("dn3")
        wait_for_statuses("no replica is left", 200, 200, 503, 503)
        cluster.kill("om")
        wait_for_statuses("the OM is down", 200, 503, 503, 503)
        for role in ("om", "dn1", "dn2", "dn3"):
            cluster.restart(role)
        wait_for_statuses("the cluster serves again", 200, 200, 200, 200)


def allowed(s3) -> set[str]:
    """Returns the operations that succeed on the admin's bucket `data`."""
    names = set()
    for name, arguments in {
        "get_object": {"Key": "key"},
        "put_object": {"Key": "new", "ACL": "private"},
        "list_objects_v2": {},
        "delete_object": {"Key": "new"},
        "delete_bucket_policy": {},
        "delete_public_access_block": {},
    }.items():
        try:
            getattr(s3, name)(Bucket="data", **arguments)
            names.add(name)
        except ClientError as error:
            assert error.response["Error"]["Code"] == "AccessDenied", error
    return names


def test_built_in_policies_and_the_equivalents_of_mc_admin(directory):
    with dev_cluster(directory, "--secure", settings=["s3.storage_classes.GLACIER=EC/rs-6-3-1024k"]) as cluster:
        endpoint = cluster.environment["OZONE_S3_ENDPOINT"]
        admin = client(endpoint, cluster.environment)
        admin.create_bucket(Bucket="data")
        admin.put_object(Bucket="data", Key="key", Body=b"text")

        def ozone(line: str):
            variables = cluster.environment | {"HOME": str(directory), "OZONE_CONFIG": str(cluster.data / "ozone.toml")}
            return attempt([program(), *line.split()], variables, cwd=directory)

        (directory / "site.toml").write_text(
            "[users.writeonly]\npolicies = ['writeonly']\n[buckets.cold]\n"
            """encryption = '{"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms"}}]}'\n"""
            """lifecycle = '{"Rules": [{"Status": "Enabled", "Filter": {}, """
            """"Transitions": [{"Days": 1, "StorageClass": "GLACIER"}]}]}'\n"""
        )
        applied = ozone("apply site.toml")
        assert "create policy writeonly: built in" in output(applied)
        assert "rs-6-3-1024k needs 9 datanodes" in applied.stderr and "no `s3.kms`" in applied.stderr, applied
        assert output(ozone("apply site.toml")) == "nothing to change\n"

        for name, expected in [
            ("readonly", {"get_object"}),
            ("writeonly", {"put_object"}),
            ("readwrite", {"get_object", "put_object", "list_objects_v2", "delete_object"}),
        ]:
            output(ozone(f"s3 policy attach {name} -u {name}"))
            user = cluster.create_user(name)
            keys = key_pair(user.access_key, user.secret_key)
            assert allowed(client(endpoint, keys)) == expected, name
            assert allowed(client(endpoint, temporary_keys(client(endpoint, keys, "sts")))) == expected, name

        # In a tenant, the policy covers the tenant's buckets.
        output(ozone("tenant create acme"))
        output(ozone("tenant user assign bob --tenant acme"))
        output(ozone("s3 policy attach readwrite -u acme$bob"))
        bob = client(endpoint, exported(output(ozone("tenant user getsecret -e acme$bob"))))
        assert bob.list_buckets()["Buckets"] == []
        bob.create_bucket(Bucket="own")
        bob.put_object(Bucket="own", Key="key", Body=b"text")

        stored = ozone("admin config set scm.min_free_space 100TiB")
        assert "3 of 3 datanodes have less than 100TiB free" in stored.stderr, stored

        # With their placeholders, some commands fail, but none because of its syntax.
        table = (PAGES / "migration.md").read_text().split("| `mc admin` |")[1].split("\n\n")[0]
        for line in re.findall(r"`ozone ([^`]+)`", table):
            result = ozone(line.replace("BUCKET", "data"))
            assert "Usage:" not in result.stderr and "--help" not in result.stderr, result
