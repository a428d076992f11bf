"""A topic is a small scenario with its own requests and rules: a few users, and one bucket in `s3v`."""

import base64
import hashlib
from collections import Counter
from collections.abc import Callable
from pprint import pformat
from typing import Any

from suites.access_model.model import Address, Bucket, Request, Rules, Statement, User, matches
from suites.access_model.protocols import Invalid, Refused, bucket_address
from suites.access_model.scenario import Choices
from suites.access_model.testbed import Testbed


def inline(data: bytes) -> dict[str, Any]:
    return {"length": len(data), "inline": data, "is_inline": True}


def xml(content: Any) -> str:
    if not isinstance(content, dict):
        return str(content)
    return "".join(f"<{name}>{xml(value)}</{name}>" for name, value in content.items())


class Topic(Choices):
    """The test calls `create`, `run` and `finish`. In between, it waits for changes to take effect.

    No policy names the admin, who can therefore inspect everything.
    """

    # The actions and key patterns of the random policies.
    ACTIONS: tuple[str, ...] = ()
    PATTERNS = ("*", "*", "a/*", "b/*")

    def __init__(self, seed: str, number: int, testbed: Testbed, decisions: Counter, problems: dict) -> None:
        self.kind, self.number = type(self).__name__, number
        super().__init__(seed, f"{self.kind.lower()}{number}", testbed.admin)
        self.testbed, self.decisions, self.problems = testbed, decisions, problems
        self.users = [User(f"{self.name}-{user}") for user in ("ann", "bob", "cat", "dan")]
        self.owner = self.users[0]
        self.bucket = Bucket(self.s3v, f"{self.name}-data", self.owner.name, [], {}, [], [], None, None, {}, {})
        self.address = bucket_address(self.bucket)
        self.buckets, self.groups, self.volumes, self.links = [self.bucket], [], [], []

    @staticmethod
    def prepare_cluster(testbed: Testbed) -> None:
        """Creates the resources that all scenarios of the topic share."""

    def finish(self) -> None:
        """Checks the delayed effects of `run`."""

    def policy(self, principal: str | None = None) -> list[Statement]:
        """Allows most actions, so that a request often lacks exactly one permission."""

        def statement(effect: str, count: int, pattern: str) -> Statement:
            resources = (self.bucket.name, f"{self.bucket.name}/{pattern}")
            return Statement(effect, tuple(self.random.sample(self.ACTIONS, count)), resources, principal)

        choice, count = self.random.choice, len(self.ACTIONS)
        allows = [statement("Allow", count - choice([0, 1, 1, 2]), choice(self.PATTERNS)) for _ in range(2)]
        return allows + self.some(lambda: statement("Deny", 1, choice(self.PATTERNS)), 2)

    def denial(self, user: User, action: str, pattern: str = "*") -> Statement:
        return Statement("Deny", (action,), (f"{self.bucket.name}/{pattern}",), user.name)

    def give_policies(self, users: list[User]) -> None:
        for user in users:
            if self.chance(0.5):
                user.policy = self.policy()
            else:
                self.bucket.policy += self.policy(user.name)

    def any_user(self) -> User:
        return self.random.choice([*self.users, *self.users, self.admin])

    def is_denied(self, user: User, action: str, key: str | None) -> bool:
        return matches(user.statements + self.bucket.policy, "Deny", user, action, self.bucket, key)

    def may(self, user: User, action: str, key: str | None = None) -> bool:
        """Returns whether a policy or ownership allows an action on a key, or else on the bucket."""
        is_granted = user.is_admin or Rules().s3_allows(user, self.bucket, True, action, key)
        return is_granted and not user.is_suspended and not self.is_denied(user, action, key)

    def request(self, protocol: str, user: User, operation: str = "", key: str = "") -> Request:
        return Request(protocol, user, operation, Address(self.s3v, self.bucket.name, self.bucket), key)

    def native(self, user: User, method: str, **fields: Any) -> Any:
        return self.testbed.call_as(user, method, bucket=self.address, **fields)

    def s3(self, user: User, method: str, key: str, query: str = "", body: bytes = b"", **headers: str) -> bytes:
        headers |= {"content-md5": base64.b64encode(hashlib.md5(body).digest()).decode()} if body else {}
        login = self.testbed.logins[user.name]
        return self.testbed.clients["s3"].call(self.request("s3", user), login, method, key, query, body, headers)

    def check(self, holds: bool, problem: str, *details: Any) -> None:
        if not holds:
            rules = pformat([self.users, self.bucket], width=200)
            self.problems[f"{self.kind}: {problem}"].append(f"{details}\n{rules}")

    def compare(self, what: str, is_allowed: bool, expected: bool, *details: Any) -> None:
        self.decisions[self.kind, is_allowed] += 1
        result = "allowed" if is_allowed else "refused"
        self.check(is_allowed == expected, f"{what} is {result}, unlike in the model", *details)

    def decide(self, what: str, expected: bool, send: Callable, user: User, /, *args: Any, **fields: Any) -> Any:
        """Calls `send` with the remaining arguments, and returns its response, or None after a failure.

        An invalid request counts as refused, because the manual does not say which check comes first.
        """
        try:
            response, failure = send(user, *args, **fields), None
        except (Refused, Invalid) as error:
            response, failure = None, error
        self.compare(what, failure is None, expected, user.name, args, fields, failure)
        return response
