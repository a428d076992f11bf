"""Makes random changes in buckets with flat keys, keeps their model, and reads what their clients can see."""

import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from hashlib import md5
from urllib.parse import quote, urlencode

from harness.wait import wait_for
from suites.s3_import.histories import MIB, listing, upload
from suites.snapshots.model import Entry, Selection, differences
from suites.snapshots.testbed import OWNER, VOLUME

NAMES = ["a", "b", "a.b", "ü 1"]
# Empty, inline, in a small block, in a large one, and in several blocks.
SIZES = [0, 10, 10, 3000, 30_000, 30_000, 300_000, 2 * MIB + 5]
READERS = ["bob", "carol"]
ENCRYPTION = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}


@dataclass(frozen=True)
class Moment:
    """A snapshot with its state, and a later time before the next snapshot with its state."""

    snapshot: str
    state: dict
    time: str
    state_at_time: dict


def distinct_time():
    """Returns a time in whole milliseconds that is after all earlier changes, and before all later ones."""
    now_ms = int(time.time() * 1000) + 1
    # A whole second would also select a later snapshot of that second.
    now_ms += now_ms % 1000 == 0
    wait_for("the clock has advanced", lambda: time.time() * 1000 >= now_ms + 1)
    return datetime.fromtimestamp(now_ms // 1000, UTC).strftime(f"%Y-%m-%dT%H:%M:%S.{now_ms % 1000:03}Z")


class FlatBucket:
    """Each name in `CHANGES` is a method that returns False if the bucket has nothing to which it applies."""

    LAYOUT, HAS_DIRECTORIES = "obs", False
    CHANGES = ["put"] * 6 + ["delete", "rename"] * 2 + ["swap", "append", "tag", "share", "grant", "delete_prefix"]

    def __init__(self, owner, name, random, replication="THREE", is_encrypted=False):
        self.owner, self.site, self.name, self.random = owner, owner.site, name, random
        self.address = self.site.create_bucket(name, f"--layout={self.LAYOUT}", f"--replication={replication}")
        self.s3, self.is_encrypted, self.state, self.moments = owner.s3, is_encrypted, {}, []
        controls = {"Rules": [{"ObjectOwnership": "ObjectWriter"}]}
        self.s3.put_bucket_ownership_controls(Bucket=name, OwnershipControls=controls)
        if is_encrypted:
            self.s3.put_bucket_encryption(Bucket=name, ServerSideEncryptionConfiguration=ENCRYPTION)

    def change(self, count):
        while count:
            name = self.random.choice(self.CHANGES)
            count -= getattr(self, name)() is not False

    def update(self, changes):
        """Changes the model. None removes a path."""
        print(f"  {self.name}: " + ", ".join(("+" if entry else "-") + path for path, entry in changes.items()))
        self.state = {path: entry for path, entry in (self.state | changes).items() if entry}

    def set_attributes(self, path, **attributes):
        self.update({path: replace(self.state[path], **attributes)})

    def pick(self, accepts=lambda entry: True):
        paths = sorted(path for path, entry in self.state.items() if accepts(entry))
        return self.random.choice(paths) if paths else None

    def own_key(self):
        return self.pick(lambda entry: not entry.is_directory and entry.owner == OWNER)

    def new_key(self):
        return "/".join(self.random.choices(NAMES, k=self.random.randint(1, 3)))

    def where(self, key):
        return {"Bucket": self.name, "Key": key}

    def etag_of(self, key):
        """Returns the ETag of a key that was not written in one piece over S3, which only O3 can know."""
        return self.site.admin.s3.head_object(**self.where(key))["ETag"]

    def write(self, key):
        """Writes an object, and returns its entry."""
        random, number = self.random, str(self.random.randrange(1000))
        metadata, tags = (random.choice([(), ((name, number),)]) for name in ("meta", "tag"))
        options = {"ContentType": f"text/x-{number}", "Metadata": dict(metadata), "Tagging": urlencode(tags)}
        options |= random.choice([{}, {}, {"ServerSideEncryption": "AES256"}])
        if random.random() < 0.05:
            parts = [random.randbytes(5 * MIB), random.randbytes(1000)]
            upload(self.s3, self.name, key, dict(enumerate(parts, start=1)), **options)
            data, etag = b"".join(parts), md5(b"".join(md5(part).digest() for part in parts)).hexdigest() + "-2"
        else:
            self.s3.put_object(**self.where(key), Body=(data := random.randbytes(random.choice(SIZES))), **options)
            etag = md5(data).hexdigest()
        is_encrypted = self.is_encrypted or "ServerSideEncryption" in options
        return Entry(data, OWNER, f'"{etag}"', options["ContentType"], metadata, tags, is_encrypted)

    def put(self):
        key = self.random.choice([self.new_key(), self.own_key() or self.new_key()])
        self.update({key: self.write(key)})

    def delete(self):
        if not (key := self.pick()):
            return False
        self.s3.delete_object(**self.where(key))
        self.update({key: None})

    def delete_keys(self, keys):
        result = self.s3.delete_objects(Bucket=self.name, Delete={"Objects": [{"Key": key} for key in keys]})
        assert not result.get("Errors"), result

    def delete_prefix(self):
        prefix = self.random.choice(NAMES) + "/"
        if not (keys := [key for key in self.state if key.startswith(prefix)]):
            return False
        self.delete_keys(keys)
        self.update(dict.fromkeys(keys))

    def move(self, old, new):
        self.s3.rename_object(**self.where(new), RenameSource=quote(f"{self.name}/{old}"))
        self.update({old: None, new: self.state[old]})

    def rename(self):
        old, new = self.pick(), self.new_key()
        if old in (None, new):
            return False
        self.move(old, new)

    def swap(self):
        one, other = self.pick(), self.pick()
        if one == other or f"{one}/".startswith(f"{other}/") or f"{other}/".startswith(f"{one}/"):
            return False
        for old, new in [(one, "swapped"), (other, one), ("swapped", other)]:
            self.move(old, new)

    def append(self):
        if not (key := self.pick(lambda entry: entry.data and not entry.is_encrypted)):
            return False
        entry, data = self.state[key], self.random.randbytes(self.random.choice(SIZES[1:-1]))
        self.s3.put_object(**self.where(key), Body=data, WriteOffsetBytes=len(entry.data))
        self.update({key: replace(entry, data=entry.data + data, etag=self.etag_of(key))})

    def tag(self):
        if not (key := self.own_key()):
            return False
        value = str(self.random.randrange(1000))
        self.s3.put_object_tagging(**self.where(key), Tagging={"TagSet": [{"Key": "later", "Value": value}]})
        self.update({key: replace(self.state[key], tags=(("later", value),))})

    def share(self):
        if not (key := self.own_key()):
            return False
        reader = self.random.choice(READERS)
        self.s3.put_object_acl(**self.where(key), GrantRead=f"id={reader}", GrantFullControl=f"id={OWNER}")
        self.update({key: replace(self.state[key], s3_readers=(reader,))})

    def grant(self):
        if not (path := self.pick(lambda entry: entry.owner == OWNER)):
            return False
        entries = (f"user:{self.random.choice(READERS)}:r[ACCESS]",)
        self.owner.call("ChangeAcl", object=self.acl_object(path), mode="ACL_MODE_SET", entries=entries)
        self.set_attributes(path, native_acl=entries)

    def acl_object(self, path):
        return {"volume": VOLUME, "bucket": self.name, "key": path.encode()}

    def add_moment(self, changes):
        """Takes a snapshot, and makes random changes before and after the moment's time."""
        name, state = f"s{self.random.getrandbits(32)}", self.state
        self.owner.run("sh", "snapshot", "create", self.address, name)
        print(f"{self.name}: snapshot {name}")
        self.change(changes // 2)
        self.fill()
        self.moments.append(Moment(name, state, distinct_time(), self.state))
        print(f"{self.name}: time {self.moments[-1].time}")
        self.change(changes - changes // 2)

    def fill(self):
        """Makes sure that there is something to restore."""
        while not self.state:
            self.change(1)

    def state_as_of(self, moment):
        return moment.state

    def choose(self, source, scope):
        """Returns a random selection of a source that is not empty. `scope` is "key" or "directory"."""
        random, key = self.random, self.random.choice(sorted(source))
        if scope == "key":
            return Selection(key, "key", random.choice(["", "", f"copy/{self.new_key()}"]))
        path = key[: key.index("/") + 1] if "/" in key and random.random() < 0.5 else key[0]
        to = "" if path.startswith("c") else random.choice(["", "", "copy" + "/" * path.endswith("/")])
        return Selection(path, "prefix", to)

    def list_keys(self, site, prefix=""):
        pages = site.admin.s3.get_paginator("list_objects_v2").paginate(
            Bucket=self.name, Prefix=prefix, FetchOwner=True
        )
        return [entry for page in pages for entry in page.get("Contents", [])]

    def read_key(self, site, key):
        client, where = site.admin.s3, self.where(key)
        found, acl = client.get_object(**where), client.get_object_acl(**where)
        return Entry(
            found["Body"].read(),
            acl["Owner"]["DisplayName"],
            found["ETag"],
            found["ContentType"],
            tuple(sorted(found["Metadata"].items())),
            tuple((tag["Key"], tag["Value"]) for tag in client.get_object_tagging(**where)["TagSet"]),
            "ServerSideEncryption" in found,
            tuple(it["Grantee"]["DisplayName"] for it in acl["Grants"] if it["Permission"] == "READ"),
            self.read_native_acl(site, key),
        )

    def read_native_acl(self, site, path):
        # The first entry is the owner's.
        return tuple(site.admin.call("GetAcl", object=self.acl_object(path)).entries[1:])

    def read(self, site):
        keys = [entry["Key"] for entry in self.list_keys(site)]
        with ThreadPoolExecutor(4) as pool:
            return dict(zip(keys, pool.map(lambda key: self.read_key(site, key), keys), strict=True))

    def check(self):
        wrong = differences(self.read(self.site), self.state)
        assert not wrong, f"{self.name} differs from its model:\n" + "\n".join(wrong)

    def check_copy(self, site):
        """Compares a second site with the model. A copy has its own ETag if that of its original is not an MD5."""
        found = self.read(site)
        for path in found.keys() & self.state.keys():
            if self.state[path].etag.endswith('-0"'):
                found[path] = replace(found[path], etag=self.state[path].etag)
        wrong = differences(found, self.state)
        assert not wrong, f"the copy of {self.name} differs from its model:\n" + "\n".join(wrong)

    def delete_all(self):
        self.delete_keys(self.state)
        self.state = {}


class VersionedBucket(FlatBucket):
    """`versions` has the last known entry of every version, by its key and ID."""

    CHANGES = ["put"] * 6 + ["delete"] * 2 + ["tag", "share", "grant", "delete_prefix"]

    def __init__(self, owner, name, random, **options):
        super().__init__(owner, name, random, **options)
        self.s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
        self.versions = {}

    def current_versions(self):
        return {it["Key"]: it["VersionId"] for it in listing(self.s3, self.name)[0] if it["IsLatest"]}

    def update(self, changes):
        super().update(changes)
        for key in (key for key, entry in changes.items() if entry):
            self.versions[key, self.s3.head_object(**self.where(key))["VersionId"]] = self.state[key]

    def state_as_of(self, moment):
        return moment.state_at_time

    def check(self):
        """Also requires that a restore has neither erased nor changed a version."""
        super().check()
        for key, version in self.current_versions().items():
            assert self.versions.setdefault((key, version), self.state[key]) == self.state[key], f"{key} has changed"
        listed = {(it["Key"], it["VersionId"]): it["Size"] for it in listing(self.s3, self.name)[0]}
        assert listed == {name: len(entry.data) for name, entry in self.versions.items()}

    def delete_all(self):
        for (key, version), entry in self.versions.items():
            assert self.s3.get_object(**self.where(key), VersionId=version)["Body"].read() == entry.data, key
        for entry in (entry for entries in listing(self.s3, self.name) for entry in entries):
            self.s3.delete_object(**self.where(entry["Key"]), VersionId=entry["VersionId"])
        self.state, self.versions = {}, {}
