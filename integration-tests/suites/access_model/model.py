"""The rules of docs/guides/access-control.md and the pages that it links.

The model follows the manual and shares nothing with the product. If they disagree, correct the product or the manual
first.
"""

import re
from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase

from suites.access_model.modes import DIRECTORY_MODE, FILE_MODE, READ, Modes, parent, permissions_of_object
from suites.access_model.ranger import Binding, BoundModes, ozone_allows

S3_VOLUME = "s3v"
FILESYSTEMS = ("hdfs", "webhdfs")
PUBLIC_GROUPS = ("ALL_USERS", "AUTHENTICATED_USERS")
# The permission in an S3 ACL that grants an action, and whether it must be in the bucket's ACL or in the object's.
BUCKET_PERMISSIONS = {"ListBucket": "READ", "PutObject": "WRITE", "DeleteObject": "WRITE"}
OBJECT_PERMISSIONS = {"GetObject": "READ", "PutObjectAcl": "WRITE_ACP"}
# Neither ownership nor a wildcard allows these actions.
REPLICA_WRITES = ("ReplicateObject", "ReplicateDelete")


@dataclass(frozen=True)
class Statement:
    effect: str
    actions: tuple[str, ...]
    resources: tuple[str, ...]
    # A user's name or `*`, in a bucket policy.
    principal: str | None = None
    # A condition on `aws:username`, which excepts this name.
    unless_user: str | None = None


@dataclass(frozen=True)
class Entry:
    """An entry of a native ACL. The subject is `user:NAME`, `group:NAME` or `world:`."""

    subject: str
    rights: str
    is_default: bool = False

    def __repr__(self):
        return f"{self.subject}:{self.rights}{'[DEFAULT]' if self.is_default else ''}"


@dataclass
class Group:
    name: str
    policy: list[Statement]
    is_restricted: bool = False


@dataclass
class User:
    # The name of an anonymous user is empty.
    name: str
    groups: list[Group] = field(default_factory=list)
    policy: list[Statement] = field(default_factory=list)
    # The policy of the user's STS session.
    session_policy: list[Statement] = field(default_factory=list)
    is_admin: bool = False
    is_tenant_admin: bool = False
    has_key: bool = True
    has_token: bool = True
    is_suspended: bool = False
    is_revoked: bool = False
    # Whether the user has lost a policy, or left a group that restricted her.
    is_restricted: bool = False
    # For `bob`, the tenant's user `acme$bob`.
    member: User | None = None
    # In a tenant's bucket: the user's name without the tenant, and the groups and statements that `bob` keeps.
    plain_name: str | None = None
    kept_groups: list[Group] = field(default_factory=list)
    kept_statements: list[Statement] = field(default_factory=list)

    @property
    def names(self):
        return [name for name in (self.plain_name, self.name) if name]

    @property
    def group_names(self):
        return [group.name for group in self.groups + self.kept_groups]

    @property
    def tenant(self):
        return self.name.split("$")[0] if "$" in self.name else None

    @property
    def s3_volume(self):
        return self.tenant or S3_VOLUME

    @property
    def statements(self):
        return self.policy + [statement for group in self.groups for statement in group.policy]

    @property
    def needs_policy(self) -> bool:
        return any(holder.policy or holder.is_restricted for holder in (self, *self.groups))


@dataclass
class Volume:
    name: str
    owner: str
    acl: list[Entry]
    is_tenant: bool = False


@dataclass
class Object:
    owner: str
    data: bytes
    acl: list[Entry]
    # The S3 ACL, as pairs of a user or predefined group and a permission.
    grants: list[tuple[str, str]] = field(default_factory=list)
    # Whether the OM stores the data. The manual does not say so for the files of filesystem clients.
    is_inline: bool | None = True
    mode: int | None = None
    # The bits of `user:NAME`, `group:NAME` and the entry's own `group:`. The group bits of `mode` are the mask.
    posix_acl: dict[str, int] = field(default_factory=dict)
    tags: dict[str, str] = field(default_factory=dict)


