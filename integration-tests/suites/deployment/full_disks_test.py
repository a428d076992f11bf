"""Fills each disk to which a role writes. No role exits, and the cluster recovers when the space returns."""

import errno
import itertools
import json
import os
import shutil
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from botocore.exceptions import ClientError

from harness.cluster import Cluster
from harness.machine import mount_tmpfs
from harness.objects import Objects, read
from harness.server import Server, form_cluster
from harness.wait import wait_for

pytestmark = pytest.mark.soak

MIB = 1 << 20
RESERVE = 'disk_reserve = "8MiB"'
RESTART = "a role has ended"
BUCKET = "filler"


def own_disk(host: Server, path: Path, mib: int) -> Path:
    mount_tmpfs(path, f"{mib}m")
    os.chown(path, host.data.stat().st_uid, host.data.stat().st_gid)
    return path


def fill_with_another_file(disk: Path) -> None:
    with pytest.raises(OSError, match=os.strerror(errno.ENOSPC)), (disk / "other").open("ab", buffering=0) as file:
        while True:
            file.write(bytes(MIB))


def problem(host: Server, code: str) -> str:
    """Returns the messages of a problem in the status, whose exit code is not 0 while there is one."""
    problems = json.loads(host.attempt("admin status --json").stdout)["problems"]
    return " ".join(it["message"] for it in problems if it["code"] == code)


def is_accepted(s3: Any, key: str, **options: Any) -> bool:
    try:
        s3.put_object(Bucket=BUCKET, Key=key, **options)
    except ClientError as error:
        assert error.response["ResponseMetadata"]["HTTPStatusCode"] == 503, error
        return False
    return True


def inline_object() -> dict[str, Any]:
    return {"Body": os.urandom(4096)}


def large_inline_object() -> dict[str, Any]:
    return {"Body": os.urandom(32 << 10)}


def plain_row() -> dict[str, Any]:
    return {"Metadata": {"filler": os.urandom(1000).hex()}}


def rounds_of_writes(s3: Any, contents: Callable[[], dict[str, Any]]) -> Iterator[list[bool]]:
    """Writes 100 new keys per round, and yields which of them were accepted."""
    with ThreadPoolExecutor(8) as pool:
        for first in range(0, 50_000, 100):
            yield list(pool.map(lambda n: is_accepted(s3, f"key{n:05}", **contents()), range(first, first + 100)))
    raise AssertionError("the disk did not fill")


def delete_keys(s3: Any, step: int) -> int:
    """Deletes one key out of each `step`, and returns their number."""
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=BUCKET, Prefix="key")
    keys = [{"Key": entry["Key"]} for page in pages for entry in page.get("Contents", [])][::step]
    assert keys
    for first in range(0, len(keys), 500):
        assert "Errors" not in s3.delete_objects(Bucket=BUCKET, Delete={"Objects": keys[first : first + 500]})
    return len(keys)


def start_with_om_disks(hosts: list[Server], sizes: list[int]) -> tuple[Cluster, list[Path], Any]:
    disks = [own_disk(host, host.directory / "ssd", mib) for host, mib in zip(hosts, sizes, strict=True)]
    for host, disk in zip(hosts, disks, strict=True):
        host.configure("om", f'data = "{disk}/om"\ninline_max = "32KiB"\n{RESERVE}')
        host.variables["OZONE__CLUSTER__ROLES"] = "scm,om,datanode" + (",s3g" if host is hosts[0] else "")
    cluster = form_cluster(hosts, managers=len(hosts))
    cluster.wait_until_healthy()
    s3 = cluster.s3()
    s3.create_bucket(Bucket=BUCKET)
    s3.put_object(Bucket=BUCKET, Key="a-kept-object", Body=b"kept")
    return cluster, disks, s3


