"""Routine work on disks and datanodes. A disk is a tmpfs, so the scenarios need root and a new mount namespace."""

import json
import os
import random
import signal
import subprocess
import tempfile
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from hosts import CERTIFICATES, PROGRAM, Deployment, Host, deploy, fails, loopback_hosts, run, wait_for
from unprivileged import BASE


class Drive:
    """A filesystem that keeps its contents while it is not mounted at a host's mount point."""

    def __init__(self, shelf: Path) -> None:
        self.home = Path(tempfile.mkdtemp(dir=shelf))
        run(["mount", "-t", "tmpfs", "-o", "size=2g", "drive", self.home])

    def mount(self, volume: Path) -> "Drive":
        volume.parent.mkdir(exist_ok=True)
        # The datanode could write to the empty mount point, if it tried.
        volume.parent.chmod(0o777)
        run(["mount", "--bind", self.home, volume.parent])
        return self


def unmount(volume: Path) -> None:
    run(["umount", "--lazy", volume.parent])


@contextmanager
def shelf() -> Iterator[Path]:
    """Yields a directory for drives and mount points, and unmounts all of them afterwards."""
    assert os.readlink("/proc/self/ns/mnt") != os.readlink(f"/proc/{os.getppid()}/ns/mnt"), "use `unshare --mount`"
    directory = Path(tempfile.mkdtemp(dir=BASE))
    run(["mount", "-t", "tmpfs", "-o", "mode=755", "shelf", directory])
    try:
        yield directory
    finally:
        run(["umount", "--lazy", directory])


def set_volumes(host: Host, volumes: list[Path]) -> None:
    lines = [line for line in host.config.read_text().splitlines() if not line.startswith(("volumes", "reserved"))]
    at = lines.index("[datanode]") + 1
    lines[at:at] = [f"volumes = {json.dumps([str(volume) for volume in volumes])}", 'reserved = "1MiB"']
    host.config.write_text("\n".join(lines) + "\n")


class Operator:
    """Runs the commands of `ozone admin datanode`."""

    def __init__(self, cluster: Deployment) -> None:
        self.cluster = cluster

    def run(self, line: str) -> Any:
        return json.loads(self.cluster.admin(f"admin datanode {line} --json"))

    def is_refused(self, line: str, cause: str) -> None:
        variables = {"OZONE_CONFIG": str(self.cluster.first.config), **self.cluster.credentials}
        fails([PROGRAM, "admin", "datanode", *line.split()], cause, **variables)

    def disks(self, host: Host) -> dict[Path, Any]:
        return {Path(disk["path"]): disk for disk in self.run(f"disk list {host.address}")}

    def states(self, host: Host) -> list[str]:
        return [disk["state"] for disk in self.disks(host).values()]

    def obstacles(self, *hosts: Host) -> set[str]:
        """Returns the reasons of `ok-to-stop`, and checks that its exit code agrees."""
        command = [PROGRAM, "admin", "datanode", "ok-to-stop", "--json", *[host.address for host in hosts]]
        variables = {"OZONE_CONFIG": str(self.cluster.first.config), **self.cluster.credentials}
        done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=60, check=False)
        assert done.stdout, done.stderr
        reasons = {reason["reason"] for reason in json.loads(done.stdout)["reasons"]}
        assert done.returncode == (1 if reasons else 0), done.stderr
        return reasons

    def restart(self, host: Host) -> None:
        host.kill("datanode")
        host.start("datanode")
        wait_for("the datanode is ready", lambda: host.status("datanode", "/health/ready"))


class Objects:
    """The objects of a bucket, each of which is too large to be stored inline."""

    def __init__(self, cluster: Deployment) -> None:
        self.s3 = cluster.s3(cluster.access_key("alice"))
        self.s3.create_bucket(Bucket="objects")
        self.keys: list[str] = []
        self.written = 0

    @staticmethod
    def body(key: str) -> bytes:
        return random.Random(key).randbytes(100_000)

    def put(self, count: int) -> None:
        for _ in range(count):
            key = f"key{self.written}"
            self.s3.put_object(Bucket="objects", Key=key, Body=self.body(key))
            self.keys.append(key)
            self.written += 1

    def delete(self, count: int) -> None:
        for _ in range(count):
            self.s3.delete_object(Bucket="objects", Key=self.keys.pop(0))

    def check(self) -> None:
        for key in self.keys:
            assert self.s3.get_object(Bucket="objects", Key=key)["Body"].read() == self.body(key), key

    @contextmanager
    def load(self) -> Iterator[None]:
        """Writes and deletes objects meanwhile. No request may fail."""
        stop = threading.Event()

        def work() -> None:
            while not stop.wait(0.02):
                self.put(2)
                self.delete(1)

        with ThreadPoolExecutor(1) as pool:
            worker = pool.submit(work)
            try:
                yield
            finally:
                stop.set()
            worker.result()

    def wait_for_writes(self) -> None:
        target = self.written + 10
        wait_for("the load has written more objects", lambda: self.written >= target)


