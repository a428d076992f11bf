"""Who may set, replace and remove lifecycle, notification and logging rules, and when their work stops."""

from dataclasses import dataclass

from harness.program import attempt, program
from harness.wait import wait_for
from suites.access_model.model import Object, User
from suites.access_model.topics.topic import Topic, xml

WEBHOOK = "model"
REQUESTS = 50
# By S3's subresource: the action that changes the rules, their XML element, and a word of their status message.
KINDS = {
    "lifecycle": ("PutLifecycleConfiguration", "LifecycleConfiguration", "lifecycle"),
    "notification": ("PutBucketNotification", "NotificationConfiguration", "notification"),
    "logging": ("PutBucketLogging", "BucketLoggingStatus", "log"),
}
LIFECYCLE_ACTIONS = {
    "DeleteObject": {"Expiration": {"Days": 9}},
    "DeleteObjectVersion": {"NoncurrentVersionExpiration": {"NoncurrentDays": 9}},
    "AbortMultipartUpload": {"AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 9}},
}
# For each prefix, a key from each of its parts that the policies tell apart.
SAMPLES = {"": ["x", "a/x", "a/c/x", "b/x"], "a/": ["a/x", "a/c/x"], "b/": ["b/x"]}


@dataclass
class Job:
    author: User
    action: str
    prefix: str


class Jobs(Topic):
    ACTIONS = (*(action for action, _, _ in KINDS.values()), *LIFECYCLE_ACTIONS, "ListBucket", "PutObject")
    PATTERNS = (*Topic.PATTERNS, "a/c/*")

    def create(self) -> None:
        self.jobs: dict[str, Job | None] = dict.fromkeys(KINDS)
        self.give_policies(self.users)
        # The root gets no mode, but the modes below it are enforced.
        self.has_modes = self.chance(0.3)
        if self.has_modes:
            self.bucket.directories = {"": Object(self.bucket.owner, b"", [])}
        self.testbed.create(self)
        if self.has_modes:
            self.testbed.om.call("UpdateBucket", address=self.address, posix_permissions=True)

    def run(self) -> None:
        for _ in range(REQUESTS):
            user, kind = self.any_user(), self.random.choice(list(KINDS))
            self.change(user, kind, removes=self.chance(0.7 if user.is_admin else 0.2))
            if user.is_admin and self.jobs[kind]:
                self.decide("deleting a bucket with an admin's rules", False, self.s3, self.owner, "DELETE", "")
        self.check_status()
        for user in self.users:
            if self.chance(0.3):
                self.testbed.end_credentials(user, self.random.choice(["suspend", "delete"]))
            elif user.policy and self.chance(0.5):
                self.testbed.detach_policy(user)
            else:
                user.policy = self.policy()
                self.testbed.attach_policy(user)

    def finish(self) -> None:
        # The manual lets the status report a stop late, but not the end of one.
        stopped = {kind for kind, job in self.jobs.items() if job and not self.can_run(job)}
        wait_for(f"the status reports {stopped} of {self.bucket.name}", lambda: stopped <= self.stops().keys())
        if self.check_status():
            variables = self.testbed.environment | {"HOME": str(self.testbed.directory)}
            status = attempt([program(), "admin", "status", "--json"], variables)
            self.check("JOB_STOPPED" in status.stdout, "the status lacks JOB_STOPPED", status)
        for kind in KINDS:
            self.change(self.admin, kind, removes=True)
        self.check_status()

    def can_run(self, job: Job) -> bool:
        author = job.author
        if not author.has_key or (self.has_modes and not author.is_admin and author is not self.owner):
            return False
        # A log shows the names of all keys.
        if job.action == "PutObject" and not self.may(author, "ListBucket"):
            return False
        return all(self.may(author, job.action, key) for key in SAMPLES[job.prefix])

    def any_rules(self, user: User, kind: str) -> tuple[Job | None, dict]:
        prefix = self.random.choice(list(SAMPLES))
        if kind == "logging":
            target = {"TargetBucket": self.bucket.name, "TargetPrefix": prefix}
            return Job(user, "PutObject", prefix), {"LoggingEnabled": target}
        if kind == "notification":
            rule = {"Queue": f"arn:aws:sqs:::{WEBHOOK}", "Event": "s3:ObjectRemoved:*"}
            return Job(user, "ListBucket", ""), {"QueueConfiguration": rule}
        action, is_enabled = self.random.choice(list(LIFECYCLE_ACTIONS)), self.chance(0.85)
        rule = {"Status": "Enabled" if is_enabled else "Disabled", "Filter": {"Prefix": prefix}}
        return Job(user, action, prefix) if is_enabled else None, {"Rule": rule | LIFECYCLE_ACTIONS[action]}

    def change(self, user: User, kind: str, removes: bool) -> None:
        (action, element, _), old = KINDS[kind], self.jobs[kind]
        new, rules = (None, {}) if removes else self.any_rules(user, kind)
        is_protected = bool(old) and old.author.is_admin and not user.is_admin
        expected = self.may(user, action) and not is_protected and (not new or self.can_run(new))
        method, body = ("DELETE", "") if removes and kind == "lifecycle" else ("PUT", xml({element: rules}))
        what = f"{'removing' if removes else 'setting'} {kind} rules"
        if self.decide(what, expected, self.s3, user, method, "", f"{kind}=", body.encode()) is not None:
            self.jobs[kind] = new

    def stops(self) -> dict[str, str]:
        """Returns the status message of each kind of rules whose work has stopped."""
        messages = [it for it in self.testbed.om.call("GetWorkSummary").stopped_jobs if self.bucket.name in it]
        return {kind: message for message in messages for kind, (_, _, word) in KINDS.items() if word in message}

    def check_status(self) -> bool:
        """Returns whether a job has stopped."""
        stops = self.stops()
        for kind, job in self.jobs.items():
            self.compare(f"the work of {kind} rules", kind not in stops, not job or self.can_run(job), job, stops)
        return bool(stops)