@dataclass
class Bucket:
    volume: Volume
    name: str
    owner: str
    acl: list[Entry]
    prefixes: dict[str, list[Entry]]
    grants: list[tuple[str, str]]
    policy: list[Statement]
    # Both settings are None if they were never set.
    ownership: str | None
    public_access_block: frozenset[str] | None
    objects: dict[str, Object]
    # The root has the empty name. An object store has no directories.
    directories: dict[str, Object]
    # The group of all entries, if the bucket has POSIX permissions.
    group: str | None = None
    binding: Binding | None = None

    def entries_like(self, key):
        return self.directories if key.endswith("/") else self.objects

    def entry(self, key):
        return self.objects.get(key) or self.directories.get(key)

    def tree(self, key):
        """Returns the key and, for a directory, all keys below it."""
        return [name for name in self.directories | self.objects if name.startswith(key)]

    @property
    def has_s3_defaults(self):
        return self.volume.name == S3_VOLUME or self.volume.is_tenant

    @property
    def has_s3_acls(self):
        return self.ownership in ("OBJECT_WRITER", "BUCKET_OWNER_PREFERRED")

    @property
    def writers_own(self):
        return self.has_s3_acls or bool(self.group) or (self.ownership is None and not self.has_s3_defaults)

    @property
    def inherited(self):
        """The entries that a key or directory gets from the bucket."""
        return [Entry(entry.subject, entry.rights) for entry in self.acl if entry.is_default]

    def prefix_acl(self, key):
        longest = max((prefix for prefix in self.prefixes if key.startswith(prefix)), key=len, default=None)
        return self.prefixes.get(longest)

    def blocks_s3(self, flag):
        return self.public_access_block is None or flag in self.public_access_block

    def blocks_native(self, flag):
        return self.blocks_s3(flag) and (self.has_s3_defaults or self.public_access_block is not None)


@dataclass
class Address:
    """The name of a bucket in a request: its own, or that of a link."""

    volume: Volume
    name: str
    bucket: Bucket

    def __repr__(self):
        return f"/{self.volume.name}/{self.name}"


@dataclass
class Request:
    protocol: str
    user: User
    operation: str
    address: Address
    # A directory's key ends in `/`.
    key: str
    # The key that a copy or rename creates.
    target: str = ""
    data: bytes = b""
    in_session: bool = False

    def __repr__(self):
        who = f"{self.user.name}{' (session)' if self.in_session else ''}"
        return f"{who or 'anonymous'} over {self.protocol}: {self.operation} {self.address}/{self.key} {self.target}"

    @property
    def session_policy(self):
        return self.user.session_policy if self.in_session else []

    @property
    def moves(self):
        """The new key of each entry that a rename moves."""
        keys = self.address.bucket.tree(self.key) if self.target else []
        return {key: self.target + key.removeprefix(self.key) for key in keys}

    def steps(self, user):
        """Returns the parts of the request, which different kinds of rules can allow."""
        if self.operation in ("copy", "copy_part"):
            keys = {"read": self.key, "write": self.target}
            return [replace(self, operation=operation, key=key, target="") for operation, key in keys.items()]
        bucket = self.address.bucket
        stored = bucket.objects.get(self.key)
        if self.protocol != "s3" or self.operation not in ("append", "tag", "set_s3_acl"):
            return [self]
        if user.name != self.user.name:
            # The OM checks the gateway's own lookups too.
            looks_up = self.operation == "append" or bucket.has_s3_acls
            return [replace(self, operation="read")] * looks_up + self.steps(self.user)
        rewrites = self.operation == "append" and stored.is_inline
        needs_read = rewrites and bucket.has_s3_acls and stored.owner not in user.names
        return [replace(self, operation="read"), self] if needs_read else [self]

    @property
    def actions(self):
        """The S3 actions of a step, each with its key."""
        names = {
            "read": ["GetObject"],
            "list": ["ListBucket"],
            "append": ["PutObject"] if self.protocol == "s3" else ["PutObject", "GetObject"],
            "delete": ["DeleteObject"],
            "rename": ["GetObject", "DeleteObject"],
            "tag": ["PutObjectTagging"],
            "set_s3_acl": ["PutObjectAcl"],
            "add_native_acl": ["PutObjectAcl"],
        }.get(self.operation, ["PutObject"])
        keys = self.address.bucket.tree(self.key) if self.operation in ("delete", "rename") else [self.key]
        return [(name, key) for name in names for key in keys] + [("PutObject", key) for key in self.moves.values()]

    @property
    def rights(self):
        """The native permissions of a step, each with its key."""
        letters = {
            "read": "r",
            "list": "r" if self.protocol in FILESYSTEMS else "l",
            "append": "wr",
            "delete": "d",
            "rename": "rd",
            "set_s3_acl": "y",
            "add_native_acl": "y",
        }.get(self.operation, "w")
        return [(letter, self.key) for letter in letters] + ([("w", self.target)] if self.target else [])


