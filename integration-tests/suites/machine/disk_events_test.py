"""Applies random events to the disks of one secure server under a checked load, and compares it with a model.

The disks are sparse loop devices of unequal, realistic sizes. The model knows only which disk is in which slot.
"""

import json
import os
import random
import time
from contextlib import ExitStack

import pytest

from harness import IS_LONG, SEED
from harness.load import BUCKET, CheckedLoad
from harness.program import run
from harness.wait import wait_for

pytestmark = pytest.mark.soak

SIZES = ["500G", "1T", "1T", "2T", "2T", "4T", "4T"]
SLOTS = [f"/data{number}" for number in range(1, len(SIZES) + 1)]
# With seven disks, the code has five shards, and the metadata has three copies and two spare disks.
FAULTS_MAX = 2
TIMERS = {
    "OZONE__SCM__HEARTBEAT": "500ms",
    "OZONE__SCM__DEAD_AFTER": "20s",
    "OZONE__SCM__REPLICATION_INTERVAL": "1s",
    "OZONE__S3__CLIENT__EXCLUDE_FOR": "1s",
    "OZONE__DATANODE__DISK_TIMEOUT": "15s",
}
TIMEOUT = 240
# Mounts a file system that never responds, for as long as this process lives.
HANG = """
import ctypes, os, sys, time
options = f"fd={os.open('/dev/fuse', os.O_RDWR)},rootmode=40000,user_id=0,group_id=0,allow_other"
assert ctypes.CDLL(None).mount(b"hang", sys.argv[1].encode(), b"fuse", 0, options.encode()) == 0
if pid := os.fork():
    sys.exit(print(pid))
os.close(1)
os.close(2)
time.sleep(3600)
"""


