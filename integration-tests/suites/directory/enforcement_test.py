"""Buckets that are bound to an `hdfs` and an `ozone` service, whose policies come from files."""

import json
import tomllib

import pytest

from harness.logs import scratch_directory
from harness.program import assert_failed
from harness.wait import wait_for
from suites.directory.clients import Console, Refused
from suites.directory.policies import allow, deny, ozone, path
from suites.directory.testbed import DATA, can_read, secure_cluster, write_policies

KEYS = ["open/a", "sales/a", "sales/secret/a"]
# Each service has the name of its type, and its bucket is TYPE-lake.
POLICIES = {
    "hdfs": [
        allow(1, path("/warehouse/sales"), "read write execute", users=["bob"]),
        deny(2, path("/warehouse/sales/secret"), "read write", groups=["public"]),
    ],
    "ozone": [
        allow(1, ozone("s3v", "ozone-lake", "sales/*"), "read write create", users=["bob"]),
        deny(2, ozone("s3v", "ozone-lake", "sales/secret/*"), "read write create", groups=["public"]),
        allow(3, ozone("s3v"), "read", groups=["public"]),
        allow(4, ozone("s3v", "ozone-lake"), "read", groups=["public"]),
    ],
}
each_service = pytest.mark.parametrize("kind", POLICIES)


@pytest.fixture(scope="module")
def testbed():
    with scratch_directory() as directory:
        settings = [it for kind in POLICIES for it in write_policies(directory, kind, kind, 1, POLICIES[kind])]
        with secure_cluster(directory, settings) as testbed:
            for kind, flags in (("hdfs", ["--path=/warehouse"]), ("ozone", [])):
                testbed.create_bucket(f"{kind}-lake", *KEYS, private=["sales"])
                testbed.bind(f"{kind}-lake", kind, *flags)
            yield testbed


def readable(clients, bucket):
    """Returns the keys that a user can read, which must be the same over all protocols."""
    over_s3, over_hdfs = ([key for key in KEYS if can_read(client, bucket, key)] for client in clients)
    assert over_s3 == over_hdfs
    return over_s3


@each_service
def test_allow_overrides_modes_and_deny_wins(testbed, kind):
    by_mode = ["open/a"] if kind == "hdfs" else []
    assert readable(testbed.clients("bob"), f"{kind}-lake") == [*by_mode, "sales/a"]
    assert readable(testbed.clients("carol"), f"{kind}-lake") == by_mode
    assert can_read(testbed.admin, f"{kind}-lake", "sales/secret/a")


@each_service
def test_policies_decide_writes(testbed, kind):
    for number, (bob, carol) in enumerate(zip(testbed.clients("bob"), testbed.clients("carol"), strict=True)):
        bob.write(f"{kind}-lake", f"sales/new{number}", DATA)
        assert can_read(testbed.admin, f"{kind}-lake", f"sales/new{number}")
        for client, key in ((bob, "sales/secret/new"), (bob, "open/new"), (carol, "sales/new")):
            with pytest.raises(Refused):
                client.write(f"{kind}-lake", key, DATA)


@each_service
def test_deny_covers_a_snapshot(testbed, kind):
    testbed.ozone("sh", "snapshot", "create", f"/s3v/{kind}-lake", "monday")
    for client in testbed.clients("bob"):
        assert [can_read(client, f"{kind}-lake", f".snapshot/monday/{key}") for key in KEYS[1:]] == [True, False]


def test_only_a_bound_bucket_obeys_the_policies(testbed):
    bob = testbed.clients("bob")
    testbed.create_bucket("other", *KEYS)
    assert readable(bob, "other") == KEYS
    testbed.bind("other", "hdfs", "--path=/warehouse")
    assert readable(bob, "other") == ["open/a", "sales/a"]
    assert [it["name"] for it in testbed.status("hdfs")["buckets"]] == ["/s3v/hdfs-lake", "/s3v/other"]
    testbed.bind("other", "hdfs", "--path=/warehouse", "--ignore-modes")
    assert readable(bob, "other") == ["sales/a"]
    testbed.ozone("ranger", "unbind", "/s3v/other")
    assert readable(bob, "other") == KEYS