class Rules:
    def allows(self, request):
        caller, address = request.user, request.address
        user = self.acting_user(caller, address.bucket.volume)
        steps = request.steps(user)
        return (
            (caller.has_token if request.protocol in FILESYSTEMS else caller.has_key)
            and not user.is_suspended
            and not is_locked_out(caller, address.bucket.volume)
            and not any(self.is_denied(user, step, *action) for step in steps for action in step.actions)
            and all(self.volume_admits(caller, volume) for volume in (address.volume, address.bucket.volume))
            and all(self.is_granted(user, step) for step in steps)
            and (request.protocol != "s3" or user.name == caller.name or self.own_policies_allow(request))
        )

    def own_policies_allow(self, request):
        """An S3 gateway knows only the policies of the user who signed."""
        caller = request.user
        return not caller.needs_policy or all(self.s3_grants(caller, step) for step in request.steps(caller))

    def acting_user(self, caller, volume):
        """Returns the user that the caller is in the buckets of `volume`."""
        member = caller.member or caller
        if member.tenant != volume.name or member.is_revoked:
            return caller
        user = replace(member, plain_name=member.name.split("$")[1])
        return user if member is caller else replace(user, kept_groups=caller.groups, kept_statements=caller.statements)

    def is_denied(self, user, step, action, key):
        """Step 2."""
        bucket, session = step.address.bucket, step.session_policy
        if session and not matches(session, "Allow", user, action, bucket, key):
            return True
        return matches(statements_for(user, step), "Deny", user, action, bucket, key)

    def volume_admits(self, caller, volume):
        """Step 3, which anonymous requests skip unless `om.acl_enabled` is set."""
        member = caller.member or caller
        is_member = member.tenant == volume.name and not (member.is_revoked or member.is_suspended)
        is_exempt = is_member or caller.is_admin or caller.name in ("", volume.owner)
        return is_exempt or self.acl_allows(volume.acl, caller, "r", with_world=True)

    def is_granted(self, user, step):
        """Steps 4 to 7."""
        address, bucket = step.address, step.address.bucket
        if user.is_admin:
            return True
        if bucket.binding:
            return self.is_granted_if_bound(user, step)
        is_covered, is_allowed = user.s3_volume in (address.volume.name, bucket.volume.name), self.s3_grants(user, step)
        # A policy cannot grant a change of a native ACL.
        if is_allowed and step.operation != "add_native_acl":
            return not bucket.group or all(self.modes_allow(user, step, *right, True) for right in step.rights)
        if not user.name:
            return False
        if not is_allowed and self.needs_allow(user, is_covered):
            actions = actions_to_grant(user, step)
            if is_covered or not all(self.s3_allows(user, bucket, True, *action) for action in actions):
                return False
        # A link's own ACL admits only `world`.
        is_link = (address.volume, address.name) != (bucket.volume, bucket.name)
        if is_link and step.user.tenant not in (None, address.volume.name):
            return False
        for right in step.rights:
            has_grant = self.native_allows(user, bucket, *right)
            if not (self.modes_allow(user, step, *right, has_grant) if bucket.group else has_grant):
                return False
        return step.operation not in ("rename", "delete") or self.may_take_contents(user, step)

    def is_granted_if_bound(self, user, step):
        """The section "How a request is decided" of docs/guides/ranger.md."""
        address, bucket = step.address, step.address.bucket
        is_allowed = self.s3_grants(user, step)
        is_covered = user.s3_volume in (address.volume.name, bucket.volume.name)
        if not user.name or user.tenant or (not is_allowed and self.needs_allow(user, is_covered)):
            return False
        # The S3 gateway looks up the object for its ACL.
        looks_up = step.protocol == "s3" and step.operation in ("tag", "set_s3_acl") and bucket.has_s3_acls
        steps = [step, *[replace(step, operation="read")] * looks_up]
        if bucket.binding.kind == "ozone":
            return all(self.ozone_service_allows(user, it) for it in steps)
        return all(self.hdfs_service_allows(user, it, is_allowed and it.operation != "add_native_acl") for it in steps)

    def ozone_service_allows(self, user, step):
        return ozone_allows(user, step)

    def hdfs_service_allows(self, user, step, is_allowed):
        bucket = step.address.bucket

        def modes(right, key):
            has_grant = is_allowed or self.native_allows(user, bucket, right, key)
            return BoundModes(user, bucket, has_grant, has_grant or self.prefix_allows(user, bucket, right, key))

        if not all(modes(*right).allow(step, *right) for right in step.rights):
            return False
        if step.target and not modes("r", step.key).keeps_protection(step.moves, modes("r", step.target)):
            return False
        return is_allowed or step.operation not in ("rename", "delete") or self.may_take_contents(user, step)

    def needs_allow(self, user, is_covered):
        return user.needs_policy and (is_covered or bool(user.tenant))

    def s3_grants(self, user, step):
        address, bucket = step.address, step.address.bucket
        if user.is_admin or (user.is_tenant_admin and user.tenant == bucket.volume.name):
            return True
        # Identity policies grant nothing through a link that leaves a tenant's volume.
        is_own_account = user.s3_volume == bucket.volume.name or user.s3_volume == address.volume.name == S3_VOLUME
        return all(self.s3_allows(user, bucket, is_own_account, *action) for action in actions_to_grant(user, step))

    def s3_allows(self, user, bucket, is_own_account, action, key):
        """The table of decision 0007."""
        if is_own_account and matches(user.statements, "Allow", user, action, bucket, key):
            return True
        stored = None if action in BUCKET_PERMISSIONS else bucket.entry(key) or Object("?", b"", [])
        owner = stored.owner if stored and bucket.has_s3_acls else bucket.owner
        if owner in user.names and not user.needs_policy and action not in REPLICA_WRITES:
            return True
        is_bucket_owners = owner == bucket.owner or {owner, bucket.owner} <= set(user.names)
        if is_bucket_owners and self.bucket_policy_allows(user, bucket, action, key):
            return True
        grantees = [] if user.needs_policy else user.names
        if not self.ignores_public_acls(bucket.blocks_s3):
            grantees += PUBLIC_GROUPS if user.name else ["ALL_USERS"]
        permission = (BUCKET_PERMISSIONS | OBJECT_PERMISSIONS).get(action)
        grants = (stored or bucket).grants if bucket.has_s3_acls and permission else []
        return any(grantee in grantees and granted in (permission, "FULL_CONTROL") for grantee, granted in grants)

    def bucket_policy_allows(self, user, bucket, action, key):
        is_restricted = is_public(bucket.policy) and bucket.blocks_s3("restrict_public_buckets")
        return not is_restricted and matches(bucket.policy, "Allow", user, action, bucket, key)

    def ignores_public_acls(self, blocks):
        return blocks("ignore_public_acls")

    def native_allows(self, user, bucket, right, key):
        """The table of native ACLs in docs/internals/namespace.md."""
        if owns_bucket(user, bucket):
            return True
        is_passed = self.bucket_allows(user, bucket, right) and self.prefix_allows(user, bucket, right, key)
        return is_passed and (right == "l" or self.entry_allows(user, bucket, right, key))

    def bucket_allows(self, user, bucket, right):
        with_world = self.heeds_world(bucket) and not is_outsider(user, bucket)
        return self.acl_allows(bucket.acl, user, right if right in "wl" else "r", with_world)

    def prefix_allows(self, user, bucket, right, key):
        acl = None if right == "l" else bucket.prefix_acl(key)
        return not acl or self.acl_allows(acl, user, "w" if right == "w" else "r", self.heeds_world(bucket))

    def entry_allows(self, user, bucket, right, key):
        stored = bucket.entry(key)
        if not stored or (stored.owner in user.names and bucket.writers_own):
            return True
        return self.acl_allows(stored.acl, user, right, self.heeds_world(bucket))

    def heeds_world(self, bucket):
        return not self.ignores_public_acls(bucket.blocks_native)

    def acl_allows(self, acl, user, right, with_world):
        subjects = [*(f"user:{name}" for name in user.names), *(f"group:{name}" for name in user.group_names)]
        subjects += ["world:"] if with_world else []
        return any(e.subject in subjects and not e.is_default and (right in e.rights or "a" in e.rights) for e in acl)

    def modes(self, user, bucket, right, has_grant):
        is_shared = has_grant or self.bucket_allows(user, bucket, "w" if right == "w" else "r")
        return Modes(user, bucket, has_grant, is_outsider(user, bucket) and not is_shared)

    def modes_allow(self, user, step, right, key, has_grant):
        """Step 7."""
        bucket = step.address.bucket
        is_passed = has_grant or self.prefix_allows(user, bucket, right, key)
        return is_passed and self.modes(user, bucket, right, has_grant).allow(step, right, key)

    def may_take_contents(self, user, step):
        """The section "Moving a tree" of docs/internals/namespace.md."""
        bucket = step.address.bucket
        if owns_bucket(user, bucket):
            return True
        below = [key for key in bucket.tree(step.key) if key.endswith("/") and key != step.key]
        prefixes = [("r", key) for key in below] + [("w", step.moves[key]) for key in below if step.target]
        prefixes += [("w", step.target), ("w", parent(step.target))] if step.target.endswith("/") else []
        if not all(self.prefix_allows(user, bucket, *right) for right in prefixes):
            return False
        if not self.exposes(user, step):
            return True
        modes = self.modes(user, bucket, "r", self.native_allows(user, bucket, "r", step.key))

        def is_revealed(key):
            if bucket.group and (not modes.is_outsider or modes.mode_gives(key, READ)):
                return False
            if bucket.entry(key).mode:
                return Modes(user, bucket, False, is_outsider=False).mode_gives(key, READ)
            return not (self.bucket_allows(user, bucket, "r") and self.entry_allows(user, bucket, "r", key))

        return not any(is_revealed(key) for key in bucket.tree(step.key))

    def exposes(self, user, step):
        bucket = step.address.bucket
        reads = [replace(step, operation="read", key=key, target="") for key in bucket.tree(step.key)]
        if not step.target or all(self.s3_grants(user, read) for read in reads):
            return False
        statements = [statement for statement in user.statements + bucket.policy if statement.effect == "Allow"]
        return any(
            any(may_match(pattern, f"{bucket.name}/{step.target}") for pattern in statement.resources)
            and not any(covers(pattern, f"{bucket.name}/{step.key}") for pattern in statement.resources)
            for statement in statements
            if any(is_about(statement, user, action) for action in OBJECT_PERMISSIONS)
        )


