"""`ozone admin upgrade check` on stopped and running clusters, and the questions of `accept` and `finalize`."""

import hashlib
import json
import shutil

import pytest

from harness import s3
from harness.program import assert_failed, attempt, output, program
from harness.server import form_cluster
from suites.upgrade.stored import access, development

NOT_READY, UNREACHABLE, USAGE = 5, 4, 2
BELOW_THE_FLOOR = ["d36e603", "c9a61cb1", "7a78f328", "7a78f328-certificates"]
UNACCEPTED = ["7ef85f68-level-0", "7ef85f68-level-1"]
READY = ["7ef85f68", "7ef85f68-level-2"]


def admin(variables, words, *arguments):
    return attempt([program(), "admin", *words.split(), *arguments], variables)


def check(variables, *arguments):
    result = admin(variables, "upgrade check --json", *arguments)
    assert result.returncode in (0, NOT_READY), result
    report = json.loads(result.stdout)
    assert report["ready"] == (result.returncode == 0) == (not report["steps"])
    return report


def subjects(report):
    return {change["code"]: [finding["subject"] for finding in change["findings"]] for change in report["changes"]}


def problems(variables):
    result = admin(variables, "status --json")
    return result.returncode, {problem["code"] for problem in json.loads(result.stdout)["problems"]}


def files(directory):
    def digest(path):
        return hashlib.sha256(path.read_bytes()).digest() if path.is_file() else None

    paths = [path for role in ("om", "scm") for path in (directory / role).rglob("*")]
    return {path: (path.stat().st_mtime_ns, digest(path)) for path in paths}


def as_admin(cluster):
    """Returns the variables of an admin who has the cluster's settings, and a directory of her own for copies."""
    (cluster.directory / "tmp").mkdir(exist_ok=True)
    own = {"OZONE_CONFIG": str(cluster.data / "ozone.toml"), "TMPDIR": str(cluster.directory / "tmp")}
    return cluster.environment | own | {"OZONE_USER": development.USER}


@pytest.mark.parametrize("name", BELOW_THE_FLOOR + UNACCEPTED + READY)
def test_stopped_cluster_is_checked_without_a_change(directory, name):
    development.unpack(name, directory)
    before = files(directory / "data")
    report = check({}, "--data", directory / "data")
    assert files(directory / "data") == before
    is_below = any(layout["current"] < layout["floor"] for layout in report["layouts"])
    assert (report["ready"], is_below) == (name in READY, name in BELOW_THE_FLOOR)
    if name not in READY:
        assert ("upgrade finalize" if is_below else "upgrade accept") in report["steps"][-1]
    if name in UNACCEPTED:
        found = subjects(report)
        assert "lifecycle rules of /s3v/undeletable" in found["PRESUMED_AUTHORS"]
        assert ("SAME_USER" in found) == name.endswith("0")


def test_cluster_that_cannot_be_read_is_not_called_unready(directory):
    assert admin({}, "upgrade check --om 127.0.0.1:1 --scm 127.0.0.1:1").returncode == UNREACHABLE
    result = admin({}, "upgrade check --data", directory)
    assert_failed(result, str(directory / "scm"))
    assert result.returncode == 1
    assert_failed(admin({}, "om strict-access --enable --yes"), "ozone admin upgrade check")


def test_cluster_below_the_floor_is_finalized_only_after_the_question(directory):
    development.unpack("7a78f328-certificates", directory)
    with development.started(directory) as cluster:
        variables = as_admin(cluster)
        output(admin(variables, "upgrade finalize --dry-run"))
        report = check(variables)
        assert report["access"] == "UNACCEPTED" and "upgrade finalize" in report["steps"][-1]
        assert not list((directory / "tmp").iterdir())
        code, found = problems(variables)
        assert code == 1 and "UPGRADE_NOT_FINALIZED" in found
        for command in ("upgrade accept --yes", "om finalizeupgrade", "scm finalizeupgrade"):
            assert_failed(admin(variables, command), "ozone admin upgrade finalize")
        asked = admin(variables, "upgrade finalize")
        assert asked.returncode == USAGE and report["changes"][0]["summary"] in asked.stdout
        assert check(variables)["layouts"] == report["layouts"]

        for _ in range(2):
            assert "nothing is left to finalize" in output(admin(variables, "upgrade finalize --yes"))
            output(attempt([program(), "sh", "volume", "list"], variables))
        assert check(variables)["access"] == "ACCEPTED"


def test_two_names_in_use_need_their_own_confirmation(directory):
    development.unpack("7ef85f68-level-0", directory)
    with development.started(directory) as cluster:
        variables = as_admin(cluster)
        running = check(variables)
        code, found = problems(variables)
        assert code != 0 and "ACCESS_NOT_ACCEPTED" in found
        assert "not accepted" in output(admin(variables, "upgrade status"))
    # Without addresses, the check finds the stopped managers through the settings.
    settings = {"OZONE_CONFIG": variables["OZONE_CONFIG"]}
    stopped = check(settings)
    assert str(directory) in stopped["source"] and stopped["changes"] == running["changes"]

    with development.started(directory) as cluster:
        variables = as_admin(cluster)
        before = check(variables)
        for command in ("upgrade accept --yes", "upgrade finalize --yes"):
            assert_failed(admin(variables, command), "--same-user 'acme$bob'")
        assert_failed(admin(variables, "upgrade accept --yes --same-user acme"), "needs no confirmation")
        assert_failed(admin(variables, "upgrade accept --yes --same-user acme$bob"), "--same-user 'acme$alice'")
        both = ["--same-user=acme$alice", "--same-user=acme$bob"]
        assert_failed(admin(variables, "upgrade accept", *both), "--yes")
        assert check(variables) == before

        output(admin(variables, "upgrade accept --yes", *both))
        assert "ACCESS_NOT_ACCEPTED" not in problems(variables)[1]
        # An accepted cluster is ready even if its store cannot be copied.
        shutil.rmtree(directory / "tmp")
        report = check(variables)
        assert report["ready"] and "are not listed" in report["notes"][0]
    # The cluster was killed, so only the Raft log has the acceptance.
    assert check(settings)["access"] == "ACCEPTED"


