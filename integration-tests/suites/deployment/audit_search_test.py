"""`ozone admin audit` answers who has deleted an object, from the logs of all hosts, or says why it cannot."""

import json
import shutil
import signal
import time
from datetime import UTC, datetime
from typing import Any

import pytest
from botocore.exceptions import ClientError

from harness import s3
from harness.dev import dev_cluster
from harness.logs import scratch_directory
from harness.program import assert_failed, attempt, program, spawn
from harness.server import form_cluster, join_command
from harness.wait import wait_for
from suites.directory.testbed import secure_cluster

ODD_KEY = 'd/a b\n"é"%20'
# The seconds in which each role reports its log to the SCM at least twice.
REPORT_TIME = 6


@pytest.fixture(scope="module")
def testbed():
    with scratch_directory() as directory, secure_cluster(directory, ["om.trash_interval=1s"]) as testbed:
        yield testbed


def parse(text: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in text.splitlines()]


def search(testbed, *options: str) -> list[dict[str, Any]]:
    return parse(testbed.ozone("admin", "audit", "--json", *options))


def deletes(testbed, path: str) -> list[tuple[str | None, ...]]:
    records = search(testbed, f"--path={path}", "--op=delete,rename,restore")
    return [(it.get("user"), it["op"], it["resource"], it.get("to")) for it in records]


def user(testbed, name: str):
    """Returns a user's S3 client and her shell."""
    keys = testbed.access_key(name)
    return s3.client(testbed.cluster.environment["OZONE_S3_ENDPOINT"], keys), testbed.shell(keys)


def run(shell, *words: str) -> None:
    result = shell.attempt(*words)
    assert result.returncode == 0, result.stderr


def test_an_objects_path_finds_each_way_to_delete_it(testbed):
    ann, shell = user(testbed, "ann")
    testbed.ozone("sh", "bucket", "create", "--layout=FSO", "--user=ann", "/s3v/tree")
    testbed.ozone("sh", "bucket", "link", "/s3v/tree", "/s3v/link")
    for key in (ODD_KEY, "d/other", "d/kept", "gone/deep/x", "moved/x", "linked", "direct", "kept"):
        ann.put_object(Bucket="tree", Key=key, Body=b"x")
    ann.delete_objects(Bucket="tree", Delete={"Objects": [{"Key": ODD_KEY}, {"Key": "d/other"}, {"Key": "direct"}]})
    run(shell, "fs", "-rm", "-r", "-skipTrash", "/s3v/tree/gone")
    run(shell, "fs", "-mv", "/s3v/tree/moved", "/s3v/tree/new")
    testbed.admin.client.delete_object(Bucket="link", Key="linked")
    run(shell, "sh", "snapshot", "create", "/s3v/tree", "before")
    ann.put_object(Bucket="tree", Key="d/later", Body=b"x")
    run(shell, "sh", "snapshot", "restore", "/s3v/tree/d", "--from=before")

    restore = ("ann", "START_RESTORE", "/s3v/tree/d", None)
    assert deletes(testbed, f"s3://tree/{ODD_KEY}") == [("ann", "DELETE_KEYS", f"/s3v/tree/{ODD_KEY}", None), restore]
    assert deletes(testbed, "/s3v/tree/d/later") == [restore]
    assert deletes(testbed, "/s3v/tree/gone/deep/x") == [("ann", "DELETE_PATH", "/s3v/tree/gone", None)]
    for path in ("/s3v/tree/moved/x", "/s3v/tree/new/x"):
        assert deletes(testbed, path) == [("ann", "RENAME_KEY", "/s3v/tree/moved", "/s3v/tree/new")]
    assert [it[1:3] for it in deletes(testbed, "s3://tree/linked")] == [("DELETE_KEY", "/s3v/link/linked")]
    assert deletes(testbed, "s3://link/direct") == [("ann", "DELETE_KEYS", "/s3v/tree/direct", None)]
    assert deletes(testbed, "/s3v/tree/kept") == []

    [line] = testbed.ozone("admin", "audit", f"--path=s3://tree/{ODD_KEY}", "--op=delete").splitlines()
    assert ' user=ann op=DELETE_KEYS resource="/s3v/tree/d/a b\\n\\"é\\"%20" result=SUCCESS ' in line