def is_locked_out(caller: User, volume: Volume) -> bool:
    """Returns whether the caller had policies in the volume's tenant when she was revoked from it."""
    member = caller.member
    return bool(member) and member.tenant == volume.name and member.is_revoked and member.needs_policy


def owns_bucket(user, bucket):
    return bucket.owner in user.names or bucket.volume.owner == user.name


def is_outsider(user, bucket):
    return user.tenant not in (None, bucket.volume.name)


def is_public(policy):
    return any(statement.effect == "Allow" and statement.principal == "*" for statement in policy)


def is_about(statement, user, action):
    is_named = statement.principal in (None, "*", *user.names)
    if action in REPLICA_WRITES and statement.effect == "Allow":
        return is_named and action in statement.actions
    return is_named and any(fnmatchcase(action, pattern) for pattern in statement.actions)


def matches(statements, effect, user, action, bucket, key):
    resource = bucket.name if action == "ListBucket" or key is None else f"{bucket.name}/{key}"
    return any(
        statement.effect == effect
        and is_about(statement, user, action)
        and statement.unless_user != user.name.split("$")[-1]
        and any(fnmatchcase(resource, pattern) for pattern in statement.resources)
        for statement in statements
    )


def may_match(pattern, prefix):
    head = re.split(r"[*?]", pattern)[0]
    return head.startswith(prefix) or (head != pattern and prefix.startswith(head))


