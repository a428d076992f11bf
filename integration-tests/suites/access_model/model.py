"""The rules of docs/guides/access-control.md and the pages that it links, for a cluster with strict access rules.

The model follows the manual and shares nothing with the product. If they disagree, correct the product or the manual
first.
"""

from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase

S3_VOLUME = "s3v"
FILESYSTEMS = ("hdfs", "webhdfs")
PUBLIC_GROUPS = ("ALL_USERS", "AUTHENTICATED_USERS")
# The permission in an S3 ACL that grants an action, and whether it must be in the bucket's ACL or in the object's.
BUCKET_PERMISSIONS = {"ListBucket": "READ", "PutObject": "WRITE", "DeleteObject": "WRITE"}
OBJECT_PERMISSIONS = {"GetObject": "READ", "PutObjectAcl": "WRITE_ACP"}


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


@dataclass
class User:
    name: str
    groups: list[Group] = field(default_factory=list)
    policy: list[Statement] = field(default_factory=list)
    # The policy of the user's STS session.
    session_policy: list[Statement] = field(default_factory=list)
    is_admin: bool = False
    is_tenant_admin: bool = False
    has_key: bool = True
    has_token: bool = True

    @property
    def tenant(self):
        return self.name.split("$")[0] if "$" in self.name else None

    @property
    def s3_volume(self):
        return self.tenant or S3_VOLUME

    @property
    def statements(self):
        return self.policy + [statement for group in self.groups for statement in group.policy]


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


@dataclass
class Bucket:
    volume: Volume
    name: str
    owner: str
    has_directories: bool
    acl: list[Entry]
    prefixes: dict[str, list[Entry]]
    grants: list[tuple[str, str]]
    policy: list[Statement]
    # Both settings are None if they were never set.
    ownership: str | None
    public_access_block: frozenset[str] | None
    objects: dict[str, Object]

    @property
    def has_s3_defaults(self):
        return self.volume.name == S3_VOLUME or self.volume.is_tenant

    @property
    def has_s3_acls(self):
        return self.ownership in ("OBJECT_WRITER", "BUCKET_OWNER_PREFERRED")

    @property
    def writers_own(self):
        return self.has_s3_acls or (self.ownership is None and not self.has_s3_defaults)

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
    # The directory, in a listing.
    key: str
    # The key that a copy or rename creates.
    target: str = ""
    data: bytes = b""
    in_session: bool = False

    def __repr__(self):
        who = f"{self.user.name}{' (session)' if self.in_session else ''}"
        return f"{who} over {self.protocol}: {self.operation} {self.address}/{self.key} {self.target}"

    @property
    def rewrites(self):
        """Whether the request appends by replacing the object."""
        is_append = (self.protocol, self.operation) == ("s3", "append")
        return is_append and self.address.bucket.objects[self.key].is_inline

    @property
    def steps(self):
        """The parts of the request, which different kinds of rules can allow."""
        if self.operation in ("copy", "copy_part"):
            keys = {"read": self.key, "write": self.target}
            return [replace(self, operation=operation, key=key, target="") for operation, key in keys.items()]
        bucket = self.address.bucket
        if self.rewrites and bucket.has_s3_acls and bucket.objects[self.key].owner != self.user.name:
            return [replace(self, operation="read"), self]
        return [self]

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
        return [(name, self.key) for name in names] + ([("PutObject", self.target)] if self.target else [])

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
        user, address = request.user, request.address
        return (
            (user.has_token if request.protocol in FILESYSTEMS else user.has_key)
            and not any(self.is_denied(request, *action) for step in request.steps for action in step.actions)
            and all(self.volume_admits(user, volume) for volume in (address.volume, address.bucket.volume))
            and all(self.is_granted(step) for step in request.steps)
        )

    def is_denied(self, request, action, key):
        """Step 1."""
        user, bucket = request.user, request.address.bucket
        session = user.session_policy if request.in_session else []
        if session and not matches(session, "Allow", user, action, bucket, key):
            return True
        return matches(user.statements + session + bucket.policy, "Deny", user, action, bucket, key)

    def volume_admits(self, user, volume):
        """Step 2."""
        is_member = user.is_admin or user.name == volume.owner or user.tenant == volume.name
        return is_member or self.acl_allows(volume.acl, user, "r", with_world=True)

    def is_granted(self, step):
        """Step 3."""
        user, address, bucket = step.user, step.address, step.address.bucket
        if user.is_admin:
            return True
        is_covered, is_allowed = user.s3_volume in (address.volume.name, bucket.volume.name), self.s3_grants(step)
        # A policy cannot grant a change of a native ACL.
        if is_allowed and step.operation != "add_native_acl":
            return True
        if not is_allowed and self.needs_allow(user, is_covered):
            if is_covered or not all(self.s3_allows(user, bucket, True, *action) for action in step.actions):
                return False
        # A link's own ACL admits only `world`.
        is_link = (address.volume, address.name) != (bucket.volume, bucket.name)
        if is_link and user.tenant not in (None, address.volume.name):
            return False
        return all(self.native_allows(user, bucket, *right) for right in step.rights)

    def needs_allow(self, user, is_covered):
        return bool(user.statements) and (is_covered or bool(user.tenant))

    def s3_grants(self, step):
        user, address, bucket = step.user, step.address, step.address.bucket
        if user.is_admin or (user.is_tenant_admin and user.tenant == bucket.volume.name):
            return True
        # Identity policies grant nothing through a link that leaves a tenant's volume.
        is_own_account = user.s3_volume == bucket.volume.name or user.s3_volume == address.volume.name == S3_VOLUME
        return all(self.s3_allows(user, bucket, is_own_account, *action) for action in step.actions)

    def s3_allows(self, user, bucket, is_own_account, action, key):
        """The table of decision 0007."""
        if is_own_account and matches(user.statements, "Allow", user, action, bucket, key):
            return True
        stored = None if action in BUCKET_PERMISSIONS else bucket.objects[key]
        owner = stored.owner if stored and bucket.has_s3_acls else bucket.owner
        if user.name == owner and not user.statements:
            return True
        if owner == bucket.owner and self.bucket_policy_allows(user, bucket, action, key):
            return True
        grantees = [] if user.statements else [user.name]
        grantees += [] if self.ignores_public_acls(bucket.blocks_s3) else PUBLIC_GROUPS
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
        if user.name in (bucket.owner, bucket.volume.owner):
            return True
        with_world = not self.ignores_public_acls(bucket.blocks_native)
        is_outsider = user.tenant not in (None, bucket.volume.name)
        on_parents = right if right in "wl" else "r"
        if not self.acl_allows(bucket.acl, user, on_parents, with_world and not is_outsider):
            return False
        if right == "l":
            return True
        if (prefix := bucket.prefix_acl(key)) and not self.acl_allows(prefix, user, on_parents, with_world):
            return False
        if key.endswith("/"):
            return self.acl_allows(bucket.inherited, user, right, with_world)
        stored = bucket.objects.get(key)
        if not stored or (stored.owner == user.name and bucket.writers_own):
            return True
        return self.acl_allows(stored.acl, user, right, with_world)

    def acl_allows(self, acl, user, right, with_world):
        subjects = [f"user:{user.name}", *(f"group:{group.name}" for group in user.groups)]
        subjects += ["world:"] if with_world else []
        return any(e.subject in subjects and not e.is_default and (right in e.rights or "a" in e.rights) for e in acl)