def test_a_path_finds_the_refusals_through_its_links(testbed):
    endpoint = testbed.cluster.environment["OZONE_S3_ENDPOINT"]
    testbed.admin.client.create_bucket(Bucket="source")
    for link in ("kept-link", "deleted-link"):
        testbed.ozone("sh", "bucket", "link", "/s3v/source", f"/s3v/{link}")
    eve, shell = user(testbed, "eve")
    for refused in (
        lambda: s3.client(endpoint, s3.key_pair("UNKNOWN", "secret")).get_object(Bucket="kept-link", Key="a"),
        lambda: eve.put_object(Bucket="deleted-link", Key="a", Body=b"x"),
        lambda: eve.delete_objects(Bucket="deleted-link", Delete={"Objects": [{"Key": "b"}]}),
    ):
        with pytest.raises(ClientError):
            refused()
    assert shell.attempt("sh", "bucket", "info", "/s3v/deleted-link").returncode != 0
    testbed.ozone("sh", "bucket", "delete", "/s3v/deleted-link")

    def refusals(path: str) -> set[tuple[str, str]]:
        return {(it["op"], it["resource"]) for it in search(testbed, f"--path={path}") if it["decision"] == "deny"}

    of_a = {("Authenticate", "/s3v/kept-link/a"), ("PutObject", "/s3v/deleted-link/a")}
    assert refusals("s3://source/a") >= of_a
    assert ("DeleteObjects", "/s3v/deleted-link/b") in refusals("s3://source/b")
    assert refusals("s3://source") >= of_a | {("INFO_BUCKET", "/s3v/deleted-link")}


def test_the_trash_and_lifecycle_rules_have_records(testbed):
    bob, shell = user(testbed, "bob")
    testbed.ozone("sh", "bucket", "create", "--layout=FSO", "--user=bob", "/s3v/aging")
    for key in ("logs/old", "trashed"):
        bob.put_object(Bucket="aging", Key=key, Body=b"x")
    past = datetime(2020, 1, 1, tzinfo=UTC)
    rule = {"Status": "Enabled", "Filter": {"Prefix": "logs/"}, "Expiration": {"Date": past}}
    bob.put_bucket_lifecycle_configuration(Bucket="aging", LifecycleConfiguration={"Rules": [rule]})
    expired = [("bob", "DELETE_EXPIRED_KEY", "/s3v/aging/logs/old", None)]
    wait_for("the expiry has a record", lambda: deletes(testbed, "s3://aging/logs/old"), expected=expired)

    run(shell, "fs", "-rm", "/s3v/aging/trashed")
    [(who, _, _, in_trash)] = deletes(testbed, "/s3v/aging/trashed")
    assert (who, in_trash) == ("bob", "/s3v/aging/.Trash/bob/Current/trashed")
    [checkpoint] = wait_for("the trash is renamed", lambda: [it[3] for it in deletes(testbed, in_trash) if not it[0]])
    emptied = (None, "DELETE_PATH", checkpoint, None)
    wait_for("the trash is emptied", lambda: emptied in deletes(testbed, f"{checkpoint}/trashed"))


