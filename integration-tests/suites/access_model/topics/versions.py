"""Versions, locks and replica writes.

Besides each decision, this checks that no sequence of requests destroys a version that its user may not delete.
"""

import time
from dataclasses import dataclass
from typing import Any

from harness.wait import wait_for
from suites.access_model.model import Entry, Object, User
from suites.access_model.protocols import Refused
from suites.access_model.topics.topic import Topic, inline

KEYS = ["a/x", "a/y", "b/x", "b/y"]
# A lifecycle rule expires this key at once. It sorts last, so the scan has then passed all others.
CONTROL = "z"
REQUESTS = 80
GOVERNANCE, COMPLIANCE = 1, 2
DAY_MS, DEFAULT_DAYS = 86_400_000, 10
# Midnights in 2000 and 2019.
OLD_MS, CONTROL_MS = 11_000 * DAY_MS, 18_000 * DAY_MS


@dataclass
class Version:
    id: str = ""
    # A delete marker has no data.
    data: bytes | None = None
    # The mode of a retention that has not expired, or 0.
    retention: int = 0
    is_held: bool = False
    # The asserted time of a replica write.
    copied_ms: int | None = None
    is_backdated: bool = False

    def is_retained(self, bypass: bool) -> bool:
        return self.retention == COMPLIANCE or (self.retention == GOVERNANCE and not bypass)


