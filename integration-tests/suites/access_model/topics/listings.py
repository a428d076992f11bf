"""A listing without a delimiter has all current keys with its prefix, or it fails. It shows no other user's trash."""

import json
import re

from suites.access_model.model import Object, Statement, User
from suites.access_model.modes import EXECUTE, READ, Modes, parent
from suites.access_model.topics.topic import Topic

DIRECTORIES = ["a/", "a/b/", "a/b/c/", "ab/", "d/", "d/empty/"]
PREFIXES = ["", "", "a", "a/", "a/b", "a/b/", "a/f", "ab/", "d"]
LISTINGS = 40


class Listings(Topic):
    def create(self) -> None:
        bucket, choice = self.bucket, self.random.choice
        bucket.group = "staff"
        bucket.directories = {"": Object(bucket.owner, b"", [], mode=0o755)}
        for key in DIRECTORIES:
            mode = choice([0o755, 0o755, 0o755, 0o700, 0o711, 0o744, 0o355])
            bucket.directories[key] = Object(bucket.owner, b"", [], mode=mode)
        keys = [f"{key}{name}" for key in bucket.directories if "empty" not in key for name in ("f", "g")]
        bucket.objects = {key: Object(bucket.owner, self.marker(), []) for key in keys}
        bucket.policy = [Statement("Allow", ("ListBucket",), (bucket.name,), self.users[1].name)]
        self.testbed.create(self)

    def run(self) -> None:
        self.native(self.admin, "DeletePath", path=b"d/g", to_trash=True, has_client_trash=True)
        del self.bucket.objects["d/g"]
        for _ in range(LISTINGS):
            user, prefix = self.random.choice(self.users), self.random.choice(PREFIXES)
            protocol = self.random.choice(["s3", "grpc", "console"])
            expected = sorted(key for key in self.bucket.objects if key.startswith(prefix))
            is_whole = self.is_whole(user, prefix)
            keys = self.decide(f"a listing over {protocol}", is_whole, self.keys, user, protocol, prefix)
            files = keys and [key for key in keys if not key.endswith("/")]
            self.check(files in (None, expected), "a listing has other keys", user.name, protocol, prefix, keys)

    def is_whole(self, user: User, prefix: str) -> bool:
        """Returns whether the user may list the prefix's directory, and all that contain a key with the prefix."""
        modes = Modes(user, self.bucket, self.may(user, "ListBucket"), is_outsider=False)
        keys = [key for key in self.bucket.tree(prefix) if key not in ("", parent(f"{prefix}x"))]
        directories = {parent(f"{prefix}x"), *map(parent, keys)}
        return all(modes.reaches(key) and modes.has(key, READ | EXECUTE) for key in directories)

    def keys(self, user: User, protocol: str, prefix: str) -> list[str]:
        if protocol == "s3":
            body = self.s3(user, "GET", "", f"list-type=2&prefix={prefix.replace('/', '%2F')}")
            return re.findall(r"<Key>(.*?)</Key>", body.decode())
        if protocol == "grpc":
            return [info.key.decode() for info in self.native(user, "ListKeys", prefix=prefix.encode()).keys]
        request, login = self.request(protocol, user), self.testbed.logins[user.name]
        page = self.testbed.clients[protocol].call(request, login, "GET", "objects", prefix=prefix, recursive="true")
        return [entry["key"] for entry in json.loads(page)["items"]]
