"""Roles renew their certificates, and a cluster that was off until all of them expired starts again."""

import time

import pytest

from harness.objects import Objects
from harness.wait import wait_for

EXPIRY = "ozone_node_certificate_expiry_timestamp_seconds"


@pytest.mark.soak
def test_roles_renew_their_certificates_and_recover_from_expiry(three_hosts, directory):
    cluster = three_hosts
    cluster.init_certificates(scm='certificate_lifetime = "9s"')
    cluster.start_with_tokens()
    objects = Objects.create(cluster.s3(), ServerSideEncryption="AES256")
    # The first seed is of no use after this, so the SCMs must have stored the new one.
    for line in ("rotate-ca --wait", "renew", "retire-ca --wait"):
        cluster.run(f"admin cert {line}")

    roles = [(host, role) for host in cluster.hosts for role in host.roles()]
    end = max(host.metric(role, EXPIRY) for host, role in roles)
    wait_for("the current certificates have expired", lambda: time.time() > end + 1)
    assert all(host.metric(role, EXPIRY) > time.time() for host, role in roles)
    assert "kept" in cluster.run("sh bucket list /s3v")
    ids = {entry["id"] for entry in cluster.admin("cert list")}

    cluster.kill_all()
    end = time.time() + 9
    wait_for("all certificates have expired", lambda: time.time() > end + 1)
    cluster.first.fails("datanode", "expired at")
    cluster.start_group("scm")
    cluster.log_in(OZONE_CERTIFICATES=str(cluster.first.certificates / "scm"))
    cluster.run(f"admin cert issue rescue {directory}/admin")
    cluster.log_in(OZONE_CERTIFICATES=f"{directory}/admin")
    for host, role in roles:
        if role != "scm":
            host.start(role, OZONE_JOIN_TOKEN=cluster.token(role))
    cluster.wait_until_ready()
    objects.check()
    assert {entry["id"] for entry in cluster.admin("cert list")} == ids | {"rescue"}
