"""A file in a snapshot, in the trash or under its inode path is decided like its own path, on every protocol."""

import re

from suites.access_model.model import Object, User
from suites.access_model.modes import parent
from suites.access_model.protocols import PROTOCOLS
from suites.access_model.topics.topic import Topic

KEYS = [f"{directory}/{name}" for directory in "ab" for name in "uvwxyz"]
READS = 200


class OtherNames(Topic):
    ACTIONS = ("GetObject", "GetObjectVersion", "Get*", "DeleteObject*", "PutBucketVersioning")
    PATTERNS = ("*", "*", "*", "a/*", "a/*", "b/*", "b/x", ".Trash/*", "user/*", ".snapshot/*")

    def create(self) -> None:
        bucket = self.bucket
        self.give_policies(self.users)
        bucket.policy.append(self.denial(self.users[1], "GetObject", "a/*"))
        bucket.directories = {key: Object(bucket.owner, b"", []) for key in ("", "a/", "b/")}
        bucket.objects = {key: Object(bucket.owner, self.marker(), []) for key in KEYS}
        self.testbed.create(self)
        self.link = self.address | {"bucket": f"{self.name}-link"}
        self.testbed.om.call("CreateBucket", address=self.link, source=self.address)

    def run(self) -> None:
        self.native(self.admin, "UpdateDirectory", path=b"a", snapshottable=True)
        for name in ("old", "a/old"):
            self.native(self.admin, "CreateSnapshot", name=name)
        # Each path maps to the file's own key, its current key if it is in the trash, and its key in a snapshot.
        paths = {}
        for key in KEYS:
            inode = self.native(self.admin, "GetStatus", path=key.encode()).info.inode
            current = self.move_to_trash(key) if self.chance(0.8) else key
            paths[current] = paths[f"/.reserved/.inodes/{inode}"] = [key, current]
            paths[f".snapshot/new/{current}"] = [key, current, f".snapshot/new/{current}"]
            for path in [f".snapshot/old/{key}"] + [f"a/.snapshot/old/{key[2:]}"] * key.startswith("a/"):
                paths[path] = [key, path]
        self.native(self.admin, "CreateSnapshot", name="new")
        for path, keys in self.random.choices(list(paths.items()), k=READS):
            user = self.any_user()
            protocol = self.random.choice(["hdfs", "webhdfs"] if path.startswith("/") else list(PROTOCOLS))
            expected = all(self.may(user, "GetObject", key) for key in keys[1:]) and self.may_original(user, *keys[:2])
            if ".snapshot/" in path and user is not self.owner:
                # Versions have the key that the file had when the snapshot was taken.
                expected = expected and self.may(user, "GetObjectVersion", keys[-2])
            self.decide(f"a read over {protocol}", expected, self.read, user, protocol, path, keys)
        for user in self.users:
            expected = user is self.owner and self.may(user, "PutBucketVersioning")
            self.decide("CreateSnapshot", expected, self.native, user, "CreateSnapshot", name=user.name)

    def may_original(self, user: User, key: str, current: str) -> bool:
        """Returns whether the rules for a file's own key let a user read it under another name."""
        trashed = re.fullmatch(r"(?:\.Trash/([^/]+)|user/([^/]+)/\.Trash)/.*", current)
        if not trashed:
            return self.may(user, "GetObject", key)
        if user.name in (trashed[1], trashed[2]):
            return not self.is_denied(user, "GetObject", key)
        sees_past = user is self.owner or all(self.may(user, "GetObjectVersion", it) for it in (key, current))
        return sees_past and self.may(user, "GetObject", key)

    def read(self, user: User, protocol: str, path: str, keys: list[str]) -> None:
        data = self.testbed.send(self.request(protocol, user, "read", path))
        self.check(data in (None, self.bucket.objects[keys[0]].data), "a read returns other data", path, data)

    def move_to_trash(self, key: str) -> str:
        """Moves a file as O3 or one of Hadoop's clients does, and returns its new key."""
        choice, user = self.random.choice, self.any_user()
        fields = {"path": key.encode(), "to_trash": True, "has_client_trash": True}
        if not self.may(user, "DeleteObject", key):
            self.decide("a move to the trash", False, self.native, user, "DeletePath", **fields)
        if self.chance(0.25):
            return self.native(self.admin, "DeletePath", **fields).trash.decode()
        root, bucket = choice([f".Trash/{user.name}", f"user/{user.name}/.Trash"]), f"s3v/{self.bucket.name}/"
        checkpoint = choice(["Current", "990101000000"])
        link = f"s3v/{self.link['bucket']}/"
        typed = choice(["", "tmp/", "any/link/", link, bucket, f".reserved/volumes/{bucket}"])
        # Hadoop appends the time to a name that the trash has already.
        target = f"{root}/{checkpoint}/{typed}{key}{choice(['', '1700000000000'])}"
        self.native(self.admin, "CreateDirectory", path=parent(target).encode())
        move = {"bucket": self.link if typed == link else self.address, "from": key.encode(), "to": target.encode()}
        self.testbed.call_as(self.admin, "RenameKey", **move)
        return target
