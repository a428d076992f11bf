"""A cluster with a shared secret moves to certificates as docs/operations/certificates.md describes."""

import pytest

from harness.objects import Objects
from harness.roles import CERTIFICATES, SHARED_SECRET


def test_shared_secret_cluster_migrates_to_certificates(one_host):
    cluster, host = one_host, one_host.first
    cluster.init_shared_secret()
    cluster.start_with_secret()
    assert "the cluster uses a shared secret" in host.log("om")
    objects, with_secret = Objects.create(cluster.s3(), ServerSideEncryption="AES256"), cluster.credentials
    cluster.kill_all()

    host.fails("init --migrate", "set `cluster.certificates`")
    cluster.configure(f"{CERTIFICATES}\n{SHARED_SECRET}")
    host.fails("init", "use --migrate")
    host.fails("om", "has no certificate")
    cluster.init("--migrate")
    cluster.log_in(OZONE_CERTIFICATES=str(host.certificates / "admin"))
    cluster.start_group("scm")
    for role in ("om", "datanode", "s3g"):
        host.start(role, OZONE_JOIN_TOKEN=cluster.token(role))
    cluster.wait_until_ready()

    objects.check()
    (key,) = objects.stored
    assert objects.s3.get_object(Bucket=objects.bucket, Key=key)["ServerSideEncryption"] == "AES256"
    for line in ("sh volume list", "admin datanode list"):
        host.fails(f"{line} --timeout 300ms", host.address, **with_secret)
        cluster.run(line)


@pytest.mark.parametrize(
    ("settings", "flags", "created"),
    [
        ("", "", "cluster.certificates"),
        ("security.enabled = true", "", "cluster.secret"),
        ("security.enabled = true", "--admin ada", "cluster.certificates"),
        ("security.enabled = false", "", "cluster.secret"),
        ("", "--shared-secret", "cluster.secret"),
    ],
)
def test_init_creates_certificates_unless_a_shared_secret_is_chosen(one_host, settings, flags, created):
    host = one_host.first
    host.config.write_text(settings)
    host.run(f"init {flags}")
    assert {path.name for path in host.directory.iterdir()} == {"ozone.toml", created}
    host.fails("init", "was not changed")
