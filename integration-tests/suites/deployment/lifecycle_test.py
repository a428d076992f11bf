"""Three hosts go through the life of a cluster with certificates: joins, rotations and a revocation."""

import itertools
import os
import socket
from pathlib import Path

import pytest

from harness.files import open_files
from harness.host import Host
from harness.load import Load
from harness.objects import Objects
from harness.roles import RoleCluster
from harness.s3 import temporary_keys
from harness.wait import wait_for


@pytest.mark.soak
def test_nodes_join_rotate_under_load_and_are_revoked(hosts):
    *members, spare = hosts(4)
    cluster = RoleCluster(members, managers=3)
    cluster.init_certificates()
    cluster.first.fails("init", "is not empty and was not changed")
    tokens = cluster.start_with_tokens()
    spare.config.write_text(members[2].config.read_text())
    refuse_bad_joins(cluster, spare, used=tokens[-1])
    rotate_under_load(cluster)
    revoke_datanode(cluster, members[2])
    start_without_scm(cluster)
    assert not [token for token in tokens if token.split("-")[-1] in cluster.logs("log", "audit")]


def refuse_bad_joins(cluster: RoleCluster, spare: Host, used: str) -> None:
    before = certificate_ids(cluster)
    other_role = cluster.token("s3g")
    prefix, fingerprint, secret = other_role.split("-")
    spare.fails("datanode", "has no certificate")
    for token, cause in [
        (used, "has already been used"),
        (other_role, "is for the role s3g, not datanode"),
        (f"{prefix}-{fingerprint}-{secret[::-1]}", "is unknown"),
        (f"{prefix}-{fingerprint[::-1]}-{secret}", "the token may be for another cluster"),
        (other_role[:-1], "invalid join token"),
    ]:
        spare.fails("datanode", cause, OZONE_JOIN_TOKEN=token)
    assert certificate_ids(cluster) == before
    assert not (spare.directory / "datanode").exists() and not (spare.certificates / "datanode/identity.pem").exists()
    wait_for("the refusal is audited", lambda: "has already been used" in cluster.logs("audit"))


def certificate_ids(cluster: RoleCluster) -> set[str]:
    return {entry["id"] for entry in cluster.admin("cert list")}


def active_keys(cluster: RoleCluster) -> set[tuple[str, int]]:
    keys = cluster.admin("key list")
    return {(key["purpose"], key["id"]) for key in keys if key["state"] == "ACTIVE"}


def rotate_under_load(cluster: RoleCluster) -> None:
    """Replaces the root and every key while clients that never retry a request read and write."""
    first, keys = cluster.first, cluster.operator.access_key()
    session = temporary_keys(first.s3(keys, "sts"))
    objects = Objects.create(cluster.s3(session), "load", ServerSideEncryption="AES256")
    (oldest,), numbers = objects.stored, itertools.count()
    ca_file, body, source = first.certificates / "ca.pem", os.urandom(20_000).hex(), first.directory / "body"
    source.write_text(body)

    def s3_round() -> None:
        objects.check(oldest, objects.put(size=40_000, ServerSideEncryption="AES256"))

    def native_round() -> None:
        # Each command is a new process, which verifies the servers' current certificates.
        key, user = f"/s3v/load/native/{next(numbers)}", keys | {"OZONE_CA_FILE": str(ca_file)}
        first.run(f"sh key put {key} {source}", **user)
        assert first.run(f"sh key cat {key}", **user) == body

    old_keys, old_root = active_keys(cluster), ca_file.read_text()
    with Load(s3_round, native_round, pause=0) as load:

        def step(line: str) -> None:
            """Runs a command, and waits until each client has started and finished a round after it."""
            cluster.run(line)
            load.advance(2)

        step("admin key rotate --all --wait")
        step("admin cert rotate-ca --wait")
        ca_file.with_suffix(".new").write_text(cluster.run("admin cert ca"))
        ca_file.with_suffix(".new").rename(ca_file)
        cluster.run("admin cert renew")
        step("admin cert retire-ca --wait")
    new_keys = active_keys(cluster)
    assert len(new_keys) == len(old_keys) > 0 and not new_keys & old_keys
    for host in cluster.hosts:
        for role in host.processes:
            assert old_root not in (host.certificates / role / "ca.pem").read_text(), f"{role} trusts the old root"


def connections(host: Host, role: str, peer: str, port: int) -> set[str]:
    """Returns the inodes of a role's established connections to `peer`."""
    remote = f"{socket.inet_aton(peer)[::-1].hex().upper()}:{port:04X}"
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()]
    established = {f"socket:[{row[9]}]" for row in rows if row[2:4] == [remote, "01"]}
    return established & open_files(host.pid(role))


def revoke_datanode(cluster: RoleCluster, host: Host) -> None:
    def open_connections() -> list[set[str]]:
        to_scms = set().union(*(connections(host, "datanode", scm.address, 9860) for scm in cluster.managers))
        return [to_scms, connections(cluster.first, "s3g", host.address, 9859)]

    objects = Objects(cluster.s3(), "load")
    objects.put("last")
    before = open_connections()
    assert all(before), before
    metrics = host.status("datanode", "/metrics") or ""
    identifier = metrics.split("ozone_node_certificate_expiry_timestamp_seconds{")[1].split('id="')[1].split('"')[0]
    cluster.run(f"admin cert revoke --yes {identifier}")
    wait_for("its connections end", lambda: not set().union(*before) & set().union(*open_connections()), 60)
    wait_for("the datanode reports the cause", lambda: "it is revoked" in host.log("datanode"))
    wait_for("the refusal is audited", lambda: "it is revoked" in cluster.logs("audit"))
    objects.check()
    host.kill("datanode")


def start_without_scm(cluster: RoleCluster) -> None:
    """A gateway needs neither its token nor an SCM to start with the rotated keys."""
    for host in cluster.managers:
        host.kill("scm")
    cluster.first.kill("s3g")
    cluster.first.start("s3g")
    cluster.first.wait_until_ready("s3g")
    objects = Objects(cluster.s3(), "load")
    objects.check(objects.put("inline", 6, ServerSideEncryption="AES256"))
