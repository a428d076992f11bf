"""All of Hadoop's filesystem contract tests (java/contract), over each scheme."""

import pytest

from harness.dev import dev_cluster
from harness.hadoop import check_contract

pytestmark = pytest.mark.soak


@pytest.mark.parametrize("scheme", ["hdfs", "ofs", "o3fs"])
def test_contract(directory, scheme):
    with dev_cluster(directory) as cluster:
        cluster.ozone("fs", "-mkdir", "-p", "/vol1/files")
        ofs = cluster.environment["OZONE_OFS_URI"]
        uris = {
            "hdfs": cluster.environment["OZONE_HDFS_URI"],
            "ofs": f"{ofs}/vol1/files",
            "o3fs": ofs.replace("ofs://", "o3fs://files.vol1."),
        }
        check_contract(uris[scheme])