def disks(root: Path) -> None:
    """One datanode holds the only replica of each container, so a mistake of any command loses objects."""
    with shelf() as mounts, deploy(loopback_hosts(root, 1), managers=1) as cluster:
        host, operator = cluster.first, Operator(cluster)
        volumes = [mounts / f"data{n}/ozone" for n in (1, 2, 3, 4)]
        drives = [Drive(mounts).mount(volume) for volume in volumes]
        cluster.configure(CERTIFICATES)
        set_volumes(host, volumes[:2])
        host.config.write_text(host.config.read_text().replace("[om]", '[om]\nread_token_ttl = "1s"'))
        cluster.init()
        cluster.start_with_tokens()
        objects = Objects(cluster)
        objects.put(40)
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
    objects.delete(20)
    deletes = "ozone_datanode_delete_transactions_total"
    wait_for("the datanode has acknowledged deletes", lambda: host.metric("datanode", deletes))
    assert not list(volume.parent.iterdir()), "the datanode wrote to the empty mount point"
    drive.mount(volume)
    operator.run(f"disk enable {host.address} {volume}")
    objects.check()
    live = len(objects.keys) * len(objects.body(""))
    wait_for("only live blocks are left", lambda: sum(disk["used"] for disk in operator.disks(host).values()) == live)


def start_without_a_disk(operator: Operator, objects: Objects, volumes: list[Path], drives: list[Drive]) -> None:
    host = operator.cluster.first
    host.kill("datanode")
    for volume in volumes:
        unmount(volume)
    fails(host.role("datanode"), "no usable disk volume")
    drives[0].mount(volumes[0])
    host.start("datanode")
    wait_for("the datanode is ready", lambda: host.status("datanode", "/health/ready"))
    assert operator.states(host) == ["HEALTHY", "FAILED"] and not list(volumes[1].parent.iterdir())
    drives[1].mount(volumes[1])
    operator.run(f"disk enable {host.address} {volumes[1]}")
    objects.put(10)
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
    host.processes["datanode"].send_signal(signal.SIGHUP)
    wait_for("the reload adds a disk", lambda: operator.states(host) == ["HEALTHY"] * 4)
    with objects.load():
        for volume in (volumes[3], volumes[0]):
            objects.wait_for_writes()
            operator.run(f"disk remove {host.address} {volume} --yes")
            # A plain unmount fails until the datanode has closed all files.
            run(["umount", volume.parent])
    operator.restart(host)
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
    operator.restart(host)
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
    operator.restart(host)
    wait_for("the drain has finished", lambda: operator.disks(host)[volume]["state"] == "REMOVED")
    objects.check()


def nodes(root: Path) -> None:
    """Under load, three hosts are restarted in turn, a disk is replaced, and a datanode is removed."""
    *hosts, fourth = loopback_hosts(root, 4)
    with shelf() as mounts, deploy([*hosts, fourth], managers=3) as cluster:
        operator, volumes = Operator(cluster), [mounts / f"data{n}/ozone" for n in (1, 2)]
        cluster.configure(CERTIFICATES, scm='stale_after = "5s"\ndead_after = "15s"')
        for volume in volumes:
            Drive(mounts).mount(volume)
        set_volumes(hosts[1], volumes)
        cluster.init()
        cluster.start_with_tokens()
        objects = Objects(cluster)
        with objects.load():
            objects.wait_for_writes()
            remove_decommissioned(operator, fourth)
            assert operator.obstacles(*hosts[1:]) >= {"NO_REDUNDANCY", "NO_WRITES", "OM_QUORUM", "SCM_QUORUM"}
            operator.is_refused("ok-to-stop 127.0.0.1", "no datanode, OM or SCM runs on")
            for host, following in zip(hosts, hosts[1:] + hosts[:1], strict=True):
                restart_host(operator, objects, host, following)
            unmount(volumes[0])
            objects.wait_for_writes()
            Drive(mounts).mount(volumes[0])
            operator.run(f"disk replace {hosts[1].address} {volumes[0]} --yes")
            operator.run(f"ok-to-stop --wait=100s {hosts[2].address}")
        hosts[2].kill("datanode")
        operator.is_refused(f"remove {hosts[2].address}", "neither DEAD nor DECOMMISSIONED")
        wait_for("the datanode is DEAD", lambda: operator.run("list --health dead"))
        operator.is_refused(f"remove {hosts[2].address}", "is still a member of")
        operator.run(f"remove {hosts[2].address} --force --yes")
        dead = 'ozone_scm_nodes{health="DEAD"}'
        wait_for("no SCM counts a DEAD datanode", lambda: not any(host.metric("scm", dead) for host in hosts))
        hosts[0].kill("datanode")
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


def restart_host(operator: Operator, objects: Objects, host: Host, following: Host) -> None:
    assert operator.run(f"ok-to-stop --wait=100s {host.address}")["okToStop"]
    for role in ("datanode", "om", "scm"):
        host.kill(role)
    objects.wait_for_writes()
    wait_for("the next host must not stop", lambda: operator.obstacles(following) >= {"NO_REDUNDANCY", "OM_QUORUM"})
    for role in ("scm", "om", "datanode"):
        host.start(role)
