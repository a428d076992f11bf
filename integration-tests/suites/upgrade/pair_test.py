"""A finalized cluster is paired with one that may still run, or go back to, the latest release."""

import json
import secrets

from harness.dev import dev_cluster
from harness.logs import scratch_directory
from harness.program import attempt, program
from harness.wait import wait_for
from suites.upgrade.stored import development

MISSPELT = {"Statement": {"Effect": "Allow", "Action": ["s3:GetObjct", "s3:PutObject"], "Resource": "*"}}


def test_new_forms_of_policies_wait_until_the_replica_is_finalized(directory):
    development.unpack("7ef85f68-level-2", directory)
    (secret := directory / "pair.secret").write_text(secrets.token_hex(32))
    (policy := directory / "policy.json").write_text(json.dumps(MISSPELT))
    with (
        development.started(directory) as replica,
        scratch_directory() as other,
        dev_cluster(other, "--secure", "--datanodes=1", settings=["om.replication=ONE"]) as primary,
    ):
        for cluster, peer, flags in ((replica, primary, ["--replica"]), (primary, replica, [])):
            endpoint = peer.environment["OZONE_S3_ENDPOINT"]
            cluster.ozone("site", "pair", "other", endpoint, "--pair-secret-file", secret, *flags)
        listing = [program(), "sh", "bucket", "list", "/team"]

        def waiting():
            keys = json.loads(attempt([program(), *"site status / --keys --json".split()], primary.environment).stdout)
            return {it["key"] for it in keys if "ozone admin upgrade finalize" in it["reason"]}

        primary.ozone("sh", "volume", "create", "/team")
        primary.ozone("sh", "bucket", "create", "--layout=FSO", "/team/granted")
        wait_for("the bucket follows", lambda: "granted" in attempt(listing, replica.environment).stdout)
        primary.ozone("sh", "bucket", "grant", "/team/granted", "--user=bob", "--read")
        primary.ozone("s3", "policy", "create", "misspelt", policy)
        wait_for("both are reported", waiting, expected={"bucket /team/granted", "policy misspelt"})
        assert "misspelt" not in replica.ozone("s3", "policy", "list")
        assert not json.loads(replica.ozone("sh", "bucket", "grants", "/team/granted", "--json"))["grants"]

        replica.ozone("admin", "upgrade", "finalize", "--yes")
        wait_for("both follow", waiting, expected=set())
        assert "misspelt" in replica.ozone("s3", "policy", "list")
        assert json.loads(replica.ozone("sh", "bucket", "grants", "/team/granted", "--json"))["grants"]
