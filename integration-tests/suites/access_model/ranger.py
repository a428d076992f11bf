"""The rules of docs/guides/ranger.md, for a bucket that is bound to an `hdfs` or an `ozone` service.

The policies here are plain allows and denies. The soak part `ranger-engine` compares all other features with Ranger.
"""

from dataclasses import dataclass
from fnmatch import fnmatchcase

from suites.access_model.modes import EXECUTE, READ, WRITE, Modes, parent

BITS = {"read": READ, "write": WRITE, "execute": EXECUTE}
# In an `ozone` service, these stand for the resources that are not keys.
VOLUME, BUCKET = "<volume>", ""


@dataclass(frozen=True)
class Policy:
    is_allow: bool
    accesses: tuple[str, ...]
    # `user:NAME` or `group:NAME`. Everybody is in the group `public`.
    subject: str
    # With `hdfs`, a key and all that is below it. With `ozone`, a pattern of keys, `VOLUME` or `BUCKET`. The
    # pattern `*` covers the bucket too.
    resource: str


@dataclass
class Binding:
    kind: str
    policies: list[Policy]
    ignores_modes: bool = False

    def covers(self, resource, key):
        if self.kind == "hdfs":
            return key == resource or (resource[-1:] in ("", "/") and key.startswith(resource))
        return resource == key if key == VOLUME else fnmatchcase(key, resource)

    def ask(self, user, access, key):
        """Returns True for an allow, False for a deny, and None if no policy decides."""
        subjects = [f"user:{user.name}", *(f"group:{name}" for name in ("public", *user.group_names))]
        about = [it for it in self.policies if it.subject in subjects and access in it.accesses]
        effects = [it.is_allow for it in about if self.covers(it.resource, key)]
        return all(effects) if effects else None


class BoundModes(Modes):
    """The policies of an `hdfs` service, and the modes that decide if they do not. `is_admitted` is false if a prefix
    ACL keeps the user from using the modes."""

    def __init__(self, user, bucket, has_grant, is_admitted):
        self.has_modes = is_admitted and not bucket.binding.ignores_modes
        super().__init__(user, bucket, has_grant and self.has_modes, is_outsider=False)

    def ask(self, access, key):
        return self.bucket.binding.ask(self.user, access, key)

    def is_replaced_by_grant(self, key):
        return self.modes_reach(key) and super().is_replaced_by_grant(key)

    def modes_reach(self, key):
        return self.has_modes and (not key or (self.modes_reach(parent(key)) and super().has(parent(key), EXECUTE)))

    def decide(self, key, bits, by_modes):
        answers = {access: self.ask(access, key) for access, bit in BITS.items() if bits & bit}
        if False in answers.values():
            return False
        return all(answer for access, answer in answers.items() if access != "execute") or by_modes

    def has(self, key, bits):
        return self.decide(key, bits, self.modes_reach(key) and super().has(key, bits))

    def reaches(self, key):
        return self.ask("execute", key if key in self.bucket.directories else parent(key)) is not False

    def may_remove(self, key):
        return self.decide(parent(key), WRITE, self.modes_reach(key) and super().may_remove(key))

    def may_create(self, key):
        return self.decide(parent(key), WRITE, self.modes_reach(key) and super().has(parent(key), WRITE))

    def keeps_protection(self, moves, target):
        """Returns whether a rename takes no entry from under a deny, and lets the user read no more at `target`."""
        sources = {new: old for old, new in moves.items()}

        def reach_after(key):
            above = parent(key)
            return not key or (reach_after(above) and Modes.has(target, sources.get(above, above), EXECUTE))

        for old, new in moves.items():
            accesses = BITS if old.endswith("/") else ("read", "write")
            if any(self.ask(access, old) is False and self.ask(access, new) is not False for access in accesses):
                return False
            bits = READ | EXECUTE if old.endswith("/") else READ
            by_modes = target.has_modes and reach_after(new) and Modes.has(target, old, bits)
            if self.decide(new, bits, by_modes) and not self.has(old, bits):
                return False
        return True


def ozone_accesses(step):
    """Returns the access types that a step needs from an `ozone` service, each with its key."""
    key, bucket = step.key, step.address.bucket
    match step.operation:
        case "list":
            return [("read", key)] if "hdfs" in step.protocol else [("list", BUCKET)]
        case "delete":
            return [("delete", entry) for entry in bucket.tree(key)]
        case "rename":
            sources = [(access, old) for old in step.moves for access in ("read", "delete")]
            replaced = [("write", step.target)] * (step.protocol == "s3")
            return sources + replaced + [("create", new) for new in step.moves.values()]
    accesses = {
        "read": ["read"],
        "write": ["create", "write"],
        "multipart": ["create", "write"],
        "make_directory": ["create"],
        "append": ["write", "read"],
        "set_s3_acl": ["write_acl"],
        "add_native_acl": ["write_acl"],
    }.get(step.operation, ["write"])
    return [(access, key) for access in accesses]


def ozone_allows(user, step):
    """Assumes that the user may read the bucket's properties, which the gateways cache."""
    bucket = step.address.bucket
    needed = ozone_accesses(step) + [("read", VOLUME)] * (user.name != bucket.volume.owner)
    return all(bucket.binding.ask(user, access, key) for access, key in needed)
