"""A cluster with a shared secret moves to certificates as docs/operations/certificates.md describes."""

import os
from pathlib import Path

from hosts import CERTIFICATES, SHARED_SECRET, deploy, fails, loopback_hosts, run


def migration(root: Path) -> None:
    with deploy(loopback_hosts(root, 1), managers=1) as cluster:
        host, body = cluster.first, os.urandom(100_000)
        cluster.init_shared_secret()
        cluster.start_with_secret()
        assert "the cluster uses a shared secret" in host.log("om")
        keys, with_secret = cluster.access_key("alice"), cluster.credentials
        cluster.s3(keys).create_bucket(Bucket="old")
        cluster.s3(keys).put_object(Bucket="old", Key="key", Body=body, ServerSideEncryption="AES256")
        cluster.kill_all()

        init = host.ozone("init", "--config", host.config)
        fails([*init, "--migrate"], "set `cluster.certificates`")
        cluster.configure(f"{CERTIFICATES}\n{SHARED_SECRET}")
        fails(init, "use --migrate")
        fails(host.role("om"), "has no certificate")
        cluster.init("--migrate")
        cluster.credentials = {"OZONE_CERTIFICATES": str(host.certificates / "admin")}
        cluster.start_group("scm")
        for role in ("om", "datanode", "s3g"):
            host.start(role, OZONE_JOIN_TOKEN=cluster.token(role))
        cluster.wait_until_ready()

        response = cluster.s3(keys).get_object(Bucket="old", Key="key")
        assert (response["ServerSideEncryption"], response["Body"].read()) == ("AES256", body)
        for line in ("sh volume list", "admin datanode list"):
            command = host.ozone(*line.split(), "--config", host.config, "--timeout", "300ms")
            fails(command, host.address, **with_secret)
            run(command[:-2], **cluster.credentials)

    # A new cluster gets certificates, unless the settings are those of a shared secret or the flag is given.
    for index, (text, flags, created) in enumerate([
        ("", [], "cluster.certificates"),
        ("security.enabled = true", [], "cluster.secret"),
        ("security.enabled = true", ["--admin", "ada"], "cluster.certificates"),
        ("security.enabled = false", [], "cluster.secret"),
        ("", ["--shared-secret"], "cluster.secret"),
    ]):
        config = root / str(index) / "ozone.toml"
        config.parent.mkdir()
        config.write_text(text)
        run(host.ozone("init", "--config", config, *flags))
        assert {path.name for path in config.parent.iterdir()} == {"ozone.toml", created}
        fails(host.ozone("init", "--config", config), "was not changed")