def test_only_an_admin_changes_a_binding_and_only_to_a_known_service(testbed):
    assert_failed(testbed.attempt("ranger", "bind", "/s3v/hdfs-lake", "missing"), "no policies of that service")
    bob = testbed.shell(testbed.access_key("bob"))
    assert_failed(bob.attempt("ranger", "unbind", "/s3v/hdfs-lake"), "admin")
    assert not can_read(bob, "hdfs-lake", "sales/secret/a")


@pytest.mark.parametrize(("kind", "root"), [("hdfs", "/warehouse"), ("ozone", "s3v/ozone-lake")])
@pytest.mark.parametrize("protocol", [0, 1], ids=["s3", "hdfs"])
def test_audit_lines_have_rangers_format(testbed, kind, root, protocol):
    bob, key = testbed.clients("bob")[protocol], f"audited{protocol}"
    for directory, result, policy in (("sales", 1, 1), ("sales/secret", 0, 2)):
        testbed.admin.write(f"{kind}-lake", f"{directory}/{key}", DATA)
        assert can_read(bob, f"{kind}-lake", f"{directory}/{key}") == bool(result)

        def reads(resource=f"{root}/{directory}/{key}"):
            events = (json.loads(line) for line in testbed.audit_lines() if '"RangerAudit"' in line)
            return [event for event in events if (event["resource"], event["action"]) == (resource, "read")]

        event = wait_for("the read is audited", reads)[-1]
        expected = {"repo": kind, "reqUser": "bob", "result": result, "policy": policy, "enforcer": "ranger-acl"}
        assert {name: event[name] for name in expected} == expected
        assert event["cliIP"] == "127.0.0.1"


@each_service
def test_policy_tester_names_the_deciding_policy(testbed, kind):
    keys = testbed.cluster.environment
    login = {"accessKey": keys["AWS_ACCESS_KEY_ID"], "secretKey": keys["AWS_SECRET_ACCESS_KEY"]}
    console = Console(testbed.cluster, "/session", **login)
    for key, is_allowed, policy in (("sales/a", True, "policy 1 (`p1`)"), ("sales/secret/a", False, "policy 2 (`p2`)")):
        verdict = console.call("POST", "/access-tests", user="bob", action="GetObject", bucket=f"{kind}-lake", key=key)
        assert (verdict["allowed"], verdict["rule"]) == (is_allowed, "RANGER")
        assert f"{policy} of the Ranger service `{kind}`" in verdict["detail"]


def test_a_name_stays_bound_and_is_declared(testbed):
    def bound():
        return [it["name"] for it in testbed.status("ozone")["buckets"] if it["name"].startswith("/pay")]

    def binding(bucket):
        return json.loads(testbed.ozone("sh", "bucket", "info", "--json", bucket)).get("ranger")

    file = testbed.directory / "bindings.toml"
    assert_failed(testbed.attempt("ranger", "bind", "/pay", "ozone"), "does not exist")
    file.write_text('[volumes.pay]\n[buckets."/pay/roll"]\n[ranger."/pay/roll"]\nservice = "ozone"\n')
    assert "update Ranger binding /pay/roll: unbound -> `ozone`" in testbed.ozone("apply", str(file))
    assert testbed.ozone("apply", str(file)) == "nothing to change\n"
    testbed.ozone("sh", "bucket", "delete", "/pay/roll")
    assert bound() == ["/pay/roll"]
    exported = tomllib.loads(testbed.attempt("apply", "--export").stdout)["ranger"]
    assert exported["/pay/roll"] == {"service": "ozone"}
    assert exported["/s3v/hdfs-lake"] == {"service": "hdfs", "path": "/warehouse"}
    testbed.ozone("sh", "bucket", "create", "/pay/roll")
    assert binding("/pay/roll")["service"] == "ozone"

    assert testbed.ozone("ranger", "bind", "/pay", "ozone") == "volume /pay is bound to ozone\n"
    assert testbed.ozone("ranger", "unbind", "/pay/roll") == "bucket /pay/roll is bound to ozone\n"
    testbed.ozone("sh", "bucket", "create", "/pay/slips")
    assert (bound(), binding("/pay/slips")["service"]) == (["/pay"], "ozone")
    file.write_text('[ranger."/pay"]\nservice = ""\n')
    testbed.ozone("apply", str(file))
    assert (bound(), binding("/pay/roll"), binding("/pay/slips")) == ([], None, None)
