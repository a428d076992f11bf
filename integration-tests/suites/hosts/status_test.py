"""Checks that `ozone admin status` reports an expiring certificate, a missing backup and data with too few replicas."""

import json

import pytest

from harness.dev import dev_cluster
from harness.program import attempt, program
from harness.s3 import client
from harness.tools import self_signed_certificate
from harness.wait import wait_for

pytestmark = [pytest.mark.soak, pytest.mark.usefixtures("free_space")]


def wait_for_warnings(cluster, *codes):
    """Waits until exactly these problems are more than information, and returns their messages."""
    found = {}

    def warnings():
        status = json.loads(attempt([program(), "admin", "status", "--json"], cluster.environment).stdout)
        found.clear()
        problems = [it for it in status["problems"] if it["severity"] != "INFO"]
        found.update({it["code"]: it["message"] for it in problems})
        return sorted(found)

    wait_for(f"the warnings are {codes}", warnings, 90, sorted(codes))
    return found


def test_https_certificates_are_reported_until_they_are_renewed(directory):
    stem = directory / "https"
    self_signed_certificate(stem, "127.0.0.1", days=13)
    settings = [f"s3.tls_certificate={stem}.pem", f"s3.tls_key={stem}.key", "s3.tls_bind=127.0.0.1:0"]
    with dev_cluster(directory, settings=settings) as cluster:
        [message] = wait_for_warnings(cluster, "HTTPS_CERTIFICATE_EXPIRING").values()
        assert message.startswith("1 HTTPS certificate") and "S3 gateway" in message
        self_signed_certificate(stem, "127.0.0.1", days=15)
        wait_for_warnings(cluster)


def test_a_conversion_and_a_backup_clear_their_warnings(directory):
    with dev_cluster(directory, settings=["backup.warn_if_missing=true"]) as cluster:
        wait_for_warnings(cluster)
        cluster.ozone("sh", "bucket", "create", "/s3v/data", "--replication=ONE", "--inline=never")
        s3 = client(cluster.environment["OZONE_S3_ENDPOINT"], cluster.environment)
        s3.put_object(Bucket="data", Key="key", Body=bytes(200_000))
        cluster.ozone("sh", "bucket", "set-replication-config", "/s3v/data", "--replication=THREE")
        message = wait_for_warnings(cluster, "BACKUP_MISSING", "DATA_BELOW_REPLICATION")["DATA_BELOW_REPLICATION"]

        program_name, *arguments = message.split("`")[1].split()
        assert program_name == "ozone"
        cluster.ozone(*arguments)
        wait_for_warnings(cluster, "BACKUP_MISSING")

        key, target = directory / "backup.key", directory / "backups"
        target.mkdir()
        cluster.ozone("admin", "backup", "keygen", key)
        secret = cluster.data / "cluster.secret"
        cluster.ozone("admin", "backup", "create", target, f"--key-file={key}", f"--secret-file={secret}")
        wait_for_warnings(cluster)