def test_readers_of_snapshots_are_named_until_the_upgrade_is_finalized(directory):
    development.unpack("7ef85f68-level-2", directory)
    with development.started(directory) as cluster:
        variables = as_admin(cluster)
        # The bucket has a public policy, and the cluster a KMS.
        cluster.ozone("sh", "snapshot", "create", "/s3v/open", "s")
        report = check(variables)
        named = subjects(report)
        assert named.pop("CLOSED_DIRECTORIES") == ["bucket /projects/posix"]
        assert report["ready"] and named.keys() == {"SNAPSHOT_POLICIES", "PUBLIC_PAST", "PUBLIC_KMS"}
        assert all("bucket /s3v/open" in found for found in named.values())
        assert "need no acceptance" in output(admin(variables, "upgrade check"))
    with_kms = {"OZONE__S3__KMS": f"file:{directory}/data/kms.keys"}
    assert check(with_kms, "--data", directory / "data")["changes"] == report["changes"]
    with development.started(directory) as cluster:
        variables = as_admin(cluster)
        output(admin(variables, "upgrade finalize --yes"))
        assert not check(variables)["changes"]
    assert not check({}, "--data", directory / "data")["changes"]


def test_lowered_limit_of_uncommitted_data_is_named(directory):
    development.unpack("7ef85f68-level-2", directory)
    report = check({"OZONE__OM__UNCOMMITTED_MAX": "100GiB"}, "--data", directory / "data")
    assert subjects(report)["UNCOMMITTED_MAX"] == ["setting om.uncommitted_max"]


def test_empty_destination_of_a_replication_rule_is_named(directory):
    development.unpack("7ef85f68-level-2", directory)
    with development.started(directory) as cluster:
        variables = as_admin(cluster)
        client = s3.client(variables["OZONE_S3_ENDPOINT"], variables)
        for bucket in ("idle", "empty"):
            client.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
        remote = {name.replace("AWS", "REMOTE"): value for name, value in variables.items()}
        command = [program(), "site", "remote", "set", "self", variables["OZONE_S3_ENDPOINT"], "--allow=/s3v"]
        output(attempt(command, remote | variables))
        rule = {"Status": "Enabled", "Prefix": "", "Destination": {"Bucket": "arn:aws:s3:::empty"}}
        client.put_bucket_replication(Bucket="idle", ReplicationConfiguration={"Role": "self", "Rules": [rule]})
        cluster.ozone("site", "status", "idle", "--wait")
        assert subjects(check(variables))["REPLICA_WRITES"] == ["bucket /s3v/empty"]


@pytest.mark.soak
def test_gateway_that_would_refuse_logins_waits_for_the_acceptance(previous_program, directory):
    development.unpack("7ef85f68-level-0", directory)
    with development.started(directory, server=previous_program) as cluster:
        host = directory / "gateway"
        shutil.copytree(cluster.data / "cluster.certificates/s3g", host / "certificates/s3g")
        addresses = {role: json.dumps([cluster.roles[role].address]) for role in ("om", "scm")}
        (host / "ozone.toml").write_text(
            f'[cluster]\nroles = ["s3g"]\ncertificates = "certificates"\n'
            f"[client]\nom_addresses = {addresses['om']}\nscm_addresses = {addresses['scm']}\n"
            '[s3.oidc]\nissuer = "https://127.0.0.1:1"\nclient_id = "o3"\nuser_claim = "email"\n'
        )
        gateway = {"OZONE_CONFIG": str(host / "ozone.toml")}
        (step,) = check(gateway)["steps"]
        assert "`s3.oidc`" in step and "upgrade accept" in step
        output(admin(as_admin(cluster), "upgrade accept --yes", *access.SAME_USERS))
        assert_failed(admin(gateway, "upgrade check"), "admin's certificate")


def test_each_kind_of_host_checks_what_it_can(servers):
    manager, gateway, datanode = hosts = servers(3)
    datanode.configure("cluster", 'roles = ["datanode"]')
    form_cluster(hosts, 1)
    # A new cluster has nothing to accept, even before its first change.
    assert manager.json("admin upgrade check")["ready"]
    assert "ACCESS_NOT_ACCEPTED" not in manager.attempt("admin status").stdout
    for host, roles in ((gateway, ["scm", "om"]), (datanode, ["scm"])):
        result = host.attempt("admin upgrade check --json")
        assert_failed(result, "admin's certificate")
        assert result.returncode == UNREACHABLE
        assert [layout["role"] for layout in json.loads(result.stdout)["layouts"]] == roles

    manager.stop("server")
    assert str(manager.data) in manager.json("admin upgrade check")["source"]
    result = gateway.attempt("admin upgrade check")
    assert (result.returncode, result.stdout) == (UNREACHABLE, "")
