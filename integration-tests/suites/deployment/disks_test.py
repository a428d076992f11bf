"""Routine work on disks and datanodes. A disk is a tmpfs."""

import json
import signal
import tempfile
from pathlib import Path
from typing import Any

import pytest

from harness.host import Host
from harness.load import Load
from harness.logs import scratch_directory
from harness.machine import mount_tmpfs
from harness.objects import Objects
from harness.program import run
from harness.roles import CERTIFICATES, RoleCluster
from harness.wait import wait_for

pytestmark = pytest.mark.soak


class Drive:
    """A filesystem that keeps its contents while it is not mounted at a host's mount point."""

    def __init__(self, shelf: Path) -> None:
        self.home = Path(tempfile.mkdtemp(dir=shelf))
        mount_tmpfs(self.home, "2g")
        self.home.chmod(0o1777)

    def mount(self, volume: Path) -> Drive:
        volume.parent.mkdir(exist_ok=True)
        # The datanode could write to the empty mount point, if it tried.
        volume.parent.chmod(0o777)
        run(["mount", "--bind", self.home, volume.parent])
        return self


def unmount(volume: Path) -> None:
    run(["umount", "--lazy", volume.parent])


@pytest.fixture
def shelf(namespaces):
    """A directory for drives and mount points. Its files remain root's, because it is outside the test's directory."""
    with scratch_directory() as path:
        mount_tmpfs(path, "1m")
        yield path
        run(["umount", "--lazy", path])


def set_volumes(host: Host, volumes: list[Path]) -> None:
    lines = host.config.read_text().splitlines(keepends=True)
    host.config.write_text("".join(line for line in lines if not line.startswith(("volumes", "reserved"))))
    host.configure("datanode", f'volumes = {json.dumps([str(volume) for volume in volumes])}\nreserved = "1MiB"')


class Operator:
    """Runs the commands of `ozone admin datanode`."""

    def __init__(self, cluster: RoleCluster) -> None:
        self.cluster = cluster

    def run(self, line: str) -> Any:
        return self.cluster.admin(f"datanode {line}")

    def is_refused(self, line: str, cause: str) -> None:
        self.cluster.operator.fails(f"admin datanode {line}", cause)

    def disks(self, host: Host) -> dict[Path, Any]:
        return {Path(disk["path"]): disk for disk in self.run(f"disk list {host.address}")}

    def states(self, host: Host) -> list[str]:
        return [disk["state"] for disk in self.disks(host).values()]

    def obstacles(self, *hosts: Host) -> set[str]:
        """Returns the reasons of `ok-to-stop`, and checks that its exit code agrees."""
        done = self.cluster.operator.attempt(f"admin datanode ok-to-stop --json {' '.join(it.address for it in hosts)}")
        assert done.stdout, done.stderr
        reasons = {reason["reason"] for reason in json.loads(done.stdout)["reasons"]}
        assert done.returncode == (1 if reasons else 0), done.stderr
        return reasons


def restart_datanode(host: Host) -> None:
    host.kill("datanode")
    host.start("datanode")
    host.wait_until_ready("datanode")


def change(objects: Objects, puts: int = 0, deletes: int = 0) -> None:
    """Writes new objects, and deletes the oldest ones."""
    for _ in range(puts):
        objects.put()
    for key in list(objects.stored)[:deletes]:
        objects.delete(key)


def churn(objects: Objects) -> Load:
    return Load(lambda: change(objects, puts=2, deletes=1), pause=0.02)


def test_routine_work_on_disks_loses_no_object(shelf, one_host):
    """One datanode holds the only replica of each container, so a mistake of any command loses objects."""
    cluster, host, operator = one_host, one_host.first, Operator(one_host)
    volumes = [shelf / f"data{n}/ozone" for n in (1, 2, 3, 4)]
    drives = [Drive(shelf).mount(volume) for volume in volumes]
    cluster.configure(CERTIFICATES)
    set_volumes(host, volumes[:2])
    host.configure("om", 'read_token_ttl = "1s"')
    cluster.init()
    cluster.start_with_tokens()
    objects = Objects.create(cluster.s3())
    change(objects, puts=39)
    wait_for("both disks hold data", lambda: all(disk["used"] for disk in operator.disks(host).values()))

    return_after_unmount(operator, objects, volumes[1], drives[1])
    start_without_a_disk(operator, objects, volumes[:2], drives)
    refuse_bad_directories(operator, volumes, drives[1])
    add_and_drain(operator, objects, volumes)
    replace_last_replica(operator, objects, volumes[1], drives[1], volumes[0])
    resume_drain_after_kill(operator, objects, volumes[0])
    audit = (host.directory / "scm.audit").read_text()
    assert all(f"{verb}_DISK" in audit for verb in ("ADD", "REPLACE", "ENABLE", "REMOVE")), audit


