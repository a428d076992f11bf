"""Reloading the settings, declared buckets and keys, and root credentials, as docs/operations/configuration.md says."""

import json
import os
import signal
import socket
import subprocess
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from botocore.exceptions import ClientError

from harness.dev import ANY_PORTS, DevCluster, dev_cluster
from harness.host import fetch
from harness.manual import PAGES
from harness.program import ENVIRONMENT, assert_failed, attempt, output, program, run, unprivileged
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


READ_WEB = {"Effect": "Allow", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::web/*"}
TAG = {"Key": "team", "Value": "a b"}
HOOK = {"Events": ["s3:ObjectCreated:*"], "Filter": {"Key": {"FilterRules": [{"Name": "suffix", "Value": ".jpg"}]}}}
ARN = "arn:aws:sqs:us-east-1:1:hook"
# The arguments of each `put_bucket_NAME` for the bucket `web`.
WEB: dict[str, dict[str, Any]] = {
    "versioning": {"VersioningConfiguration": {"Status": "Suspended", "MFADelete": "Disabled"}},
    "policy": {"Policy": json.dumps({"Version": "2012-10-17", "Statement": READ_WEB | {"Principal": "*"}})},
    "ownership_controls": {"OwnershipControls": {"Rules": [{"ObjectOwnership": "ObjectWriter"}]}},
    "acl": {"GrantRead": 'uri="http://acs.amazonaws.com/groups/global/AllUsers"', "GrantWrite": 'id="alice"'},
    "tagging": {"Tagging": {"TagSet": [TAG]}},
    "cors": {"CORSConfiguration": {"CORSRules": [{"AllowedOrigins": ["*"], "AllowedMethods": ["GET", "PUT"]}]}},
    "encryption": {
        "ServerSideEncryptionConfiguration": {
            "Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]
        }
    },
    "lifecycle_configuration": {
        "LifecycleConfiguration": {
            "Rules": [
                {"Status": "Enabled", "Filter": {"And": {"Prefix": "<a>", "Tags": [TAG]}}, "Expiration": {"Days": 9}},
                {"Status": "Disabled", "Filter": {"Tag": TAG}, "Expiration": {"Date": "2099-01-01T00:00:00Z"}},
                {"Status": "Enabled", "Filter": {}, "Transitions": [{"Days": 0, "StorageClass": "GLACIER"}]},
            ]
        }
    },
    "website": {
        "WebsiteConfiguration": {
            "IndexDocument": {"Suffix": "index.html"},
            "RoutingRules": [
                {"Condition": {"HttpErrorCodeReturnedEquals": "404"}, "Redirect": {"ReplaceKeyWith": "missing"}},
                {"Condition": {"KeyPrefixEquals": "old/"}, "Redirect": {"ReplaceKeyPrefixWith": ""}},
            ],
        }
    },
    "logging": {"BucketLoggingStatus": {"LoggingEnabled": {"TargetBucket": "logs", "TargetPrefix": "web/"}}},
    "notification_configuration": {
        "NotificationConfiguration": {
            "QueueConfigurations": [HOOK | {"QueueArn": ARN}],
            "LambdaFunctionConfigurations": [{"LambdaFunctionArn": ARN, "Events": ["s3:ObjectRemoved:*"]}],
        }
    },
}
COMMANDS = """
    s3 setsecret --user alice --secret secret-of-alice
    s3 setsecret --user eve --secret secret-of-eve
    s3 accesskey expire alice --user alice --in 90d
    s3 user suspend eve
    s3 policy create read-web policy.json
    s3 policy attach read-web --group readers
    s3 group add readers alice eve
    tenant create acme
    tenant user assign --tenant acme bob
    tenant user assign --tenant acme carol
    tenant user setsecret acme$bob --secret secret-of-bob
    tenant user assignadmin acme$carol --delegated
    sh volume create /lake --user etl --space-quota 1TB
    sh volume addacl /lake --acl group:readers:rl,group:readers:r[DEFAULT]
    sh volume addacl /s3v --acl user:etl:a
    sh bucket create /lake/raw --user etl --replication ONE --namespace-quota 1000
    sh bucket update /lake/raw --posix-permissions=false
    sh bucket setacl /lake/raw --acl user:alice:rw,world::l
    sh bucket create /acme/data --user acme$bob --layout OBS
    sh bucket link /lake/raw /s3v/raw
"""


def admin_of(cluster: DevCluster) -> Any:
    return client(cluster.environment["OZONE_S3_ENDPOINT"], cluster.environment)


def apply(cluster: DevCluster, *arguments: str | Path, **variables: str) -> subprocess.CompletedProcess[str]:
    variables |= cluster.environment | {"HOME": str(cluster.directory)}
    return attempt([program(), "apply", *arguments], variables)


def configure(cluster: DevCluster) -> None:
    """Uses everything that a file can declare, without `ozone apply`."""
    admin = admin_of(cluster)
    admin.create_bucket(Bucket="web")
    admin.create_bucket(Bucket="logs")
    admin.create_bucket(Bucket="vault", ObjectLockEnabledForBucket=True)
    lock = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Years": 1}}}
    admin.put_object_lock_configuration(Bucket="vault", ObjectLockConfiguration=lock)
    write(cluster.directory / "policy.json", json.dumps({"Version": "2012-10-17", "Statement": READ_WEB}) + "\n")
    for command in COMMANDS.strip().splitlines():
        cluster.ozone(*command.split())
    admin.put_public_access_block(Bucket="web", PublicAccessBlockConfiguration={"IgnorePublicAcls": True})
    for name, arguments in WEB.items():
        getattr(admin, f"put_bucket_{name}")(Bucket="web", **arguments)


def without_times(value: Any) -> Any:
    """Removes the fields in which two clusters with the same declarations differ."""
    if isinstance(value, list):
        return sorted(map(without_times, value), key=repr)
    if isinstance(value, dict):
        varying = ("ResponseMetadata", "creat", "modif", "lastUsed", "objectID", "id")
        return {name: without_times(field) for name, field in value.items() if not name.startswith(varying)}
    return value


def observe(cluster: DevCluster) -> dict[str, Any]:
    """Returns what boto3 and the other commands show of the state that `configure` sets up."""
    admin = admin_of(cluster)
    state = {name: getattr(admin, f"get_bucket_{name}")(Bucket="web") for name in WEB}
    state["block"] = admin.get_public_access_block(Bucket="web")
    state["lock"] = admin.get_object_lock_configuration(Bucket="vault")
    commands = ["tenant user list acme", "s3 group info readers", "s3 user info alice", "s3 user info eve"]
    for path in ("/s3v", "/lake", "/acme", "/lake/raw", "/acme/data", "/s3v/raw", "/s3v/web"):
        kind = "volume" if path.count("/") == 1 else "bucket"
        commands += [f"sh {kind} info {path}", f"sh {kind} getacl {path}"]
    state |= {command: json.loads(cluster.ozone(*command.split(), "--json")) for command in commands}
    return {name: without_times(value) for name, value in state.items()}


def test_export_rebuilds_a_cluster_and_reports_what_it_leaves_out(directory):
    for name in ("first", "second"):
        (directory / name).mkdir()
    with socket.create_server(("127.0.0.1", 0)) as hook:
        settings = [
            f"om.webhooks.hook=http://127.0.0.1:{hook.getsockname()[1]}/",
            "s3.storage_classes.GLACIER=xor-2-1-1024k",
        ]
        with (
            dev_cluster(directory / "first", settings=settings) as first,
            dev_cluster(directory / "second", settings=settings) as second,
        ):
            for cluster in (first, second):
                cluster.ozone("admin", "config", "set", "s3.storage_classes.GLACIER", "xor-2-1-1024k")
            configure(first)
            round_trip(first, second)
            change_declarations(second)
            replicate(first, second)
            report_omissions(first)


def round_trip(first: DevCluster, second: DevCluster) -> None:
    extra = json.loads(first.ozone("s3", "accesskey", "create", "--user", "alice", "--json"))
    variables = {f"ACCESS_KEY_{extra['accessKey']}_SECRET": extra["secretKey"]}
    plain = apply(first, "--export")
    assert "secret-of-" not in output(plain) + plain.stderr and "set ACCESS_KEY_ACME_BOB_SECRET" in plain.stderr
    assert not any("secret" in key for key in tomllib.loads(plain.stdout)["access_keys"].values())

    text = output(apply(first, "--export", "--secrets"))
    file = write(first.directory / "export.toml", text)
    assert output(apply(first, file, "--dry-run", **variables)) == "nothing to change\n"
    output(apply(second, file, **variables))
    # The file has replaced the secret of the admin's key.
    second.environment |= {name: first.environment[name] for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")}
    assert output(apply(second, file, **variables)) == "nothing to change\n"
    wait_for("the gateway has the new secret", lambda: not error_of(admin_of(second)))
    assert observe(second) == observe(first)
    assert tomllib.loads(output(apply(second, "--export", "--secrets"))) == tomllib.loads(text)

    endpoint = second.environment["OZONE_S3_ENDPOINT"]
    bob = s3(endpoint, "acme$bob", "secret-of-bob")
    assert [bucket["Name"] for bucket in bob.list_buckets()["Buckets"]] == ["data"]
    alice = s3(endpoint, extra["accessKey"], extra["secretKey"])
    assert error_of(alice, "create_bucket", Bucket="mine") == "AccessDenied"
    assert error_of(s3(endpoint, "eve", "secret-of-eve"), "get_bucket_location", Bucket="web")


def change_declarations(cluster: DevCluster) -> None:
    file = cluster.directory / "change.toml"
    for text, cause in (
        ("buckets.raw.link = '/lake/other'", "is not a link to /lake/other"),
        ("buckets.logs.acl = ['world::r']", "its `acl` is public"),
        ("buckets.logs.posix_permissions = true", "only FILE_SYSTEM_OPTIMIZED"),
        ("access_keys.alice.expires = '2020-01-01'", "is in the past"),
        ("access_keys.'acme$dan'.secret = 'secret-of-dan'", "is not assigned"),
    ):
        assert_failed(apply(cluster, write(file, text)), cause)
    changes = """
        users.eve.suspended = false
        tenants.acme.users = { carol = "user" }
        access_keys.alice = { secret = "secret-of-alice", expires = "never" }
        access_keys.old = { expires = "2020-01-01" }
        volumes.lake.acl = []
        buckets.web = { tags = {}, notification = "{}", website = "", logging = "" }
        """
    assert output(apply(cluster, write(file, changes))).splitlines() == [
        "update user eve: resume",
        "update tenant acme: revoke admin carol",
        "update tenant acme: revoke user bob",
        "update access key alice: expires -> never",
        "update volume /lake: acl -> []",
        "update bucket /s3v/web: new tags",
        "update bucket /s3v/web: remove the notification rules",
        "update bucket /s3v/web: remove the website",
        "update bucket /s3v/web: remove the access log settings",
        "changes made: 9",
    ]
    assert output(apply(cluster, file)) == "nothing to change\n"


def replicate(first: DevCluster, second: DevCluster) -> None:
    output(apply(second, write(second.directory / "copy.toml", "buckets.copy.versioning = 'enabled'")))
    second.ozone("site", "demote", "/s3v/copy")
    text = f"""
        buckets.copy = {{ versioning = "enabled", replicate_to = "dr", replicate_deletes = true }}
        [remotes.dr]
        endpoint = "{second.environment["OZONE_S3_ENDPOINT"]}"
        access_key = "{second.environment["AWS_ACCESS_KEY_ID"]}"
        secret_env = "REMOTE_DR_SECRET"
        """
    variables = {"REMOTE_DR_SECRET": second.environment["AWS_SECRET_ACCESS_KEY"]}
    output(apply(first, write(first.directory / "copy.toml", text), **variables))
    declared = tomllib.loads(output(apply(first, "--export")))
    assert declared["remotes"]["dr"] == tomllib.loads(text)["remotes"]["dr"] | {"region": "us-east-1"}
    bucket = declared["buckets"]["/s3v/copy"]
    assert (bucket["replicate_to"], bucket["replicate_deletes"]) == ("dr/copy", True)
    assert_failed(apply(second, "--export"), "left out: the read-only role in site replication of bucket /s3v/copy")


def report_omissions(cluster: DevCluster) -> None:
    cluster.ozone("sh", "bucket", "create", "/lake/fast", "--durability", "memory")
    cluster.ozone("s3", "group", "remove", "readers", "alice")
    result = apply(cluster, "--export", "--secrets")
    assert_failed(result, "left out: the memory durability of bucket /lake/fast")
    assert_failed(result, "left out: the restriction and the access keys of user alice")
    partial = tomllib.loads(result.stdout)
    assert "/lake/fast" in partial["buckets"] and "alice" not in partial["access_keys"]