@pytest.mark.parametrize(("contents", "step"), [(inline_object, 2), (plain_row, 1)])
def test_deletes_empty_the_disks_of_all_oms(namespaces, servers, contents, step):
    hosts = servers(3)
    cluster, disks, s3 = start_with_om_disks(hosts, [40] * 3)
    # A member first frees its log, so the disks are full only when refusals last through several cleanups.
    refusals = 0
    for accepted in rounds_of_writes(s3, contents):
        refusals = 0 if any(accepted) else refusals + 1
        if refusals == 6:
            break
        time.sleep(min(refusals, 1))
    message = problem(cluster.first, "MANAGER_DISK_FULL")
    assert all(
        f"{host.address}:9862 in `{disk}/om`" in message for host, disk in zip(hosts, disks, strict=True)
    ), message
    assert not any(RESTART in host.log() for host in hosts)

    cluster.kill_all()
    for host in hosts:
        host.start()
    cluster.wait_until_healthy()
    assert read(s3, BUCKET, "a-kept-object") == b"kept"
    deleted = delete_keys(s3, step)
    for number in range(deleted // 3):
        wait_for("the space of the deleted keys returns", partial(is_accepted, s3, f"new{number}", **contents()))
    assert not any(RESTART in host.log() for host in hosts)


def test_one_full_om_hands_over_falls_behind_and_returns_after_deletes(namespaces, servers):
    hosts = servers(3)
    cluster, _, s3 = start_with_om_disks(hosts, [30, 2000, 2000])
    small = hosts[0]
    cluster.run(f"admin om transfer --new-leader-id {small.address}:9862")
    for accepted in rounds_of_writes(s3, large_inline_object):
        if all(accepted) and small.has_logged("om", "falling behind"):
            break
    assert cluster.leader("om") is not small
    # The log that the member lacks is now larger than its disk.
    assert all(map(all, itertools.islice(rounds_of_writes(s3, large_inline_object), 7)))
    # A member lags only once it has been behind for two seconds.
    wait_for("the status names the member", lambda: small.address in problem(hosts[1], "OM_MEMBER_LAGGING"))

    delete_keys(s3, 1)
    cluster.first.wait_for_voters(3, 180)
    wait_for("no OM is full", lambda: cluster.metric("om", "ozone_consensus_disk_full") == 0)
    assert not any(RESTART in host.log() for host in hosts)


def test_other_programs_fill_all_disks_but_the_volume(namespaces, servers):
    (host,) = servers(1)
    sizes = {"om": 40, "scm": 40, "state": 8, "keys": 8, "log": 2, "audit": 2, "backups": 8}
    disks = {name: own_disk(host, host.directory / name, mib) for name, mib in sizes.items()}
    volume = own_disk(host, host.directory / "hdd", 1000) / "o3"
    host.configure("om", f'data = "{disks["om"]}/o3"\n{RESERVE}\nread_token_ttl = "2s"')
    host.configure("scm", f'data = "{disks["scm"]}/o3"\n{RESERVE}')
    host.configure("datanode", f'data = "{disks["state"]}/o3"\nvolumes = ["{volume}"]')
    host.configure("cluster", f'certificates = "{disks["keys"]}/o3"\nroles = ["scm", "om", "datanode", "s3g"]')
    host.configure("telemetry", f'log_file = "{disks["log"]}/o3.log"\naudit_file = "{disks["audit"]}/o3.log"')
    cluster = form_cluster([host], managers=1)
    cluster.wait_until_healthy()
    key_file = cluster.admin("backup keygen")["file"]
    host.configure("backup", f'target = "{disks["backups"]}"\nkey_file = "{key_file}"\npin = false')
    objects = Objects(cluster.s3(), BUCKET)
    cluster.run(f"sh bucket create /s3v/{BUCKET} --user alice --replication RATIS/ONE")
    objects.put()
    large = objects.put(size=20 * MIB)
    used = shutil.disk_usage(volume).used

    # The restart also gives the SCM a new term, which the datanode must store before it deletes.
    host.kill()
    for disk in disks.values():
        fill_with_another_file(disk)
    host.start()
    cluster.wait_until_healthy()
    objects.check()
    assert not is_accepted(objects.s3, "new", Body=b"x")
    objects.delete(large)
    wait_for("the datanode has freed the blocks", lambda: shutil.disk_usage(volume).used < used - 15 * MIB)

    identity = disks["keys"] / "o3/datanode/identity.pem"
    before = identity.read_bytes()
    cluster.run("admin cert rotate-ca --wait")
    wait_for("the new certificate is stored", lambda: identity.read_bytes() != before)

    message = problem(host, "MANAGER_DISK_FULL")
    assert all(f"`{disks[role]}/o3`" in message for role in ("om", "scm")), message
    # The message lists only the first paths, so each disk is freed once it was named.
    unnamed = {name for name in disks if name not in ("om", "scm")}

    def free_named_disks() -> set[str]:
        message = problem(host, "ROLE_DISK_FULL")
        for name in [name for name in unnamed if f"`{disks[name]}" in message]:
            (disks[name] / "other").unlink()
            unnamed.remove(name)
        return unnamed

    wait_for("the status has named each disk", free_named_disks, expected=set())
    for role in ("om", "scm"):
        (disks[role] / "other").unlink()
    wait_for("writes resume", lambda: is_accepted(objects.s3, "new", Body=bytes(MIB)))
    wait_for("the status names no other disk", lambda: not problem(host, "ROLE_DISK_FULL"))
    wait_for("the audit log resumes", lambda: f"{BUCKET}/new" in (disks["audit"] / "o3-om.log").read_text())
    assert RESTART not in host.log() + (disks["log"] / "o3.log").read_text()
