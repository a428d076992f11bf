"""Unequal disks fill together, blocks make space for the managers, and conversions neither fill nor stall on a disk."""

import json
import os
import shutil
import time
from pathlib import Path
from typing import Any

import pytest
from botocore.exceptions import ClientError

from harness.cluster import Cluster
from harness.machine import mount_tmpfs
from harness.objects import Objects
from harness.server import Server, form_cluster
from harness.wait import wait_for

pytestmark = [pytest.mark.soak, pytest.mark.usefixtures("namespaces")]

MIB = 1 << 20
BUCKET = "data"


def own_disk(host: Server, name: str, mib: int) -> Path:
    mount_tmpfs(path := host.directory / name, f"{mib}m")
    os.chown(path, host.data.stat().st_uid, host.data.stat().st_gid)
    return path


def leave_free(disk: Path, mib: int) -> None:
    """Takes the rest of a disk's free space, as another program might."""
    with (disk / "other").open("ab") as file:
        os.posix_fallocate(file.fileno(), 0, file.tell() + shutil.disk_usage(disk).free - mib * MIB)


def status(host: Server) -> Any:
    return json.loads(host.attempt("admin status --json").stdout)


def create_bucket(cluster: Cluster, replication: str) -> Objects:
    objects = Objects(cluster.s3(), BUCKET)
    cluster.run(f"sh bucket create /s3v/{BUCKET} --user alice --replication {replication}")
    return objects


def is_accepted(objects: Objects, size: int) -> bool:
    try:
        objects.put(size=size)
    except ClientError as error:
        assert error.response["ResponseMetadata"]["HTTPStatusCode"] == 503, error
        return False
    return True


def start_with_volumes(host: Server, *volumes: Path) -> Cluster:
    host.configure("datanode", f"volumes = {json.dumps([str(volume / 'o3') for volume in volumes])}")
    host.configure("cluster", 'roles = ["scm", "om", "datanode", "s3g"]')
    cluster = form_cluster([host], managers=1)
    cluster.wait_until_healthy()
    return cluster


def start_with_disks(host: Server, sizes: list[int], replication: str) -> tuple[list[Path], Objects]:
    disks = [own_disk(host, f"disk{number}", mib) for number, mib in enumerate(sizes)]
    host.configure("cluster", 'roles = ["scm", "om", "datanode", "s3g"]')
    host.configure("om", f'replication = "{replication}"')
    host.run(f"init --managers {host.address} --disks {','.join(str(disk / 'o3') for disk in disks)}")
    host.start()
    host.run("health --wait 1min")
    host.wait_for_voters(3)
    return disks, create_bucket(Cluster([host], 1), replication)


@pytest.mark.parametrize("replication", ["RATIS/THREE", "EC/xor-2-1-1024k"])
def test_unequal_disks_take_the_space_that_the_status_calls_usable(servers, replication):
    (host,) = servers(1)
    _, objects = start_with_disks(host, [320, 640, 1280, 2560], replication)

    def usable() -> Any:
        return status(host)["capacity"]["usable"]

    wait_for("the status has the usable space", lambda: usable() and usable()["total"] > 100 * MIB)
    while len(objects.stored) * 4 * MIB < 0.9 * usable()["total"]:
        for _ in range(5):
            objects.put(size=4 * MIB)
    host.run("freon ockg -n 2000 -s 4000 -t 8 --volume s3v --bucket data")
    assert status(host)["containers"]["underReplicated"] == 0
    objects.check(*list(objects.stored)[::10])


def test_replicas_leave_a_metadata_disk_that_lacks_space(servers):
    (host,) = servers(1)
    disks, objects = start_with_disks(host, [1024] * 4, "RATIS/TWO")
    for _ in range(40):
        objects.put(size=4 * MIB)
    disk = next(disk for disk in disks if (disk / "o3/manager/om").exists())
    leave_free(disk, 70)
    wait_for("the managers have space again", lambda: shutil.disk_usage(disk).free > 100 * MIB, 120)
    objects.put(size=4 * MIB)
    objects.check()


def test_replicas_leave_a_volume_that_shares_its_file_system_with_a_manager(servers):
    (host,) = servers(1)
    shared, other = own_disk(host, "shared", 1024), own_disk(host, "other", 1024)
    host.configure("om", f'data = "{shared}/om"')
    objects = create_bucket(start_with_volumes(host, shared, other), "RATIS/ONE")
    for _ in range(40):
        objects.put(size=4 * MIB)
    leave_free(shared, 70)
    wait_for("the OM has space again", lambda: shutil.disk_usage(shared).free > 100 * MIB, 120)
    objects.check()


def test_a_conversion_runs_while_the_om_accepts_only_reads_and_deletes(servers):
    (host,) = servers(1)
    metadata = own_disk(host, "metadata", 200)
    host.configure("om", f'data = "{metadata}/om"\ndisk_reserve = "8MiB"\ninline_max = "32KiB"')
    objects = create_bucket(start_with_volumes(host, own_disk(host, "disk", 1024)), "RATIS/ONE")
    for size in [32 << 10] * 600 + [100_000, 3 * MIB]:
        objects.put(size=size)

    def is_refused() -> bool:
        if not is_accepted(objects, 100):
            return True
        leave_free(metadata, shutil.disk_usage(metadata).free * 4 // 5 // MIB)
        # The OM measures its disk five times per second.
        time.sleep(0.3)
        return False

    wait_for("the OM's disk is full", is_refused)
    assert ": done" in host.run(f"sh bucket convert /s3v/{BUCKET} --replication RATIS/ONE@HDD --wait --yes")
    objects.check()


def test_a_conversion_asks_first_if_a_backup_keeps_the_old_data(servers):
    (host,) = servers(1)
    _, objects = start_with_disks(host, [700] * 3, "RATIS/THREE")
    for _ in range(38):
        objects.put(size=4 * MIB)
    key, target = host.directory / "backup.key", host.directory / "backups"
    host.run(f"admin backup keygen {key}")
    host.run(f"admin backup create {target} --key-file {key}")
    host.fails(f"sh bucket convert /s3v/{BUCKET} --replication xor-2-1-1024k", "keeps the old data")