def return_after_unmount(operator: Operator, objects: Objects, volume: Path, drive: Drive) -> None:
    """The disk returns with its data, and applies the deletes that it missed."""
    host = operator.cluster.first
    operator.is_refused(f"disk replace {host.address} {volume} --yes", "is working")
    unmount(volume)
    wait_for("the unmount is noticed", lambda: host.metric("datanode", "ozone_datanode_volumes_failed") == 1)
    assert f"warning: disk volume `{volume}` has failed" in (host.status("datanode", "/health/ready") or "")
    wait_for("the SCM warns", lambda: "failed disk volumes: 1" in (host.status("scm", "/health/ready") or ""))
    operator.is_refused(f"disk add {host.address} {volume}", "has failed or is not mounted")
    operator.is_refused(f"disk add {host.address} {volume.parent}/other", "no disk is mounted")
    operator.is_refused(f"disk enable {host.address} {volume}", "is its disk mounted?")
    operator.is_refused(f"disk replace {host.address} {volume} --yes --force", "no disk is mounted")
    operator.is_refused(f"disk remove {host.address} {volume} --yes", "may hold the last replica")
    change(objects, deletes=20)
    deletes = "ozone_datanode_delete_transactions_total"
    wait_for("the datanode has acknowledged deletes", lambda: host.metric("datanode", deletes))
    assert not list(volume.parent.iterdir()), "the datanode wrote to the empty mount point"
    drive.mount(volume)
    operator.run(f"disk enable {host.address} {volume}")
    objects.check()
    live = len(objects.stored) * Objects.SIZE
    wait_for("only live blocks are left", lambda: sum(disk["used"] for disk in operator.disks(host).values()) == live)


def start_without_a_disk(operator: Operator, objects: Objects, volumes: list[Path], drives: list[Drive]) -> None:
    host = operator.cluster.first
    host.kill("datanode")
    for volume in volumes:
        unmount(volume)
    host.fails("datanode", "no usable disk volume")
    drives[0].mount(volumes[0])
    host.start("datanode")
    host.wait_until_ready("datanode")
    assert operator.states(host) == ["HEALTHY", "FAILED"] and not list(volumes[1].parent.iterdir())
    drives[1].mount(volumes[1])
    wait_for("the disk returns by itself", lambda: operator.states(host) == ["HEALTHY"] * 2)
    change(objects, puts=10)
    objects.check()


def refuse_bad_directories(operator: Operator, volumes: list[Path], second_drive: Drive) -> None:
    host, spare = operator.cluster.first, volumes[2].parent
    header, cluster, datanode, volume = (volumes[0] / "VOLUME").read_text().splitlines()
    other = "0" * 32
    for name, file, lines in [
        ("photos", "holiday.jpg", []),
        ("cluster", "VOLUME", [header, f"cluster {other}", datanode, volume]),
        ("datanode", "VOLUME", [header, cluster, f"datanode {other}", volume]),
    ]:
        (spare / name).mkdir()
        (spare / name / file).write_text("".join(f"{line}\n" for line in lines))
    (spare / "locked").mkdir(0o555)
    before = (host.directory / "datanode/DISKS").read_text()
    for command, path, cause in [
        ("add", spare / "photos", "contains `holiday.jpg`"),
        ("add", spare / "cluster", "belongs to cluster"),
        ("enable", spare / "datanode", "belongs to datanode"),
        ("add", spare / "datanode/inner", "are nested"),
        ("add", volumes[0] / "inner", "are nested"),
        ("add", volumes[0].parent, "are nested"),
        ("add", spare / "typo/ozone", "does not exist"),
        ("add", spare / "locked", "cannot be written"),
        ("add", Path("data3"), "expected an absolute path"),
        ("enable", second_drive.home / "ozone", "is in use at"),
        ("remove --yes", spare, "is not a disk volume"),
        ("remove", volumes[0], "Pass --yes"),
    ]:
        operator.is_refused(f"disk {command} {host.address} {path}", cause)
    operator.run(f"disk add {host.address} {volumes[2]} --dry-run")
    assert (host.directory / "datanode/DISKS").read_text() == before and not volumes[2].exists()


def add_and_drain(operator: Operator, objects: Objects, volumes: list[Path]) -> None:
    host = operator.cluster.first
    operator.run(f"disk add {host.address} [SSD]{volumes[2]}")
    set_volumes(host, [*volumes[:2], volumes[3]])
    host.signal("datanode", signal.SIGHUP)
    wait_for("the reload adds a disk", lambda: operator.states(host) == ["HEALTHY"] * 4)
    with churn(objects) as load:
        for volume in (volumes[3], volumes[0]):
            load.advance(5)
            operator.run(f"disk remove {host.address} {volume} --yes")
            # A plain unmount fails until the datanode has closed all files.
            run(["umount", volume.parent])
    restart_datanode(host)
    assert operator.states(host) == ["REMOVED", "HEALTHY", "HEALTHY", "REMOVED"]
    assert operator.disks(host)[volumes[2]]["media"] == "SSD" and not list(volumes[0].parent.iterdir())
    objects.check()


