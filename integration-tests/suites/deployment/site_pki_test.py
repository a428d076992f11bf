"""A cluster uses certificates that OpenSSL issues, as a site's own PKI would."""

import os
import time
import uuid
from pathlib import Path

import pytest

from harness.objects import Objects
from harness.program import give_files, run
from harness.roles import CERTIFICATES
from harness.wait import wait_for

NEW_KEY = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]


def issue(directory: Path, name: str, uri: str, days: int = 1) -> str:
    """Replaces NAME.key and NAME.pem with read-only files, and returns the flags of a role that uses them."""
    key, certificate = directory / f"{name}.key", directory / f"{name}.pem"
    extensions = [f"subjectAltName=URI:{uri}", "extendedKeyUsage=serverAuth,clientAuth", "basicConstraints=CA:FALSE"]
    run([
        *["openssl", "req", "-x509", *NEW_KEY, "-subj", f"/CN={name}", "-days", str(days)],
        *["-CA", directory / "ca.pem", "-CAkey", directory / "ca.key", "-keyout", f"{key}~", "-out", f"{certificate}~"],
        *[f"-addext={extension}" for extension in extensions],
    ])
    give_files(directory)
    for path in (key, certificate):
        os.chmod(f"{path}~", 0o400)
        os.rename(f"{path}~", path)
    return f"--set=cluster.certificate_file={certificate} --set=cluster.key_file={key}"


def create_ca(directory: Path) -> Path:
    directory.mkdir()
    files = ["-keyout", directory / "ca.key", "-out", directory / "ca.pem"]
    run(["openssl", "req", "-x509", *NEW_KEY, "-subj", f"/CN={directory.name}", *files])
    return directory


@pytest.mark.soak
def test_site_pki_replaces_the_certificate_authority(one_host, directory):
    pki, other_pki = create_ca(directory / "pki"), create_ca(directory / "other")
    cluster, host = one_host, one_host.first
    cluster.configure(f'{CERTIFICATES}\nca_file = "{pki}/ca.pem"')
    prefix = "ozone://" + cluster.init().split("ozone://")[1].split("/")[0]
    flags = {role: issue(pki, role, f"{prefix}/{role}/{role}1") for role in ("scm", "om", "datanode", "s3g")}
    issue(pki, "admin", f"{prefix}/admin/ozone")
    cluster.log_in(OZONE_CERTIFICATES=str(pki))
    (pki / "identity.pem").touch(0o600)
    (pki / "identity.pem").write_text((pki / "admin.key").read_text() + (pki / "admin.pem").read_text())
    for role in flags:
        if role in ("scm", "om"):
            host.run(f"{role} --init {flags[role]}")
        host.start(f"{role} {flags[role]}")
    cluster.wait_until_ready()
    objects = Objects.create(cluster.s3(), "own", ServerSideEncryption="AES256")

    issue(pki, "om", f"{prefix}/om/om1", days=9)
    expiry = "ozone_node_certificate_expiry_timestamp_seconds"
    wait_for("the OM has reloaded its files", lambda: host.metric("om", expiry) > time.time() + 8 * 86_400)
    issue(pki, "om", f"{prefix}/om/another")
    wait_for("the OM rejects the files", lambda: "certificate needs attention" in host.log("om"))
    assert "own" in cluster.run("sh bucket list /s3v")
    objects.check()

    for issuer, uri, cause in [
        (pki, f"{prefix}/om/fs1", "is for the role om, not httpfs"),
        (pki, "https://example.invalid/fs1", "subject alternative name"),
        (pki, f"ozone://{uuid.uuid4()}/httpfs/fs1", "belongs to cluster"),
        (other_pki, f"{prefix}/httpfs/fs1", "does not trust its CA"),
    ]:
        host.fails(f"httpfs {issue(issuer, 'httpfs', uri)}", cause)
    cluster.run("admin cert revoke --yes datanode1")
    wait_for("the datanode is refused", lambda: "it is revoked" in host.log("datanode"))
