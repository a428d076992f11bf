"""Upgrades four hosts from the package of release 0.1.1 as the manual says, under a checked load."""

import shutil
from copy import deepcopy
from random import Random

import hdfs_native
import pytest

from harness import SEED
from harness.cluster import Cluster
from harness.load import BUCKET, CheckedLoad, Gateways
from harness.machine import NETWORK
from harness.manual import code_block
from harness.objects import Objects
from harness.package import BACKUP_TARGET, MANAGERS, PackagedHost, Site
from harness.s3 import exported
from suites.site_replication import models

# A small object, a partial stripe, and more than one stripe.
CODED_SIZES = [30_000, 1_500_000, 2_500_000]


class Data:
    """Versioned, encrypted and erasure-coded objects and an HDFS tree, which all hosts' gateways write and read."""

    def __init__(self, hosts: list[PackagedHost], keys) -> None:
        self.hosts, self.s3, self.random = hosts, {host: host.s3(keys) for host in hosts}, Random(SEED)
        s3 = self.s3[hosts[0]]
        s3.create_bucket(Bucket=models.BUCKET)
        s3.put_bucket_versioning(Bucket=models.BUCKET, VersioningConfiguration={"Status": "Enabled"})
        hosts[0].run("sh bucket create /s3v/coded --user alice --layout OBJECT_STORE --replication xor-2-1-1024k")
        self.versions, self.tree = models.Objects(self.random), models.Tree(self.random, {})
        self.coded = Objects(Gateways(list(self.s3.values())), "coded")

    def write_and_check(self) -> None:
        for host in self.hosts:
            hdfs = hdfs_native.Client(f"hdfs://{host.address}:8020")
            for _ in range(4):
                self.tree.write(hdfs)
            for _ in range(2):
                self.versions.write(self.s3[host])
            self.coded.put(f"key{self.random.randrange(8)}", self.random.choice(CODED_SIZES))
        self.check()

    def check(self) -> None:
        self.coded.check()
        for host in self.hosts:
            self.versions.check(self.s3[host])
            assert models.read_tree(hdfs_native.Client(f"hdfs://{host.address}:8020")) == self.tree.entries, host.name


def deploy(site: Site) -> Cluster:
    settings = f'{code_block("deploy.md#Plan the cluster", "toml")}\n[fs]\nsimple_auth_networks = ["{NETWORK}.254"]\n'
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


@pytest.mark.soak
def test_cluster_is_upgraded_downgraded_finalized_and_restored(previous_package, site: Site, cleanup):
    shutil.copy(previous_package, site.packages / "previous.deb")
    cluster = deploy(site)
    h1, h2, h3, h4 = cluster.hosts
    data = Data(cluster.hosts, exported(site.follow("deploy.md#Check the cluster")))
    data.write_and_check()
    site.follow("backup.md#Create the backup key")
    site.follow("backup.md#Make a backup", replace=BACKUP_TARGET)
    backed_up = deepcopy((data.versions, data.tree, data.coded.stored))
    data.s3[h1].create_bucket(Bucket=BUCKET)
    load = cleanup.enter_context(CheckedLoad(Gateways(list(data.s3.values())), "upgraded/"))

    def install(package: str, *hosts: PackagedHost) -> None:
        for host in hosts:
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
    finalized = site.follow("upgrading.md#Finalize")
    assert "om group uses layout version 4" in finalized and "scm group uses layout version 3" in finalized
    data.write_and_check()
    load.advance(100)
    load.stop()
    assert not load.verify()
    assert cluster.admin("fsck")["healthy"]

    site.follow("backup.md#Restore a backup", replace=BACKUP_TARGET)
    assert cluster.admin("restore report")["affectedKeys"] == []
    cluster.wait_until_healthy()
    data.versions, data.tree, data.coded.stored = backed_up
    data.check()
    data.write_and_check()
