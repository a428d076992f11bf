"""Typical workloads of HDFS clients, each with its default settings."""

import sys

import pytest

from harness.dev import dev_cluster
from harness.hadoop import script
from harness.paths import CLIENTS
from harness.program import run
from harness.tools import install

pytestmark = pytest.mark.soak


def test_go_client(directory, gateways):
    source, local = CLIENTS / "hdfs-go", {"GOTOOLCHAIN": "local"}
    install("colinmarc/hdfs", f"require_go && cd '{source}' && GOTOOLCHAIN=local go mod download")
    build = ["go", "build", "-mod=readonly", "-buildvcs=false", "-o", directory / "hdfs-go"]
    run(build, local, timeout=1800, cwd=source)
    gateways.start(0)
    gateways.start(1)
    print(run([directory / "hdfs-go", "check", ",".join(gateways.addresses)]))


def test_write_patterns_of_other_clients(gateways):
    gateways.start(0)
    # One case waits until the standby gateway gives up.
    gateways.start(1, "fs.request_timeout=2s")
    print(run([sys.executable, CLIENTS / "hdfs_writers.py", gateways.addresses[0]]))


def test_hive(directory):
    with dev_cluster(directory) as cluster:
        print(output := script("hive.sh", cluster.environment["OZONE_HDFS_URI"]))
        assert output.endswith(" passed, 0 failed\n")
