"""Restores randomly changed buckets while processes are killed, and compares them with a model.

The buckets' owner, who is no admin, makes the changes and runs the restores. A seed repeats the changes.
"""

import secrets
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from itertools import product
from random import Random

import pytest

from harness import SEED
from harness.files import find
from harness.wait import wait_for
from suites.snapshots.buckets import READERS, FlatBucket, VersionedBucket
from suites.snapshots.model import Selection, restored, undone
from suites.snapshots.testbed import OWNER, UNDO_PREFIX, Site
from suites.snapshots.tree import TreeBucket

CODE = "xor-2-1-512k"
BUCKETS = {
    "coded-tree": (TreeBucket, {"replication": CODE, "is_encrypted": True}),
    "flat": (FlatBucket, {"replication": CODE}),
    "versions": (VersionedBucket, {"is_encrypted": True}),
    "tree": (TreeBucket, {}),
}
SCOPES = ["bucket", "directory", "key"]
SCHEDULE = ["--every=2s", "--keep=2", "--yes"]


def test_restored_buckets_equal_their_model(directory, cleanup):
    journey = Journey(directory, cleanup, ["coded-tree", "flat", "versions"])
    journey.run(passes=1, changes=12, victims={0: "all", 4: "leader"})


@pytest.mark.soak
def test_restored_buckets_equal_their_model_in_many_rounds(directory, cleanup):
    journey = Journey(directory, cleanup, list(BUCKETS))
    journey.run(
        passes=10, changes=25, victims={number: "leader" if number % 3 else "all" for number in range(0, 120, 2)}
    )


