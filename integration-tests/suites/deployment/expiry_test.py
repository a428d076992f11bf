"""Roles renew their certificates, and a cluster that was off until all of them expired starts again."""

import json
import time
from pathlib import Path

from hosts import CERTIFICATES, deploy, fails, loopback_hosts, wait_for

LIFETIMES = 'certificate_lifetime = "9s"'


def expiry(root: Path) -> None:
    with deploy(loopback_hosts(root, 3), managers=3) as cluster:
        cluster.configure(CERTIFICATES, scm=LIFETIMES)
        cluster.init()
        cluster.start_with_tokens()
        keys = cluster.access_key("alice")
        cluster.s3(keys).create_bucket(Bucket="kept")
        cluster.s3(keys).put_object(Bucket="kept", Key="key", Body=bytes(100_000), ServerSideEncryption="AES256")
        # The first seed is of no use after this, so the SCMs must have stored the new one.
        for line in ("rotate-ca --wait", "renew", "retire-ca --wait"):
            cluster.admin(f"admin cert {line}")

        roles = [(host, role) for host in cluster.hosts for role in host.processes]
        end = max(host.expiry(role) for host, role in roles)
        wait_for("the current certificates have expired", lambda: time.time() > end + 1)
        assert all(host.expiry(role) > time.time() for host, role in roles)
        assert "kept" in cluster.admin("sh bucket list /s3v")
        ids = {entry["id"] for entry in json.loads(cluster.admin("admin cert list --json"))}

        cluster.kill_all()
        end = time.time() + 9
        wait_for("all certificates have expired", lambda: time.time() > end + 1)
        fails(cluster.first.role("datanode"), "expired at")
        cluster.start_group("scm")
        admin = root / "admin"
        cluster.credentials = {"OZONE_CERTIFICATES": str(cluster.first.certificates / "scm")}
        cluster.admin("admin cert issue rescue", admin)
        cluster.credentials = {"OZONE_CERTIFICATES": str(admin)}
        for host, role in roles:
            if role != "scm":
                host.start(role, OZONE_JOIN_TOKEN=cluster.token(role))
        cluster.wait_until_ready()
        assert cluster.s3(keys).get_object(Bucket="kept", Key="key")["Body"].read() == bytes(100_000)
        assert {entry["id"] for entry in json.loads(cluster.admin("admin cert list --json"))} == ids | {"rescue"}