def covers(pattern, resource):
    return fnmatchcase(resource, pattern) and (pattern.endswith("*") or not resource.endswith("/"))


def statements_for(user, step):
    return user.statements + user.kept_statements + step.session_policy + step.address.bucket.policy


def actions_to_grant(user, step):
    """Adds the key of an unknown owner that stands for a directory's entries if no pattern tells them apart."""
    top = f"{step.address.bucket.name}/{step.key}"
    if not top.endswith("/") or ("GetObject", step.key) not in step.actions:
        return step.actions
    patterns = [p for it in statements_for(user, step) if is_about(it, user, "GetObject") for p in it.resources]
    is_uniform = all(covers(pattern, top) or not may_match(pattern, top) for pattern in patterns)
    return step.actions + ([("GetObject", f"{step.key}any")] if is_uniform else [])


def stored_owner(user, bucket):
    """Returns the owner of an object that belongs to its writer."""
    return bucket.owner if bucket.owner in user.names or not user.name else user.names[0]


def apply(request):
    """Changes the bucket as a successful request does."""
    bucket, is_filesystem = request.address.bucket, request.protocol in FILESYSTEMS
    user, stored = Rules().acting_user(request.user, bucket.volume), bucket.objects.get(request.key)

    def create(key, data):
        by_s3_rules = request.protocol == "s3" and Rules().s3_grants(user, request.steps(user)[-1])
        is_writers = bucket.has_s3_acls or bucket.group or (bucket.writers_own and not by_s3_rules)
        owner = stored_owner(user, bucket) if is_writers else bucket.owner
        # The scenarios' prefixes have no DEFAULT entries.
        inherited = [] if bucket.prefix_acl(key) and not key.endswith("/") else bucket.inherited
        acl = [e for e in inherited if not (e.subject == "world:" and bucket.blocks_native("block_public_acls"))]
        is_inline = None if is_filesystem else request.operation not in ("multipart", "copy_part")
        replaced = bucket.objects.get(key)
        mode, posix_acl = (FILE_MODE, {}) if is_filesystem else permissions_of_object(replaced, [owner, *user.names])
        mode = DIRECTORY_MODE if key.endswith("/") else mode
        mode = mode if bucket.group else None
        bucket.entries_like(key)[key] = Object(owner, data, acl, [], is_inline, mode, posix_acl)

    match request.operation:
        case "write" | "multipart" | "make_directory":
            create(request.key, request.data)
        case "copy" | "copy_part":
            create(request.target, stored.data)
        case "append":
            stored.data += request.data
            stored.is_inline = None if is_filesystem else stored.is_inline
        case "delete" | "rename":
            moves = request.moves
            for key in bucket.tree(request.key):
                entry = bucket.entries_like(key).pop(key)
                if moves:
                    bucket.entries_like(key)[moves[key]] = entry
        case "set_s3_acl":
            stored.grants = [(request.user.name, "READ")]
        # An ACL stores no entry for its owner.
        case "add_native_acl" if request.user.name != (stored.owner if bucket.writers_own else bucket.owner):
            stored.acl.append(Entry(f"user:{request.user.name}", "r"))