def test_filters_select_by_user_key_and_time_and_only_for_admins(testbed):
    (cat, shell), (dan, _) = user(testbed, "cat"), user(testbed, "dan")
    cat.create_bucket(Bucket="copies")
    cat.put_object(Bucket="copies", Key="a", Body=b"x")
    cat.copy_object(Bucket="copies", Key="b", CopySource="copies/a")
    with pytest.raises(ClientError, match="AccessDenied"):
        dan.copy_object(Bucket="copies", Key="c d", CopySource="copies/a")
    put, copy, lookup, refused = search(testbed, "--path=s3://copies/a")
    assert (copy["resource"], copy["from"]) == ("/s3v/copies/b", "/s3v/copies/a")
    assert (refused["resource"], refused["from"], refused["decision"]) == ("/s3v/copies/c d", "/s3v/copies/a", "deny")
    assert search(testbed, "--path=/s3v/copies/", "--user=dan") == search(testbed, "--key=dan") == [lookup, refused]
    for option, is_selected in (("since", str.__ge__), ("until", str.__le__)):
        ms = round(datetime.fromisoformat(copy["time"]).timestamp() * 1000)
        expected = [it for it in (put, copy, lookup, refused) if is_selected(it["time"], copy["time"])]
        assert search(testbed, "--path=s3://copies/a", f"--{option}={ms}") == expected

    assert_failed(shell.attempt("admin", "audit"), "admin's certificate")
    assert_failed(testbed.attempt("admin", "audit", "--as=cat"), "not an admin")
    assert testbed.attempt("admin", "audit", "--path=ftp://x").returncode == 2


def test_follow_shows_only_new_records(testbed, cleanup):
    admin, output = testbed.admin.client, testbed.directory / "follow.out"
    admin.create_bucket(Bucket="live")
    admin.put_object(Bucket="live", Key="before", Body=b"x")
    command = [program(), "admin", "audit", "--follow", "--json", "--path=s3://live"]
    process = spawn(command, output, testbed.cluster.environment)
    cleanup.callback(process.wait)
    cleanup.callback(process.kill)

    def shown() -> list[str]:
        return [it["resource"] for it in parse(output.read_text().rpartition("\n")[0])]

    wait_for("the command follows", lambda: admin.put_object(Bucket="live", Key="probe", Body=b"x") and shown())
    for number in range(3):
        admin.put_object(Bucket="live", Key=str(number), Body=b"x")
    expected = [f"/s3v/live/{number}" for number in range(3)]
    wait_for("they are shown once", lambda: [it for it in shown() if not it.endswith("probe")], expected=expected)
    process.send_signal(signal.SIGINT)
    assert process.wait() == 130


def test_a_development_cluster_finds_the_logs_of_its_other_mode(directory):
    for flags, volume in (([], "first"), (["--processes"], "second")):
        with dev_cluster(directory, "--datanodes=1", *flags) as cluster:
            cluster.ozone("sh", "volume", "create", volume)
            command = [program(), "admin", "audit", "--json", "--op=create_volume"]
            result = attempt(command, cluster.environment)
    assert [it["resource"] for it in parse(result.stdout)][-2:] == ["/first", "/second"]
    assert result.returncode == 5 and "log/audit.log" in result.stderr and "was killed" in result.stderr


def test_the_logs_of_all_hosts_are_merged_and_each_missing_one_is_named(servers):
    h1, h2, h3 = hosts = servers(3)
    h2.configure("telemetry", 'log_format = "json"')
    form_cluster(hosts, 3).wait_until_ready()
    h1.wait_for_voters(3)
    for number, host in enumerate((h1, h2, h3, h1)):
        h1.run(f"admin om transfer -n {host.address}:9862")
        h1.run(f"sh volume create /vol{number}")

    def created(options: str = "") -> tuple[list[str], str]:
        result = h1.attempt(f"admin audit --json --op=create_volume {options}")
        assert result.returncode == (5 if result.stderr else 0), result.stderr
        found = [it for it in parse(result.stdout) if it["result"] == "SUCCESS" and it["resource"].startswith("/vol")]
        return [f"{it['resource']}@{it['host']}" for it in found], result.stderr

    everything = [f"/vol{number}@{host.address}" for number, host in enumerate((h1, h2, h3, h1))]
    assert created() == (everything, "")

    log = h2.data / "audit/om.log"
    log.rename(log.with_suffix(".log.1"))
    found, problems = created()
    assert found == everything and f"{h2.address}: om: its audit file has been moved" in problems
    h2.signal("server", signal.SIGHUP)
    wait_for("the OM has a new file", created, expected=(everything, ""))
    log.with_suffix(".log.1").unlink()
    assert "om.log: records from " in created()[1] and "deleted, normally by the rotation" in created()[1]

    h2.stop("server")
    found, problems = created()
    assert found == everything[:1] + everything[2:] and f"{h2.address}: " in problems and h3.address not in problems

    h2.start(OZONE__TELEMETRY__AUDIT_TO_LOG="true")
    h2.wait_until_ready()
    assert f"{h2.address}: console, datanode, fs, om, s3, scm: it has no audit file" in created()[1]

    h2.stop("server")
    h2.start()
    h2.wait_until_ready()
    assert "sent its records to its process log" in created()[1]
    since = start_of_whole_period(h1)
    h1.run("sh volume create /vol4")
    assert created(f"--since={since}") == ([f"/vol4@{h1.address}"], "")


