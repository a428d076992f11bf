"""Compares a secure cluster's access decisions with the model, and checks its audit log and other properties.

`OZONE_TEST_SEED` repeats a run.
"""

import getpass
import os
import re
import socket
from collections import Counter, defaultdict
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import cycle
from pprint import pformat

import pytest

from harness.dev import dev_cluster
from suites.access_model.audit import wait_for_list_of_logs
from suites.access_model.model import Request, Rules, apply
from suites.access_model.protocols import PROTOCOLS, Refused
from suites.access_model.ranger_services import RangerServices
from suites.access_model.scenario import READS, WRITES, Scenario
from suites.access_model.testbed import Testbed
from suites.access_model.topics.accounts import Accounts
from suites.access_model.topics.commits import Commits
from suites.access_model.topics.jobs import WEBHOOK, Jobs
from suites.access_model.topics.listings import Listings
from suites.access_model.topics.other_names import OtherNames
from suites.access_model.topics.replication import Replication
from suites.access_model.topics.shares import Shares
from suites.access_model.topics.tmp import Tmp
from suites.access_model.topics.versions import Versions
from suites.upgrade.stored import development
from suites.upgrade.stored.access import SAME_USERS

SEED = os.environ.get("OZONE_TEST_SEED", "1")
# The scenarios of a batch share each wait for a change to take effect.
BATCH = 5
# The number of each topic's scenarios in a batch.
TOPICS = {Replication: 3, Accounts: 2, Commits: 2, Jobs: 3, Listings: 2, OtherNames: 3, Shares: 2, Tmp: 1, Versions: 4}
# Per scenario: random requests, one user's writes, and reads that are repeated after grants are removed.
REQUESTS, USER_WRITES, PROBES, REMOVALS = 150, 40, 40, 12
ENDINGS = ["revoke from tenant", "revoke key", "cancel tokens", "suspend", "delete", "suspend in tenant"]
# The negative control: each of these replaces one rule with a wrong one, and must disagree with the cluster.
WRONG_RULES = {
    "acting_user": lambda _, caller, __: caller,
    "is_denied": lambda *_: False,
    "volume_admits": lambda *_: True,
    "needs_allow": lambda *_: False,
    "bucket_policy_allows": lambda *_: False,
    "ignores_public_acls": lambda *_: False,
    "native_allows": lambda *_: False,
    "modes_allow": lambda *_: True,
    "hdfs_service_allows": lambda *_: True,
    "ozone_service_allows": lambda *_: False,
}
WRONG_MODELS = {name: type("WrongRules", (Rules,), {name: rule})() for name, rule in WRONG_RULES.items()}


@dataclass
class Comparison:
    testbed: Testbed
    # The number of decisions by protocol or topic, and by result.
    decisions: Counter = field(default_factory=Counter)
    unnoticed: dict = field(default_factory=WRONG_MODELS.copy)
    endings: cycle = field(default_factory=lambda: cycle(ENDINGS))
    # A report of each disagreement, by kind.
    problems: defaultdict = field(default_factory=lambda: defaultdict(list))

    def note(self, request, problem, details=""):
        rules = pformat([request.user, request.address.volume, request.address.bucket], width=200)
        reports = self.problems[f"{request.operation} over {request.protocol} {problem}"]
        reports.append(f"`{request}` {details}\n{rules}")

    def summary(self):
        kinds = [f"{len(reports)} times, {kind}. First: {reports[0]}" for kind, reports in self.problems.items()]
        return "\n\n".join([*kinds, f"OZONE_TEST_SEED={SEED}"])

    def decide(self, request):
        """Sends a request and compares the result with the model. Returns the data that it read, or None if refused."""
        verdict = self.testbed.ask_tester(request)
        try:
            data, refusal = self.testbed.send(request), None
        except Refused as error:
            data, refusal = None, error
        except Exception as error:
            # The state of the bucket is now unknown, so the run cannot continue.
            self.note(request, "failed")
            raise AssertionError(self.summary()) from error
        is_allowed = refusal is None
        if Rules().allows(request) != is_allowed:
            self.note(request, f"is {'allowed' if is_allowed else 'refused'}, unlike in the model", refusal or "")
        if verdict is not None and verdict.allowed != is_allowed:
            self.note(request, f"is {'allowed' if is_allowed else 'refused'}, unlike in the tester", (refusal, verdict))
        self.decisions[request.protocol, is_allowed] += 1
        self.unnoticed = {name: wrong for name, wrong in self.unnoticed.items() if wrong.allows(request) == is_allowed}
        if not is_allowed:
            return None
        if data is not None and data != request.address.bucket.objects[request.key].data:
            self.note(request, "returns other data", data)
        apply(request)
        return data or b""

    def readable(self, scenario, user):
        """Returns the markers in all data that the user can read, each with a request that reads it."""
        found = {}
        for address in scenario.addresses:
            # The other two clients do not fetch blocks.
            protocols = [name for name in scenario.protocols(user, address, "read") if name not in ("hdfs", "grpc")]
            for key in address.bucket.objects:
                request = Request(scenario.random.choice(protocols), user, "read", address, key)
                found |= dict.fromkeys(markers(self.decide(request) or b""), request)
        return found

    def check_writes_reveal_nothing(self, scenario):
        user = scenario.random.choice(scenario.users)
        known, done = set(self.readable(scenario, user)), []
        for _ in range(USER_WRITES):
            request = scenario.request(WRITES, user)
            if self.decide(request) is not None:
                done.append(request)
                known |= markers(request.data)
                # The permission to change an object's ACL is meant to include sharing it with oneself.
                if request.operation in ("set_s3_acl", "add_native_acl"):
                    known |= markers(request.address.bucket.objects[request.key].data)
        for marker, request in self.readable(scenario, user).items():
            if marker not in known:
                self.note(request, "reveals data after writes", f"{marker} after {done}")

    def check_removals_allow_nothing(self, scenarios, source):
        refused = {}
        for scenario in scenarios:
            probes = [scenario.request(READS) for _ in range(PROBES)]
            refused[scenario] = [(probe, self.decide(probe) is None) for probe in probes]
        removed = {}
        for scenario, ending in zip(scenarios, self.endings, strict=False):
            removed[scenario] = [self.testbed.remove_grant(scenario) for _ in range(REMOVALS)]
            is_member = ending.endswith("tenant")
            user = scenario.random.choice([user for user in scenario.users if bool(user.tenant) == is_member])
            ended = self.testbed.end_credentials(user, ending)
            # Few requests may have an invalid credential, because failed logins are throttled.
            refused[scenario] = [pair for pair in refused[scenario] if pair[0].user not in ended]
            refused[scenario] += [(scenario.request(READS, user, protocol), False) for protocol in PROTOCOLS]
            removed[scenario].append(f"{ending} {user.name}")
        self.testbed.reconnect(source)
        for scenario in scenarios:
            for probe, was_refused in refused[scenario]:
                if self.decide(probe) is not None and was_refused and not is_readmitted(probe):
                    self.note(probe, "is allowed after removals", removed[scenario])