class Versions(Topic):
    ACTIONS = ("PutObject", "GetObjectVersion", "DeleteObject", "DeleteObjectVersion", "ReplicateObject")
    ACTIONS += ("ReplicateDelete", "PutObjectRetention", "PutObjectLegalHold", "BypassGovernanceRetention", "Repl*")

    def create(self) -> None:
        bucket, self.now_ms = self.bucket, int(time.time()) * 1000
        # The last user has a native ACL instead of policies, and sends only native requests.
        *others, self.acl_user = self.users
        self.give_policies(others)
        bucket.policy += [self.denial(others[1], "PutObjectRetention"), self.denial(others[2], "DeleteObjectVersion")]
        bucket.acl = [Entry(f"user:{self.acl_user.name}", "a", is_default) for is_default in (False, True)]
        bucket.objects = {key: Object(bucket.owner, b"first", bucket.inherited) for key in (KEYS[0], CONTROL)}
        self.history = {key: [Version("null", b"first")] * (key in bucket.objects) for key in KEYS}
        self.testbed.create(self)
        self.has_lock, self.default = [(False, 0), (True, 0), (True, GOVERNANCE), (True, COMPLIANCE)][self.number % 4]
        lock = {"mode": self.default, "days": DEFAULT_DAYS * bool(self.default)} if self.has_lock else None
        self.testbed.om.call("UpdateBucket", address=self.address, versioning="VERSIONING_ENABLED", lock=lock)

    def run(self) -> None:
        for _ in range(REQUESTS):
            user, key = self.any_user(), self.random.choice(KEYS)
            steps = [self.put, self.add_marker] + [self.copy] * 3 * (user is not self.acl_user)
            if self.with_data(key):
                steps += [self.read, self.delete, self.delete] + [self.hold, self.end_retention] * self.has_lock
                steps += [self.set_time] * bool(self.history[key][-1].data)
            protected = {it.data: it.id for it in self.with_data(key) if not self.may_delete(user, key, it)}
            (step := self.random.choice(steps))(user, key)
            self.check_history(key, step.__name__, protected)
        rules = [{"id": prefix, "prefix": prefix, "expire_days": 30, "noncurrent_days": 30} for prefix in ("a/", "b/")]
        rules += [{"id": "control", "prefix": CONTROL, "expire_ms": CONTROL_MS}]
        self.testbed.put_setting(self.bucket, "LIFECYCLE", self.testbed.om.encode("Lifecycle", rules=rules))

    def finish(self) -> None:
        wait_for("the control object has expired", lambda: self.listed(CONTROL)[-1].delete_marker)
        for key, history in self.history.items():
            listed = [info.version for info in self.listed(key)]
            lost = [it for it in self.with_data(key) if it.id not in listed]
            self.check(not lost, "a lifecycle rule destroys a version early", key, lost, history)
            # Only a copy may expire by the date that its writer asserted.
            if history and history[-1].data and history[-1].copied_ms != OLD_MS:
                self.check(listed[-1:] == [history[-1].id], "a lifecycle rule expires an object early", key, history)

    def listed(self, key: str) -> list[Any]:
        listing = self.native(self.admin, "ListVersions", prefix=key.encode(), limit=1000)
        return [version.info for version in reversed(listing.versions)]

    def marker(self) -> bytes:
        """Returns data of a unique length, by which a listing tells versions with the same ID apart."""
        return b"data: " + b"x" * next(self._markers)

    def check_history(self, key: str, step: str, protected: dict[bytes, str]) -> None:
        listed = [(info.version, info.length) for info in self.listed(key)]
        lost = {(id, len(data)) for data, id in protected.items()} - set(listed)
        self.check(not lost, f"{step} destroys a version that its user may not delete", key, lost)
        expected = [(it.id, len(it.data or b"")) for it in self.history[key]]
        self.check(listed == expected, f"{step} leaves other versions", key, listed, expected)

    def with_data(self, key: str) -> list[Version]:
        return [version for version in self.history[key] if version.data]

    def allows(self, user: User, key: str, *actions: str, weakens_lock: bool = False) -> bool:
        return not weakens_lock if user is self.acl_user else all(self.may(user, action, key) for action in actions)

    def may_unlock(self, user: User, key: str, action: str, bypass: bool) -> bool:
        return self.allows(user, key, action, *["BypassGovernanceRetention"] * bypass, weakens_lock=bypass)

    def may_delete(self, user: User, key: str, version: Version) -> bool:
        is_locked = version.is_held or version.is_retained(bypass=True)
        return not is_locked and self.may_unlock(user, key, "DeleteObjectVersion", bool(version.retention))

    def uses_s3(self, user: User) -> bool:
        return user is not self.acl_user and self.chance(0.4)

    def any_retention(self) -> int:
        return self.random.choice([0, 0, 0, GOVERNANCE, COMPLIANCE]) if self.has_lock else 0

    def put(self, user: User, key: str) -> None:
        mode, days, data = self.any_retention(), self.random.choice([1, 2 * DEFAULT_DAYS]), self.marker()
        fields = {"meta": {"lock": {"mode": mode, "until_ms": self.now_ms + days * DAY_MS}}} if mode else {}
        if self.chance(0.3):
            latest = max((info.generation for info in self.listed(key)), default=0)
            fresh = f"{latest:016x}{self.random.getrandbits(64):016x}"
            fields["version"] = self.random.choice([fresh, *(it.id for it in self.history[key][-1:])])
        is_valid = all(it.id != fields.get("version") for it in self.history[key])
        is_less = bool(mode and self.default) and (days < DEFAULT_DAYS or mode < self.default)
        expected = self.allows(user, key, "PutObject", *["PutObjectRetention"] * bool(mode), weakens_lock=is_less)
        fields |= {"key": key.encode(), **inline(data)}
        if done := self.decide("a write", expected and is_valid, self.native, user, "CommitKey", **fields):
            self.history[key].append(Version(done.version, data, mode or self.default))

    def add_marker(self, user: User, key: str) -> None:
        expected = self.allows(user, key, "DeleteObject")
        if done := self.decide("a delete", expected, self.native, user, "DeleteKey", key=key.encode()):
            self.history[key].append(Version(done.version))

    def copy(self, user: User, key: str) -> None:
        """Sends a replica write of an object or a delete marker."""
        history, choice = self.history[key], self.random.choice
        new = Version("null" if self.chance(0.3) else f"copy{next(self._markers)}")
        new.data, new.copied_ms = self.marker() if self.chance(0.8) else None, choice([OLD_MS, self.now_ms])
        replica = {"version-id": new.id, "modified": str(new.copied_ms)}
        replica |= {"after": history[-1].id} if history else {}
        headers = {f"x-amz-ozone-replica-{name}": value for name, value in replica.items()}
        actions = ["PutObject", "ReplicateObject"] if new.data else ["DeleteObject", "ReplicateDelete"]
        what, is_valid = "a replica write", True
        if new.data and (mode := self.any_retention()):
            new.retention, year = choice([(0, 2001), (mode, time.gmtime().tm_year + 2)])
            headers["x-amz-object-lock-mode"] = "GOVERNANCE" if mode == GOVERNANCE else "COMPLIANCE"
            headers["x-amz-object-lock-retain-until-date"] = f"{year}-01-01T00:00:00Z"
            actions.append("PutObjectRetention")
        elif new.data and self.default:
            what += " without the default retention"
            actions.append("PutObjectRetention")
        if old := next((it for it in history if it.id == new.id), None):
            what += " over `null`"
            is_unlocked_copy = old.copied_ms is not None and not (old.retention or old.is_held)
            is_valid = is_unlocked_copy and (old.is_backdated or old.copied_ms <= new.copied_ms)
            actions += ["DeleteObjectVersion"] if old.data else []
        call = ("PUT", key, "", new.data) if new.data else ("DELETE", key)
        expected = self.allows(user, key, *actions)
        if self.decide(what, expected and is_valid, self.s3, user, *call, **headers) is not None:
            self.history[key] = [it for it in history if it is not old] + [new]

    def read(self, user: User, key: str) -> None:
        version, expected = self.random.choice(self.with_data(key)), self.allows(user, key, "GetObjectVersion")
        if self.uses_s3(user):
            data = self.decide("an S3 read", expected, self.s3, user, "GET", key, f"versionId={version.id}")
        else:
            fields = {"key": key.encode(), "version": version.id, "want_data": True}
            data = (found := self.decide("a read", expected, self.native, user, "LookupKey", **fields)) and found.inline
        self.check(data in (None, version.data), "a read returns other data", key, version, data)

    def delete(self, user: User, key: str) -> None:
        # The manual does not say which native ACL a delete marker has, or what a needless bypass needs.
        version = self.random.choice(self.with_data(key) if user is self.acl_user else self.history[key])
        bypass = bool(version.retention) and self.chance(0.7)
        method = "DeleteObject" if self.uses_s3(user) else self.random.choice(["DeleteKey", "DeleteKeys"])
        expected = self.may_unlock(user, key, "DeleteObjectVersion", bypass)
        is_valid = not (version.is_held or version.is_retained(bypass))
        self.decide(method, expected and is_valid, self.send_delete, user, method, key, version, bypass)

    def send_delete(self, user: User, method: str, key: str, version: Version, bypass: bool) -> None:
        if method == "DeleteObject":
            headers = {"x-amz-bypass-governance-retention": "true"} if bypass else {}
            self.s3(user, "DELETE", key, f"versionId={version.id}", **headers)
        elif method == "DeleteKey":
            self.native(user, method, key=key.encode(), version=version.id, bypass_governance=bypass)
        else:
            # The first entry names no version that exists. Its permissions must not count for the second.
            keys, versions = [self.random.choice([b"a/none", b"b/none"]), key.encode()], ["null", version.id]
            error = self.native(user, method, keys=keys, versions=versions, bypass_governance=bypass).errors[1]
            if error.code:
                raise Refused(error)
        self.history[key].remove(version)

    def hold(self, user: User, key: str) -> None:
        version = self.random.choice(self.with_data(key))
        expected = self.allows(user, key, "PutObjectLegalHold", weakens_lock=version.is_held)
        fields = {"key": key.encode(), "version": version.id, "lock": {"held": not version.is_held}}
        if self.decide("changing a legal hold", expected, self.native, user, "SetLock", **fields):
            version.is_held = not version.is_held

    def end_retention(self, user: User, key: str) -> None:
        version = self.random.choice(self.with_data(key))
        bypass = bool(version.retention) and self.chance(0.7)
        expected, is_valid = self.may_unlock(user, key, "PutObjectRetention", bypass), not version.is_retained(bypass)
        fields = {"key": key.encode(), "version": version.id, "retention": True, "bypass_governance": bypass}
        if self.decide("ending a retention", expected and is_valid, self.native, user, "SetLock", lock={}, **fields):
            version.retention = 0

    def set_time(self, user: User, key: str) -> None:
        expected, fields = self.allows(user, key, "PutObject"), {"path": key.encode(), "modified_ms": OLD_MS - 1000}
        if self.decide("setting the time", expected, self.native, user, "SetAttributes", **fields):
            self.history[key][-1].is_backdated = True
