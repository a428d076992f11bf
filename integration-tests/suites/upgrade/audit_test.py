"""During a rolling upgrade, `ozone admin audit` names the hosts that it cannot search."""

import time

import pytest
from botocore.exceptions import ClientError

from harness import s3
from harness.program import assert_failed, program
from harness.server import form_cluster
from harness.wait import wait_for

pytestmark = pytest.mark.soak

SEARCH = "admin audit --path=/earlier"


def test_hosts_of_the_latest_release_are_named_until_they_are_upgraded(previous_program, servers):
    manager, other = hosts = servers(2)
    for host in hosts:
        host.words = [previous_program]
    form_cluster(hosts, 1).wait_until_ready()
    manager.run("sh volume create /earlier")
    with pytest.raises(ClientError, match="InvalidAccessKeyId"):
        stranger = s3.client(f"http://{manager.address}:9878", s3.key_pair("UNKNOWN", "secret"))
        stranger.get_object(Bucket="bucket", Key="a+b")
    manager.words = [program()]
    assert_failed(manager.attempt("admin audit"), "runs a release that cannot search")

    def upgrade(host):
        host.stop("server")
        host.words = [program()]
        host.start()
        host.wait_until_ready()

    upgrade(manager)
    result = manager.attempt(SEARCH)
    assert result.returncode == 5 and "op=CREATE_VOLUME resource=/earlier " in result.stdout
    assert f"incomplete: {other.address}: " in result.stderr and "it runs a release" in result.stderr
    upgrade(other)
    expected = "incomplete: all hosts: a missing log goes unnoticed until the upgrade is finalized\n"
    wait_for("the new processes have reached the SCM", lambda: manager.attempt(SEARCH).stderr, expected=expected)
    result = manager.attempt("admin audit --path=s3://bucket/a+b")
    assert "resource=/bucket/a%2Bb " in result.stdout

    manager.run("admin upgrade finalize --yes")
    result = manager.attempt(SEARCH)
    assert "resource=/earlier " in result.stdout and "release 0.3.0 kept none" in result.stderr

    def problems_from_now() -> str:
        return manager.attempt(f"{SEARCH} --since={time.time_ns() // 10**6}").stderr

    wait_for("later periods are whole", problems_from_now, expected="")
