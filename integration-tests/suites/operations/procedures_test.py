"""Takes one secure cluster through the procedures of the operations manual, under a checked load."""

import json
import os
import shutil
import time

import pytest

from harness.cluster import Cluster
from harness.load import BUCKET, CheckedLoad, Gateways
from harness.manual import code_block
from harness.objects import Objects, contents
from harness.package import BACKUP_TARGET, DISKS, MANAGERS, PackagedHost, Site, relabel
from harness.s3 import exported
from harness.wait import wait_for

# The short form shortens the timers that it would otherwise wait for. The long form keeps the defaults.
SHORT_TIMERS = {
    "OZONE__OM__READ_TOKEN_TTL": "3s",
    "OZONE__SCM__HEARTBEAT": "200ms",
    "OZONE__SCM__REPLICATION_INTERVAL": "200ms",
    "OZONE__S3__CLIENT__EXCLUDE_FOR": "1s",
    "OZONE__S3__DRAIN_DELAY": "0s",
    "OZONE__FS__DRAIN_DELAY": "0s",
}
UNKNOWN_HOST = "255.255.255.255"
# The sizes of objects that the load never changes, so that they pass through every procedure.
OLD_SIZES = [100, 30_000, 30_000, 2_000_000]


@pytest.mark.soak
@pytest.mark.parametrize("form", ["short", "long"])
def test_cluster_keeps_its_objects_through_the_procedures_of_the_manual(site, form):
    """The upgrade starts from $OZONE_PREVIOUS_PACKAGE, or else from the same program under another version."""
    if previous := os.environ.get("OZONE_PREVIOUS_PACKAGE"):
        shutil.copy(previous, site.packages / "previous.deb")
    else:
        relabel(site.packages / "current.deb", site.packages / "previous.deb")
    Procedures(site, is_long=form == "long").run()


