"""Restores that meet a crash, other clients, and the limits of their user's permissions."""

import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from threading import Event

import pytest

from harness.objects import read
from harness.program import assert_failed
from suites.snapshots.buckets import distinct_time
from suites.snapshots.testbed import OWNER, UNDO_PREFIX, Site

# A restore needs several Raft entries for this many keys.
MANY = [f"many-{number:05}" for number in range(1000)]


def sizes(user, bucket):
    pages = user.s3.get_paginator("list_objects_v2").paginate(Bucket=bucket)
    return {entry["Key"]: entry["Size"] for page in pages for entry in page.get("Contents", [])}


def emptied_bucket(site, owner, *flags):
    """Returns the address of a bucket whose keys were all deleted after the snapshot `good`, and their sizes."""
    address = site.create_bucket("data", "--inline=always", *flags)
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda key: owner.put_inline("data", key, f"good {key}".encode()), MANY))
    owner.run("sh", "snapshot", "create", address, "good")
    owner.s3.delete_objects(Bucket="data", Delete={"Objects": [{"Key": key} for key in MANY]})
    assert not sizes(owner, "data")
    return address, {key: len(f"good {key}") for key in MANY}


@pytest.mark.parametrize(
    ("layout", "victim"),
    [("fso", "leader"), *(pytest.param(*it, marks=pytest.mark.soak) for it in [("fso", "all"), ("obs", "all")])],
)
def test_a_restore_that_is_killed_halfway_makes_each_change_once(directory, cleanup, layout, victim):
    site = Site(directory, cleanup, "--oms=3", "--datanodes=1", settings=["om.replication=RATIS/ONE"])
    owner = site.create_user(OWNER)
    address, good = emptied_bucket(site, owner, f"--layout={layout}")
    roles = [site.leader()] if victim == "leader" else list(site.cluster.roles)

    def logged_keys():
        return [len(set(re.findall(rb"good many-\d{5}", om.written()))) for om in stepper.oms.values()]

    with site.stepping() as stepper, owner.restoring(address, "--from=good") as finish:
        stepper.run_until("a majority has restored keys", lambda: sorted(logged_keys())[1] > 0)
        assert max(logged_keys()) < len(MANY)
        for role in roles:
            site.cluster.kill(role)
        stepper.end()
        site.restart(roles)
        code, report = finish()
    assert (code, report["state"], report["done"]["created"]) == (0, "DONE", len(MANY)), report
    assert sizes(owner, "data") == good
    assert all(read(owner.s3, "data", key) == f"good {key}".encode() for key in MANY[::97])
    site.check_consistency()


def test_writes_during_a_restore_survive_and_are_reported(small_site, owner):
    address, good = emptied_bucket(small_site, owner, "--layout=fso")
    key, data = MANY[-1], b"written during the restore".ljust(4000)
    is_held = Event()

    def keep_connection_open():
        # The OM closes an idle connection, and cannot accept a new one while it is stopped.
        while not is_held.wait(0.1):
            owner.call("GetCaller")

    with ThreadPoolExecutor() as pool, small_site.stepping() as stepper, ExitStack() as stack:
        stack.callback(is_held.set)
        calling = pool.submit(keep_connection_open)
        finish = stack.enter_context(owner.restoring(address, "--from=good"))
        stepper.run_until("the restore has started", lambda: stepper.majority_has(UNDO_PREFIX.encode()))
        is_held.set()
        writes = [pool.submit(owner.put_inline, "data", name, data) for name in (key, "new")]
        small_site.wait_for_unread("om", 2 * len(data))
        stepper.end()
        for call in (calling, *writes):
            call.result()
        code, report = finish()
    assert code != 0 and report["state"] == "INCOMPLETE", report
    assert [it["path"] for it in report["skipped"]] == [key]
    assert sizes(owner, "data") == good | {key: len(data), "new": len(data)}
    assert read(owner.s3, "data", key) == data


def test_an_open_file_is_left_to_its_writer(small_site, owner):
    address, hdfs = small_site.create_bucket("logs", "--layout=fso"), small_site.hdfs
    for name in ("open", "closed"):
        owner.s3.put_object(Bucket="logs", Key=name, Body=b"old")
    owner.run("sh", "snapshot", "create", address, "old")
    owner.s3.delete_object(Bucket="logs", Key="closed")
    with hdfs.append(f"{address}/open") as file:
        file.write(b", synced")
        file.hsync()
        code, report = owner.try_restore(address, "--from=old")
        file.write(b", closed")
    assert code != 0 and [it["path"] for it in report["skipped"]] == ["open"], report
    assert [read(owner.s3, "logs", name) for name in ("open", "closed")] == [b"old, synced, closed", b"old"]