class Server:
    """The server, and what an admin knows of it."""

    def __init__(self, site, directory, cleanup, rng):
        self.site, self.directory, self.cleanup, self.rng = site, directory, cleanup, rng
        self.made = self.machines = 0
        # The loop device in each slot, or None. The disks that were taken out are on the shelf.
        self.slots = {slot: self.make_disk(size) for slot, size in zip(SLOTS, SIZES, strict=True)}
        self.shelf = []
        self.install(TIMERS)
        self.host.run("admin backup keygen")
        self.host.configure("backup", 'target = "/backup"\ninterval = "1h"')
        self.start()
        self.keys = self.host.access_key()
        self.client = self.host.s3(self.keys)
        self.client.create_bucket(Bucket=BUCKET)
        self.load = CheckedLoad(self, "")

    def __getattr__(self, operation):
        """Passes the load's requests to the machine that has the disks now."""
        return getattr(self.client, operation)

    def make_disk(self, size):
        self.made += 1
        image = self.directory / f"disk{self.made}.img"
        run(["truncate", "--size", size, image])
        lazy = "lazy_itable_init=1,lazy_journal_init=1,nodiscard"
        run(["mkfs.ext4", "-q", "-T", "largefile4", "-O", "sparse_super2", "-J", "size=64", "-E", lazy, image])
        device = run(["losetup", "--find", "--show", image]).strip()
        self.cleanup.callback(run, ["losetup", "--detach", device])
        return device

    def install(self, variables):
        """Puts the disks into a new machine, on which the user `ozone` has another ID."""
        self.machines += 1
        self.host = self.site.add_host(f"h{self.machines}", "current.deb", None, variables)
        self.host.shell(f"umount /data1 /data2; mkdir -p {' '.join(SLOTS)}; usermod -u {2000 + self.machines} ozone")
        self.host.shell("chown -R ozone /var/lib/ozone")
        for slot in self.occupied():
            self.mount(slot)
        self.host.run(f"init --disks {','.join(f'{slot}/ozone' for slot in SLOTS)}")

    def start(self):
        self.host.shell("systemctl start ozone")

    def mount(self, slot):
        self.host.shell(f"mount -o noinit_itable {self.slots[slot]} {slot}")

    def unmount(self, *slots):
        self.host.shell(f"umount --lazy {' '.join(slots)}")

    def occupied(self):
        return [slot for slot, device in self.slots.items() if device]

    def vacant(self):
        return [slot for slot, device in self.slots.items() if not device]

    def metadata_slots(self):
        return [slot for slot in self.occupied() if self.host.machine.path(f"{slot}/ozone/manager/om/OM").exists()]

    def status(self):
        return json.loads(self.host.attempt("admin status --json").stdout or "{}")

    def failed_slots(self):
        listed = self.host.attempt(f"admin datanode disk list {self.host.name} --json")
        disks = json.loads(listed.stdout) if listed.returncode == 0 else []
        failed = [os.path.dirname(disk["path"]) for disk in disks if disk["state"] != "HEALTHY"]
        return sorted(failed) if len(disks) == len(SLOTS) else listed

    def verdict(self):
        status = self.status()
        if status.get("level") == ("WARNING" if self.vacant() else "OK"):
            codes = [problem["code"] for problem in status["problems"]]
            is_expected = not any(code.startswith(("CONTAINERS", "BACKUP")) for code in codes)
            return "as expected" if is_expected else (codes, self.worst_containers())
        return status.get("problems", status)

    def worst_containers(self):
        worst = json.loads(self.host.attempt("admin container report --json").stdout or "{}").get("worst", [])[:3]
        return [(it, self.host.attempt(f"admin container info {it['containerID']}").stdout) for it in worst]

    def check(self):
        """Waits until the server has repaired itself, and reports exactly the vacant slots."""
        wait_for("the vacant slots are the failed disks", self.failed_slots, TIMEOUT, self.vacant())
        self.host.wait_until_ready()
        wait_for("three disks have the metadata", lambda: len(self.metadata_slots()), TIMEOUT, 3)
        self.host.wait_for_voters(3, TIMEOUT)
        wait_for("the status is OK unless a slot is vacant", self.verdict, TIMEOUT, "as expected")
        for slot in self.vacant():
            assert not self.host.shell(f"ls -A {slot}"), "the server wrote to the system disk"

    def logged(self, text):
        return (self.host.directory / "ozone.log").read_text().count(text)

    def shuffle(self):
        self.slots = dict(zip(SLOTS, self.rng.sample(list(self.slots.values()), len(SLOTS)), strict=True))

    # The events. One that cannot happen now returns False.

    def pull_a_disk(self):
        if len(self.vacant()) == FAULTS_MAX:
            return False
        slot = self.rng.choice(self.metadata_slots() + self.occupied())
        self.unmount(slot)
        self.shelf.append(self.slots[slot])
        self.slots[slot] = None
        return True

    def return_a_disk(self):
        if not self.shelf:
            return False
        slot = self.rng.choice(self.vacant())
        self.slots[slot] = self.shelf.pop(self.rng.randrange(len(self.shelf)))
        self.mount(slot)
        # The disk may have the user ID of an earlier machine.
        if self.host.shell(f"stat -c %U {slot}/ozone/VOLUME").strip() != "ozone":
            self.host.run("init")
        return True

    def pull_or_return_a_disk(self):
        return self.return_a_disk() or self.pull_a_disk()

    def replace_a_disk(self):
        # With two vacant slots, the admin could not know which of the disks on the shelf is given up.
        if len(self.shelf) != 1:
            return False
        (slot,), self.shelf = self.vacant(), []
        self.slots[slot] = self.make_disk(self.rng.choice(SIZES))
        self.mount(slot)
        self.host.shell(f"install -d -o ozone -g ozone {slot}/ozone")
        self.host.run(f"admin datanode disk replace {self.host.name} {slot}/ozone --yes")
        return True

    def list_a_disk_that_is_not_mounted(self):
        before = self.host.config.read_text()
        self.host.shell("install -d -o ozone -g ozone /bare/ozone")
        self.host.config.write_text(before.replace("\ndisks = [", '\ndisks = ["/bare/ozone", '))
        self.host.fails("config check", "`/bare/ozone` is on the system disk")
        self.host.shell("kill -HUP $(cat /run/ozone.pid)")
        wait_for("the status names the directory", lambda: "/bare/ozone" in str(self.status()), TIMEOUT)
        assert self.status()["level"] == "WARNING" and not self.host.shell("ls -A /bare/ozone")
        self.host.config.write_text(before)
        self.host.shell("systemctl reload ozone")
        wait_for("the status forgets the directory", lambda: "/bare/ozone" not in str(self.status()), TIMEOUT)
        return True

    def fill_a_disk(self):
        others = [slot for slot in self.occupied() if slot not in self.metadata_slots()]
        if len(self.vacant()) == FAULTS_MAX:
            return False
        slot = self.rng.choice(others)
        self.host.shell(f"fallocate -l $(df --output=avail -B1 {slot} | tail -1) {slot}/filler")
        wait_for("the status warns", lambda: "DISK_NEARLY_FULL" in str(self.status()), TIMEOUT)
        self.load.advance(30)
        self.host.shell(f"rm {slot}/filler")
        return True

    def fill_a_metadata_disk(self):
        if len(self.vacant()) == FAULTS_MAX:
            return False
        slot = self.rng.choice(self.metadata_slots())

        def fill_and_look():
            # The replicas that leave would free enough space. On ext4, a request for too much takes what there is.
            self.host.machine.attempt(f"fallocate -l 5T {slot}/filler")
            return slot not in self.metadata_slots()

        wait_for("the metadata has left the disk", fill_and_look, TIMEOUT)
        self.host.shell(f"rm {slot}/filler")
        return True

    def freeze_each_metadata_disk_for_a_while(self):
        if len(self.vacant()) == FAULTS_MAX:
            return False
        for slot in self.metadata_slots():
            self.host.shell(f"fsfreeze --freeze {slot}")
            try:
                wait_for("the disk is reported", self.failed_slots, TIMEOUT, sorted([slot, *self.vacant()]))
                wait_for("the status names the disk", lambda it=slot: f"Disk {it}/" in str(self.status()), TIMEOUT)
            finally:
                self.host.shell(f"fsfreeze --unfreeze {slot}")
            self.check()
        return True

    def swap_two_disks_while_running(self):
        one, other = self.rng.sample(self.occupied(), 2)
        starts = self.logged("started a role")
        self.unmount(one, other)
        self.slots[one], self.slots[other] = self.slots[other], self.slots[one]
        self.mount(one)
        self.mount(other)
        wait_for("both datanodes have restarted", lambda: self.logged("started a role") >= starts + 2, TIMEOUT)
        return True

    def reboot_with_other_mount_points(self):
        self.host.shell("systemctl stop ozone")
        self.unmount(*self.occupied())
        self.shuffle()
        for slot in self.occupied():
            self.mount(slot)
        self.start()
        return True

    def reboot_with_a_disk_that_hangs(self):
        if len(self.vacant()) == FAULTS_MAX:
            return False
        slot = self.rng.choice(self.metadata_slots())
        self.host.shell("systemctl stop ozone")
        pid = int(self.host.shell(f'python3 -c "$HANG" {slot}', HANG=HANG))
        started = time.monotonic()
        self.start()
        self.load.advance(1)
        print(f"the server serves {time.monotonic() - started:.1f} s after its start, with a disk that hangs")
        assert self.logged(f"the disk `{slot}/ozone` does not respond")
        wait_for("the disk is reported", self.failed_slots, TIMEOUT, sorted([slot, *self.vacant()]))
        # The I/O errors of the dying mount keep the disk out of use until the next start.
        self.host.shell(f"kill {pid}; systemctl stop ozone; umount --lazy {slot}")
        self.start()
        return True

    def lose_two_metadata_disks_for_a_while(self):
        lost = self.rng.sample(self.metadata_slots(), 2)
        refusals = self.logged("failed to describe")
        self.unmount(*lost)
        wait_for("the status is critical", lambda: self.status().get("level"), TIMEOUT, "CRITICAL")
        # Without a majority, the missing copies are all that can bring it back.
        wait_for("a rebuild is refused", lambda: self.logged("failed to describe") > refusals, TIMEOUT)
        assert len(self.metadata_slots()) == 1
        for slot in lost:
            self.mount(slot)
        return True

    def move_to_another_machine(self):
        self.host.shell("systemctl stop ozone")
        self.unmount(*self.occupied())
        self.site.remove_host(self.host)
        self.shuffle()
        self.install({})
        shown = self.host.run("config show")
        assert 'target = "/backup"' in shown and 'dead_after = "20s"' in shown, shown
        self.start()
        self.client = self.host.s3(self.keys)
        return True