class Procedures:
    """The long form also restores a pinned backup, rebuilds the SCM with a new root, and runs longer."""

    def __init__(self, site: Site, is_long: bool) -> None:
        self.site, self.follow, self.is_long = site, site.follow, is_long
        self.read_token_ttl = 60 if is_long else 3
        self.hosts = {name: self.prepare(name) for name in MANAGERS}
        self.cluster = Cluster(list(self.hosts.values()), len(MANAGERS))
        self.load: CheckedLoad | None = None

    def run(self) -> None:
        steps = [self.deploy, self.add_host, self.replace_disk, self.drain_host]
        steps += [self.upgrade, self.lose_two_oms, self.lose_all_scms]
        steps += [self.lose_all_scms_and_the_root, self.restore_pinned] if self.is_long else []
        try:
            for step in [*steps, self.restore_unpinned, self.check]:
                started = time.monotonic()
                step()
                self.load.advance(150 if self.is_long else 5)
                self.wait_until_healthy()
                self.load.stop()
                assert not self.load.verify()
                self.old.check()
                print(f"{step.__name__}: {time.monotonic() - started:.0f} s; {self.load.take_summary()}", flush=True)
                self.load.start()
        finally:
            if self.load:
                self.load.stop()

    def prepare(self, name: str) -> PackagedHost:
        settings = code_block("deploy.md#Plan the cluster", "toml")
        return self.site.add_host(name, "previous.deb", settings, {} if self.is_long else SHORT_TIMERS)

    def wait_until_healthy(self) -> None:
        """Waits until all roles are ready, both groups have three healthy members and no container needs repair."""
        for host in self.hosts.values():
            host.wait_until_ready()
        self.cluster.operator.wait_for_voters(len(MANAGERS), 180)
        wait_for("the containers are healthy", lambda: self.cluster.admin("container report")["worst"], expected=[])

    def deploy(self) -> None:
        started = time.monotonic()
        self.follow("deploy.md#Deploy three hosts")
        keys = exported(self.follow("deploy.md#Check the cluster"))
        self.s3 = Gateways([host.s3(keys) for host in self.hosts.values()])
        self.s3.create_bucket(Bucket=BUCKET)
        self.old = Objects(self.s3, BUCKET)
        for number, size in enumerate(OLD_SIZES):
            self.old.put(f"old/{number}", size)
        print(f"from the installed package to the first objects: {time.monotonic() - started:.1f} s")
        settings = {host.config.read_text() for host in self.hosts.values()}
        assert len(settings) == 1 and len(settings.pop().splitlines()) <= 10
        assert set(self.hosts["h2"].shell("ps -C ozone -o user=").split()) == {"ozone"}
        assert len(self.cluster.admin("cert list")) > 15
        self.start_load("first/")

    def add_host(self) -> None:
        self.hosts["h4"] = self.prepare("h4")
        self.follow("deploy.md#Add a host")
        wait_for("h4 has registered", lambda: self.datanodes() == [*MANAGERS, "h4"])

    def replace_disk(self) -> None:
        host = self.hosts["h2"]
        blocks = "find {}/ozone/containers -ignore_readdir_race -printf '%b '"
        disk = max(DISKS, key=lambda disk: sum(map(int, host.shell(blocks.format(disk)).split())))
        assert host.shell(f"ls {disk}/ozone/containers"), "the disk has no replica"
        processes = host.shell("pgrep -x ozone")
        host.shell(f"umount --lazy {disk}")
        wait_for("the disk has failed", lambda: "FAILED" in host.run("admin datanode disk list h2"))
        assert disk in host.run("health"), "the host is ready, with a warning"
        host.insert_disk(disk)
        self.follow("nodes-and-disks.md#Replace a failed disk", replace={"/data2": disk})
        assert host.run("admin datanode disk list h2").count("HEALTHY") == len(DISKS)
        assert host.shell("pgrep -x ozone") == processes, "a role was restarted"

    def drain_host(self) -> None:
        # Replicas reach h4 as new containers are opened.
        while not self.datanode("h4")["containers"]:
            for container in self.cluster.admin("container list --state OPEN"):
                self.hosts["h1"].run(f"admin container close {container['containerID']}")
            self.load.advance()
        self.follow("nodes-and-disks.md#Remove a host")
        self.site.remove_host(self.hosts.pop("h4"))
        assert self.datanodes() == MANAGERS

    def upgrade(self) -> None:
        def install(name: str, package: str) -> None:
            replace = {"h2": name, "ozone_NEW.deb": f"/packages/{package}"}
            self.follow("upgrading.md#Upgrade one host", replace=replace)
            self.hosts[name].wait_until_ready()
            self.load.advance()

        (previous,) = self.cluster.versions()
        first = MANAGERS if self.is_long else ["h2"]
        for name in first:
            install(name, "current.deb")
            if name != MANAGERS[-1]:
                self.cluster.operator.fails("admin upgrade finalize --yes", "different versions")
        for name in first:
            install(name, "previous.deb")
        assert self.cluster.wait_for_one_version() == previous
        for name in MANAGERS:
            install(name, "current.deb")
        self.wait_until_healthy()
        current = self.cluster.wait_for_one_version()
        assert current != previous
        assert "nothing is left to finalize" in self.follow("upgrading.md#Finalize")
        assert self.cluster.versions() == {current}

    def lose_two_oms(self) -> None:
        # A follower may lack the last acknowledged write, so the survivor is the leader.
        roles = {member["address"]: member["role"] for member in self.cluster.admin("om roles")["members"]}
        if roles["h1:9862"] != "LEADER":
            self.hosts["h1"].run("admin om transfer -n h1:9862")
        with self.load.outage():
            self.destroy(["h2", "h3"], "om")
            self.follow("recovery.md#Recover from one host")

    def lose_all_scms(self) -> None:
        with self.load.outage():
            self.destroy(MANAGERS, "scm")
            self.follow("recovery.md#Rebuild the SCM")

    def lose_all_scms_and_the_root(self) -> None:
        with self.load.outage():
            self.destroy(MANAGERS, "scm", "certificates/scm")
            self.follow("recovery.md#Rebuild the SCM with a new root")

    def restore_pinned(self) -> None:
        self.restore(is_pinned=True)

    def restore_unpinned(self) -> None:
        self.restore(is_pinned=False)

    def restore(self, is_pinned: bool) -> None:
        """Deletes an object after a backup, and restores the backup when the OM would have freed the object's block."""
        if not self.hosts["h1"].machine.path("/etc/ozone/backup.key").exists():
            self.follow("backup.md#Create the backup key")
        victim = f"victim-{is_pinned}"
        self.s3.put_object(Bucket=BUCKET, Key=victim, Body=contents((0, 50_000)))
        started = time.monotonic()
        self.follow("backup.md#Make a backup", replace=BACKUP_TARGET)
        old_load, period = self.load, (started, time.monotonic())
        for pin in [] if is_pinned else self.cluster.admin("backup pins"):
            self.hosts["h1"].run(f"admin backup unpin {pin['name']} --yes")
        # A gateway may write with a grant that the backup has. A new client's block is always an orphan afterwards.
        put = f"ozone sh key put /s3v/{BUCKET}/after-the-backup object"
        self.hosts["h1"].shell(f"head -c 50000 /dev/urandom >object; {put}")
        old_load.advance(25)
        old_load.stop()
        before = self.delete_counters()
        self.s3.delete_object(Bucket=BUCKET, Key=victim)
        time.sleep(self.read_token_ttl + (10 if is_pinned else 1))
        if not is_pinned:
            self.await_deletes(before)

        for host in self.hosts.values():
            host.shell("systemctl stop ozone")
        self.start_load(f"restored-{is_pinned}/", is_outage=True)
        with self.load.outage():
            self.follow("backup.md#Restore a backup", replace=BACKUP_TARGET, statuses={0, 5})
        report = json.loads(self.hosts["h1"].attempt("admin restore report --json").stdout)
        reported = {entry["key"] for entry in report["affectedKeys"]}
        unreadable = old_load.verify(period)
        print(f"the restore reports {len(reported)} keys, and {len(unreadable)} keys of the load are unreadable")
        assert reported == (set() if is_pinned else unreadable | {victim}), report
        assert not is_pinned or (not unreadable and old_load.read(victim) == contents((0, 50_000)))
        assert old_load.read("after-the-backup") is None
        assert report["orphanBlocks"] > 0, "the blocks that were written after the backup are gone"
        for key in reported:
            self.s3.delete_object(Bucket=BUCKET, Key=key)
        self.follow("recovery.md#Release the blocks of a restore")

    def check(self) -> None:
        # A rebuilt SCM lists h4 again if it adopted a replica that names h4 before all hosts had reported.
        if UNKNOWN_HOST in self.datanodes():
            self.load.stop()
            wait_for("h4 is dead", lambda: self.datanode(UNKNOWN_HOST)["healthState"], 400, expected="DEAD")
            self.cluster.run(f"admin datanode remove {UNKNOWN_HOST}")
            self.load.start()
        assert self.datanodes() == MANAGERS
        self.follow("fsck.md#Check the cluster")
        result = self.cluster.admin("fsck")
        assert result["healthy"] and result["blocks"] > len(OLD_SIZES), result

    def start_load(self, prefix: str, is_outage: bool = False) -> None:
        self.load = CheckedLoad(self.s3, prefix)
        self.load.is_outage = is_outage
        self.load.start()

    def datanodes(self) -> list[str]:
        return sorted(node["hostName"] for node in self.cluster.admin("datanode list"))

    def datanode(self, name: str) -> dict[str, object]:
        return next(node for node in self.cluster.admin("datanode list") if node["hostName"] == name)

    def delete_counters(self) -> tuple[float, float]:
        purged = self.cluster.metric("om", "ozone_om_purged_blocks_total")
        return purged, self.cluster.metric("scm", "ozone_scm_delete_transactions_finished_total")

    def await_deletes(self, before: tuple[float, float]) -> None:
        """Waits until blocks have been deleted since `before`, and no delete has reached only some replicas."""

        def have_finished() -> bool:
            counters = self.delete_counters()
            time.sleep(3)
            in_flight = self.cluster.metric("scm", "ozone_scm_delete_transactions_in_flight")
            has_deleted = all(now > earlier for now, earlier in zip(counters, before, strict=True))
            return has_deleted and not in_flight and self.delete_counters() == counters

        wait_for("the deletes have finished", have_finished)

    def destroy(self, names: list[str], role: str, *others: str) -> None:
        """Kills a role on the hosts at the same time, and wipes its directories. Its supervisor then restarts it."""
        supervisor = "$(cat /run/ozone.pid)"
        process = f"$(pgrep --parent {supervisor} --full '^ozone {role} ')"
        for name in names:
            self.hosts[name].shell(f"kill -STOP {supervisor} {process}")
        for name in names:
            wipe = f"cd /var/lib/ozone; rm -r {role} {' '.join(others)}"
            self.hosts[name].shell(f"kill -KILL {process}; {wipe}; kill -CONT {supervisor}")