def is_readmitted(request):
    """Returns whether the user was revoked from the bucket's tenant, whose volume's ACL admits her by itself.

    As the manual says, she is then an ordinary user, whom rules for her name in the tenant no longer match.
    """
    member, volume = request.user.member, request.address.bucket.volume
    return member and member.is_revoked and volume.is_tenant and Rules().volume_admits(request.user, volume)


def markers(data):
    return set(re.findall(rb"<\d+>", data))


def new_cluster(directory, settings):
    return dev_cluster(directory, "--secure", "--datanodes=1", settings=settings)


@contextmanager
def migrated_cluster(directory, settings):
    """Yields a cluster that an earlier release has left with its weakest access rules."""
    development.unpack("7ef85f68-level-0", directory)
    settings = [*settings, f"om.admins=['{getpass.getuser()}']", "fs.simple_auth_networks=[]"]
    with development.started(directory, settings=settings) as cluster:
        cluster.ozone("admin", "om", "time", "confirm")
        cluster.ozone("admin", "upgrade", "finalize", "--yes", *SAME_USERS)
        wait_for_list_of_logs(cluster)
        yield cluster


@pytest.mark.parametrize("start", [new_cluster, migrated_cluster])
@pytest.mark.parametrize("decisions", [1_000, pytest.param(100_000, marks=pytest.mark.soak)])
def test_all_protocols_agree_with_the_model(directory, cleanup, loopback, decisions, start):
    # The notification rules need a target, but select no event that occurs.
    port = cleanup.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1]
    settings = ["om.replication=RATIS/ONE", "fs.root=/", f"om.webhooks.{WEBHOOK}=http://127.0.0.1:{port}/"]
    settings += (ranger := RangerServices(directory)).settings
    cluster = cleanup.enter_context(start(directory, settings))
    comparison, batch = Comparison(testbed := Testbed(cluster, cleanup, ranger)), 0
    for kind in TOPICS:
        kind.prepare_cluster(testbed)
    while comparison.decisions.total() < decisions:
        scenarios = [Scenario(SEED, batch * BATCH + number, testbed.admin) for number in range(BATCH)]
        topics = [
            kind(SEED, batch * count + number, testbed, comparison.decisions, comparison.problems)
            for kind, count in TOPICS.items()
            for number in range(count)
        ]
        # Failed logins count against their address.
        source, batch = f"{loopback}.{batch % 250 + 1}", batch + 1
        ranger.buckets.clear()
        for scenario in scenarios:
            testbed.create(scenario)
        for topic in topics:
            topic.create()
        testbed.reconnect(source)
        for topic in topics:
            topic.run()
            testbed.close_connections()
        for scenario in scenarios:
            comparison.check_writes_reveal_nothing(scenario)
            for _ in range(REQUESTS):
                comparison.decide(scenario.request(READS * 3 + WRITES))
        comparison.check_removals_allow_nothing(scenarios, source)
        for topic in topics:
            testbed.close_connections()
            topic.finish()
        testbed.ledger.check(comparison.problems)
    print(f"{comparison.decisions.total()} decisions: {sorted(comparison.decisions.items())}")
    print(f"{testbed.ledger.checked} changes were searched in the audit log")
    if comparison.problems:
        pytest.fail(comparison.summary(), pytrace=False)
    assert len(comparison.decisions) == 2 * len(PROTOCOLS | TOPICS), "a protocol or topic allowed or refused everything"
    assert not comparison.unnoticed, "the requests do not tell these wrong models from the right one"
