"""Generates users, buckets and requests. Scenarios have their own names, so that many can share a cluster."""

import random
from itertools import count
from pprint import pformat

from suites.access_model.model import (
    PUBLIC_GROUPS,
    S3_VOLUME,
    Address,
    Bucket,
    Entry,
    Group,
    Object,
    Request,
    Statement,
    User,
    Volume,
)
from suites.access_model.protocols import PROTOCOLS

DIRECTORIES = ["a/", "a/c/", "b/"]
KEYS = [f"{directory}{name}" for directory in ("", *DIRECTORIES) for name in ("x", "y")]
READS = ["read", "list"]
WRITES = ["write", "multipart", "append", "rename", "copy", "copy_part", "delete"]
WRITES += ["set_times", "tag", "set_s3_acl", "add_native_acl"]
DATA_ACTIONS = ["GetObject", "PutObject", "DeleteObject", "ListBucket"]
ACTIONS = [*DATA_ACTIONS, "PutObjectAcl", "PutObjectTagging", "Get*", "Put*", "*", "*"]
BLOCK_FLAGS = ["block_public_acls", "ignore_public_acls", "restrict_public_buckets"]


class Scenario:
    def __init__(self, seed, number, admin):
        self.name, self.random, self._markers = f"s{number}", random.Random(f"{seed}/{number}"), count()
        name, choice = self.name, self.random.choice
        self.admin = User(admin, is_admin=True)
        plain = [User(f"{name}-{user}") for user in ("ann", "bob", "cat", "dan")]
        # The first has the name of a user outside the tenant.
        members = [User(f"{name}-acme${name}-{user}") for user in ("ann", "eve", "fay")]
        members[-1].is_tenant_admin = self.chance(0.5)
        self.users = plain + members
        self.groups = [Group(f"{name}-{group}", []) for group in ("dev", "ops")]

        s3v = Volume(S3_VOLUME, admin, [Entry("world:", "rw")])
        tenant = Volume(f"{name}-acme", admin, self.acl(admin, 3, "r"), is_tenant=True)
        team = Volume(f"{name}-team", owner := choice(plain).name, self.acl(owner, 8, "r"))
        self.tenant, self.volumes = tenant.name, [tenant, team]
        # Two buckets have the same name. Only "two" can be an object store, so every user can use every protocol.
        places = [(s3v, "one", plain), (s3v, "two", plain), (tenant, "one", members), (team, "three", self.users)]
        self.buckets = [self.bucket(volume, f"{name}-{bucket}", users) for volume, bucket, users in places]
        self.links = [
            Address(volume, f"{name}-link{number}", choice(self.buckets))
            for number, volume in enumerate(self.random.sample([s3v, tenant, team], 2))
        ]
        self.addresses = [Address(bucket.volume, bucket.name, bucket) for bucket in self.buckets] + self.links

        names = [address.name for address in self.addresses] + [f"{name}-*"] * 4
        for holder in self.users + self.groups:
            holder.policy = self.policy(names, 4) if self.chance(0.2) else []
        for user in self.users:
            user.groups = [group for group in self.groups if self.chance(0.4)]
            user.session_policy = self.policy(names, 4) if self.chance(0.3) else []

    def __repr__(self):
        links = {repr(link): f"/{link.bucket.volume.name}/{link.bucket.name}" for link in self.links}
        return pformat([self.users, self.buckets, links], width=160)

    def chance(self, probability):
        return self.random.random() < probability

    def some(self, make, most):
        return list(dict.fromkeys(make() for _ in range(self.random.randint(0, most))))

    def marker(self):
        """Returns data that no other write has."""
        return f"<{next(self._markers)}>".encode()

    def acl(self, owner, most, *rights, defaults=False):
        subjects = [f"user:{user.name}" for user in self.users if user.name != owner]
        subjects += [f"group:{group.name}" for group in self.groups] * 2 + ["world:"] * 4
        rights = rights or ("a", "a", "r", "w", "rw", "rl", "rd", "ry", "rwdl")
        keys = self.some(lambda: (self.random.choice(subjects), defaults and self.chance(0.3)), most)
        return [Entry(subject, self.random.choice(rights), is_default) for subject, is_default in keys]

    def grants(self):
        grantees = [user.name for user in self.users] + list(PUBLIC_GROUPS)
        permissions = ["READ", "WRITE", "WRITE_ACP", "FULL_CONTROL"]
        return self.some(lambda: (self.random.choice(grantees), self.random.choice(permissions)), 3)

    def policy(self, bucket_names, most, principals=(None,)):
        choice = self.random.choice

        def statement():
            effect, principal = "Deny" if self.chance(0.25) else "Allow", choice(principals)
            # The admin must remain able to change the rules.
            actions = DATA_ACTIONS if effect == "Deny" and principal in ("*", self.admin.name) else ACTIONS
            name, keys = choice(bucket_names), choice(["*", "*", "*", "a/*", "b/*", "*x", "a/?"])
            excepted = choice(self.users).name.split("$")[-1] if effect == "Deny" and self.chance(0.3) else None
            chosen = self.random.sample(actions, self.random.randint(1, 3))
            return Statement(effect, tuple(chosen), (name, f"{name}/{keys}"), principal, excepted)

        return list(dict.fromkeys(statement() for _ in range(self.random.randint(1, most))))

    def bucket(self, volume, name, writers):
        choice = self.random.choice
        principals = [user.name for user in self.users] + [self.admin.name, "*", "*"]
        objects = {
            key: Object(writer.name, self.marker(), self.acl(writer.name, 4), self.grants())
            for key, writer in zip(self.random.sample(KEYS, 5), self.random.choices(writers, k=5), strict=True)
        }
        prefixes = {prefix: self.acl(self.admin.name, 5) for prefix in DIRECTORIES if self.chance(0.25)}
        return Bucket(
            volume,
            name,
            owner=(owner := choice(writers).name),
            has_directories=not name.endswith("two") or self.chance(0.3),
            acl=self.acl(owner, 10, defaults=True),
            prefixes={prefix: acl for prefix, acl in prefixes.items() if acl},
            grants=self.grants(),
            policy=self.policy([name], 6, principals) if self.chance(0.7) else [],
            ownership=choice([None, "BUCKET_OWNER_ENFORCED", "BUCKET_OWNER_PREFERRED", "OBJECT_WRITER"]),
            public_access_block=frozenset(f for f in BLOCK_FLAGS if self.chance(0.3)) if self.chance(0.7) else None,
            objects=objects,
        )

    def protocols(self, user, address, operation):
        """Returns the protocols in which the user can express the operation."""
        names = [name for name, protocol in PROTOCOLS.items() if hasattr(protocol, operation)]
        unfit = [] if address.volume.name == user.s3_volume else ["s3"]
        unfit += [] if address.bucket.has_directories else ["hdfs", "webhdfs"]
        return [name for name in names if name not in unfit]

    def request(self, operations, user=None, only_protocol=None):
        """Returns a request that can fail for no other reason than a lack of permission."""
        choice = self.random.choice
        while True:
            caller = user or choice([*self.users, *self.users, self.admin])
            operation, address = choice(operations), choice(self.addresses)
            bucket, protocols = address.bucket, self.protocols(caller, address, operation)
            protocols = [name for name in protocols if only_protocol in (None, name)]
            absent = [key for key in KEYS if key not in bucket.objects]
            is_impossible = (
                not protocols
                or (operation == "delete" and len(bucket.objects) <= 3)
                or (operation == "rename" and not absent)
                or (operation == "set_s3_acl" and not bucket.has_s3_acls)
            )
            if is_impossible:
                continue
            keys = {"list": DIRECTORIES, "write": KEYS, "multipart": KEYS}.get(operation, list(bucket.objects))
            key, protocol = choice(keys), choice(protocols)
            if (protocol, operation) == ("s3", "append") and bucket.objects[key].is_inline is None:
                continue
            targets = absent if operation == "rename" else [other for other in KEYS if other != key]
            target = choice(targets) if operation in ("rename", "copy", "copy_part") else ""
            # The HDFS client here speaks only to the NameNode, so it writes no data.
            data = b"" if protocol == "hdfs" else self.marker()
            in_session = bool(caller.session_policy) and "hdfs" not in protocol and self.chance(0.5)
            return Request(protocol, caller, operation, address, key, target, data, in_session)