def is_public(policy):
    return any(statement.effect == "Allow" and statement.principal == "*" for statement in policy)


def matches(statements, effect, user, action, bucket, key):
    resource = bucket.name if action == "ListBucket" else f"{bucket.name}/{key}"
    return any(
        statement.effect == effect
        and statement.principal in (None, "*", user.name)
        and statement.unless_user != user.name.split("$")[-1]
        and any(fnmatchcase(action, pattern) for pattern in statement.actions)
        and any(fnmatchcase(resource, pattern) for pattern in statement.resources)
        for statement in statements
    )


def apply(request):
    """Changes the bucket as a successful request does."""
    bucket, user = request.address.bucket, request.user.name
    stored = bucket.objects.get(request.key)

    def create(key, data):
        old = bucket.objects.get(key)
        by_s3_rules = request.protocol == "s3" and Rules().s3_grants(request.steps[-1])
        owner = old.owner if old and not by_s3_rules else user
        keeps_owner = bucket.has_s3_acls if by_s3_rules else bucket.writers_own
        # The scenarios' prefixes have no DEFAULT entries.
        inherited = [] if bucket.prefix_acl(key) else bucket.inherited
        acl = [e for e in inherited if not (e.subject == "world:" and bucket.blocks_native("block_public_acls"))]
        is_inline = None if request.protocol in FILESYSTEMS else request.operation not in ("multipart", "copy_part")
        grants = old.grants if request.operation == "append" else []
        owner = owner if keeps_owner else bucket.owner
        bucket.objects[key] = Object(owner, data, old.acl if old else acl, grants, is_inline)

    match request.operation:
        case "write" | "multipart":
            create(request.key, request.data)
        case "copy" | "copy_part":
            create(request.target, stored.data)
        case "append" if request.rewrites:
            create(request.key, stored.data + request.data)
        case "append":
            stored.data += request.data
            stored.is_inline = None if request.protocol in FILESYSTEMS else False
        case "delete":
            del bucket.objects[request.key]
        case "rename":
            bucket.objects[request.target] = bucket.objects.pop(request.key)
        case "set_s3_acl":
            stored.grants = [(user, "READ")]
        # An ACL stores no entry for its owner.
        case "add_native_acl" if user != (stored.owner if bucket.writers_own else bucket.owner):
            stored.acl.append(Entry(f"user:{user}", "r"))
