"""Who may change a replication rule, and that it copies exactly the keys that its author may read.

The cluster is its own remote.
"""

from harness.wait import wait_for
from suites.access_model.model import REPLICA_WRITES, Statement, User
from suites.access_model.testbed import Testbed, document
from suites.access_model.topics.topic import Topic, inline, xml

REMOTE = MOVER = "mover"
KEYS = ["x", "a/x", "a/y", "a/c/x", "b/x", "b/y"]
REQUESTS = 10


class Replication(Topic):
    ACTIONS = ("PutReplicationConfiguration", "ListBucketVersions", "GetObjectVersion")

    @staticmethod
    def prepare_cluster(testbed: Testbed) -> None:
        secret = testbed.om.call("GetSecret", user=MOVER, create=True)
        remote = {"name": REMOTE, "endpoint": testbed.environment["OZONE_S3_ENDPOINT"], "region": "us-east-1"}
        remote |= {"access_key": secret.access_key, "secret_key": secret.secret_key, "allowed": ["/s3v"]}
        testbed.om.call("PutRemote", remote=remote)

    def create(self) -> None:
        self.author, self.prefix, self.destination = None, "", self.address | {"bucket": f"{self.name}-copy"}
        self.give_policies(self.users if self.chance(0.5) else self.users[1:])
        self.testbed.create(self)
        self.testbed.om.call("CreateBucket", address=self.destination, owner=MOVER)
        grant = document([Statement("Allow", REPLICA_WRITES, (f"{self.destination['bucket']}/*",), MOVER)]).encode()
        self.testbed.om.call("PutSetting", address=self.destination, kind="SETTING_KIND_POLICY", document=grant)
        for address in (self.address, self.destination):
            self.testbed.om.call("UpdateBucket", address=address, versioning="VERSIONING_ENABLED")

    def run(self) -> None:
        users = [*self.users, self.owner, self.owner, self.admin, self.admin]
        for _ in range(REQUESTS):
            self.change(self.random.choice(users), self.random.choice([None, "", "a/"]))
        if not self.author or (self.author.is_admin and self.chance(0.7)):
            self.change(self.admin, None)
            self.change(self.owner, "")
        if not self.author:
            self.change(self.admin, "")
        # The rule has its author's current permissions, not those with which she set it.
        pattern = self.random.choice(["a/c/*", "*x", "a/y"])
        self.bucket.policy += [self.denial(self.owner, "GetObjectVersion", pattern)]
        self.testbed.put_sharing(self.bucket)

    def change(self, user: User, prefix: str | None) -> None:
        """Sets a rule for a prefix, or removes the rule."""
        expected = self.may(user, "PutReplicationConfiguration") and (user.is_admin or self.author is not self.admin)
        what, method, body = "removing the rule", "DELETE", ""
        if prefix is not None:
            expected &= user in (self.owner, self.admin) and self.may(user, "ListBucketVersions")
            destination = {"Bucket": f"arn:aws:s3:::{self.destination['bucket']}"}
            rules = {"Role": REMOTE, "Rule": {"Status": "Enabled", "Prefix": prefix, "Destination": destination}}
            what, method, body = "setting the rule", "PUT", xml({"ReplicationConfiguration": rules})
        if self.decide(what, expected, self.s3, user, method, "", "replication=", body.encode()) is not None:
            self.author, self.prefix = None if prefix is None else user, prefix

    def has_tried_all_keys(self) -> bool:
        (site,) = self.testbed.om.call("GetSiteStatus", bucket=self.address, keys_after=b"").buckets
        return not site.is_scanning and all(key.state == "failed" for key in site.keys)

    def finish(self) -> None:
        for key in KEYS:
            self.native(self.admin, "CommitKey", key=key.encode(), **inline(self.marker()))
        wait_for(f"{self.bucket.name} has tried to send all keys", self.has_tried_all_keys)
        copies = [it.key.decode() for it in self.testbed.om.call("ListKeys", bucket=self.destination, limit=99).keys]
        for key in KEYS:
            expected = key.startswith(self.prefix) and self.may(self.author, "GetObjectVersion", key)
            self.compare("copying a key", key in copies, expected, self.author.name, self.prefix, key)
        self.testbed.put_setting(self.bucket, "SITE_RULES", None)
