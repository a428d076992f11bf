"""Upgrades the package of the latest release as the manual says, under a checked load."""

import json
import shutil

import pytest

from harness.cluster import Cluster
from harness.load import BUCKET, CheckedLoad, Gateways
from harness.machine import NETWORK
from harness.manual import code_block
from harness.package import BACKUP_TARGET, MANAGERS, PackagedHost, Site
from harness.s3 import exported
from harness.wait import wait_for
from suites.directory.policies import allow, document, path
from suites.upgrade.data import Data
from suites.upgrade.release import assert_finalized

SIMPLE_AUTH = f'[fs]\nsimple_auth_networks = ["{NETWORK}.254"]\n'


def deploy(site: Site) -> Cluster:
    settings = f'{code_block("deploy.md#Plan the cluster", "toml")}\n{SIMPLE_AUTH}'
    hosts = [site.add_host(name, "previous.deb", settings, {}) for name in [*MANAGERS, "h4"]]
    for host in hosts:
        # The test cannot resolve the hosts' names.
        host.config.write_text(f'{settings}host = "{host.address}"\n')
    site.follow("deploy.md#Deploy three hosts")
    hosts[0].wait_until_ready()
    site.follow("deploy.md#Add a host")
    cluster = Cluster(hosts, len(MANAGERS))
    cluster.wait_until_healthy()
    return cluster


def hand_over(cluster: Cluster, host: PackagedHost) -> None:
    for role, port in (("om", 9862), ("scm", 9860)):
        if cluster.leader(role) is not host:
            cluster.run(f"admin {role} transfer -n {host.name}:{port}")


def close_empty_obstacles(cluster: Cluster, host: PackagedHost) -> None:
    """Takes the manual's step for an SCM of the previous release. The current one waits for no open container."""
    verdict = json.loads(cluster.hosts[0].attempt(f"admin datanode ok-to-stop {host.name} --json").stdout)
    for reason in (it for it in verdict["reasons"] if it["reason"] == "CATCHING_UP"):
        for container in reason["containers"]["containerIDs"]:
            if cluster.admin(f"container info {container}")["state"] == "OPEN":
                print(f"closing container {container} before {host.name} stops", flush=True)
                cluster.run(f"admin container close {container}")


@pytest.mark.soak
def test_cluster_is_upgraded_downgraded_finalized_and_restored(previous_package, site: Site, cleanup):
    shutil.copy(previous_package, site.packages / "previous.deb")
    cluster = deploy(site)
    h1, h2, h3, h4 = cluster.hosts
    keys = exported(site.follow("deploy.md#Check the cluster"))
    data = Data(cluster.hosts, keys, cleanup)
    data.write_and_check()
    site.follow("backup.md#Create the backup key")
    site.follow("backup.md#Make a backup", replace=BACKUP_TARGET)
    backed_up = data.save()
    data.s3[h1].create_bucket(Bucket=BUCKET)
    load = cleanup.enter_context(CheckedLoad(Gateways(list(data.s3.values())), "upgraded/"))

    def install(package: str, *hosts: PackagedHost) -> None:
        for host in hosts:
            close_empty_obstacles(cluster, host)
            site.follow("upgrading.md#Upgrade one host", {"h2": host.name, "ozone_NEW.deb": f"/packages/{package}"})
            cluster.wait_until_healthy()
            data.write_and_check()
            print(f"{package} on {host.name}: {load.take_summary()}", flush=True)

    # Old leaders serve new followers and gateways, and then the reverse.
    install("current.deb", h2)
    hand_over(cluster, h2)
    data.write_and_check()
    for host in (h1, h2):
        assert "different versions" in host.attempt("admin upgrade finalize --yes").stderr
    install("current.deb", h4, h1, h3)
    install("previous.deb", h1, h2, h3, h4)
    cluster.wait_for_one_version()
    assert cluster.admin("fsck")["healthy"]

    install("current.deb", h4, h3, h2, h1)
    cluster.wait_for_one_version()
    assert_finalized(site.follow("upgrading.md#Finalize"))
    data.write_and_check()
    load.advance(100)
    load.stop()
    assert not load.verify()
    assert cluster.admin("fsck")["healthy"]

    site.follow("backup.md#Restore a backup", replace=BACKUP_TARGET)
    assert cluster.admin("restore report")["affectedKeys"] == []
    cluster.wait_until_healthy()
    data.revert(backed_up)
    data.check()
    data.write_and_check()


@pytest.mark.soak
def test_one_machine_goes_back_before_finalizing_and_with_a_backup_after_it(previous_package, site: Site, cleanup):
    shutil.copy(previous_package, site.packages / "previous.deb")
    h1 = site.add_host("h1", "previous.deb", None, {})
    for number in range(3, 7):
        h1.insert_disk(f"/data{number}")
    h1.config.write_text(f'{h1.config.read_text()}\n{SIMPLE_AUTH}host = "{h1.address}"\n')
    policies = document("hadoop", "hdfs", 1, [allow(1, path("/"), "read write execute", users=["root"])])
    h1.machine.path("/etc/ozone/hadoop.json").write_bytes(policies)
    h1.config.write_text(f'{h1.config.read_text()}[om.ranger.hadoop]\nfile = "/etc/ozone/hadoop.json"\n')
    data = Data([h1], exported(site.follow("one-machine.md#Set up the server")), cleanup)
    data.write_and_check()
    wait_for("the OM has Ranger's policies", lambda: h1.attempt("ranger status").returncode == 0)
    h1.run("ranger bind /s3v/hdfs hadoop")
    site.follow("backup.md#Create the backup key")
    site.follow("backup.md#Make a backup", replace=BACKUP_TARGET)
    backed_up = data.save()

    for package in ("current.deb", "previous.deb", "current.deb"):
        h1.shell(f"dpkg -i /packages/{package}; ozone config check; systemctl restart ozone; ozone health --wait 3min")
        data.write_and_check()
        assert "/s3v/hdfs" in h1.run("ranger status")
    Cluster([h1], 1).wait_for_one_version()
    assert_finalized(site.follow("upgrading.md#Finalize"))
    data.write_and_check()

    h1.shell("systemctl stop ozone; dpkg -i /packages/previous.deb")
    h1.shell("ozone restore /backup/ozone --yes; systemctl start ozone; ozone health --wait 3min")
    h1.run("admin safemode wait")
    assert h1.json("admin restore report")["affectedKeys"] == []
    data.revert(backed_up)
    data.check()
    data.write_and_check()
