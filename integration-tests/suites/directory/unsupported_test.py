"""Policies that O3 cannot enforce are reported by name, and never widen access."""

import json

from harness.program import assert_failed, attempt, output, program
from suites.directory.policies import allow, deny, path
from suites.directory.testbed import can_read, secure_cluster, write_policies

CONDITIONS = [{"type": "office-hours", "values": ["9-17"]}]
POLICIES = [
    allow(1, path("/local"), "read execute", users=["bob"]),
    allow(2, path("/sales"), "read execute", users=["bob"], conditions=CONDITIONS),
    deny(3, path("/open"), "read", users=["bob"], conditions=CONDITIONS),
]
FINDINGS = [
    {"policyId": number, "policyName": f"p{number}", "feature": "the condition `office-hours`", "effect": effect}
    for number, effect in ((2, "grants nothing"), (3, "denies unconditionally"))
]


def test_check_lists_an_unsupported_condition_by_name(directory):
    def check(*flags):
        return attempt([program(), "ranger", "check", directory / "hadoop.json", *flags])

    write_policies(directory, "hadoop", "hdfs", 1, POLICIES)
    assert json.loads(check("--json").stdout)["unsupported"] == FINDINGS
    result = check()
    assert result.returncode == 5
    assert "policy 2 `p2`: the condition `office-hours`: grants nothing\n" in result.stdout

    write_policies(directory, "hadoop", "hdfs", 1, POLICIES[:1])
    assert output(check()) == "service hadoop of type hdfs; policies: 1, unsupported parts: 0\n"

    (directory / "hadoop.json").write_text(json.dumps({"policies": [POLICIES[0] | {"service": "hadoop"}]}))
    assert output(check()).startswith("an export cannot show: tag policies, security zones, superusers, audit filters;")
    tags = {"serviceResources": [{"id": 1, "resourceElements": path("/pii")}], "resourceToTagIds": {"1": [1]}}
    (directory / "tags.json").write_text(json.dumps(tags | {"tags": {"1": {"type": "PII"}}}))
    result = check("--tags", directory / "tags.json")
    assert result.returncode == 5
    assert "tagged resources, whose tag policies an export lacks: denies unconditionally\n" in result.stdout

    (directory / "hadoop.json").write_text("{")
    assert_failed(check(), "cannot use the Ranger policies")


def test_unsupported_allow_grants_nothing_and_unsupported_deny_applies(directory):
    keys = ["local/a", "sales/a", "open/a"]
    with secure_cluster(directory, write_policies(directory, "hadoop", "hdfs", 1, POLICIES)) as testbed:
        testbed.create_bucket("lake", *keys, private=["local", "sales"])
        testbed.bind("lake", "hadoop")
        assert testbed.status("hadoop")["unsupported"] == FINDINGS
        clients = testbed.clients("bob")
        for client in clients:
            assert [can_read(client, "lake", key) for key in keys] == [True, False, False]

        supported = allow(2, path("/sales"), "read execute", users=["bob"])
        write_policies(directory, "hadoop", "hdfs", 2, [supported])
        testbed.wait_for_version("hadoop", 2)
        assert testbed.status("hadoop")["unsupported"] == []
        for client in clients:
            assert [can_read(client, "lake", key) for key in keys] == [False, True, True]
