"""Native writes with random combinations of fields, and their effect on a key's owner, tags, ACLs and bytes.

The rules are in docs/internals/asserted-values.md, and under "Changing data in place" in the access rules.
"""

from dataclasses import replace
from typing import Any

from suites.access_model.model import PUBLIC_GROUPS, Object, Rules, User, apply
from suites.access_model.protocols import Refused, s3_acl
from suites.access_model.topics.topic import Topic, inline

KEYS = ["a/x", "a/y", "b/x", "b/y"]
REQUESTS = 120
# The most bytes of an inline key. No key reaches it, because each write makes a key at most one marker longer.
LENGTH_MAX = 4096


class Commits(Topic):
    ACTIONS = ("PutObject", "GetObject", "PutObjectAcl", "PutObjectTagging")

    def create(self) -> None:
        bucket = self.bucket
        self.give_policies(self.users[1:3])
        bucket.acl = self.acl(bucket.owner, 8, "a", "w", "rw", defaults=True)
        bucket.ownership = "OBJECT_WRITER"
        bucket.public_access_block = frozenset(["block_public_acls"] * self.chance(0.5))
        if self.number % 2:
            bucket.directories = {key: Object(bucket.owner, b"", bucket.inherited) for key in ("", "a/", "b/")}
        for key in KEYS:
            owner = self.random.choice(self.users).name
            bucket.objects[key] = Object(owner, self.marker(), self.acl(owner, 4), self.grants(), tags={"by": "owner"})
        self.testbed.create(self)

    def run(self) -> None:
        for _ in range(REQUESTS):
            user, key = self.any_user(), self.random.choice(KEYS)
            step = self.random.choice([self.commit] * 4 + [self.open_and_sync] * 2 + [self.set_times])
            step(user, key, self.bucket.objects[key])
            if not self.has_expected_state(key, step.__name__, user):
                return

    def has_expected_state(self, key: str, step: str, user: User) -> bool:
        stored, om = self.bucket.objects[key], self.testbed.om
        found = self.native(self.admin, "LookupKey", key=key.encode(), want_data=stored.is_inline)
        info, acl = found.info, om.call("GetAcl", object=self.address | {"key": key.encode()}).entries
        actual = [info.owner, dict(info.meta.tags), info.meta.acl.SerializeToString(), info.length, found.inline]
        actual += [{entry.rpartition(":")[0] for entry in acl} - {f"user:{stored.owner}"}]
        expected = [stored.owner, stored.tags, om.encode("S3Acl", **s3_acl(stored.grants)), len(stored.data)]
        expected += [stored.data * stored.is_inline, {entry.subject for entry in stored.acl} - {f"user:{stored.owner}"}]
        self.check(actual == expected, f"{step} has another effect", user.name, key, actual, expected)
        return actual == expected

    def allows(self, user: User, operation: str, key: str) -> bool:
        return Rules().allows(self.request("grpc", user, operation, key))

    def owns(self, user: User, stored: Object) -> bool:
        return user.is_admin or user.name in (stored.owner, self.bucket.owner)

    def may_label(self, user: User, key: str, tags: dict[str, str], grants: list[tuple[str, str]]) -> bool:
        """Policies must not refuse the tags and S3 ACL of a new object, and their `PutObject` does not share it."""
        actions = ["PutObjectTagging"] * bool(tags) + ["PutObjectAcl"] * bool(grants)
        if any(self.is_denied(user, action, key) for action in actions):
            return False
        # The object that is replaced has no say.
        bucket = replace(self.bucket, objects={key: Object(self.bucket.owner, b"", [])})
        lacking = [it for it in actions if not (user.is_admin or Rules().s3_allows(user, bucket, True, it, key))]
        if user.needs_policy:
            return not lacking
        if "PutObjectAcl" not in lacking or {grantee for grantee, _ in grants} <= {user.name, bucket.owner}:
            return True
        request = self.request("grpc", user, "write", key)
        request.address.bucket = replace(self.bucket, policy=[])
        return Rules().allows(request)

    def payload(self, user: User, data: bytes, is_inline: bool) -> dict[str, Any]:
        """Returns the fields for the data. The OM reads no blocks, so they are not written."""
        if is_inline:
            return inline(data)
        fields = {"replication": "RATIS/ONE", "blocks": 1, "max_block_length": LENGTH_MAX}
        try:
            grant = self.testbed.call_as(user, "AcquireGrant", **fields)
        except Refused as refusal:
            # A user who may write nowhere gets no blocks. Her write must fail with another user's too.
            may_write = any(self.allows(user, operation, key) for operation in ("write", "append") for key in KEYS)
            self.check(not may_write and "gets no blocks" in str(refusal), "a writer is refused", user.name, refusal)
            grant = self.testbed.call_as(self.admin, "AcquireGrant", **fields)
        ids = grant.ranges[0]
        block = {"id": ids.container << 24 | ids.first_local, "epoch": ids.epoch, "length": len(data)}
        return {"length": len(data), "blocks": [block], "grants": [grant.id]}

    def commit(self, user: User, key: str, stored: Object) -> None:
        append, extends = self.chance(0.1 if stored.is_inline else 0.4), self.chance(0.5 if stored.is_inline else 0.1)
        is_inline, repeats = self.chance(0.2 if append else 0.75), self.chance(0.6) and (extends or not append)
        data = stored.data * repeats + self.marker()
        tags, grants = {"by": user.name} if self.chance(0.4) else {}, self.grants() if self.chance(0.4) else []
        meta = {"tags": tags, "acl": s3_acl(grants) if grants else None, "is_bucket_owners": self.chance(0.2)}
        # The bucket has no versioning, and only gateways may make replica writes.
        unfit = {"version": "0" * 31 + "1", "conditions": {"replica": {"version": "null", "modified_ms": 1000}}}
        fields = {name: value for name, value in unfit.items() if self.chance(0.07)}
        is_valid, expected = not fields and not (append and extends), self.allows(user, "write", key)
        if append:
            what, is_valid = "an append", is_valid and not stored.is_inline and not is_inline
        elif extends:
            continues = data.startswith(stored.data) if is_inline else len(data) >= len(stored.data)
            what, is_valid = f"a {continues} extension".lower(), is_valid and stored.is_inline and continues
            expected &= is_inline or self.owns(user, stored)
        else:
            what, is_public = "an overwrite", any(grantee in PUBLIC_GROUPS for grantee, _ in grants)
            expected &= self.may_label(user, key, tags, grants)
            expected &= not (is_public and self.bucket.blocks_s3("block_public_acls"))
        fields |= {"key": key.encode(), "append": append, "extends_inline": extends, "meta": meta}
        fields |= self.payload(user, data, is_inline)
        if self.decide(what, expected and is_valid, self.native, user, "CommitKey", **fields) is None:
            return
        if not (append or extends):
            apply(self.request("grpc", user, "write", key))
            stored = replace(self.bucket.objects[key], tags=tags, grants=grants)
        self.bucket.objects[key] = replace(stored, data=stored.data * append + data, is_inline=is_inline)

    def open_and_sync(self, user: User, key: str, stored: Object) -> None:
        """Opens a key for an append. Each sync then appends data or replaces all of it."""
        fields = {"path": key.encode(), "holder": user.name, "mode": "OPEN_MODE_APPEND"}
        opened = self.decide("OpenFile", self.allows(user, "append", key), self.native, user, "OpenFile", **fields)
        if opened is None:
            return
        for close in [False] * self.chance(0.4) + [True]:
            writer, anew = user if self.chance(0.9) else self.random.choice(self.users), self.chance(0.5)
            kept = b"" if anew or stored.is_inline else stored.data
            data = (stored.data * (not kept and self.chance(0.5)) + self.marker()).ljust(len(stored.data) - len(kept))
            is_inline = not kept and self.chance(0.8 if close else 0.5)
            is_append = bool(kept) or (not anew and is_inline and data.startswith(stored.data))
            may_replace = self.owns(user, stored) or not (stored.tags or stored.grants)
            expected = writer is user and (close or not is_inline) and (is_append or may_replace)
            fields = {"lease": opened.info.lease, "offset": len(kept), "anew": anew, "close": close}
            fields |= self.payload(writer, data, is_inline)
            what = f"a sync that {'appends' if is_append else 'replaces'}"
            if self.decide(what, expected, self.native, writer, "SyncFile", **fields) is not None:
                stored.data, stored.is_inline = kept + data, is_inline
            elif close:
                self.native(self.admin, "RecoverLease", path=key.encode())

    def set_times(self, user: User, key: str, _: Object) -> None:
        times = dict.fromkeys(self.random.choices(["modified_ms", "accessed_ms"], k=2), 1000)
        expected = self.allows(user, "set_times", key)
        self.decide("setting times", expected, self.native, user, "SetAttributes", path=key.encode(), **times)
