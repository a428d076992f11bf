"""What `ozone server` and its units tell systemd."""

import socket

import pytest

from harness import ROOT
from harness.host import STATUS_PORTS


def until(messages, text: str) -> list[str]:
    """Returns the messages up to the first that contains `text`."""
    seen = []
    for message in messages:
        seen.append(message)
        if text in message:
            return seen
    raise AssertionError(f"the server exited without `{text}`: {seen}")


def test_start_fails_without_storage_roles_and_the_status_follows_the_roles(servers, cleanup):
    (host,) = servers(1)
    host.variables["OZONE__CLUSTER__ROLES"] = "scm,om,datanode,s3g"
    host.run(f"init --managers {host.address}")
    roles = ("scm", "om", "datanode")
    taken = {role: cleanup.enter_context(socket.create_server((host.address, STATUS_PORTS[role]))) for role in roles}
    # A gateway that has never reached an SCM waits for its keys, and would delay the verdict.
    with host.notifications(OZONE__CLUSTER__ROLES=",".join(roles)) as messages:
        assert not [message for message in messages if "READY=1" in message]
    assert host.wait("server") == 1 and "failed to start scm, om, datanode" in host.log()

    taken["scm"].close()
    taken["om"].close()
    with host.notifications() as messages:
        assert "datanode: keeps failing" in until(messages, "READY=1")[-2]
        taken["datanode"].close()
        until(messages, "STATUS=all roles are ready")
        host.run("health")
        host.stop("server")
        until(messages, "STOPPING=1")


@pytest.mark.soak
def test_start_does_not_wait_for_other_hosts(servers, directory):
    first, second, third, datanode = servers(4)
    managers = ",".join(host.address for host in (first, second, third))
    token = first.run(f"init --managers {managers}").split("o3join-")[1].split()[0]
    for host in (second, datanode):
        host.variables["OZONE__CLUSTER__MANAGERS"] = managers
    with second.notifications(OZONE_JOIN_TOKEN=f"o3join-{token}") as messages:
        assert "STATUS=waiting for an SCM" in until(messages, "READY=1")[-1]
    second.stop("server")

    # A manager of a new cluster, and a datanode, whose other hosts never start.
    second.install()
    secret = directory / "secret"
    secret.write_text("x" * 32)
    secret.chmod(0o400)
    for host, role in ((second, "om"), (datanode, "datanode")):
        with host.notifications(f"server --bootstrap-secret-file {secret}") as messages:
            assert f"{role}: " in until(messages, "READY=1")[-2]
            assert role in host.children()


def test_units_keep_healthy_roles_and_exclude_each_other():
    host, role = ((ROOT / f"packaging/systemd/{name}.service").read_text().splitlines() for name in ("ozone", "ozone@"))
    assert "OOMPolicy=continue" in host
    assert "Conflicts=ozone.service" in role and "After=ozone.service" in role
    for unit in (host, role):
        assert any(line.startswith("After=") and "nss-user-lookup.target" in line.split() for line in unit)
