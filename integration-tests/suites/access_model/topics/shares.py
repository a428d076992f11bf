"""A grant gives its users exactly its permissions at its path, on every protocol and whatever the modes."""

import json
import re
from dataclasses import replace
from urllib.parse import quote

from suites.access_model.model import FILESYSTEMS, Group, Statement, User
from suites.access_model.modes import parent
from suites.access_model.protocols import PROTOCOLS, Refused
from suites.access_model.topics.topic import Topic, inline

FOLDERS = ["", "a/", "a/b/", "a/b/c/", "ab/", "d/"]
FILES = [f"{folder}{name}" for folder in FOLDERS for name in ("f", "ff")]
# The permissions that an operation needs on its key, and on its target.
NEEDS = {
    "read": ("r", ""),
    "write": ("w", ""),
    "multipart": ("w", ""),
    "delete": ("w", ""),
    "tag": ("w", ""),
    "set_times": ("w", ""),
    "make_directory": ("w", ""),
    "copy": ("r", "w"),
    "rename": ("rw", "w"),
}
CHANGES, REQUESTS = 7, 60


def covers(path: str, key: str) -> bool:
    return key.startswith(path) if path in FOLDERS else key == path


class Shares(Topic):
    def create(self) -> None:
        self.group, self.is_tree = Group(f"{self.name}-team", []), self.chance(0.6)
        self.groups, self.buckets, self.others = [self.group], [], self.users[1:]
        self.others[0].groups = self.others[1].groups = [self.group]
        # A grant also reaches a user whom identity policies restrict.
        self.others[1].policy = [Statement("Allow", ("GetObject",), ("elsewhere/*",))]
        self.testbed.create(self)
        layout = "FILE_SYSTEM_OPTIMIZED" if self.is_tree else "OBJECT_STORE"
        properties = {"owner": self.owner.name, "layout": layout, "inline": "INLINE_POLICY_ALWAYS"}
        self.testbed.om.call("CreateBucket", address=self.address, create_volume=True, **properties)
        self.files, self.grants, self.written = set(FILES), {}, set()
        for key in FILES:
            self.native(self.owner, "CommitKey", key=key.encode(), **inline(b"data"))
        for key in FOLDERS[1:] if self.is_tree else []:
            self.native(self.owner, "SetAttributes", path=key.encode(), mode=self.random.choice([0o700, 0o755, 0o777]))
        for key in self.random.sample(FILES, 6) if self.is_tree else []:
            self.native(self.owner, "SetAttributes", path=key.encode(), mode=self.random.choice([0o600, 0o644]))
        self.native(self.owner, "CreateSnapshot", name="old")
        self.change_grants(revokes=0.1)

    def run(self) -> None:
        self.send_requests()
        self.change_grants(revokes=0.6)

    def finish(self) -> None:
        self.send_requests()
        if self.is_tree:
            self.check_deleted_folder(self.random.choice(self.others))
            self.check_missing_folder(self.random.choice(self.others))

    def change_grants(self, revokes: float) -> None:
        for _ in range(CHANGES):
            holder, path = self.random.choice([*self.others, self.group]), self.random.choice(FOLDERS[1:] * 2 + [""])
            path = "a/b/f" if self.chance(0.15) and "a/b/f" in self.files else path
            permissions, revoke = self.random.choice(["r", "rw", "rw", "w"]), self.chance(revokes)
            typed = path.removesuffix("/") if self.chance(0.5) else path
            share = {"name": holder.name, "group": holder is self.group, "path": typed}
            share |= {"read": "r" in permissions, "write": "w" in permissions}
            self.native(self.owner, "ChangeShare", share=share, revoke=revoke)
            if not revoke:
                self.grants[holder.name, path] = set(permissions)
            for name, below in self.grants if revoke else []:
                if name == holder.name and covers(path, below):
                    self.grants[name, below] -= set(permissions)

    def held(self, user: User) -> list[tuple[str, set[str]]]:
        names = [user.name, *user.group_names]
        return [(path, given) for (name, path), given in self.grants.items() if name in names and given]

    def has(self, user: User, permissions: str, key: str) -> bool:
        return set(permissions) <= {it for path, given in self.held(user) if covers(path, key) for it in given}

    def send_requests(self) -> None:
        for _ in range(REQUESTS):
            user = self.random.choice(self.others)
            protocols = [name for name in PROTOCOLS if self.is_tree or name not in FILESYSTEMS]
            check = self.random.choice([self.check_operation] * 3 + [self.check_listing, self.check_past])
            check(user, self.random.choice(protocols))
        for user in self.others if self.is_tree else []:
            self.check_trash(user, self.random.choice(sorted(self.files)))
            self.check_upload(user, self.random.choice(sorted(FILESYSTEMS)))
        for path in self.random.sample(FOLDERS + sorted(self.files), 3):
            self.check_holders(path)
        for user in self.others:
            body = self.testbed.clients["s3"].call_path(self.testbed.logins[user.name].key, "GET", "/")
            self.compare("ListBuckets", f"<Name>{self.bucket.name}<".encode() in body, bool(self.held(user)), user.name)

    def send(self, _: User, request) -> bool:
        self.testbed.send(request)
        return True

    def check_operation(self, user: User, protocol: str) -> None:
        operation = self.random.choice([name for name in NEEDS if hasattr(PROTOCOLS[protocol], name)])
        key, new = self.random.choice(sorted(self.files)), f"{self.random.choice(FOLDERS)}{self.marker().hex()}"
        # Each folder keeps a file, and so stays.
        if operation in ("delete", "rename") and key.endswith("ff"):
            return
        if operation == "make_directory" or (operation in ("write", "multipart") and self.chance(0.5)):
            key = new
        on_key, on_target = NEEDS[operation]
        expected = self.has(user, on_key, key) and self.has(user, on_target, new)
        # `check_upload` has the renames of her own files within a folder.
        if operation == "rename" and not expected and (user.name, key) in self.written and parent(key) == parent(new):
            return
        request = replace(self.request(protocol, user, operation, key), target=new, data=b"data")
        verdict = self.testbed.ask_tester(request)
        self.check(verdict is None or verdict.allowed == expected, "the tester disagrees", request, verdict)
        if self.decide(f"{operation} over {protocol}", expected, self.send, user, request):
            if operation == "make_directory":
                self.native(self.admin, "DeletePath", path=key.encode())
            elif operation in ("delete", "rename"):
                self.files.remove(key)
            else:
                self.files.add(key)
            self.files |= {new} if on_target else set()
            writers = {name for name, path in self.written if path == key and operation == "rename"}
            self.written |= {(name, new if on_target else key) for name in {user.name, *writers}}

    def check_upload(self, user: User, protocol: str) -> None:
        """Hadoop's clients write a file under a temporary name, which needs no permission to read."""
        key = f"{self.random.choice(FOLDERS)}{self.marker().hex()}"
        may_write = self.has(user, "w", key)
        write = replace(self.request(protocol, user, "write", f"{key}._COPYING_"), data=b"data")
        if not self.decide(f"an upload over {protocol}", may_write, self.send, user, write):
            return
        self.decide("the status of an upload", True, self.native, user, "GetStatus", path=write.key.encode())
        rename = replace(write, operation="rename", target=key)
        for other in [*(it for it in self.others if not self.has(it, "r", key) and it is not user), user]:
            request = replace(rename, user=other)
            verdict = self.testbed.ask_tester(request)
            self.check(verdict is None or verdict.allowed == (other is user), "the tester disagrees", request, verdict)
            self.decide(f"the rename of an upload over {protocol}", other is user, self.send, other, request)
        self.files.add(key)
        self.written.add((user.name, key))

    def check_past(self, user: User, protocol: str) -> None:
        request = self.request(protocol, user, "read", f".snapshot/old/{self.random.choice(FILES)}")
        self.decide(f"a read in a snapshot over {protocol}", False, self.send, user, request)

    def move(self, user: User, source: str, target: str) -> bool:
        self.native(user, "RenameKey", **{"from": source.encode(), "to": target.encode()})
        return True

    def check_trash(self, user: User, key: str) -> None:
        """Only its deleter reaches a file in the trash, and only if she could read it."""
        delete = {"path": key.encode(), "to_trash": True, "has_client_trash": True}
        try:
            path = self.native(user, "DeletePath", **delete).trash.decode()
        except Refused as refusal:
            self.compare("a move to the trash", False, self.has(user, "rw", key), user.name, key, refusal)
            return
        self.compare("a move to the trash", True, self.has(user, "w", key), user.name, key)
        for other in self.others:
            read = self.request("grpc", other, "read", path)
            self.decide("a read in the trash", other is user and self.has(user, "r", key), self.send, other, read)
            if other is not user:
                erase = {"path": f".Trash/{user.name}".encode(), "recursive": True}
                self.decide("erasing another's trash", False, self.native, other, "DeletePath", **erase)
                if self.has(other, "r", ""):
                    self.check(".Trash/" not in self.entries(other, "s3", ""), "a listing has a closed trash", key)
        if not self.decide("a move from the trash", self.has(user, "rw", key), self.move, user, path, key):
            self.move(self.admin, path, key)
        self.native(self.admin, "DeletePath", path=b".Trash", recursive=True)

    def check_deleted_folder(self, user: User) -> None:
        """A deleted folder takes in any entry, and a grant on the folder does not extend to one from another place."""
        if self.has(user, "r", "") or self.has(user, "w", ""):
            return
        self.native(self.owner, "ChangeShare", share={"name": user.name, "path": "t/", "read": True, "write": True})
        for key in ("t/out/f", "t/later", "closed/in/f"):
            self.native(self.owner, "CommitKey", key=key.encode(), **inline(b"data"))
        for key in ("t/out", "closed/in"):
            self.native(self.owner, "SetAttributes", path=key.encode(), mode=0o700)
        delete = {"path": b"t/out", "recursive": True, "to_trash": True, "has_client_trash": True}
        folder = self.native(user, "DeletePath", **delete).trash.decode().removesuffix("/")
        source = self.random.choice(["t/later", "closed/in"])
        self.move(self.admin, source, f"{folder}/more")
        is_shared = source == "t/later"
        for key, expected in (("f", True), ("more" if is_shared else "more/f", is_shared)):
            read = self.request("grpc", user, "read", f"{folder}/{key}")
            self.decide("a read in a deleted folder", expected, self.send, user, read)
        listing = {"prefix": f"{folder}/".encode()}
        self.decide("a listing of a deleted folder", is_shared, self.native, user, "ListKeys", **listing)
        if not is_shared:
            erase = {"path": folder.encode(), "recursive": True}
            self.decide("erasing a deleted folder", False, self.native, user, "DeletePath", **erase)
        self.decide("taking a deleted folder back", is_shared, self.move, user, folder, "t/out")
        snapshot = self.request("grpc", user, "read", f".snapshot/deleted/{folder}/f")
        self.native(self.owner, "CreateSnapshot", name="deleted")
        self.decide("a read in a snapshot of the trash", False, self.send, user, snapshot)
        self.native(self.admin, "DeletePath", path=b".Trash", recursive=True)

    def check_missing_folder(self, user: User) -> None:
        """A shared folder and its parents never belong to the user who creates them."""
        if self.has(user, "w", ""):
            return
        for path in ("his/", "m/n/"):
            self.native(self.owner, "ChangeShare", share={"name": user.name, "path": path, "read": True, "write": True})
        self.native(user, "CreateDirectory", path=b"his/own")
        self.native(self.owner, "CreateDirectory", path=b"m")
        target = self.random.choice(["m/n", "m/n/"])
        self.decide("a move onto a shared folder", False, self.move, user, "his/own", target)
        self.native(self.owner, "DeletePath", path=b"m")
        method, fields = self.random.choice(
            [
                ("CreateDirectory", {"path": target.encode()}),
                ("CommitKey", {"key": b"m/n/", **inline(b"")}),
                ("CommitKey", {"key": b"m/n/f", **inline(b"data")}),
            ]
        )
        self.native(user, method, **fields)
        owners = {self.native(self.admin, "GetStatus", path=path).info.owner for path in (b"m", b"m/n")}
        self.check(user.name not in owners, "a shared folder belongs to its grantee", method, fields)

    def check_listing(self, user: User, protocol: str) -> None:
        folder, protocol = self.random.choice(FOLDERS), "webhdfs" if protocol == "hdfs" else protocol
        is_whole, entries = self.has(user, "r", folder), self.files | set(FOLDERS[1:])
        # The way to a file that the user may only write ends at its folder.
        paths = [path if path in FOLDERS or "r" in given else parent(path) for path, given in self.held(user)]
        children = {entry for entry in {*entries, *paths} if entry and parent(entry) == folder}
        way = {child for child in children if any(covers(child, path) for path in paths)}
        expected = (children if is_whole else way) & entries
        listed = self.decide(f"a listing over {protocol}", is_whole or bool(way), self.entries, user, protocol, folder)
        self.check(listed in (None, expected), "a listing has other entries", user.name, protocol, folder, listed)
        query = f"list-type=2&prefix={quote(folder, safe='')}"
        self.decide("a recursive listing", is_whole, self.s3, user, "GET", "", query)

    def entries(self, user: User, protocol: str, folder: str) -> set[str]:
        request, login = self.request(protocol, user, key=folder), self.testbed.logins[user.name]
        if protocol == "s3":
            body = self.s3(user, "GET", "", f"delimiter=%2F&list-type=2&prefix={quote(folder, safe='')}").decode()
            names = re.findall(r"<(?:Key|CommonPrefixes><Prefix)>(.*?)<", body)
        elif protocol == "grpc":
            page = self.native(user, "ListKeys", prefix=folder.encode(), delimiter=b"/")
            names = [name.decode() for name in [*(info.key for info in page.keys), *page.common_prefixes]]
        elif protocol == "console":
            page = json.loads(self.testbed.clients[protocol].call(request, login, "GET", "objects", prefix=folder))
            names = [entry["key"] for entry in page["items"]]
        else:
            page = json.loads(self.testbed.clients[protocol].call(request, login, "GET", "LISTSTATUS"))
            statuses = page["FileStatuses"]["FileStatus"]
            names = [folder + it["pathSuffix"] + "/" * (it["type"] == "DIRECTORY") for it in statuses]
        return set(names) - {folder}

    def check_holders(self, path: str) -> None:
        """`grants` names exactly the users who can read or write a path, and those who can in a part of it."""
        for user in self.others:
            holders = self.native(self.owner, "ListHolders", path=path, name=user.name).holders
            for letter, field in (("r", "read"), ("w", "write")):
                parts = [it.in_part for it in holders if it.allowed and getattr(it, field)]
                is_below = any(covers(path, below) and letter in given for below, given in self.held(user))
                expected = [False] if self.has(user, letter, path) else [True] * is_below
                self.check(parts == expected, "`grants` disagrees", user.name, path, field, holders, self.grants)