def replace_last_replica(operator: Operator, objects: Objects, volume: Path, old: Drive, elsewhere: Path) -> None:
    """A disk is given up by force. It is not used again until an admin forces that too."""
    host = operator.cluster.first
    unmount(volume)
    new = Drive(old.home.parent).mount(volume)
    operator.is_refused(f"disk replace {host.address} {volume} --yes", "may hold the last replica")
    operator.is_refused(f"disk replace {host.address} {volume} --force", "may hold the LAST replica")
    assert not volume.exists()
    assert operator.run(f"disk replace {host.address} {volume} --yes --force")["endangered"]["count"] > 0

    unmount(volume)
    old.mount(volume)
    wait_for("the swap is noticed", lambda: operator.disks(host)[volume]["state"] == "FAILED")
    operator.is_refused(f"disk enable {host.address} {volume}", "was replaced or removed")
    restart_datanode(host)
    assert "was replaced or removed" in operator.disks(host)[volume]["detail"]
    unmount(volume)
    new.mount(volume)
    operator.run(f"disk enable {host.address} {volume}")
    old.mount(elsewhere)
    operator.is_refused(f"disk add {host.address} {elsewhere}", "is not empty")
    operator.run(f"disk enable {host.address} {elsewhere} --force")
    objects.check()


def resume_drain_after_kill(operator: Operator, objects: Objects, volume: Path) -> None:
    host = operator.cluster.first
    assert operator.disks(host)[volume]["replicas"] > 0
    operator.run(f"disk remove {host.address} {volume} --yes --no-wait")
    restart_datanode(host)
    wait_for("the drain has finished", lambda: operator.disks(host)[volume]["state"] == "REMOVED")
    objects.check()


def test_routine_work_on_datanodes_loses_no_object(shelf, hosts):
    """Under load, three hosts are restarted in turn, a disk is replaced, and a datanode is removed."""
    *managers, fourth = hosts(4)
    cluster = RoleCluster([*managers, fourth], managers=3)
    operator, volumes = Operator(cluster), [shelf / f"data{n}/ozone" for n in (1, 2)]
    cluster.configure(CERTIFICATES, scm='stale_after = "5s"\ndead_after = "15s"')
    for volume in volumes:
        Drive(shelf).mount(volume)
    set_volumes(managers[1], volumes)
    cluster.init()
    cluster.start_with_tokens()
    objects = Objects.create(cluster.s3())
    with churn(objects) as load:
        load.advance(5)
        remove_decommissioned(operator, fourth)
        assert operator.obstacles(*managers[1:]) >= {"NO_REDUNDANCY", "NO_WRITES", "OM_QUORUM", "SCM_QUORUM"}
        operator.is_refused("ok-to-stop 127.0.0.1", "no datanode, OM or SCM runs on")
        for host, following in zip(managers, managers[1:] + managers[:1], strict=True):
            restart_host(operator, load, host, following)
        unmount(volumes[0])
        load.advance(5)
        Drive(shelf).mount(volumes[0])
        operator.run(f"disk replace {managers[1].address} {volumes[0]} --yes")
        operator.run(f"ok-to-stop --wait=100s {managers[2].address}")
    managers[2].kill("datanode")
    operator.is_refused(f"remove {managers[2].address}", "neither DEAD nor DECOMMISSIONED")
    wait_for("the datanode is DEAD", lambda: operator.run("list --health dead"))
    operator.is_refused(f"remove {managers[2].address}", "is still a member of")
    operator.run(f"remove {managers[2].address} --force --yes")
    dead = 'ozone_scm_nodes{health="DEAD"}'
    wait_for("no SCM counts a DEAD datanode", lambda: not cluster.metric("scm", dead))
    managers[0].kill("datanode")
    objects.check()


def remove_decommissioned(operator: Operator, host: Host) -> None:
    operator.is_refused(f"remove {host.address}", "it is running")
    assert operator.run(f"decommission --wait=100s {host.address}")[0]["opState"] == "DECOMMISSIONED"
    host.kill("datanode")
    assert not operator.run(f"remove {host.address} --dry-run")["removed"] and len(operator.run("list")) == 4
    assert operator.run(f"remove {host.address}")["certificateId"] and len(operator.run("list")) == 3
    host.start("datanode")
    returned = wait_for("the datanode is listed again", lambda: operator.run(f"list --ip {host.address}"))
    assert returned[0]["opState"] == "DECOMMISSIONED"
    host.kill("datanode")
    assert len(operator.run("list")) == 4
    operator.run(f"remove {host.address}")


def restart_host(operator: Operator, load: Load, host: Host, following: Host) -> None:
    assert operator.run(f"ok-to-stop --wait=100s {host.address}")["okToStop"]
    for role in ("datanode", "om", "scm"):
        host.kill(role)
    load.advance(5)
    wait_for("the next host must not stop", lambda: operator.obstacles(following) >= {"NO_REDUNDANCY", "OM_QUORUM"})
    for role in ("scm", "om", "datanode"):
        host.start(role)
