"""Searches the traffic between hosts for secrets and object bytes.

Each host is a network namespace on one bridge, where tcpdump records all packets. The same search on a cluster with a
shared secret is the control. This scenario must run in private network and mount namespaces, as
scripts/deployment-tests.sh arranges.
"""

import base64
import os
import re
import signal
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from hosts import CERTIFICATES, Deployment, Host, aws_client, deploy, run, wait_for

# An address range that is reserved for documentation. The private namespace has no route to anything else.
NETWORK = "192.0.2"
OBJECT_SIZES = [100, 100_000, 3_000_000]


def create_hosts() -> list[tuple[str, list[str]]]:
    """Returns the address of each new host, and the command that enters its namespace."""
    assert not run(["ip", "route"]), "this is not a new network namespace"
    run(["mount", "-t", "tmpfs", "none", "/run"])
    lines = ["link add hosts type bridge", f"address add {NETWORK}.100/24 dev hosts", "link set hosts up"]
    for n in (1, 2, 3):
        lines += [f"netns add h{n}", f"link add h{n} type veth peer name eth0 netns h{n}"]
        lines += [f"link set h{n} master hosts up", f"-n h{n} address add {NETWORK}.{n}/24 dev eth0"]
        lines += [f"-n h{n} link set eth0 up", f"-n h{n} link set lo up"]
    for line in lines:
        run(["ip", *line.split()])
    return [(f"{NETWORK}.{n}", ["ip", "netns", "exec", f"h{n}"]) for n in (1, 2, 3)]


@contextmanager
def recording(path: Path) -> Iterator[None]:
    command = ["tcpdump", "-i", "hosts", "-n", "-U", "--immediate-mode", "-B", "262144", "-Z", "root", "-w", path]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as tcpdump:
        try:
            assert tcpdump.stderr and "listening on" in tcpdump.stderr.readline()
            yield
            # Packets are recorded in order, so this one shows that the file is complete.
            with socket.socket(type=socket.SOCK_DGRAM) as sender:
                sender.sendto(b"end of the capture", (f"{NETWORK}.1", 9))
            wait_for("the capture is complete", lambda: b"end of the capture" in path.read_bytes())
        finally:
            tcpdump.send_signal(signal.SIGINT)
        summary = tcpdump.stderr.read()
        assert "\n0 packets dropped by kernel" in summary, summary


def use(cluster: Deployment, user: dict[str, str]) -> dict[str, list[bytes]]:
    """Writes and reads objects over S3 with TLS and with the native client. Returns the bytes to search for."""
    keys, marker, gateway = cluster.access_key("alice"), os.urandom(16).hex(), cluster.first
    s3 = aws_client("s3", f"https://{gateway.address}:9879", keys, verify=str(gateway.directory / "s3.pem"))
    s3.create_bucket(Bucket="captured")
    variables = user | {"OZONE_CONFIG": str(gateway.config)} | (keys if "OZONE_CA_FILE" in user else {})
    for size in OBJECT_SIZES:
        body, source = marker * (size // len(marker)), gateway.directory / "body"
        source.write_text(body)
        s3.put_object(Bucket="captured", Key=f"s3-{size}", Body=body)
        run(cluster.hosts[1].ozone("sh", "key", "put", f"/s3v/captured/native-{size}", source), **variables)
        assert s3.get_object(Bucket="captured", Key=f"native-{size}")["Body"].read().decode() == body
        assert run(cluster.hosts[2].ozone("sh", "key", "cat", f"/s3v/captured/s3-{size}"), **variables) == body
    secret = keys["AWS_SECRET_ACCESS_KEY"].encode()
    return {"object bytes": [marker.encode()], "S3 secret": [secret], "key name": [b"native-100"]}


def serve_tls(gateway: Host) -> None:
    """Gives the S3 gateway a self-signed certificate."""
    files = ["-keyout", gateway.directory / "s3.key", "-out", gateway.directory / "s3.pem"]
    name = ["-subj", "/CN=s3", "-addext", f"subjectAltName=IP:{gateway.address}"]
    run(["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", *name, *files])
    settings = '[s3]\ntls_certificate = "s3.pem"\ntls_key = "s3.key"\n'
    gateway.config.write_text(gateway.config.read_text().replace("[s3]\n", settings))


def cluster_secrets(cluster: Deployment, tokens: list[str]) -> dict[str, list[bytes]]:
    """Returns the keys and the root's private key from an SCM's trust file, and the secrets of the join tokens."""
    trust = bytes.fromhex((cluster.first.certificates / "scm/trust").read_text().splitlines()[2].split()[1])
    # Field 3 of `KeyVersion`, with a length of 32, after the purpose and the ID.
    keys = re.findall(rb"[a-z]\x10[\x80-\xff]*[\x00-\x7f]\x1a\x20(.{32})", trust, re.DOTALL)
    root_key = trust.split(b"-----BEGIN PRIVATE KEY-----\n")[1].split(b"\n-----")[0]
    secrets = [token.split("-")[-1] for token in tokens]
    assert len(keys) >= 10, "expected two versions of each key"
    return {
        "cluster key": keys,
        "root key": [root_key, base64.b64decode(root_key)],
        "join token": [form for secret in secrets for form in (secret.encode(), bytes.fromhex(secret))],
    }


def capture(root: Path) -> None:
    network = create_hosts()
    for mode in ("shared-secret", "certificates"):
        hosts = [Host(root / f"{mode}-{address}", address, prefix) for address, prefix in network]
        packets = root / f"{mode}.pcap"
        with recording(packets), deploy(hosts, managers=3) as cluster:
            if mode == "shared-secret":
                cluster.init_shared_secret()
                serve_tls(cluster.first)
                cluster.start_with_secret()
                wanted = use(cluster, cluster.credentials)
            else:
                cluster.configure(CERTIFICATES)
                cluster.init()
                serve_tls(cluster.first)
                tokens = cluster.start_with_tokens()
                for line in ("key rotate --all", "cert rotate-ca"):
                    cluster.admin(f"admin {line} --wait")
                wanted = use(cluster, {"OZONE_CA_FILE": str(cluster.first.certificates / "ca.pem")})
                wanted |= cluster_secrets(cluster, tokens)
        captured = packets.read_bytes()
        assert len(captured) > 4 * sum(OBJECT_SIZES), "the objects did not cross the bridge"
        found = sorted(name for name, forms in wanted.items() if any(form in captured for form in forms))
        print(f"{mode}: searched {len(captured)} bytes for {sorted(wanted)}, found {found}")
        assert found == (sorted(wanted) if mode == "shared-secret" else [])