class Journey:
    def __init__(self, directory, cleanup, names):
        self.random, self.kills = Random(SEED), Counter()
        for name in ("east", "west"):
            (directory / name).mkdir()
        with ThreadPoolExecutor() as pool:
            settings = ["om.replication=RATIS/ONE"]
            starting = pool.submit(Site, directory / "west", cleanup, "--datanodes=1", settings=settings)
            self.east, self.west = Site(directory / "east", cleanup, "--oms=3"), starting.result()
        self.owner, *_ = [self.east.create_user(name) for name in (OWNER, *READERS)]
        self.buckets = [BUCKETS[name][0](self.owner, name, self.random, **BUCKETS[name][1]) for name in names]
        # A pair cannot copy a flat bucket without versions.
        self.copied = [bucket for bucket in self.buckets if type(bucket) is not FlatBucket]
        (secret := directory / "pair.secret").write_text(secrets.token_hex(32))
        self.west.pair(self.east, "east", secret, "--replica")
        self.east.pair(self.west, "west", secret, "--exclude=/s3v/flat")

    def run(self, passes, changes, victims):
        """`victims` says in which rounds the OM leader or all processes are killed."""
        for bucket in self.buckets:
            bucket.change(2 * changes)
        for number, (_, scope, bucket) in enumerate(product(range(passes), SCOPES, self.buckets)):
            self.play_round(bucket, scope, changes, victims.get(number), is_undone=number % 4 == 0 or number % 5 == 0)
        print(f"kills during a restore: {dict(self.kills)}")
        assert self.kills["leader"] and self.kills["all"]
        self.delete_snapshots()
        self.check_second_site()
        self.delete_everything()

    def play_round(self, bucket, scope, changes, victim, is_undone):
        random = self.random
        bucket.fill()
        bucket.add_moment(changes)
        moment = random.choice([bucket.moments[-1], random.choice(bucket.moments)])
        origin, source = random.choice(
            [(f"--from={moment.snapshot}", moment.state), (f"--as-of={moment.time}", bucket.state_as_of(moment))]
        )
        selection = Selection() if scope == "bucket" else bucket.choose(source, scope)
        selection, before = replace(selection, keeps_new=random.random() < 0.25), bucket.state
        arguments = [*selection.arguments(bucket.address), origin]
        print(f"restore {arguments}, killing {victim}")
        code, report = self.restore_with_kill(arguments, victim) if victim else self.owner.try_restore(*arguments)
        bucket.state, skipped = restored(before, source, selection, bucket.HAS_DIRECTORIES)
        assert (code, report["state"]) == ((1, "INCOMPLETE") if skipped else (0, "DONE")), report
        assert {change["path"].removesuffix("/") for change in report["skipped"]} == skipped
        bucket.check()
        if is_undone and bucket.state != before:
            self.undo(bucket, report, Selection(selection.target, selection.kind))
            bucket.state = undone(bucket.state, before, selection.target)
            bucket.check()

    def undo(self, bucket, report, target):
        """Undoes a restore by its ID, or with the command that release 0.3.0 has printed."""
        by_name = ["restore", *target.arguments(bucket.address), f"--from={report['undoSnapshot']}"]
        command = self.random.choice([by_name, ["restores", "undo", bucket.address, str(report["id"])]])
        print(f"undo with {command}")
        result = self.owner.json("sh", "snapshot", *command)
        assert (result["state"], result["skipped"]) == ("DONE", []), result

    def restore_with_kill(self, arguments, victim):
        """Kills at a random write to the Raft log. The first kill of each kind directly follows the restore's start."""
        site, writes = self.east, self.random.randrange(4) if self.kills[victim] else 0
        roles = [site.leader()] if victim == "leader" else list(site.cluster.roles)
        with site.stepping() as stepper, self.owner.restoring(*arguments) as finish:
            stepper.run_until("the restore has started", lambda: stepper.majority_has(UNDO_PREFIX.encode()))
            for _ in range(writes):
                stepper.step()
            for role in roles:
                site.cluster.kill(role)
            killed_at = time.time()
            stepper.end()
            site.restart(roles)
            code, report = finish()
        started_at, ended_at = (datetime.fromisoformat(report[name]).timestamp() for name in ("startTime", "endTime"))
        self.kills[victim] += started_at <= killed_at <= ended_at
        return code, report

    def delete_snapshots(self):
        """Requires that the restored data does not depend on its source."""
        for bucket in self.buckets:
            for name in self.owner.snapshots(bucket.address):
                if name.startswith(UNDO_PREFIX) or name in {moment.snapshot for moment in bucket.moments}:
                    self.owner.run("sh", "snapshot", "delete", bucket.address, name)
        self.wait_for_deletes()
        for bucket in self.buckets:
            bucket.check()
        self.east.check_consistency()

    def wait_for_deletes(self):
        def retained():
            leader = self.east.leader()
            return sum(
                self.east.metric(leader, f'ozone_om_space_bytes{{kind="{it}"}}') for it in ("snapshots", "deleting")
            )

        wait_for("the OM has freed the snapshots' blocks", retained, expected=0)

    def scheduled(self, site, bucket):
        return [name for name in site.admin.snapshots(bucket.address) if name.startswith("auto-")]

    def check_second_site(self):
        for bucket in self.buckets:
            self.owner.run("sh", "snapshot", "schedule", "set", bucket.address, *SCHEDULE)
        self.east.admin.run("site", "status", "--wait")
        for bucket in self.copied:
            bucket.check_copy(self.west)
            wait_for(f"the copy of {bucket.name} has a snapshot", lambda it=bucket: self.scheduled(self.west, it))
        self.west.check_consistency()

    def delete_everything(self):
        for bucket in self.buckets:
            wait_for(f"{bucket.name} has a snapshot", lambda it=bucket: self.scheduled(self.east, it))
        assert self.east.stored_blocks() and self.west.stored_blocks() and not has_freed_space(self.east)
        for bucket in self.buckets:
            bucket.delete_all()
        for site, buckets in [(self.east, self.buckets), (self.west, self.copied)]:
            for bucket in buckets:
                wait_for(f"{bucket.name} has no snapshot", lambda s=site, b=bucket: not self.scheduled(s, b))
                wait_for(f"{bucket.name} uses no quota", lambda s=site, b=bucket: usage(s, b), expected=(0, 0))
            wait_for("the datanodes have no blocks", site.stored_blocks, expected=0)
            wait_for("the datanodes have freed the space", lambda it=site: has_freed_space(it))
            site.check_consistency()


def usage(site, bucket):
    info = site.admin.json("sh", "bucket", "info", bucket.address)
    return info["usedBytes"], info["usedNamespace"]


def has_freed_space(site):
    """Returns whether the files of large blocks are holes but for their edges. Small blocks wait for a compaction."""
    allocated = written = 0
    for path in find(site.cluster.data, "dn*/**/*.bulk"):
        with suppress(FileNotFoundError):
            status = path.stat()
            allocated, written = allocated + status.st_blocks * 512, written + status.st_size
    return allocated <= written / 20
