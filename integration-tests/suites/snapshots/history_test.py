"""Records a bucket after each random step, and requires that a restore gives the record of the moment that it reports.

Nothing is predicted: a record is what S3 clients saw. A restore may leave a key alone only if its version of that
moment was erased, and must then name it and fail. A seed repeats the steps.
"""

import json
from collections import Counter
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from random import Random

import pytest

from harness import SEED
from harness.wait import wait_for
from suites.s3_import.histories import listing, upload
from suites.snapshots.buckets import READERS, FlatBucket, distinct_time
from suites.snapshots.model import Selection, differences, restored
from suites.snapshots.testbed import OWNER

KEYS = ["a", "b", "d/a", "d/b", "d/ü 1", "e/a"]
# Inline, and in a block.
SIZES = [10, 30_000]
LONG_AGO = datetime(2017, 1, 1, tzinfo=UTC)
NOT_FOUND = 3


@pytest.mark.parametrize(("buckets", "rounds"), [(1, 4), pytest.param(5, 8, marks=pytest.mark.soak)])
def test_a_restore_equals_the_record_of_its_moment(small_site, owner, buckets, rounds):
    for name in READERS:
        small_site.create_user(name)
    random, outcomes = Random(SEED), Counter()
    for number in range(buckets):
        bucket = RecordedBucket(owner, f"history-{number}", random, outcomes)
        bucket.play([*bucket.STEPS, "rename", "swap", "append"])
        bucket.enable_versioning()
        for _ in range(rounds - 1):
            bucket.play(bucket.STEPS + bucket.VERSION_STEPS)
    print(dict(outcomes))
    assert all(outcomes[kind] for kind in ["versions", "snapshot", "gap", "incomplete", "refused", "undone"])
    small_site.check_consistency()


@dataclass(frozen=True)
class Record:
    """The bucket at `time`. `current` identifies the version of each key, and `stored` has all versions."""

    time: str
    state: dict
    current: dict
    stored: set
    has_history: bool


