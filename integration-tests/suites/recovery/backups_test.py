"""Makes and restores backups as docs/operations/backup.md describes."""

import base64
import json
import os
import random
import re
import shutil
import subprocess
import time
from pathlib import Path
from typing import Any

from hosts import (
    CERTIFICATES,
    ENVIRONMENT,
    SHARED_SECRET,
    Deployment,
    Host,
    deploy,
    fails,
    loopback_hosts,
    run,
    wait_for,
)
from unprivileged import give_files

BODY = random.Random(1).randbytes(200_000)
ENCRYPTIONS: dict[str, dict[str, str]] = {
    "plain": {},
    "sse-s3": {"ServerSideEncryption": "AES256"},
    "sse-kms": {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "reports"},
}


def extend_settings(host: Host, section: str, lines: str) -> None:
    text, header = host.config.read_text(), f"[{section}]\n"
    host.config.write_text(text.replace(header, f"{header}{lines}\n") if header in text else f"{text}{header}{lines}\n")


def write_private(path: Path, text: str) -> None:
    path.touch(0o600)
    path.write_text(text)
    give_files()


def files_of(directory: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def report(cluster: Deployment, line: str, *words: str | Path) -> Any:
    return json.loads(cluster.admin(f"admin backup {line} --json", *words))


def restore(host: Host, source: str | Path, *flags: str | Path) -> list[str | Path]:
    return host.ozone("restore", source, "--config", host.config, *flags)


def backup_and_restore(root: Path) -> None:
    """A host with certificates loses everything but its disk volume after objects were deleted."""
    with deploy(loopback_hosts(root, 1), managers=1) as cluster:
        host, target, kms = cluster.first, root / "backups", cluster.first.directory / "kms.keys"
        cluster.configure(CERTIFICATES)
        extend_settings(host, "s3", 'kms = "./kms.keys"')
        extend_settings(host, "om", 'read_token_ttl = "1s"')
        write_private(kms, f"reports 1 {base64.b64encode(os.urandom(32)).decode()}\n")
        cluster.init()
        cluster.start_with_tokens()
        keys = cluster.access_key("alice")
        s3 = cluster.s3(keys)
        s3.create_bucket(Bucket="data")
        for name, encryption in ENCRYPTIONS.items():
            s3.put_object(Bucket="data", Key=name, Body=BODY, **encryption)

        create = host.ozone("admin", "backup", "create", target, "--config", host.config)
        fails(create, "ozone admin backup keygen", **cluster.credentials)
        key = report(cluster, "keygen")
        assert report(cluster, "keygen") == key | {"created": False}
        assert report(cluster, "create --dry-run", target)["keyId"] == key["keyId"] and not target.exists()
        first, made = report(cluster, "create", target), report(cluster, "create --pin-for 1h", target)
        assert (made["state"], made["warnings"]) == ("VERIFIED", [])
        assert not any(kms.read_bytes() in data or b"PRIVATE KEY" in data for data in files_of(target).values())
        assert report(cluster, "delete --dry-run", first["id"], target)["pinned"]
        assert len(report(cluster, "pins")) == 2
        report(cluster, "delete --yes", first["id"], target)
        assert [pin["name"] for pin in report(cluster, "pins")] == [f"backup/{made['id']}"]
        assert "CREATE_CHECKPOINT" in (host.directory / "scm.audit").read_text()
        for name in ENCRYPTIONS:
            s3.delete_object(Bucket="data", Key=name)
        s3.put_object(Bucket="data", Key="later", Body=BODY)
        fails(restore(host, target, "--yes"), "is in use")
        cluster.kill_all()

        assert [backup["id"] for backup in report(cluster, "list", target)] == [made["id"]]
        damaged, other_key = shutil.copytree(made["location"], root / "damaged"), root / "other.key"
        os.truncate(damaged / "scm.000000", 100)
        report(cluster, "keygen", other_key)
        before = files_of(host.directory)
        fails(restore(host, damaged, "--yes"), "`scm.000000` is truncated or corrupt")
        fails(restore(host, target, "--yes", "--key-file", other_key), f"encrypted with the key {key['keyId']}")
        fails(restore(host, target), "Pass --yes")
        assert "Nothing was changed" in run(restore(host, target, "--dry-run"))
        assert files_of(host.directory) == before
        foreign = root / "foreign/ozone.toml"
        foreign.parent.mkdir()
        foreign.write_text("")
        run(host.ozone("init", "--config", foreign))
        fails(host.ozone("restore", target, "--config", foreign, "--key-file", key["file"], "-y"), "belongs to cluster")

        for lost in ("om", "scm", "certificates"):
            shutil.rmtree(host.directory / lost)
        # Of the datanode, only the disk volume survives.
        for path in (host.directory / "datanode").iterdir():
            if path.name != "volume":
                path.unlink()
        kms.unlink()
        assert "ozone admin restore report" in run(restore(host, target, "--yes"))
        for role in ("scm", "om", "datanode", "s3g"):
            host.start(role)
        advice = wait_for("the SCM refuses", lambda: re.search("`ozone (admin cert .*?)`", host.log("datanode")))
        cluster.admin(f"{advice[1]} --yes")
        cluster.wait_until_ready()
        s3 = cluster.s3(keys)
        assert [entry["Key"] for entry in s3.list_objects_v2(Bucket="data")["Contents"]] == sorted(ENCRYPTIONS)
        for name in ENCRYPTIONS:
            assert s3.get_object(Bucket="data", Key=name)["Body"].read() == BODY, name
        s3.put_object(Bucket="data", Key="restored", Body=BODY)
        assert f"backup/{made['id']}" in [pin["name"] for pin in report(cluster, "pins")]
        report(cluster, "unpin --yes", made["id"])
        # The first backup still had its pin when the second was made.
        assert [pin["name"] for pin in report(cluster, "pins")] == [f"backup/{first['id']}", "restore"]


def backup_schedule(root: Path) -> None:
    """A cluster with a shared secret backs up to S3 on a schedule. Its own gateway serves as the S3 service."""
    with deploy(loopback_hosts(root, 1), managers=1) as cluster:
        host = cluster.first
        cluster.init_shared_secret()
        cluster.configure(SHARED_SECRET)
        extend_settings(
            host,
            "backup",
            'target = "s3://backups/o3"\ninterval = "300ms"\nretention = "600ms"\ns3_credentials_file = "s3.keys"\n'
            f's3_endpoint = "http://{host.address}:9878"',
        )
        report(cluster, "keygen")
        cluster.start_with_secret()
        wait_for("the SCM warns", lambda: "backup.s3_credentials_file" in (host.status("scm", "/health/ready") or ""))
        assert host.metric("scm", "ozone_scm_backup_failures_total") > 0

        keys = cluster.access_key("alice")
        cluster.s3(keys).create_bucket(Bucket="backups")
        write_private(host.directory / "s3.keys", "".join(f"{name} = {value}\n" for name, value in keys.items()))
        wait_for("a backup has expired", lambda: "deleted an expired backup" in host.log("scm"))
        wait_for("the metric is set", lambda: host.metric("scm", "ozone_scm_backup_last_success_timestamp_seconds"))
        assert any(backup["state"] == "COMPLETE" and backup["expires"] for backup in report(cluster, "list"))
        manual = report(cluster, "create --no-pin")
        deleted = host.log("scm").count("deleted an expired backup")
        wait_for("more have expired", lambda: host.log("scm").count("deleted an expired backup") > deleted + 2)
        assert report(cluster, "verify", manual["location"]) == manual
        assert keys["AWS_SECRET_ACCESS_KEY"] not in host.log("scm")

        local = report(cluster, "create", root / "local")["location"]
        cluster.kill_all()
        secret = host.directory / "cluster.secret"
        original = secret.read_bytes()
        secret.unlink()
        (om,) = json.loads(run(restore(host, local, "--only", "om", "--yes", "--json")))["roles"]
        assert secret.read_bytes() == original and Path(om["movedTo"], "OM").exists()


def backup_of_three_managers(root: Path) -> None:
    """The schedule and a pin survive a failover, and a restore survives being killed at any point."""
    with deploy(loopback_hosts(root, 3), managers=3) as cluster:
        first, target = cluster.first, root / "backups"
        cluster.configure(CERTIFICATES)
        target.mkdir()
        cluster.init()
        key_file = report(cluster, "keygen")["file"]
        for host in cluster.hosts:
            extend_settings(host, "om", 'read_token_ttl = "1s"')
            extend_settings(host, "backup", f'target = "{target}"\nkey_file = "{key_file}"')
            extend_settings(host, "backup", "interval = 2\nretention = 4")
        cluster.start_with_tokens()
        keys = cluster.access_key("alice")
        s3 = cluster.s3(keys)
        s3.create_bucket(Bucket="data")
        s3.put_object(Bucket="data", Key="pinned", Body=BODY)
        made = report(cluster, "create --pin-for 1h")
        s3.delete_object(Bucket="data", Key="pinned")
        for host in cluster.hosts:
            for role in ("om", "scm"):
                host.kill(role)
            known = max(backup["id"] for backup in report(cluster, "list"))
            wait_for(
                "the other managers have made a backup",
                lambda known=known: any(b["id"] > known and b["state"] == "COMPLETE" for b in report(cluster, "list")),
            )
            for role in ("om", "scm"):
                host.start(role)
            cluster.wait_until_ready()
        for role in ("om", "scm"):
            first.kill(role)
        command = restore(first, made["location"], "--yes")
        fails(command, "stop it on all managers first")
        cluster.kill_all()

        started = time.monotonic()
        run(command)
        duration = time.monotonic() - started
        for _ in range(40):
            with subprocess.Popen(command, env=ENVIRONMENT, stdout=subprocess.DEVNULL) as process:
                time.sleep(random.uniform(duration / 2, duration))
                process.kill()
            if (first.directory / "om/RESTORING").exists():
                fails(first.role("om"), "a restore has not finished")
        run(command)
        for role in ("scm", "om", "s3g"):
            first.start(role)
        for host in cluster.hosts[1:]:
            run(host.ozone("recover", "rejoin", "--config", host.config, "--yes"))
            for role in ("scm", "om"):
                host.start(role, "--bootstrap")
        for host in cluster.hosts:
            host.start("datanode")
        cluster.wait_until_ready()
        for group in ("om", "scm"):
            wait_for("all have joined", lambda g=group: cluster.admin(f"admin {g} roles").count("FOLLOWER") == 2)
        for role in ("om", "scm"):
            first.kill(role)
        assert cluster.s3(keys).get_object(Bucket="data", Key="pinned")["Body"].read() == BODY