def test_a_user_restores_her_own_directory_and_neither_sees_nor_changes_another(small_site, owner):
    address, admin = small_site.create_bucket("home", "--layout=fso"), small_site.admin
    admin.run("fs", "-chmod", "755", address)
    bob, carol = users = [small_site.create_user(name) for name in ("bob", "carol")]
    for user in users:
        admin.webhdfs("PUT", f"{address}/{user.name}", "MKDIRS", permission="700")
        admin.webhdfs("PUT", f"{address}/{user.name}", "SETOWNER", owner=user.name)
        user.s3.put_object(Bucket="home", Key=f"{user.name}/of-{user.name}", Body=user.name.encode())
    owner.run("sh", "snapshot", "create", address, "monday")
    for user in users:
        assert user.webhdfs("DELETE", f"{address}/{user.name}/of-{user.name}", "DELETE")["boolean"]
    carol.s3.put_object(Bucket="home", Key="carol/of-carol-later", Body=b"later")

    report = bob.restore(f"{address}/bob", "--from=monday")
    assert read(bob.s3, "home", "bob/of-bob") == b"bob"
    assert admin.webhdfs("GET", f"{address}/bob/of-bob", "GETFILESTATUS")["FileStatus"]["owner"] == "bob"

    restore = ["sh", "snapshot", "restore", "--from=monday", "--yes"]
    attempts = [[address], [f"{address}/carol"], [f"{address}/carol", f"--to={address}/bob/taken"]]
    attempts += [
        [f"{address}/bob", f"--to={address}/carol/planted"],
        [f"{address}/bob", f"--to={address}/carol", "--overwrite"],
    ]
    for arguments in attempts:
        dry, real = (bob.attempt(*restore, *arguments, *flags) for flags in (["--dry-run"], ["--json"]))
        assert real.returncode != 0, (arguments, real.stdout)
        assert "of-carol" not in dry.stdout + dry.stderr + real.stdout + real.stderr, arguments
    stolen = bob.attempt(*restore, f"{address}/carol/of-carol", f"--to={address}/bob/taken")
    assert stolen.returncode != 0, stolen.stdout
    assert {key for key in sizes(admin, "home") if not key.endswith("/")} == {"bob/of-bob", "carol/of-carol-later"}
    assert carol.attempt("sh", "snapshot", "restores", "status", address, str(report["id"])).returncode != 0


def test_a_time_selects_the_latest_earlier_snapshot(small_site, owner):
    address = small_site.create_bucket("data")
    times = [distinct_time()]
    for name in ("first", "second"):
        owner.s3.put_object(Bucket="data", Key="key", Body=name.encode())
        owner.run("sh", "snapshot", "create", address, name)
        owner.s3.put_object(Bucket="data", Key="key", Body=b"in no snapshot")
        times.append(distinct_time())
    assert_failed(owner.attempt("sh", "snapshot", "restore", address, f"--as-of={times[0]}", "--yes"), "first")
    assert owner.restore(address, f"--as-of={times[1]}")["snapshot"] == "first"
    assert read(owner.s3, "data", "key") == b"first"


def test_an_undo_snapshot_restores_only_its_own_paths(small_site, owner):
    address = small_site.create_bucket("data")
    owner.s3.put_object(Bucket="data", Key="restored", Body=b"old")
    owner.run("sh", "snapshot", "create", address, "old")
    for key in ("restored", "other"):
        owner.s3.put_object(Bucket="data", Key=key, Body=b"newer")
    name = owner.restore(f"{address}/restored", "--from=old")["undoSnapshot"]
    for path in (address, f"{address}/other"):
        assert owner.attempt("sh", "snapshot", "restore", path, f"--from={name}").returncode != 0, path
        assert sizes(owner, "data") == {"restored": 3, "other": 5}


def test_a_restore_beyond_a_quota_changes_nothing(small_site, owner):
    address = small_site.create_bucket("data")
    for key in "abc":
        owner.s3.put_object(Bucket="data", Key=key, Body=b"old")
    owner.run("sh", "snapshot", "create", address, "old")
    for key in "bc":
        owner.s3.delete_object(Bucket="data", Key=key)
    owner.s3.put_object(Bucket="data", Key="a", Body=b"newer")
    small_site.admin.run("sh", "bucket", "setquota", address, "--namespace-quota=2")
    for flag in ("--dry-run", "--yes"):
        assert_failed(owner.attempt("sh", "snapshot", "restore", address, "--from=old", flag), "quota")
    assert sizes(owner, "data") == {"a": 5}
