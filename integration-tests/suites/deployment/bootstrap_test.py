"""A cluster whose CA is derived from a bootstrap secret, as in Compose and Kubernetes."""

import os
import re
import socket
import ssl
from pathlib import Path

from harness.program import IS_ROOT, NOBODY, run
from harness.server import Server
from harness.wait import wait_for
from suites.deployment.https_test import CONSOLE, S3

P256 = "P-256 ecdsa-with-SHA256"
# Clients keep this root, so every release must derive the same one. The name ends with a hash of its key.
HTTPS_ROOT = "O3 39d3249e-59a9-6c93-cf19-19694ff0e231 root 0e2ec314"


def split_roots(text: str, directory: Path) -> list[Path]:
    """Writes each certificate of a CA file to a file of its own."""
    paths = []
    for number, pem in enumerate(re.findall(r"-----BEGIN.*?-----END CERTIFICATE-----\n", text, re.DOTALL)):
        paths.append(directory / f"root{number}.pem")
        paths[-1].write_text(pem)
    return paths


def algorithms(host: Server, port: int, root: Path) -> list[str]:
    """Returns the key and the signature of each certificate in the chain that a client with `root` verifies."""
    with (
        socket.create_connection((host.address, port), 60) as plain,
        ssl.create_default_context(cafile=root).wrap_socket(plain, server_hostname=host.address) as secure,
    ):
        chain = secure.get_verified_chain()
    found = []
    for certificate in chain:
        (path := root.with_name("link.der")).write_bytes(certificate)
        text = run(["openssl", "x509", "-inform", "der", "-in", path, "-noout", "-text"])
        found.append(" ".join(sorted(set(re.findall(r"P-256|ecdsa-with-SHA256|ED25519", text)))))
    return found


def write_secret(path: Path, letter: str) -> Path:
    path.write_text(letter * 32)
    path.chmod(0o640 if IS_ROOT else 0o600)
    if IS_ROOT:
        os.chown(path, 0, NOBODY)
    return path


def test_https_has_a_p256_root_and_other_hosts_need_only_a_join_secret(servers, directory):
    *managers, gateway, late = servers(5)
    h1 = managers[0]
    (secrets := directory / "secrets").mkdir()
    bootstrap, datanode, host_secret = (write_secret(secrets / name, name[0]) for name in ("boot", "datanode", "host"))
    for host in (*managers, gateway, late):
        host.variables |= {
            "OZONE__CLUSTER__MANAGERS": ",".join(manager.address for manager in managers),
            "OZONE__CLUSTER__ROLES": "scm,om,console" if host is h1 else "scm,om" if host in managers else "s3g",
            "OZONE__SCM__SAFEMODE_MIN_DATANODES": "0",
            "OZONE__SCM__HEARTBEAT": "200ms",
        }
    # The gateway waits for the managers.
    gateway.spawn(f"server --join-secret-file {host_secret}")
    for host in managers:
        host.start(f"server --bootstrap-secret-file {bootstrap} --set scm.join_secrets={secrets}")
    for host in (*managers, gateway):
        host.wait_until_ready()

    printed = h1.run("admin cert ca")
    for host in managers:
        assert (host.certificates / "ca.pem").read_text().strip() == printed.strip()
    https_root, cluster_root = split_roots(printed, directory)
    assert HTTPS_ROOT in run(["openssl", "x509", "-in", https_root, "-noout", "-subject"])
    assert (gateway.certificates / "s3g/ca.pem").read_text() == cluster_root.read_text()
    # The console's host issues its certificate, and the SCM issues the gateway's.
    ports = [(h1, CONSOLE), (gateway, S3)]
    wait_for("the gateway has a certificate", (gateway.certificates / "s3g/https.pem").exists)
    for host, port in ports:
        assert algorithms(host, port, https_root) == [P256, P256]
        assert algorithms(host, port, cluster_root) == [P256, "ED25519 P-256", "ED25519"]

    # Clients keep either root through a rotation.
    h1.run("admin cert rotate-ca --wait")
    for host, port in ports:
        wait_for("the certificate is renewed", lambda: algorithms(host, port, https_root), expected=[P256] * 3)  # noqa: B023
        assert len(algorithms(host, port, cluster_root)) == 4

    join = "server --set-up-only --join-secret-file"
    late.fails(f"{join} {datanode}", "is for the role datanode, not s3g")
    stolen = write_secret(secrets / "stolen", "h")
    write_secret(host_secret, "n")
    late.fails(f"{join} {stolen}", "not among those in `scm.join_secrets`")
    late.run(f"{join} {host_secret}")
    late.start()
    late.wait_until_ready()
