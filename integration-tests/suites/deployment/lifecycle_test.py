"""Three hosts go through the life of a cluster with certificates: joins, rotations and a revocation."""

import json
import os
import socket
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from hosts import CERTIFICATES, Deployment, Host, aws_client, deploy, fails, loopback_hosts, run, wait_for


def lifecycle(root: Path) -> None:
    *hosts, spare = loopback_hosts(root, 4)
    with deploy(hosts, managers=3) as cluster:
        cluster.configure(CERTIFICATES)
        cluster.init()
        fails(cluster.first.ozone("init", "--config", cluster.first.config), "is not empty and was not changed")
        tokens = cluster.start_with_tokens()
        spare.config.write_text(hosts[2].config.read_text())
        refuse_bad_joins(cluster, spare, used=tokens[-1])
        rotate_under_load(cluster)
        revoke_datanode(cluster, hosts[2])
        start_without_scm(cluster)
        for path in cluster.logs():
            assert not any(token.split("-")[-1] in path.read_text() for token in tokens), f"{path} has a join token"


def refuse_bad_joins(cluster: Deployment, spare: Host, used: str) -> None:
    before = certificate_ids(cluster)
    other_role = cluster.token("s3g")
    prefix, fingerprint, secret = other_role.split("-")
    fails(spare.role("datanode"), "has no certificate")
    for token, cause in [
        (used, "has already been used"),
        (other_role, "is for the role s3g, not datanode"),
        (f"{prefix}-{fingerprint}-{secret[::-1]}", "is unknown"),
        (f"{prefix}-{fingerprint[::-1]}-{secret}", "the token may be for another cluster"),
        (other_role[:-1], "invalid join token"),
    ]:
        fails(spare.role("datanode"), cause, OZONE_JOIN_TOKEN=token)
    assert certificate_ids(cluster) == before
    assert not (spare.directory / "datanode").exists() and not (spare.certificates / "datanode/identity.pem").exists()
    wait_for("the refusal is audited", lambda: "has already been used" in audit_logs(cluster))


def certificate_ids(cluster: Deployment) -> set[str]:
    return {entry["id"] for entry in json.loads(cluster.admin("admin cert list --json"))}


def audit_logs(cluster: Deployment) -> str:
    return "".join(path.read_text() for path in cluster.logs() if path.suffix == ".audit")


def active_keys(cluster: Deployment) -> set[tuple[str, int]]:
    keys = json.loads(cluster.admin("admin key list --json"))
    return {(key["purpose"], key["id"]) for key in keys if key["state"] == "ACTIVE"}


def rotate_under_load(cluster: Deployment) -> None:
    """Replaces the root and every key while clients that never retry a request read and write."""
    first, keys = cluster.first, cluster.access_key("alice")
    sts = aws_client("sts", f"http://{first.address}:9878", keys)
    session = sts.assume_role(RoleArn="arn:aws:iam::000000000000:role/any", RoleSessionName="load")["Credentials"]
    names = {"ACCESS_KEY_ID": "AccessKeyId", "SECRET_ACCESS_KEY": "SecretAccessKey", "SESSION_TOKEN": "SessionToken"}
    s3 = cluster.s3({f"AWS_{variable}": session[field] for variable, field in names.items()})
    s3.create_bucket(Bucket="load")
    ca_file, body, source = first.certificates / "ca.pem", os.urandom(20_000).hex(), first.directory / "body"
    source.write_text(body)
    s3.put_object(Bucket="load", Key="before", Body=body, ServerSideEncryption="AES256")

    def s3_round(n: int) -> None:
        s3.put_object(Bucket="load", Key=f"s3/{n}", Body=body, ServerSideEncryption="AES256")
        for key in ("before", f"s3/{n}"):
            assert s3.get_object(Bucket="load", Key=key)["Body"].read().decode() == body

    def native_round(n: int) -> None:
        # Each command is a new process, which verifies the servers' current certificates.
        user = keys | {"OZONE_CONFIG": str(first.config), "OZONE_CA_FILE": str(ca_file)}
        run(first.ozone("sh", "key", "put", f"/s3v/load/native/{n}", source), **user)
        assert run(first.ozone("sh", "key", "cat", f"/s3v/load/native/{n}"), **user) == body

    done, rounds = threading.Event(), {s3_round: 0, native_round: 0}

    def repeat(client: Callable[[int], None]) -> None:
        while not done.is_set():
            client(rounds[client])
            rounds[client] += 1

    old_keys, old_root = active_keys(cluster), ca_file.read_text()
    with ThreadPoolExecutor() as pool:
        loads = {client: pool.submit(repeat, client) for client in rounds}

        def step(line: str) -> str:
            """Runs a command, and waits until each client has started and finished a round after it."""
            output = cluster.admin(line)
            for client, target in [(client, count + 2) for client, count in rounds.items()]:
                wait_for("the load continues", lambda c=client, t=target: rounds[c] >= t or loads[c].done())
            return output

        try:
            step("admin key rotate --all --wait")
            step("admin cert rotate-ca --wait")
            ca_file.with_suffix(".new").write_text(cluster.admin("admin cert ca"))
            ca_file.with_suffix(".new").rename(ca_file)
            cluster.admin("admin cert renew")
            step("admin cert retire-ca --wait")
        finally:
            done.set()
        for load in loads.values():
            load.result()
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
    descriptors = Path(f"/proc/{host.processes[role].pid}/fd").iterdir()
    return established & {os.path.basename(os.path.realpath(descriptor)) for descriptor in descriptors}


def revoke_datanode(cluster: Deployment, host: Host) -> None:
    def open_connections() -> list[set[str]]:
        to_scms = set().union(*(connections(host, "datanode", scm.address, 9860) for scm in cluster.managers))
        return [to_scms, connections(cluster.first, "s3g", host.address, 9859)]

    s3 = cluster.s3(cluster.access_key("alice"))
    s3.put_object(Bucket="load", Key="last", Body=bytes(100_000))
    before = open_connections()
    assert all(before), before
    metrics = host.status("datanode", "/metrics") or ""
    identifier = metrics.split("ozone_node_certificate_expiry_timestamp_seconds{")[1].split('id="')[1].split('"')[0]
    cluster.admin("admin cert revoke --yes", identifier)
    wait_for("its connections end", lambda: not set().union(*before) & set().union(*open_connections()))
    wait_for("the datanode reports the cause", lambda: "it is revoked" in host.log("datanode"))
    wait_for("the refusal is audited", lambda: "it is revoked" in audit_logs(cluster))
    assert s3.get_object(Bucket="load", Key="last")["Body"].read() == bytes(100_000)
    host.kill("datanode")


def start_without_scm(cluster: Deployment) -> None:
    """A gateway needs neither its token nor an SCM to start with the rotated keys."""
    for host in cluster.managers:
        host.kill("scm")
    cluster.first.kill("s3g")
    cluster.first.start("s3g")
    wait_for("the gateway is ready", lambda: cluster.first.status("s3g", "/health/ready"))
    s3 = cluster.s3(cluster.access_key("alice"))
    s3.put_object(Bucket="load", Key="inline", Body=b"inline", ServerSideEncryption="AES256")
    assert s3.get_object(Bucket="load", Key="inline")["Body"].read() == b"inline"
