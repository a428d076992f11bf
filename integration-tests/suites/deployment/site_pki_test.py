"""A cluster uses certificates that OpenSSL issues, as a site's own PKI would."""

import os
import time
import uuid
from pathlib import Path

from hosts import CERTIFICATES, deploy, fails, loopback_hosts, run, wait_for
from unprivileged import give_files

NEW_KEY = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]


def issue(directory: Path, name: str, uri: str, days: int = 1) -> list[str]:
    """Replaces NAME.key and NAME.pem with read-only files, and returns the flags of a role that uses them."""
    key, certificate = directory / f"{name}.key", directory / f"{name}.pem"
    extensions = [f"subjectAltName=URI:{uri}", "extendedKeyUsage=serverAuth,clientAuth", "basicConstraints=CA:FALSE"]
    run([
        *["openssl", "req", "-x509", *NEW_KEY, "-subj", f"/CN={name}", "-days", str(days)],
        *["-CA", directory / "ca.pem", "-CAkey", directory / "ca.key", "-keyout", f"{key}~", "-out", f"{certificate}~"],
        *[f"-addext={extension}" for extension in extensions],
    ])
    give_files()
    for path in (key, certificate):
        os.chmod(f"{path}~", 0o400)
        os.rename(f"{path}~", path)
    return [f"--set=cluster.certificate_file={certificate}", f"--set=cluster.key_file={key}"]


def create_ca(directory: Path) -> Path:
    directory.mkdir()
    files = ["-keyout", directory / "ca.key", "-out", directory / "ca.pem"]
    run(["openssl", "req", "-x509", *NEW_KEY, "-subj", f"/CN={directory.name}", *files])
    return directory


def site_pki(root: Path) -> None:
    pki, other_pki = create_ca(root / "pki"), create_ca(root / "other")
    with deploy(loopback_hosts(root, 1), managers=1) as cluster:
        host = cluster.first
        cluster.configure(f'{CERTIFICATES}\nca_file = "{pki}/ca.pem"')
        prefix = "ozone://" + cluster.init().split("ozone://")[1].split("/")[0]
        flags = {role: issue(pki, role, f"{prefix}/{role}/{role}1") for role in ("scm", "om", "datanode", "s3g")}
        issue(pki, "admin", f"{prefix}/admin/ozone")
        cluster.credentials = {"OZONE_CERTIFICATES": str(pki)}
        (pki / "identity.pem").touch(0o600)
        (pki / "identity.pem").write_text((pki / "admin.key").read_text() + (pki / "admin.pem").read_text())
        for role in flags:
            if role in ("scm", "om"):
                run(host.role(role, "--init", *flags[role]))
            host.start(role, *flags[role])
        cluster.wait_until_ready()
        s3 = cluster.s3(cluster.access_key("alice"))
        s3.create_bucket(Bucket="own")
        s3.put_object(Bucket="own", Key="key", Body=bytes(100_000), ServerSideEncryption="AES256")

        issue(pki, "om", f"{prefix}/om/om1", days=9)
        wait_for("the OM has reloaded its files", lambda: host.expiry("om") > time.time() + 8 * 86_400)
        issue(pki, "om", f"{prefix}/om/another")
        wait_for("the OM rejects the files", lambda: "certificate needs attention" in host.log("om"))
        assert "own" in cluster.admin("sh bucket list /s3v")
        assert s3.get_object(Bucket="own", Key="key")["Body"].read() == bytes(100_000)

        for issuer, uri, cause in [
            (pki, f"{prefix}/om/fs1", "is for the role om, not httpfs"),
            (pki, "https://example.invalid/fs1", "subject alternative name"),
            (pki, f"ozone://{uuid.uuid4()}/httpfs/fs1", "belongs to cluster"),
            (other_pki, f"{prefix}/httpfs/fs1", "does not trust its CA"),
        ]:
            fails(host.role("httpfs", *issue(issuer, "httpfs", uri)), cause)
        cluster.admin("admin cert revoke --yes datanode1")
        wait_for("the datanode is refused", lambda: "it is revoked" in host.log("datanode"))
