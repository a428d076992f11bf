"""Three hosts with one datanode per disk keep `rs-3-2` readable through the loss of a host."""

import json
import re

import pytest

from harness.objects import Objects
from harness.wait import wait_for

pytestmark = pytest.mark.soak

TIMERS = {
    "OZONE__SCM__HEARTBEAT": "500ms",
    "OZONE__SCM__PACK_AFTER": "5s",
    "OZONE__S3__CLIENT__EXCLUDE_FOR": "1s",
}
# Small, and striped.
SIZES = [300_000] * 12 + [4_000_000] * 3
TIMEOUT = 240


def start(site, name, disks, command):
    host = site.add_host(name, "current.deb", None, TIMERS)
    for number in range(3, disks + 1):
        host.insert_disk(f"/data{number}")
    host.run(f"{command} --disks {','.join(f'/data{number}/ozone' for number in range(1, disks + 1))}")
    host.shell("systemctl start ozone")
    host.wait_until_ready()
    return host


def wait_until_data_survives(host, *expected):
    def survives():
        status = json.loads(host.attempt("admin status --json").stdout)
        is_moving = any(problem["code"] == "CONTAINERS_MIS_REPLICATED" for problem in status["problems"])
        found = "moving" if is_moving else status["survives"]["data"]
        return found in expected or found

    wait_for(f"the data survives {expected}", survives, TIMEOUT, True)


def write(objects):
    for size in SIZES:
        objects.put(size=size)
    objects.check()


def test_shards_spread_as_hosts_join_and_are_never_crowded(site):
    first = start(site, "h1", 5, "init")
    created = first.attempt("sh bucket create /s3v/wide -r rs-6-3-1024k")
    assert created.returncode == 0 and "needs 9 datanodes, the cluster has 5" in created.stderr
    assert not first.attempt("sh bucket create /s3v/two -r TWO").stderr
    s3 = first.s3(first.access_key())
    objects = Objects.create(s3)
    first.run("sh bucket set-replication-config /s3v/kept -r rs-3-2-1024k")
    write(objects)
    wait_until_data_survives(first, "DISK")

    token = re.search(r"o3join-\S+", first.run("admin token create --role host --uses 2"))[0]
    start(site, "h2", 3, f"join h1 {token}")
    assert "does not survive the loss of a host" in first.attempt("sh bucket create /s3v/new -r rs-3-2-1024k").stderr
    third = start(site, "h3", 3, f"join h1 {token}")
    wait_until_data_survives(first, "HOST")

    # The eight datanodes that are left could take all five shards, but then three would be on one host.
    third.shell("systemctl stop ozone")
    wait_until_data_survives(first, "DISK", "NOTHING")
    write(objects)
    assert first.metric("s3g", "ozone_client_ec_fallback_blocks_total") >= 3
    third.shell("systemctl start ozone")
    wait_until_data_survives(first, "HOST")
    objects.check()
