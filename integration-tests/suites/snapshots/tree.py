"""Makes random changes over S3 and `hdfs://` in a bucket with directories, and keeps its model."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

from hdfs_native import AclEntry, WriteOptions

from suites.snapshots.buckets import NAMES, READERS, SIZES, FlatBucket
from suites.snapshots.model import Entry, Selection, ancestors, made_explicit, subtree, with_emptied_kept
from suites.snapshots.testbed import OWNER

TRASH = f".Trash/{OWNER}/Current"
# The mode that an object shows if it has none. No change of the model chooses this one.
NO_MODE = 0o644
DEFAULT_TYPE = "binary/octet-stream"


class TreeBucket(FlatBucket):
    """The owner makes all changes but `chown`. Every directory lets her in, but other users' files do not."""

    LAYOUT, HAS_DIRECTORIES = "fso", True
    CHANGES = ["put", "create", "rename"] * 4 + ["mkdir", "append", "chmod", "swap"] * 2
    CHANGES += ["delete", "trash", "change_type", "chown", "setfacl", "setfattr", "tag", "share", "grant"]

    def __init__(self, owner, name, random, **options):
        super().__init__(owner, name, random, **options)
        self.root_group = self.site.hdfs.get_file_info(self.address).group

    def full(self, path):
        return f"{self.address}/{path}"

    def update(self, changes):
        super().update(changes)
        self.state = with_emptied_kept(self.state)

    def set_attributes(self, path, **attributes):
        super().set_attributes(path, is_implicit=False, **attributes)

    def pick(self, accepts=lambda entry: True):
        """Spares the trash's own directories. Nothing can be moved into a trash that another user owns."""
        paths = sorted(path for path, entry in self.state.items() if accepts(entry) and path not in ancestors(TRASH))
        return self.random.choice(paths) if paths else None

    def own_path(self):
        return self.pick(lambda entry: entry.owner == OWNER)

    def group_for(self, path):
        parents = [self.state[parent] for parent in ancestors(path) if parent in self.state]
        return parents[-1].group if parents else self.root_group

    def new_path(self):
        """Returns a free path in an existing directory."""
        directories = {path for path, it in self.state.items() if it.is_directory and path.count("/") < 3}
        parents = ["", *sorted(f"{path}/" for path in directories - set(ancestors(TRASH)))]
        free = [parent + name for parent in parents for name in NAMES if parent + name not in self.state]
        return self.random.choice(free) if free else f"n{self.random.getrandbits(32)}"

    def put(self):
        if (key := self.own_key()) and self.random.random() < 0.3:
            old = self.state[key]
            group = self.group_for(key) if old.mode == NO_MODE else old.group
            entry = replace(self.write(key), group=group, mode=old.mode, posix_acl=old.posix_acl)
            return self.update({key: entry})
        key = path = self.new_path()
        group, changes = self.group_for(path), {}
        if self.random.random() < 0.3:
            # The missing parent is created.
            key, changes = f"{path}/a", {path: Entry(None, OWNER, group=group, mode=0o755, is_implicit=True)}
        return self.update(changes | {key: replace(self.write(key), group=group, mode=NO_MODE)})

    def create(self, path=None):
        path = path or self.random.choice([self.new_path(), self.new_path(), self.own_key() or self.new_path()])
        data = self.random.randbytes(self.random.choice(SIZES))
        with self.site.hdfs.create(self.full(path), WriteOptions(overwrite=True, permission=0o640)) as file:
            file.write(data)
        entry = Entry(data, OWNER, self.etag_of(path), DEFAULT_TYPE, is_encrypted=self.is_encrypted)
        self.update({path: replace(entry, group=self.group_for(path), mode=0o640)})

    def mkdir(self, path=None, mode=0o750):
        path = path or self.new_path()
        self.site.hdfs.mkdirs(self.full(path), mode)
        self.update({path: Entry(None, OWNER, group=self.group_for(path), mode=mode)})
        self.state = made_explicit(self.state, ancestors(path))

    def append(self):
        if not (path := self.own_key()):
            return False
        entry, data = self.state[path], self.random.randbytes(self.random.choice(SIZES[1:-1]))
        with self.site.hdfs.append(self.full(path)) as file:
            file.write(data)
        self.update({path: replace(entry, data=entry.data + data, etag=self.etag_of(path))})

    def remove(self, path):
        assert self.site.hdfs.delete(self.full(path), recursive=True)
        self.update(dict.fromkeys(subtree(self.state, path)))

    def delete(self):
        if not (path := self.pick()):
            return False
        self.remove(path)

    def change_type(self):
        if not (path := self.pick()):
            return False
        was_directory = self.state[path].is_directory
        self.remove(path)
        if not was_directory:
            self.mkdir(path)
        self.create(path if was_directory else f"{path}/a")

    def move(self, old, new):
        self.site.hdfs.rename(self.full(old), self.full(new))
        moved = subtree(self.state, old)
        self.update(dict.fromkeys(moved) | {new + path.removeprefix(old): entry for path, entry in moved.items()})

    def rename(self):
        old, new = self.pick(), self.new_path()
        if not old or new.startswith(f"{old}/"):
            return False
        self.move(old, new)

    def trash(self):
        """Does what Hadoop's trash policy does."""
        path = self.pick()
        parents = ancestors(target := f"{TRASH}/{path}")
        is_blocked = target in self.state or any(not self.state[it].is_directory for it in parents if it in self.state)
        if not path or path.startswith(".Trash") or is_blocked:
            return False
        for parent in (parent for parent in parents if parent not in self.state):
            self.mkdir(parent, 0o700)
        self.move(path, target)

    def chmod(self):
        if not (path := self.own_path()):
            return False
        self.site.hdfs.set_permission(self.full(path), mode := 0o700 | self.random.randrange(0o100))
        self.set_attributes(path, mode=mode)

    def chown(self):
        if not (path := self.pick(lambda entry: not entry.s3_readers and not entry.native_acl)):
            return False
        user, group = self.random.choice([("hive", "etl"), ("spark", "ml")])
        mode = 0o777 if self.state[path].is_directory else 0o600
        self.site.admin.webhdfs("PUT", self.full(path), "SETOWNER", owner=user, group=group)
        self.site.admin.webhdfs("PUT", self.full(path), "SETPERMISSION", permission=f"{mode:o}")
        self.set_attributes(path, owner=user, group=group, mode=mode)

    def setfacl(self):
        if not (path := self.own_path()):
            return False
        reader = self.random.choice(READERS)
        entries = [("user", "rwx", None), ("user", "r-x", reader), ("group", "r--", None), ("other", "---", None)]
        self.site.hdfs.set_acl(self.full(path), [AclEntry(kind, "access", bits, name) for kind, bits, name in entries])
        self.set_attributes(path, mode=0o750, posix_acl=(f"user:{reader}:r-x", "group::r--"))

    def setfattr(self):
        if not (path := self.own_path()):
            return False
        name, value = f"user.{self.random.choice('xy')}", f'"{self.random.randrange(1000)}"'
        xattrs = dict(self.state[path].xattrs)
        query = {"xattr.name": name, "xattr.value": value, "flag": "REPLACE" if name in xattrs else "CREATE"}
        self.owner.webhdfs("PUT", self.full(path), "SETXATTR", **query)
        self.set_attributes(path, xattrs=tuple(sorted((xattrs | {name: value}).items())))

    def choose(self, source, scope):
        # A restore of a path does not replace a file above it.
        files = {path for path, entry in self.state.items() if not entry.is_directory}
        paths = sorted(path for path in source if not files & set(ancestors(path)))
        path = self.random.choice([it for it in paths if source[it].is_directory == (scope == "directory")] or paths)
        to = self.random.choice(["", "", self.new_path(), self.pick() or ""])
        overlaps = f"{to}/".startswith(f"{path}/") or path.startswith(f"{to}/")
        return Selection(path, "tree", "" if overlaps else to)

    def list_tree(self, site, directory=""):
        for status in site.admin.webhdfs("GET", self.full(directory), "LISTSTATUS")["FileStatuses"]["FileStatus"]:
            yield (path := directory + status["pathSuffix"]), status
            if status["type"] == "DIRECTORY":
                yield from self.list_tree(site, f"{path}/")

    def read_entry(self, site, path, status):
        if status["type"] == "DIRECTORY":
            entry = Entry(None, "", native_acl=self.read_native_acl(site, path))
        else:
            entry = self.read_key(site, path)
        acl = site.admin.webhdfs("GET", self.full(path), "GETACLSTATUS")["AclStatus"]["entries"]
        xattrs = site.admin.webhdfs("GET", self.full(path), "GETXATTRS", encoding="text")["XAttrs"]
        entry = replace(entry, owner=status["owner"], group=status["group"], mode=int(status["permission"], 8))
        return replace(entry, posix_acl=tuple(acl), xattrs=tuple(sorted((it["name"], it["value"]) for it in xattrs)))

    def read(self, site):
        with ThreadPoolExecutor(4) as pool:
            state = dict(pool.map(lambda it: (it[0], self.read_entry(site, *it)), self.list_tree(site)))
        listed = {entry["Key"].removesuffix("/") for entry in self.list_keys(site)}
        return {path: replace(entry, is_implicit=path not in listed) for path, entry in state.items()}

    def delete_all(self):
        for path in [path for path in self.state if "/" not in path]:
            self.remove(path)
