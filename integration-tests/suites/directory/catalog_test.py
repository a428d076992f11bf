"""An Iceberg warehouse whose policies deny a user a table's files, but not its entry in the catalog."""

import pytest

from harness.dev import User
from harness.logs import scratch_directory
from suites.directory.policies import allow, deny, ozone, path
from suites.directory.testbed import DATA, can_read, secure_cluster, write_policies
from suites.iceberg.rest import Rest

HDFS, OZONE = "read write execute", "read write create list delete"
# All of the namespace `whole` is denied, and of the namespace `part` only the data files.
POLICIES = {
    "hdfs": [
        allow(1, path("/"), HDFS, users=["bob"]),
        deny(2, path("/whole"), HDFS, users=["bob"]),
        deny(3, path("/part/*/data"), HDFS, users=["bob"]),
    ],
    "ozone": [
        allow(1, ozone("s3v", "lake", "*"), OZONE, users=["bob"]),
        deny(2, ozone("s3v", "lake", "whole/*"), OZONE, users=["bob"]),
        deny(3, ozone("s3v", "lake", "part/*/data/*"), OZONE, users=["bob"]),
        allow(4, ozone("s3v"), OZONE, users=["bob"]),
        allow(5, ozone("s3v", "lake"), OZONE, users=["bob"]),
    ],
}


@pytest.mark.parametrize("kind", POLICIES)
def test_a_deny_on_a_tables_files_protects_its_entry(kind):
    with (
        scratch_directory() as directory,
        secure_cluster(directory, write_policies(directory, kind, kind, 1, POLICIES[kind])) as testbed,
    ):
        testbed.ozone("iceberg", "create", "lake")
        testbed.bind("lake", kind)
        variables = testbed.cluster.environment
        own = User("admin", variables["AWS_ACCESS_KEY_ID"], variables["AWS_SECRET_ACCESS_KEY"])
        users = (own, testbed.cluster.create_user("bob"))
        admin, bob = (Rest(variables["OZONE_S3_ENDPOINT"], user, "lake") for user in users)
        admin.call("POST", "namespaces", {"namespace": ["free"]})
        own_table = bob.create("free", "own")
        for namespace in ("whole", "part"):
            admin.call("POST", "namespaces", {"namespace": [namespace]})
            table, created = f"namespaces/{namespace}/tables/pay", admin.create(namespace, "pay")
            file = created["metadata"]["location"].split("/", 3)[3] + "/data/a"
            testbed.admin.write("lake", file, DATA)

            names = [{"namespace": [namespace], "name": name} for name in ("pay", "other")]
            changes = [("DELETE", f"{table}?purgeRequested=true"), ("DELETE", table)]
            changes.append(("POST", "tables/rename", dict(zip(("source", "destination"), names, strict=True))))
            if namespace == "whole":
                own_file = {"name": "pay", "metadata-location": own_table["metadata-location"], "overwrite": True}
                changes.append(("POST", "namespaces/whole/register", own_file))
            for change in changes:
                status, body = bob.attempt(*change)
                assert status == 403, (change, body)
            assert admin.call("GET", table)["metadata"] == created["metadata"]
            assert can_read(testbed.admin, "lake", file)
        bob.call("DELETE", "namespaces/free/tables/own")
