"""Reloading the settings, declared buckets and keys, and root credentials, as docs/operations/configuration.md says."""

import json
import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from botocore.exceptions import ClientError

from harness.dev import ANY_PORTS
from harness.host import fetch
from harness.manual import PAGES
from harness.program import ENVIRONMENT, assert_failed, attempt, program, run, unprivileged
from harness.s3 import client, exported, key_pair
from harness.server import SETTINGS, Server
from harness.wait import wait_for

EXAMPLE = (PAGES / "configuration.md").read_text().split("```toml\n")[1].split("```")[0]
SECRETS = {"etl": "secret-of-etl", "alice-laptop": "secret-of-alice", "admin": "secret-of-root"}


def write(path: Path, text: str) -> Path:
    path.write_text(text)
    return path


def s3(endpoint: str, key: str, secret: str = "") -> Any:
    return client(endpoint, key_pair(key, secret or SECRETS[key]))


def error_of(user: Any, operation: str = "list_buckets", **arguments: str) -> str:
    """Returns the error code of a request, or an empty string if it succeeds."""
    try:
        getattr(user, operation)(**arguments)
    except ClientError as error:
        return str(error.response["Error"]["Code"])
    return ""


def test_server_applies_declarations_and_reloads_its_settings(servers):
    (host,) = servers(1)
    endpoint = f"http://{host.address}:9878"
    write(host.directory / "etl.secret", SECRETS["etl"] + "\n")
    write(host.directory / "first.toml", "[buckets.first]\n")
    write(host.config, f'{SETTINGS}apply = "first.toml"\nmemory = "1GiB"\nmanagers = ["{host.address}"]\n')
    host.variables |= {"OZONE_ROOT_ACCESS_KEY": "admin", "ALICE_SECRET": SECRETS["alice-laptop"]}
    host.fails("server --standalone", "must be set together")
    host.variables["OZONE_ROOT_SECRET_KEY"] = SECRETS["admin"]
    host.start("server --standalone")
    host.wait_until_ready("s3g")
    assert [bucket["Name"] for bucket in s3(endpoint, "admin").list_buckets()["Buckets"]] == ["first"]
    assert "is valid" in host.run("config check")
    shown = {row["name"]: (row["value"], row["origin"]) for row in host.json("config show --all")}
    assert (shown["cluster.memory"], shown["s3.memory_max"]) == (("1GiB", "file"), ("76MiB", "derived"))
    wait_for("the datanode is healthy", lambda: "HEALTHY" in host.run("admin datanode list"))
    apply_example(host, endpoint)
    take_over_rules(host, endpoint)
    reload(host, endpoint)
    assert not any(secret in host.log() for secret in SECRETS.values())


def apply_example(host: Server, endpoint: str) -> None:
    file = write(host.directory / "example.toml", EXAMPLE)
    planned = host.json(f"apply {file} --dry-run")["changes"]
    assert len(planned) == 11 and "lake" not in host.run("sh volume list --all"), planned
    with ThreadPoolExecutor(3) as pool:
        made = [change for report in pool.map(host.json, [f"apply {file}"] * 3) for change in report["changes"]]
    assert {change["name"] for change in made} == {change["name"] for change in planned}
    assert not any(secret in json.dumps(made) for secret in SECRETS.values())
    assert host.run(f"apply {file}") == "nothing to change\n"

    etl, alice = s3(endpoint, "etl"), s3(endpoint, "alice-laptop")
    assert etl.put_object(Bucket="reports", Key="q1", Body=b"figures")["VersionId"]
    assert alice.get_object(Bucket="reports", Key="q1")["Body"].read() == b"figures"
    assert error_of(alice, "put_object", Bucket="reports", Key="q2") == "AccessDenied"
    s3(endpoint, "admin").put_object(Bucket="site", Key="index", Body=b"public")
    assert fetch(f"{endpoint}/site/index") == "public"

    for old, new, cause in (
        ('"FILE_SYSTEM_OPTIMIZED"', '"OBS"', "layout cannot be changed"),
        ('"enabled"', '"off"', "cannot be turned off"),
        ("block_public_access = false", "[buckets.other]", "policy: "),
        ('versioning = "enabled"', "space_quota = 1", "too small"),
        ('user = "alice"', 'user = "bob"', "belongs to user `alice`"),
        ('["read-reports"]', '["unknown"]', "`unknown` is not declared"),
        ('"/lake/raw"', '"/sea/raw"', "[volumes.sea]"),
    ):
        write(file, EXAMPLE.replace(old, new) + "[buckets.aaa]\n")
        host.fails(f"apply {file}", cause)
    assert "aaa" not in host.run("sh bucket list /s3v")

    changed = EXAMPLE.replace('"alice", "bob"', '"carol", "bob"').replace("10TiB", "0").replace("3-2", "6-3")
    write(file, changed.replace('secret_file = "etl.secret"', 'secret = "another-secret"'))
    assert host.run(f"apply {file}").splitlines() == [
        "update group analysts: add user carol",
        "update group analysts: remove user alice",
        "update access key etl: new secret",
        "update volume /lake: space_quota 10TiB -> 0B",
        "update bucket /lake/raw: replication of new keys EC/rs-3-2-1024k -> EC/rs-6-3-1024k",
        "changes made: 5",
    ]
    assert host.run(f"apply {file}") == "nothing to change\n"
    write(file, '[groups.analysts]\nusers = ["bob"]\n[groups.others]\nusers = ["carol"]\n')
    moves = [change["detail"] for change in host.json(f"apply {file} --dry-run")["changes"]]
    assert moves == ["add user carol", "remove user carol"], moves
    wait_for("the old secret is refused", lambda: error_of(etl) == "SignatureDoesNotMatch")


