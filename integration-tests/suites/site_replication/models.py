"""Random S3 and HDFS writes, each with a model of what a site must then show."""

from collections import defaultdict
from copy import deepcopy
from dataclasses import dataclass, replace
from hashlib import sha256

from hdfs_native import AclEntry, WriteOptions

from suites.s3_import.histories import KEYS, MIB, listing, upload

# The second is the root of the filesystem.
BUCKET, TREE = "objects", "hdfs"
SIZES = [0, 10, 5000, 300_000]


def digest(data):
    return sha256(data).hexdigest()[:16]


@dataclass
class Version:
    id: str
    # A delete marker has no digest.
    digest: str | None
    tags: str = ""
    is_encrypted: bool = False


class Objects:
    """The versions of each key, oldest first."""

    def __init__(self, random):
        self.keys, self._random = defaultdict(list), random

    def write(self, s3, changes_tags=True):
        random, key = self._random, self._random.choice(KEYS)
        where, history, choice = {"Bucket": BUCKET, "Key": key}, self.keys[key], random.random()
        with_data = [version for version in history if version.digest]
        if choice < 0.2:
            history.append(Version(s3.delete_object(**where)["VersionId"], None))
        elif choice < 0.4 and with_data and changes_tags:
            version = random.choice(with_data)
            version.tags = str(random.randrange(1000))
            tagging = {"TagSet": [{"Key": "n", "Value": version.tags}]}
            s3.put_object_tagging(**where, VersionId=version.id, Tagging=tagging)
        elif choice < 0.5 and with_data:
            source = random.choice(with_data)
            options = {"ServerSideEncryption": "AES256"} if source.is_encrypted else {}
            original = where | {"VersionId": source.id}
            copy = s3.copy_object(**where, CopySource=original, MetadataDirective="REPLACE", **options)
            history.append(Version(copy["VersionId"], source.digest, source.tags, source.is_encrypted))
        else:
            options = random.choice([{}, {"ServerSideEncryption": "AES256"}])
            data = random.randbytes(5 * MIB + 1 if choice > 0.99 else random.choice(SIZES))
            if len(data) > 5 * MIB:
                upload(s3, BUCKET, key, {1: data[:-1], 2: data[-1:]}, **options)
            else:
                s3.put_object(**where, Body=data, **options)
            history.append(Version(s3.head_object(**where)["VersionId"], digest(data), "", bool(options)))

    def part_in(self, s3):
        """Returns the model without the versions that a site lacks, which must be the last of each key."""
        ids, part = {entry["VersionId"] for entries in listing(s3, BUCKET) for entry in entries}, Objects(self._random)
        for key, history in self.keys.items():
            part.keys[key] = deepcopy(history[: sum(version.id in ids for version in history)])
        return part

    def after(self, part, key):
        return self.keys[key][len(part.keys[key]) :]

    def check(self, s3):
        found, latest = defaultdict(list), {}
        for entry in (entry for entries in listing(s3, BUCKET) for entry in reversed(entries)):
            version = Version(entry["VersionId"], None)
            if "Size" in entry:
                where = {"Bucket": BUCKET, "Key": entry["Key"], "VersionId": version.id}
                read, tags = s3.get_object(**where), s3.get_object_tagging(**where)["TagSet"]
                version.digest, version.is_encrypted = digest(read["Body"].read()), "ServerSideEncryption" in read
                version.tags = "".join(tag["Value"] for tag in tags)
            found[entry["Key"]].append(version)
            latest |= {entry["Key"]: version.id} if entry["IsLatest"] else {}
        histories = {key: history for key, history in self.keys.items() if history}
        # boto3 returns the markers apart from the other versions.
        assert found == {key: sorted(it, key=lambda version: not version.digest) for key, it in histories.items()}
        assert latest == {key: history[-1].id for key, history in histories.items()}


@dataclass(frozen=True, repr=False)
class Entry:
    # A directory has no data.
    data: bytes | None
    mode: int
    owner: str = "root"
    readers: tuple = ()

    def __repr__(self):
        return f"{self.data and digest(self.data)} {self.mode:o} {self.owner} {self.readers}"


def read_tree(hdfs, root=""):
    tree = {}
    for status in hdfs.list_status(root or "/", recursive=True):
        data = None if status.isdir else hdfs.read(status.path).read()
        readers = tuple(entry.name for entry in hdfs.get_acl_status(status.path).entries if entry.name)
        tree[status.path.removeprefix(root)] = Entry(data, status.permission & 0o777, status.owner, readers)
    return tree


def read_times(hdfs):
    return {status.path: status.modification_time for status in hdfs.list_status("/", recursive=True)}


class Tree:
    """The entries by their paths, and in `moments` every state that the tree has had."""

    def __init__(self, random, entries):
        self.entries, self.moments, self._random = entries, [entries], random

    def _change(self, changes):
        self.entries = {path: entry for path, entry in (self.entries | changes).items() if entry}
        self.moments.append(self.entries)

    def create(self, hdfs, path, data):
        with hdfs.create(path, WriteOptions(overwrite=True, permission=0o640)) as file:
            self._change({path: Entry(b"", 0o640)})
            file.write(data)
        self._change({path: Entry(data, 0o640)})

    def write(self, hdfs):
        random, entries = self._random, self.entries
        parent = random.choice(["", *(path for path, entry in entries.items() if entry.data is None)])
        new, old = f"{parent}/{random.choice(['a', 'b', 'a.b', 'ü 1'])}", random.choice([*entries] or [""])
        inside = {path: entry for path, entry in entries.items() if f"{path}/".startswith(f"{old}/")}
        data = random.randbytes(random.choice(SIZES))
        match random.choice(["create", "rename"] * 3 + ["mkdir"] * 2 + ["append", "delete", "chown", "chmod", "acl"]):
            case "create" if new not in entries or entries[new].data is not None:
                self.create(hdfs, new, data)
            case "mkdir" if new not in entries:
                hdfs.mkdirs(new, 0o740)
                self._change({new: Entry(None, 0o740)})
            case "rename" if old and new not in entries and parent not in inside:
                hdfs.rename(old, new)
                self._change(dict.fromkeys(inside) | {new + path.removeprefix(old): it for path, it in inside.items()})
            case "append" if old and entries[old].data is not None:
                with hdfs.append(old) as file:
                    file.write(data)
                self._change({old: replace(entries[old], data=entries[old].data + data)})
            case "delete" if len(inside) < len(entries) / 2:
                assert hdfs.delete(old, recursive=True)
                self._change(dict.fromkeys(inside))
            case "chown" if old:
                hdfs.set_owner(old, owner := random.choice(["hive", "spark"]))
                self._change({old: replace(entries[old], owner=owner)})
            case "chmod" if old:
                # The group's bits stay, because they are also the mask of an ACL.
                hdfs.set_permission(old, mode := 0o740 | random.randrange(8))
                self._change({old: replace(entries[old], mode=mode)})
            case "acl" if old:
                hdfs.modify_acl_entries(old, [AclEntry("user", "access", "r--", "audit")])
                self._change({old: replace(entries[old], readers=("audit",))})
            case _:
                self.write(hdfs)
