"""The `ofs://` jar with the settings and paths of a site that comes from Apache Ozone (`Site` in java/contract)."""

from harness.dev import dev_cluster
from harness.hadoop import check_contract
from harness.program import program


def test_ozone_site(directory):
    with dev_cluster(directory, settings=["fs.always_issue_tokens=true"]) as cluster:
        variables = cluster.environment | {"OZONE_TEST_SITE": str(program())}
        # The JVMs end before the optimizing compiler pays for itself. Maven does not read `OZONE_JAVA_OPTIONS`.
        variables["JAVA_TOOL_OPTIONS"] = "-XX:TieredStopAtLevel=1"
        check_contract(cluster.environment["OZONE_OFS_URI"], "Site*", variables=variables)