def take_over_rules(host: Server, endpoint: str) -> None:
    rules = {"Rules": [{"ID": "old", "Status": "Enabled", "Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 9}}]}
    owner = s3(endpoint, "dora", "secret-of-dora")
    file = write(host.directory / "dora.toml", '[access_keys.dora]\nsecret = "secret-of-dora"\n')
    host.run(f"apply {file}")
    wait_for("the key is accepted", lambda: not error_of(owner))
    owner.create_bucket(Bucket="scratch")
    owner.put_bucket_lifecycle_configuration(Bucket="scratch", LifecycleConfiguration=rules)

    write(file, f"[buckets.scratch]\nlifecycle = '{json.dumps(rules)}'\n")
    assert "update bucket /s3v/scratch: take over the lifecycle rules from `dora`" in host.run(f"apply {file}")
    assert host.run(f"apply {file}") == "nothing to change\n"
    assert error_of(owner, "delete_bucket_lifecycle", Bucket="scratch") == "AccessDenied"


def reload(host: Server, endpoint: str) -> None:
    settings, children = host.config.read_text(), host.children()

    def send(addition: str, message: str) -> str:
        """Reloads the settings, and returns what the roles logged."""
        start = len(host.log())
        write(host.config, settings + addition)
        host.signal("server", signal.SIGHUP)
        wait_for("all have reloaded", lambda: host.log()[start:].count(message) == len(children) + 1)
        return host.log()[start:]

    etl = s3(endpoint, "etl", "another-secret")
    assert error_of(etl, "list_objects_v2", Bucket="first") == "AccessDenied"
    additions = "[om]\nadmins = ['root', 'etl']\n[s3]\nregion = 'moon'\n[limits.users.root]\nrequests = 1\n"
    log = send(additions, "reloaded the settings")
    assert 'changed="limits.users,om.admins"' in log and 'settings="s3.region"' in log, log
    wait_for("etl is an admin", lambda: not error_of(etl, "list_objects_v2", Bucket="first"))
    admin = s3(endpoint, "admin")
    wait_for("root is limited", lambda: error_of(admin) == "SlowDown")
    assert "did you mean `admins`" in send("[om]\nadmin = []\n", "keeping the previous ones")
    assert not error_of(etl, "list_objects_v2", Bucket="first")
    assert host.children() == children


def test_development_cluster_has_root_credentials_and_reopens_its_logs(directory):
    home, ozone = directory / "home", unprivileged(directory)
    start = [*ozone, "dev", "--data", home, "--datanodes=1", "--detach"]
    start += ANY_PORTS
    assert_failed(attempt(start, {"OZONE_ROOT_ACCESS_KEY": "first", "OZONE_ROOT_SECRET_KEY": "short"}), "8 to 128")
    assert not home.exists()
    start += ["--set", f"cluster.apply={write(directory / 'apply.toml', '[buckets.declared]')}"]
    for key, mode, log_name in (("first", [], "ozone.log"), ("second", ["--processes"], "om.log")):
        try:
            # The cluster inherits stderr, so a pipe would stay open.
            variables = ENVIRONMENT | {"OZONE_ROOT_ACCESS_KEY": key, "OZONE_ROOT_SECRET_KEY": "password"}
            subprocess.run([*start, *mode], env=variables, stdout=subprocess.DEVNULL, check=True, timeout=120)
            cluster = exported((home / "cluster.env").read_text())
            endpoint = cluster["OZONE_S3_ENDPOINT"]
            buckets = s3(endpoint, key, "password").list_buckets()["Buckets"]
            assert [bucket["Name"] for bucket in buckets] == ["declared"]
            # If the test runs as root, this checks as root the files of another user.
            assert "is valid" in run([program(), "config", "check", home / "ozone.toml"])
            assert error_of(s3(endpoint, "first", "password")) == ("" if key == "first" else "InvalidAccessKeyId")
            pids = dict(entry.split("=") for entry in cluster["OZONE_PIDS"].split())
            rotate_log(home, home / "log" / log_name, int(pids.get("om") or pids["all"]))
        finally:
            run([*ozone, "dev", "stop", "--data", home])


def rotate_log(home: Path, log: Path, pid: int) -> None:
    """Moves a process's log away, and checks that SIGHUP reopens it and changes its filter."""
    settings = (home / "ozone.toml").read_text()
    log.rename(log.with_suffix(".moved"))
    for old, new in (('log_filter = "info"', 'log_filter = "warn"'), ('log_filter = "warn"', 'log_filter = "info"')):
        assert old in settings
        settings = settings.replace(old, new)
        (home / "ozone.toml").write_text(settings.replace("audit_reads = false", "audit_reads = true"))
        os.kill(pid, signal.SIGHUP)
        wait_for("the reload is logged", lambda: log.exists() and "only after a restart" in log.read_text())
    wait_for("the second reload is logged", lambda: "reloaded the settings" in log.read_text())
    text = log.read_text()
    assert (text.count("only after a restart"), text.count("reloaded the settings")) == (2, 1), text
    (home / "ozone.toml").write_text(settings)