def now_ms() -> int:
    return round(datetime.now(UTC).timestamp() * 1000)


def missing(host, options: str = "") -> str:
    result = host.attempt(f"admin audit --op=create_volume {options}")
    assert result.returncode == (5 if result.stderr else 0), result.stderr
    return result.stderr


def start_of_whole_period(host) -> int:
    """Waits until a search from now on lacks nothing, and returns that time."""

    def attempt_now() -> int | None:
        since = now_ms()
        return None if missing(host, f"--since={since}") else since

    return wait_for("the SCM has recorded the end of the earlier logs", attempt_now)


def restart(host, while_stopped=lambda: None, **variables: str) -> None:
    time.sleep(REPORT_TIME)
    host.stop("server")
    while_stopped()
    host.start(**variables)
    host.wait_until_ready()


def test_a_period_before_the_first_file_is_named(servers):
    [host] = servers(1)
    host.run(f"init --managers {host.address}")
    host.start(OZONE__TELEMETRY__AUDIT_TO_LOG="true")
    host.wait_until_ready()
    restart(host)
    assert f"{host.address}: om: records from " in missing(host) and "to its process log" in missing(host)

    since = f"--since={start_of_whole_period(host)}"
    host.run("sh volume create /lost")
    restart(host)
    assert missing(host, since) == ""
    restart(host, lambda: shutil.rmtree(host.data / "audit"))
    assert f"{host.address}: om: records from " in missing(host, since) and "was deleted" in missing(host, since)
    start_of_whole_period(host)


def test_an_unwritable_file_and_a_removed_host_are_named(servers):
    manager, gateway = servers(2)
    form_cluster([manager], 1).wait_until_ready()
    joined = now_ms()
    gateway.variables["OZONE__CLUSTER__ROLES"] = "s3g"
    gateway.run(join_command(manager.run("admin token create --role host")))
    gateway.start()
    gateway.wait_until_live("s3g")
    wait_for("a new host lacks nothing", lambda: missing(manager), expected="")

    def refuse_a_request():
        with pytest.raises(ClientError, match="InvalidAccessKeyId"):
            s3.client(f"http://{gateway.address}:9878", s3.key_pair("UNKNOWN", "secret")).list_buckets()

    log = gateway.data / "audit/s3g.log"
    log.mkdir(parents=True)
    refuse_a_request()
    assert f"{gateway.address}: s3: the file could not be written" in missing(manager)
    shutil.rmtree(log.parent)
    refuse_a_request()
    assert f"{log}: records from " in missing(manager) and "could not be written" in missing(manager)
    assert "access_key=UNKNOWN" in manager.attempt("admin audit --key=UNKNOWN").stdout

    since = f"--since={start_of_whole_period(manager)}"
    time.sleep(REPORT_TIME)
    gateway.stop("server")
    manager.run(f"admin host remove --yes {gateway.address}")
    assert f"{gateway.address}: s3: records from " in missing(manager, since)
    assert missing(manager, f"--until={joined}") == ""
    start_of_whole_period(manager)