# Each event, and whether requests may fail during it.
EVENTS = [
    (Server.pull_a_disk, False),
    (Server.pull_a_disk, False),
    (Server.return_a_disk, False),
    (Server.replace_a_disk, False),
    (Server.list_a_disk_that_is_not_mounted, False),
    (Server.fill_a_disk, False),
    (Server.fill_a_metadata_disk, True),
    (Server.freeze_each_metadata_disk_for_a_while, True),
    (Server.swap_two_disks_while_running, True),
    (Server.reboot_with_other_mount_points, True),
    (Server.reboot_with_a_disk_that_hangs, True),
    (Server.lose_two_metadata_disks_for_a_while, True),
    (Server.move_to_another_machine, True),
]


def test_the_server_serves_and_reports_as_the_model_says(site, directory, cleanup):
    rng = random.Random(SEED)
    server = Server(site, directory, cleanup, rng)
    with server.load:
        server.load.advance()
        server.check()
        for _ in range(2 if IS_LONG else 1):
            # An event that cannot happen yet waits for its next turn, and a returning disk makes room for it.
            turns = rng.sample(EVENTS, len(EVENTS))
            for number, (event, is_outage) in enumerate(turns):
                with ExitStack() as stack:
                    if is_outage:
                        stack.enter_context(server.load.outage())
                    has_happened = event(server)
                    print(time.strftime("%T"), event.__name__, has_happened, server.slots, flush=True)
                    server.check()
                if not has_happened:
                    assert number < 10 * len(EVENTS), f"{event.__name__} never happens"
                    turns += [(Server.pull_or_return_a_disk, False), (event, is_outage)]
                server.load.advance()
    assert not server.load.verify()
    assert not server.logged("reported as corrupt")
    server.host.run("admin fsck")