class RecordedBucket(FlatBucket):
    """Each step is a method, after which the bucket is recorded."""

    STEPS = ["put"] * 4 + ["put_parts", "copy", "delete", "delete_prefix", "tag", "share", "grant", "touch"]
    STEPS += ["put_replica", "expire", "edit_rules", "convert", "take_snapshot", "take_snapshot", "delete_snapshot"]
    STEPS += ["rewind"] * 4 + ["restore_snapshot", "restore_missing_path", "undo"]
    VERSION_STEPS = ["erase"] * 3 + ["rewind"] * 3 + ["tag_old", "delete_replica", "rewind_erased", "toggle_versioning"]

    def __init__(self, owner, name, random, outcomes):
        super().__init__(owner, name, random)
        allow = {"Effect": "Allow", "Principal": {"AWS": OWNER}, "Resource": f"arn:aws:s3:::{name}/*"}
        allow |= {"Action": ["s3:ReplicateObject", "s3:ReplicateDelete"]}
        self.s3.put_bucket_policy(Bucket=name, Policy=json.dumps({"Statement": [allow]}))
        self.outcomes, self.versioning, self.replication = outcomes, None, "THREE"
        # `snapshots` has the creation time and the record of each name, and `restores` what each ID can undo.
        self.records, self.snapshots, self.restores, self.replica_headers = [], {}, {}, {}
        self.s3.meta.events.register("before-sign.s3", self.add_replica_headers)
        self.record()

    def play(self, steps):
        for step in self.random.sample(steps, len(steps)):
            print(f"{self.name}: {step}")
            getattr(self, step)()
            self.record()

    def record(self):
        def identity(version):
            # Every write under suspended versioning has the ID `null`.
            return version["Key"], version["VersionId"], version["VersionId"] == "null" and version["LastModified"]

        self.state, versions = self.read(self.site), listing(self.s3, self.name)[0]
        current = {version["Key"]: identity(version) for version in versions if version["IsLatest"]}
        record = Record(distinct_time(), self.state, current, set(map(identity, versions)), bool(self.versioning))
        self.records.append(record)
        print(f"  at {record.time}: {sorted(current.values())}")
        return record

    def new_key(self):
        return self.random.choice(KEYS)

    def body(self):
        return self.random.randbytes(self.random.choice(SIZES))

    def options(self):
        number = str(self.random.randrange(1000))
        choices = [{"Metadata": {"n": number}}, {"Tagging": f"n={number}"}, {"ServerSideEncryption": "AES256"}]
        return {"ContentType": f"text/x-{number}"} | self.random.choice([{}, *choices])

    def put(self):
        self.s3.put_object(**self.where(self.new_key()), Body=self.body(), **self.options())

    def put_parts(self):
        upload(self.s3, self.name, self.new_key(), {1: self.body()}, **self.options())

    def copy(self):
        if versions := listing(self.s3, self.name)[0]:
            version = self.random.choice(versions)
            source = self.where(version["Key"]) | ({"VersionId": version["VersionId"]} if self.versioning else {})
            self.s3.copy_object(**self.where(self.new_key()), CopySource=source, MetadataDirective="REPLACE")

    def delete_prefix(self):
        self.delete_keys([key for key in KEYS if key.startswith("d/")])

    def touch(self):
        if keys := sorted(self.state.keys() & KEYS):
            time = self.random.choice([[], ["-t", "20170101:000000"], ["-t", "20990101:000000"]])
            self.owner.run("fs", "-touch", *time, f"{self.address}/{self.random.choice(keys)}")

    def any_version(self, kinds):
        versions = [version for kind in kinds for version in listing(self.s3, self.name)[kind]]
        version = self.random.choice(versions) if versions else None
        return version and self.where(version["Key"]) | {"VersionId": version["VersionId"]}

    def erase(self):
        """Erases a version or a delete marker, which can make an older version current again."""
        if version := self.any_version([0, 1]):
            self.s3.delete_object(**version)

    def tag_old(self):
        if version := self.any_version([0]):
            tags = [{"Key": "old", "Value": str(self.random.randrange(1000))}]
            self.s3.put_object_tagging(**version, Tagging={"TagSet": tags})

    def add_replica_headers(self, request, **_):
        for name, value in self.replica_headers.items():
            request.headers[f"x-amz-ozone-replica-{name}"] = value

    def as_import(self, write):
        """Writes like an import, which gives its version an ID and an old time."""
        key = self.new_key()
        latest = [it for kind in listing(self.s3, self.name) for it in kind if it["Key"] == key and it["IsLatest"]]
        if self.versioning == "Enabled":
            version = f"v{self.random.getrandbits(32)}"
        elif not self.versioning and not latest:
            version = "null"
        else:
            return
        self.replica_headers = {"version-id": version, "modified": str(int(LONG_AGO.timestamp() * 1000))}
        self.replica_headers |= {"after": latest[0]["VersionId"]} if latest else {}
        write(self.where(key))
        self.replica_headers = {}

    def put_replica(self):
        self.as_import(lambda where: self.s3.put_object(**where, Body=self.body()))

    def delete_replica(self):
        self.as_import(lambda where: self.s3.delete_object(**where))

    def set_rule(self, prefix, **actions):
        rule = {"ID": "rule", "Status": "Enabled", "Filter": {"Prefix": prefix}, **actions}
        self.s3.put_bucket_lifecycle_configuration(Bucket=self.name, LifecycleConfiguration={"Rules": [rule]})

    def expire(self):
        """Lets a rule expire keys, which erases their versions unless versioning is enabled, and then edits it."""
        prefix = self.new_key()[0]
        self.set_rule(prefix, Expiration={"Date": LONG_AGO})
        wait_for("the keys have expired", lambda: not self.list_keys(self.site, prefix))
        self.edit_rules()

    def edit_rules(self):
        if days := self.random.choice([0, 1, 90]):
            self.set_rule("", Expiration={"Days": 36_500}, NoncurrentVersionExpiration={"NoncurrentDays": days})
        else:
            self.s3.delete_bucket_lifecycle(Bucket=self.name)

    def convert(self):
        self.replication = "ONE" if self.replication == "THREE" else "THREE"
        options = [f"--replication={self.replication}", "--copy-retained", "--wait", "--yes"]
        result = self.site.admin.attempt("sh", "bucket", "convert", self.address, *options)
        # Noncurrent versions that a snapshot retains are converted later, between the steps.
        assert result.returncode == 0 or "snapshots retain" in result.stderr, result
        self.check()

    def set_versioning(self, status):
        self.s3.put_bucket_versioning(Bucket=self.name, VersioningConfiguration={"Status": status})
        self.versioning = status

    def toggle_versioning(self):
        self.set_versioning("Suspended" if self.versioning == "Enabled" else "Enabled")

    def enable_versioning(self):
        """Also restores two moments before the history: one before all snapshots, and one after a snapshot."""
        self.play(["put"])
        self.take_snapshot()
        early = self.record()
        self.set_versioning("Enabled")
        self.play(["put", "delete"])
        self.restore_time(self.records[0], is_whole=True)
        self.restore_time(early, is_whole=True)
        self.record()

    def take_snapshot(self):
        name = f"s{self.random.getrandbits(32)}"
        self.owner.run("sh", "snapshot", "create", self.address, name)
        created_ms = self.owner.json("sh", "snapshot", "info", self.address, name)["creationTime"]
        self.snapshots[name] = created_ms, self.record()

    def delete_snapshot(self):
        if self.snapshots:
            name = self.random.choice(sorted(self.snapshots))
            self.owner.run("sh", "snapshot", "delete", self.address, name)
            del self.snapshots[name]

    def rewind(self):
        self.restore_time(self.random.choice(self.random.choice([self.records, self.records[-8:]])))

    def rewind_erased(self):
        """Goes back to a version that no snapshot retains, and that was overwritten and erased."""
        where = self.where(self.new_key())
        version = self.s3.put_object(**where, Body=self.body()).get("VersionId", "null")
        record = self.record()
        self.s3.put_object(**where, Body=self.body())
        if version != "null":
            self.s3.delete_object(**where, VersionId=version)
        self.record()
        assert where["Key"] in self.restore_time(record, is_whole=True)

    def erased_since(self, record):
        """Returns the keys whose version in a record was erased, and is in no snapshot."""
        kept = set.intersection(*(later.stored for later in self.records if later.time >= record.time))
        kept |= {version for _, shown in self.snapshots.values() for version in shown.current.values()}
        return {key for key, version in record.current.items() if version not in kept}

    def select(self, source):
        scope = self.random.choice(["bucket", "bucket", "directory", "key"]) if source else "bucket"
        selection = Selection() if scope == "bucket" else self.choose(source, scope)
        return replace(selection, keeps_new=self.random.random() < 0.2)

    def restore_time(self, record, is_whole=False):
        """Restores the time of a record, and returns the keys that were skipped."""
        option, moment_ms = f"--as-of={record.time}", to_ms(record.time)
        if record.has_history:
            source, expected = record, {"moment": moment_ms, "snapshot": None, "historyGap": False}
        else:
            earlier = [(ms, name) for name, (ms, _) in self.snapshots.items() if ms <= moment_ms]
            if not earlier:
                return self.refuse(self.address, option)
            created_ms, name = max(earlier)
            source = self.snapshots[name][1]
            expected = {"moment": created_ms, "snapshot": name, "historyGap": bool(self.versioning)}
        self.outcomes["versions" if record.has_history else "gap" if self.versioning else "snapshot"] += 1
        selection = Selection() if is_whole else self.select(source.state)
        erased = self.erased_since(record) if record.has_history else set()
        command = ["restore", *selection.arguments(self.address), option]
        return self.restore(command, source.state, selection, expected, erased)

    def restore_snapshot(self):
        if not self.snapshots:
            self.take_snapshot()
            self.play(["put", "delete"])
        name = self.random.choice(sorted(self.snapshots))
        created_ms, source = self.snapshots[name]
        selection = self.select(source.state)
        self.outcomes["snapshot"] += 1
        command = ["restore", *selection.arguments(self.address), f"--from={name}"]
        self.restore(command, source.state, selection, {"moment": created_ms, "snapshot": name, "historyGap": False})

    def restore_missing_path(self):
        """A key that exists now, but not in the source, must not be deleted by its name."""
        record = self.record()
        key = f"typo{self.random.getrandbits(32)}"
        self.s3.put_object(**self.where(key), Body=self.body())
        self.record()
        self.refuse(f"{self.address}/{key}", f"--as-of={record.time}")
        self.s3.delete_object(**self.where(key))

    def undo(self):
        if self.restores:
            undone = self.random.choice(sorted(self.restores))
            before, selection = self.restores[undone]
            self.outcomes["undone"] += 1
            self.restore(["restores", "undo", self.address, str(undone)], before, selection, {"undone": undone})

    def refuse(self, *arguments):
        result = self.owner.attempt("sh", "snapshot", "restore", *arguments)
        assert result.returncode == NOT_FOUND, result
        self.outcomes["refused"] += 1
        self.check()

    def restore(self, command, source, selection, expected, erased=frozenset()):
        """Runs a command as a dry run and in earnest, compares the bucket, and returns the keys that were skipped."""
        print(f"  {command}; erased: {sorted(erased)}")
        before, reports = self.state, []
        for flags, field in [(["--dry-run"], "changes"), ([], "skipped")]:
            result = self.owner.attempt("sh", "snapshot", *command, *flags, "--json")
            assert result.stdout, result
            report = json.loads(result.stdout)
            skipped = {change["path"] for change in report[field] if "cause" in change}
            assert result.returncode == bool(skipped), result
            found = report | {"moment": to_ms(report["moment"]), "historyGap": bool(report["historyGap"])}
            assert {name: found[name] for name in expected} == expected, report
            reports.append((skipped, report["planned"]))
        assert reports[0] == reports[1], "the dry run differs from the restore"
        assert report["state"] == ("INCOMPLETE" if skipped else "DONE"), report
        lost = selection.part(dict.fromkeys(erased), selection.path)
        assert skipped <= {selection.target + key.removeprefix(selection.path) for key in lost}, report

        wanted = {key: it for key, it in restored(before, source, selection, False)[0].items() if key not in skipped}
        wanted |= {key: before[key] for key in skipped & before.keys()}
        wrong = differences(self.record().state, wanted)
        assert not wrong, f"{command} differs from its record:\n" + "\n".join(wrong)
        if report["undoSnapshot"]:
            self.restores[report["id"]] = before, Selection(selection.target, selection.kind)
        assert report["undoSnapshot"] or self.state == before, report
        self.outcomes["incomplete"] += bool(skipped)
        return skipped


def to_ms(time):
    return round(datetime.fromisoformat(time).timestamp() * 1000)
