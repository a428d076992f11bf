"""Random sequences of operations give the same results as on HDFS (java/differential)."""

import pytest

from harness.dev import dev_cluster
from harness.hadoop import script

pytestmark = pytest.mark.soak

GROUPS = "om.groups={staff=['alice','bob'],wheel=['alice'],guests=['carol']}"
# Odd seeds use snapshots, and even seeds use name quotas.
SEEDS = [str(seed) for seed in range(1, 21)]


@pytest.mark.parametrize("variable", ["OZONE_HDFS_URI", "OZONE_WEBHDFS_ENDPOINT"], ids=["hdfs", "webhdfs"])
def test_differential(directory, variable):
    with dev_cluster(directory, settings=[GROUPS]) as cluster:
        uri = cluster.environment[variable].replace("http://", "webhdfs://")
        print(output := script("hdfs-differential.sh", uri, *SEEDS))
        assert " 0 unknown differences" in output
