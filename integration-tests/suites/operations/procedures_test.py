"""Takes one secure cluster through the procedures of the operations manual, under a checked load."""

import json
import time
from collections.abc import Callable

from cluster import DISKS, MANAGERS, SETTINGS, Cluster, wait_for
from load import BUCKET, Load, contents
from manual import code_block
from testhost import Host

# The manual's example of a backup target, and the directory that the test hosts share.
TARGET = {"/var/backups/ozone": "/backup/ozone"}
# Objects that the load never changes, so that they pass through every procedure.
OLD = {f"old/{seed}": (seed, size) for seed, size in enumerate([100, 30_000, 30_000, 2_000_000])}


class Procedures:
    """The long form also restores a pinned backup, rebuilds the SCM with a new root, and runs longer."""

    def __init__(self, cluster: Cluster, is_long: bool, seed: int, read_token_ttl: float) -> None:
        self.cluster, self.hosts, self.follow = cluster, cluster.hosts, cluster.operator.follow
        self.is_long, self.seed, self.read_token_ttl = is_long, seed, read_token_ttl

    def run(self, omitted: list[str]) -> None:
        steps: list[Callable[[], None]] = [self.deploy, self.add_host, self.replace_disk, self.drain_host]
        steps += [self.upgrade, self.lose_two_oms, self.lose_all_scms]
        steps += [self.lose_all_scms_and_the_root, self.restore_pinned] if self.is_long else []
        for step in [*steps, self.restore_unpinned, self.check]:
            if step.__name__ in omitted:
                continue
            started = time.monotonic()
            step()
            self.load.advance(300 if self.is_long else 10)
            self.cluster.wait_until_healthy()
            self.load.stop()
            assert not self.load.verify()
            assert all(self.gateways.read(key) == contents(value) for key, value in OLD.items())
            print(f"{step.__name__}: {time.monotonic() - started:.0f} s; {self.load.take_summary()}", flush=True)
            self.load.start()
        self.load.stop()

    def prepare(self, name: str) -> Host:
        host = self.cluster.boot(name)
        self.cluster.install(host, "previous.deb")
        host.path(SETTINGS).write_text(code_block("deploy.md#Plan the cluster", "toml"))
        host.run(f"install -d -o ozone -g ozone {' '.join(f'{disk}/ozone' for disk in DISKS)}")
        return host

    def deploy(self) -> None:
        for name in MANAGERS:
            self.prepare(name)
        started = time.monotonic()
        self.follow("deploy.md#Deploy three hosts")
        self.gateways = self.cluster.gateways(self.follow("deploy.md#Check the cluster"))
        for key, value in OLD.items():
            self.put(key, contents(value))
        print(f"from the installed package to the first objects: {time.monotonic() - started:.1f} s")
        settings = {host.path(SETTINGS).read_text() for host in self.hosts.values()}
        assert len(settings) == 1 and len(settings.pop().splitlines()) <= 10
        assert set(self.hosts["h2"].run("ps -C ozone -o user=").split()) == {"ozone"}
        assert len(self.cluster.admin("cert list")) > 15
        self.start_load("first/")

    def add_host(self) -> None:
        self.prepare("h4")
        self.follow("deploy.md#Add a host")
        wait_for("h4 has registered", lambda: self.datanodes() == [*MANAGERS, "h4"])

    def replace_disk(self) -> None:
        host = self.hosts["h2"]
        disk = max(DISKS, key=lambda disk: int(host.run(f"du -s {disk}/ozone/containers").split()[0]))
        assert host.run(f"ls {disk}/ozone/containers"), "the disk has no replica"
        processes = host.run("pgrep -x ozone")
        host.run(f"umount --lazy {disk}")
        wait_for("the disk has failed", lambda: "FAILED" in host.run("ozone admin datanode disk list h2"))
        assert disk in host.run("ozone health"), "the host is ready, with a warning"
        self.cluster.insert_disk(host, disk)
        self.follow("nodes-and-disks.md#Replace a failed disk", replace={"/data2": disk})
        assert host.run("ozone admin datanode disk list h2").count("HEALTHY") == len(DISKS)
        assert host.run("pgrep -x ozone") == processes, "a role was restarted"

    def drain_host(self) -> None:
        # Replicas reach h4 as new containers are opened.
        while not self.datanode("h4")["containers"]:
            for container in self.cluster.admin("container list --state OPEN"):
                self.hosts["h1"].run(f"ozone admin container close {container['containerID']}")
            self.load.advance()
        self.follow("nodes-and-disks.md#Decommission a datanode")
        self.hosts.pop("h4").power_off()
        assert self.datanodes() == MANAGERS

    def upgrade(self) -> None:
        def install(name: str, package: str) -> None:
            replace = {"h2": name, "ozone_NEW.deb": f"/packages/{package}"}
            self.follow("upgrading.md#Upgrade one host", replace=replace)
            self.hosts[name].run("ozone health --wait 3min")
            self.load.advance()

        def versions() -> set[str]:
            return {node["version"] for node in self.cluster.admin("upgrade status")["nodes"]}

        (previous,) = versions()
        first = MANAGERS if self.is_long else ["h2"]
        for name in first:
            install(name, "current.deb")
            if name != MANAGERS[-1]:
                self.cluster.refuses("ozone admin upgrade finalize --yes", "different versions")
        for name in first:
            install(name, "previous.deb")
        # The SCM lists a gateway's old version until that gateway's next report.
        wait_for("all roles report the previous version", lambda: versions() == {previous})
        for name in MANAGERS:
            install(name, "current.deb")
        self.cluster.wait_until_healthy()
        wait_for("all roles report the new version", lambda: len(found := versions()) == 1 and previous not in found)
        assert "nothing is left to finalize" in self.follow("upgrading.md#Finalize")
        assert len(versions()) == 1 and versions() != {previous}

    def lose_two_oms(self) -> None:
        # A follower may lack the last acknowledged write, so the survivor is the leader.
        roles = {member["address"]: member["role"] for member in self.cluster.admin("om roles")["members"]}
        if roles["h1:9862"] != "LEADER":
            self.hosts["h1"].run("ozone admin om transfer -n h1:9862")
        with self.load.outage():
            self.destroy(["h2", "h3"], "om")
            self.follow("recovery.md#Recover the OM from one member")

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
        if not self.hosts["h1"].path("/etc/ozone/backup.key").exists():
            self.follow("backup.md#Create the backup key")
        victim = f"victim-{is_pinned}"
        self.put(victim, contents((0, 50_000)))
        started = time.monotonic()
        self.follow("backup.md#Make a backup", replace=TARGET)
        old_load, period = self.load, (started, time.monotonic())
        for pin in [] if is_pinned else self.cluster.admin("backup pins"):
            self.hosts["h1"].run(f"ozone admin backup unpin {pin['name']} --yes")
        # A gateway may write with a grant that the backup has. A new client's block is always an orphan afterwards.
        put = f"ozone sh key put /s3v/{BUCKET}/after-the-backup object"
        self.hosts["h1"].run(f"head -c 50000 /dev/urandom >object; {put}")
        old_load.advance(50)
        old_load.stop()
        before = self.delete_counters()
        self.gateways.call(lambda s3: s3.delete_object(Bucket=BUCKET, Key=victim))
        time.sleep(self.read_token_ttl + (10 if is_pinned else 1))
        if not is_pinned:
            self.await_deletes(before)

        for host in self.hosts.values():
            host.run("systemctl stop ozone")
        self.start_load(f"restored-{is_pinned}/", is_outage=True)
        with self.load.outage():
            self.follow("backup.md#Restore a backup", replace=TARGET, statuses={0, 5})
        report = json.loads(self.hosts["h1"].attempt("ozone admin restore report --json").stdout)
        reported = {entry["key"] for entry in report["affectedKeys"]}
        unreadable = old_load.verify(period)
        print(f"the restore reports {len(reported)} keys, and {len(unreadable)} keys of the load are unreadable")
        assert reported == (set() if is_pinned else unreadable | {victim}), report
        assert not is_pinned or (not unreadable and self.gateways.read(victim) == contents((0, 50_000)))
        assert self.gateways.read("after-the-backup") is None
        assert report["orphanBlocks"] > 0, "the blocks that were written after the backup are gone"
        for key in reported:
            self.gateways.call(lambda s3, key=key: s3.delete_object(Bucket=BUCKET, Key=key))
        self.follow("recovery.md#Release the blocks of a restore")

    def check(self) -> None:
        self.follow("fsck.md#Check the cluster")
        result = self.cluster.admin("fsck")
        assert result["healthy"] and result["blocks"] > len(OLD), result

    def start_load(self, prefix: str, is_outage: bool = False) -> None:
        self.load = Load(self.gateways, prefix, self.seed, is_outage)
        self.load.start()

    def put(self, key: str, body: bytes | None) -> None:
        self.gateways.call(lambda s3: s3.put_object(Bucket=BUCKET, Key=key, Body=body))

    def datanodes(self) -> list[str]:
        return sorted(node["hostName"] for node in self.cluster.admin("datanode list"))

    def datanode(self, name: str) -> dict[str, object]:
        return next(node for node in self.cluster.admin("datanode list") if node["hostName"] == name)

    def delete_counters(self) -> tuple[float, float]:
        purged = self.cluster.metric(9874, "ozone_om_purged_blocks_total")
        return purged, self.cluster.metric(9876, "ozone_scm_delete_transactions_finished_total")

    def await_deletes(self, before: tuple[float, float]) -> None:
        """Waits until blocks have been deleted since `before`, and no delete has reached only some replicas."""

        def have_finished() -> bool:
            counters = self.delete_counters()
            time.sleep(3)
            in_flight = self.cluster.metric(9876, "ozone_scm_delete_transactions_in_flight")
            has_deleted = all(now > earlier for now, earlier in zip(counters, before, strict=True))
            return has_deleted and not in_flight and self.delete_counters() == counters

        wait_for("the deletes have finished", have_finished)

    def destroy(self, names: list[str], role: str, *others: str) -> None:
        """Kills a role on the hosts at the same time, and wipes its directories. Its supervisor then restarts it."""
        supervisor = "$(cat /run/ozone.pid)"
        process = f"$(pgrep --parent {supervisor} --full '^ozone {role} ')"
        for name in names:
            self.hosts[name].run(f"kill -STOP {supervisor} {process}")
        for name in names:
            wipe = f"cd /var/lib/ozone; rm -r {role} {' '.join(others)}"
            self.hosts[name].run(f"kill -KILL {process}; {wipe}; kill -CONT {supervisor}")
