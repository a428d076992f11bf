"""The uploads, copies and moves of `ozone`, as users run them and as S3 clients then see them."""

import base64
import functools
import hashlib
import json
import os
import random
import signal
from contextlib import ExitStack, contextmanager

import pytest

from harness import logs
from harness.program import attempt, output, program, run, spawn
from harness.tools import tool
from harness.wait import TIMEOUT, wait_for
from suites.s3_import.histories import MIB
from suites.snapshots.testbed import OWNER, Site

TREE = "--layout=FILE_SYSTEM_OPTIMIZED"
DESCRIBED = {"ContentType": "text/csv", "ContentEncoding": "identity", "Metadata": {"a": "b"}, "Tagging": "c=d"}
DATA = random.Random(1).randbytes(3 * MIB + 5)
# Datanodes also write a few bytes for each block that they delete in the background.
DELETE_RECORDS_MAX = 4096


@pytest.fixture(scope="module")
def site():
    with logs.scratch_directory() as directory, ExitStack() as cleanup:
        yield Site(directory, cleanup, "--datanodes=3")


@pytest.fixture(scope="module")
def alice(site):
    return site.create_user(OWNER)


@pytest.fixture(scope="module")
def bob(site):
    return site.create_user("bob")


@functools.cache
def crc32c(data):
    table = list(range(256))
    for _ in range(8):
        table = [value >> 1 ^ (0x82F63B78 if value & 1 else 0) for value in table]
    value = 0xFFFFFFFF
    for byte in data:
        value = table[(value ^ byte) & 0xFF] ^ value >> 8
    return base64.b64encode((value ^ 0xFFFFFFFF).to_bytes(4)).decode()


def datanodes(site):
    return [name for name in site.cluster.roles if name.startswith("dn")]


def written(site):
    return sum(site.metric(name, "ozone_datanode_written_bytes_total") for name in datanodes(site))


def encrypt(user, bucket):
    rules = [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]
    user.s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration={"Rules": rules})


def keys(user, bucket):
    return [entry["Key"] for entry in user.s3.list_objects_v2(Bucket=bucket).get("Contents", [])]


def read(user, bucket, key):
    return user.s3.get_object(Bucket=bucket, Key=key, ChecksumMode="ENABLED")["Body"].read()


def describe(user, bucket, key):
    """Returns what every copy must have of its source."""
    found = user.s3.get_object(Bucket=bucket, Key=key, ChecksumMode="ENABLED")
    names = ["ETag", "ChecksumCRC32", "ContentType", "ContentEncoding", "Metadata", "ServerSideEncryption"]
    tags = user.s3.get_object_tagging(Bucket=bucket, Key=key)["TagSet"]
    return hashlib.sha256(found["Body"].read()).digest(), tags, [found.get(name) for name in names]


def attributes(user, path):
    listing = user.run("fs", "-getfacl", path) + user.run("fs", "-getfattr", "-d", path)
    native = user.run("sh", "key", "getacl", path)
    return user.run("fs", "-stat", "%F %a %u %g %Y", path), listing.replace(path, ""), native


def failed_move(user, *paths):
    result = user.attempt("fs", "-mv", *paths)
    assert result.returncode == 1, result
    return result.stderr


@contextmanager
def held_move(site, user, command, log, bucket):
    """Yields a move that has finished the inline files `small` of `bucket`, and waits for datanodes to copy others."""
    move = None
    try:
        with ExitStack() as stopped:
            for pid in (site.cluster.roles[name].pid for name in datanodes(site)):
                os.kill(pid, signal.SIGSTOP)
                stopped.callback(os.kill, pid, signal.SIGCONT)
            move = spawn([program(), *command], log, user.variables)
            wait_for("the small files have moved", lambda: not any("small" in key for key in keys(user, bucket)))
            yield move
        move.wait(TIMEOUT)
    finally:
        if move:
            move.kill()


def test_every_upload_has_an_md5_and_a_checksum(site, alice, directory):
    bucket, local = site.create_bucket("sums", TREE), directory / "local"
    local.write_bytes(DATA)
    alice.run("sh", "key", "put", f"{bucket}/key", local)
    alice.run("fs", "-put", local, f"{bucket}/put")
    alice.run("fs", "-moveFromLocal", local, f"{bucket}/moved")
    alice.run("fs", "-touchz", f"{bucket}/empty")
    output(attempt([program(), "fs", "-put", "-", f"{bucket}/piped"], alice.variables, stdin="cat,1\n"))
    for key, data in {"key": DATA, "put": DATA, "moved": DATA, "empty": b"", "piped": b"cat,1\n"}.items():
        found = alice.s3.get_object(Bucket="sums", Key=key, ChecksumMode="ENABLED")
        assert (found["ETag"], found["ChecksumCRC32C"]) == (f'"{hashlib.md5(data).hexdigest()}"', crc32c(data)), key
        assert found["Body"].read() == data

    remote = {"TYPE": "s3", "PROVIDER": "Other", "ENDPOINT": alice.variables["OZONE_S3_ENDPOINT"]}
    remote |= {name: alice.variables[f"AWS_{name}"] for name in ["ACCESS_KEY_ID", "SECRET_ACCESS_KEY"]}
    variables = {f"RCLONE_CONFIG_O3_{name}": value for name, value in remote.items()} | {"RCLONE_CONFIG": os.devnull}
    (mirror := directory / "mirror").mkdir()
    (mirror / "piped").write_text("dog,2\n")
    run([tool("rclone", "rclone"), "sync", "--checksum", "--include=piped", "o3:sums", mirror], variables)
    assert (mirror / "piped").read_text() == "cat,1\n"

    alice.run("fs", "-appendToFile", mirror / "piped", f"{bucket}/piped")
    assert alice.s3.head_object(Bucket="sums", Key="piped")["ETag"].endswith('-0"')
    assert read(alice, "sums", "piped") == b"cat,1\n" * 2


@pytest.mark.parametrize("kind", ["plain", "encrypted"])
def test_copies_and_truncates_share_blocks(site, alice, kind):
    names = [f"{kind}-source", f"{kind}-target"]
    source, target = (site.create_bucket(name, TREE) for name in names)
    for name in names if kind == "encrypted" else []:
        encrypt(alice, name)
    alice.s3.put_object(Bucket=names[0], Key="f", Body=DATA, **DESCRIBED)
    expected, before = describe(alice, names[0], "f"), written(site)
    alice.run("sh", "key", "cp", f"{source}/f", f"{target}/key")
    alice.run("fs", "-cp", f"{source}/f", f"{target}/file")
    alice.run("fs", "-cp", f"{source}/f", f"{source}/g")
    alice.run("fs", "-mv", f"{source}/g", f"{target}/moved")
    assert written(site) - before < DELETE_RECORDS_MAX

    alice.run("sh", "key", "cp", "--no-share", f"{source}/f", f"{target}/own-key")
    alice.run("fs", "-cp", "--no-share", f"{source}/f", f"{target}/own-file")
    assert written(site) - before >= 2 * 3 * len(DATA)
    for key in ["key", "file", "moved", "own-key", "own-file"]:
        assert describe(alice, names[1], key) == expected, key

    before = written(site)
    alice.run("fs", "-concat", f"{target}/file", f"{source}/f")
    assert written(site) - before < DELETE_RECORDS_MAX
    assert keys(alice, names[0]) == []
    length = len(DATA) + 1000
    alice.webhdfs("POST", f"{target}/file", "TRUNCATE", newlength=length)
    assert 0 < written(site) - before < MIB
    assert read(alice, names[1], "file") == (DATA * 2)[:length]
    assert describe(alice, names[1], "key") == expected


def test_a_moved_tree_keeps_its_attributes(site, alice):
    source, target = (site.create_bucket(name, TREE) for name in ["tree-source", "tree-target"])
    alice.s3.put_object(Bucket="tree-source", Key="d/sub/", Metadata={"uid": "7"})
    alice.s3.put_object(Bucket="tree-source", Key="d/sub/object", Body=DATA, **DESCRIBED)
    alice.s3.put_object(Bucket="tree-source", Key="d/file", Body=b"text")
    alice.s3.put_object(Bucket="tree-source", Key=(deep := "d/" * 100 + "deep"), Body=b"text")
    alice.run("fs", "-mkdir", f"{source}/d/empty")
    alice.run("fs", "-setfacl", "-m", "user:bob:r-x,default:user:bob:r--", f"{source}/d/empty")
    for path in ["d", "d/file"]:
        alice.run("fs", "-setfattr", "-n", "user.colour", "-v", "red", f"{source}/{path}")
    alice.run("fs", "-chmod", "440", f"{source}/d/file")
    alice.run("fs", "-chmod", "750", f"{source}/d")
    alice.run("sh", "key", "addacl", "-a", "user:bob:r", f"{source}/d/sub/object")
    alice.run("fs", "-mkdir", f"{target}/in")
    alice.run("fs", "-setfacl", "-m", "default:user:eve:rwx", f"{target}/in")
    paths = ["d", "d/file", "d/empty"]
    expected = [attributes(alice, f"{source}/{path}") for path in paths]
    object_before = describe(alice, "tree-source", "d/sub/object")

    assert alice.attempt("fs", "-mv", f"{source}/d", f"{target}/in").stderr == ""
    assert [attributes(alice, f"{target}/in/{path}") for path in paths] == expected
    assert describe(alice, "tree-target", "in/d/sub/object") == object_before
    assert "bob" in alice.run("sh", "key", "getacl", f"{target}/in/d/sub/object")
    assert alice.s3.head_object(Bucket="tree-target", Key="in/d/sub/")["Metadata"] == {"uid": "7"}
    assert (keys(alice, "tree-source"), read(alice, "tree-target", f"in/{deep}")) == ([], b"text")


def test_a_move_admits_no_further_users(site, alice, bob):
    private, shared = (site.create_bucket(name, TREE) for name in ["private", "shared"])
    flat = site.create_bucket("flat", "--layout=obs")
    alice.run("fs", "-chmod", "777", shared)
    for key in ["object", "secret"]:
        alice.s3.put_object(Bucket="private", Key=key, Body=b"text")
    alice.run("fs", "-chmod", "600", f"{private}/secret")
    alice.s3.put_object(Bucket="private", Key="sealed", Body=b"text", ServerSideEncryption="AES256")

    assert "does not enforce its mode" in failed_move(alice, f"{private}/secret", f"{flat}/secret")
    assert "no default encryption" in failed_move(alice, f"{private}/sealed", shared)
    assert "the mode is narrowed" in alice.attempt("fs", "-mv", f"{private}/object", shared).stderr
    assert "Permission denied" in bob.attempt("fs", "-cat", f"{shared}/object").stderr
    assert (keys(alice, "private"), keys(alice, "flat")) == (["sealed", "secret"], [])

    # Bob may read and move this file, but is not in its group.
    own = site.create_bucket("bobs", TREE)
    site.admin.run("sh", "bucket", "update", own, "--owner=bob")
    alice.run("fs", "-mkdir", f"{shared}/kept")
    alice.run("fs", "-touchz", f"{shared}/team", f"{shared}/kept/file")
    alice.run("fs", "-chmod", "664", f"{shared}/team")
    site.admin.run("fs", "-chown", ":staff", f"{shared}/team")
    errors = failed_move(bob, f"{shared}/team", f"{shared}/kept/file", own)
    assert f"cannot move `{shared}/kept/file`" in errors and "keep the group" in errors and "keep the owner" in errors
    assert (keys(bob, "bobs"), bob.run("fs", "-stat", "%a %u", f"{own}/team")) == (["team"], "644 bob\n")


def test_a_move_keeps_out_those_whom_the_way_to_the_source_kept_out(site, alice, bob):
    source, target = (site.create_bucket(name, TREE) for name in ["way-source", "way-target"])
    flat = site.create_bucket("way-flat", "--layout=obs")
    alice.run("fs", "-chmod", "755", target)
    alice.run("fs", "-mkdir", "-p", f"{source}/closed/tree")
    alice.run("fs", "-touchz", *(f"{source}/{key}" for key in ["private", "team", "open", "closed/f", "closed/tree/f"]))
    alice.run("fs", "-chmod", "700", f"{source}/closed")
    assert "does not enforce" in failed_move(alice, f"{source}/closed/f", f"{flat}/f")
    for root, path, mode in [
        ("700", "private", "600"),
        ("750", "team", "640"),
        ("755", "open", "644"),
        ("755", "closed/f", "600"),
        ("755", "closed/tree", "700"),
    ]:
        alice.run("fs", "-chmod", root, source)
        moved = alice.attempt("fs", "-mv", f"{source}/{path}", target)
        assert (moved.returncode, "the mode is narrowed" in moved.stderr) == (0, path != "open"), moved
        assert alice.run("fs", "-stat", "%a", f"{target}/{os.path.basename(path)}") == f"{mode}\n", path
    for path in ["private", "team", "open", "f", "tree/f"]:
        assert (bob.attempt("fs", "-cat", f"{target}/{path}").returncode == 0) == (path == "open"), path


def test_a_move_takes_only_a_safe_file_for_its_copy(site, alice, bob, directory):
    source, target = (site.create_bucket(name, TREE) for name in ["equal-source", "equal-target"])
    alice.run("fs", "-chmod", "777", target)
    (local := directory / "local").write_bytes(b"text")
    for name, user in {"foreign": bob, "wide": alice, "plain": alice}.items():
        alice.run("fs", "-put", local, f"{source}/{name}")
        user.run("fs", "-put", local, f"{target}/{name}")
    alice.s3.put_object(Bucket="equal-source", Key="single", Body=DATA)
    single = site.create_bucket("equal-single", TREE, "--replication=ONE")
    alice.run("sh", "key", "cp", f"{source}/single", f"{single}/single")
    site.admin.run("sh", "bucket", "set-replication-config", single, "--replication=THREE")

    assert "not a safe copy" in failed_move(alice, f"{source}/single", single)
    assert "not a safe copy" in failed_move(alice, f"{source}/foreign", target)
    alice.run("fs", "-mv", f"{source}/wide", target)
    assert alice.run("fs", "-stat", "%a", f"{target}/wide") == "600\n"
    encrypt(alice, "equal-target")
    assert "not a safe copy" in failed_move(alice, f"{source}/plain", target)
    assert keys(alice, "equal-source") == ["foreign", "plain", "single"]


@pytest.mark.parametrize("denied", ["read", "set"])
def test_cp_leaves_out_tags_that_the_user_may_not_copy(site, alice, bob, denied):
    names = [f"tags-{denied}-source", f"tags-{denied}-target"]
    source, target = (site.create_bucket(name) for name in names)
    reads = ["s3:GetObject", "s3:ListBucket", *(["s3:GetObjectTagging"] if denied == "set" else [])]
    writes = [*reads, "s3:PutObject", *(["s3:PutObjectTagging"] if denied == "read" else [])]
    for name, actions in zip(names, [reads, writes], strict=True):
        resources = [f"arn:aws:s3:::{name}", f"arn:aws:s3:::{name}/*"]
        allow = {"Effect": "Allow", "Principal": {"AWS": "bob"}, "Action": actions, "Resource": resources}
        alice.s3.put_bucket_policy(Bucket=name, Policy=json.dumps({"Version": "2012-10-17", "Statement": [allow]}))
    for key in "fg":
        alice.s3.put_object(Bucket=names[0], Key=key, Body=b"text", **DESCRIBED)

    assert bob.attempt("sh", "key", "cp", f"{source}/f", f"{target}/key").returncode != 0
    copied = bob.attempt("fs", "-cp", f"{source}/f", f"{source}/g", target)
    assert (copied.returncode, copied.stderr.count("the tags are left out")) == (0, 1), copied
    assert keys(alice, names[1]) == ["f", "g"]
    found = alice.s3.get_object(Bucket=names[1], Key="f")
    assert (found["Body"].read(), found["Metadata"], found.get("TagCount", 0)) == (b"text", {"a": "b"}, 0)


def test_a_move_names_what_stays_and_continues_when_run_again(site, alice):
    source = site.create_bucket("rest-source", TREE)
    target = site.create_bucket("rest-target", TREE, "--namespace-quota=20")
    names = [f"{number % 5}/{number}" for number in range(40)]
    for name in names:
        alice.s3.put_object(Bucket="rest-source", Key=f"d/{name}", Body=name.encode())
    where = {"volume": "s3v", "bucket": "rest-source"}
    alice.call("OpenFile", bucket=where, path=b"d/open", holder="writer")

    errors = failed_move(alice, f"{source}/d", f"{target}/new")
    left = [key for key in keys(alice, "rest-source") if not key.endswith("/")]
    assert 1 < len(left) <= len(names) and "open for writing" in errors
    assert all(f"`{source}/{key}`" in errors or f"`{source}/{os.path.dirname(key)}`" in errors for key in left)

    # An interrupted move leaves such a copy. The other file at the destination is somebody's own.
    site.admin.run("sh", "bucket", "clrquota", target, "--namespace-quota")
    copied, other = (key.removeprefix("d/") for key in left[:2])
    alice.run("sh", "key", "cp", f"{source}/d/{copied}", f"{target}/new/{copied}")
    alice.s3.put_object(Bucket="rest-target", Key=f"new/{other}", Body=b"x" * len(other))
    alice.call("RecoverLease", bucket=where, path=b"d/open")
    errors = failed_move(alice, f"{source}/d", f"{target}/new").splitlines()
    assert len(errors) == 1 and f"`{target}/new/{other}` exists" in errors[0], errors

    alice.s3.delete_object(Bucket="rest-target", Key=f"new/{other}")
    alice.run("fs", "-mv", f"{source}/d", f"{target}/new")
    assert keys(alice, "rest-source") == []
    assert [read(alice, "rest-target", f"new/{name}").decode() for name in [*names, "open"]] == [*names, ""]
    assert "moving-from" not in alice.run("fs", "-getfattr", "-d", f"{target}/new")


def test_a_move_keeps_what_is_written_meanwhile(site, alice, directory):
    source = site.create_bucket("busy-source", TREE, "--inline=always")
    target = site.create_bucket("busy-target", TREE, "--inline=always", "--replication=ONE")
    for name in ["changes", "grows"]:
        alice.s3.put_object(Bucket="busy-source", Key=f"{name}/large", Body=DATA)
        alice.put_inline("busy-source", f"{name}/small", b"text")

    log = directory / "move.log"
    with held_move(site, alice, ["fs", "-mv", f"{source}/*", target], log, "busy-source") as move:
        alice.put_inline("busy-source", "changes/large", b"new")
        alice.put_inline("busy-source", "grows/added", b"added")
    assert move.returncode == 1
    assert all(f"cannot move `{source}/{key}`" in log.read_text() for key in ["changes/large", "grows/added"])
    assert [read(alice, "busy-source", key) for key in ["changes/large", "grows/added"]] == [b"new", b"added"]
    assert read(alice, "busy-target", "grows/large") == DATA


def test_a_move_keeps_permissions_that_are_changed_meanwhile(site, alice, directory):
    source = site.create_bucket("chmod-source", TREE, "--inline=always")
    target = site.create_bucket("chmod-target", TREE, "--inline=always", "--replication=ONE")
    for name in ["file", "tree"]:
        alice.s3.put_object(Bucket="chmod-source", Key=f"{name}/large", Body=DATA)
        alice.put_inline("chmod-source", f"{name}/small", b"text")

    command, log = ["fs", "-mv", f"{source}/*", target], directory / "move.log"
    with held_move(site, alice, command, log, "chmod-source") as move:
        alice.run("fs", "-chmod", "400", f"{source}/file/large")
        alice.run("fs", "-chmod", "1700", f"{source}/tree")
    assert move.returncode == 1
    assert all(f"cannot move `{source}/{path}`" in log.read_text() for path in ["file/large", "tree"])
    for name in ["file", "tree"]:
        alice.run("fs", "-mv", f"{source}/{name}", f"{target}/{name}")
    assert alice.run("fs", "-stat", "%a", f"{target}/file/large", f"{target}/tree").split() == ["400", "1700"]


@pytest.mark.parametrize("size", [10, len(DATA)])
def test_new_bytes_remove_the_md5s_that_clients_stored(site, alice, directory, size):
    bucket, local = f"digests-{size}", directory / "more"
    path = site.create_bucket(bucket, TREE)
    local.write_bytes(b"more")
    stored = {"md5chksum": "AAAA", "s3cmd-attrs": "gid:0/md5:0000/mode:33188", "mtime": "1"}
    for key in ["append", "concat", "truncate", "source"]:
        alice.s3.put_object(Bucket=bucket, Key=key, Body=DATA[:size], Metadata=stored)
    alice.run("fs", "-chmod", "600", f"{path}/source")
    assert alice.s3.head_object(Bucket=bucket, Key="source")["Metadata"] == stored

    alice.run("fs", "-appendToFile", local, f"{path}/append")
    alice.run("fs", "-concat", f"{path}/concat", f"{path}/source")
    alice.run("fs", "-truncate", "5", f"{path}/truncate")
    for key in ["append", "concat", "truncate"]:
        found = alice.s3.head_object(Bucket=bucket, Key=key)["Metadata"]
        assert found == {"s3cmd-attrs": "gid:0/mode:33188", "mtime": "1"}, key


def test_an_interrupted_move_continues_into_the_same_directory(site, alice, directory):
    source = site.create_bucket("halted-source", TREE, "--inline=always")
    target = site.create_bucket("halted-target", TREE, "--inline=always", "--replication=ONE")
    alice.s3.put_object(Bucket="halted-source", Key="d/large", Body=DATA)
    alice.put_inline("halted-source", "d/small", b"text")
    command, log = ["fs", "-mv", f"{source}/d", f"{target}/new"], directory / "move.log"
    with held_move(site, alice, command, log, "halted-source") as move:
        move.send_signal(signal.SIGINT)
        assert move.wait(TIMEOUT) == 130
    assert f"`{source}/d` is unfinished" in log.read_text()
    alice.run(*command)
    assert keys(alice, "halted-source") == []
    assert [read(alice, "halted-target", key) for key in ["new/large", "new/small"]] == [DATA, b"text"]


def test_moves_with_links_versions_locks_and_snapshots(site, alice):
    tree, link, locked = site.create_bucket("history", TREE), "/s3v/history-link", "/s3v/locked"
    alice.run("sh", "bucket", "link", tree, link)
    alice.s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    alice.s3.put_object(Bucket="history", Key="d/file", Body=DATA)
    alice.run("fs", "-mkdir", f"{tree}/d/empty")

    alice.attempt("fs", "-mv", f"{tree}/d/file", f"{link}/d/file")
    assert "into itself" in failed_move(alice, f"{tree}/d", f"{link}/d/empty")
    alice.run("fs", "-mv", f"{tree}/d", f"{link}/e")
    alice.run("sh", "snapshot", "create", tree, "before")
    assert "in a snapshot" in failed_move(alice, f"{tree}/.snapshot/before/e/file", f"{locked}/file")

    alice.run("fs", "-mv", f"{tree}/e", f"{locked}/e")
    assert (keys(alice, "history"), keys(alice, "locked")) == ([], ["e/empty/", "e/file"])
    assert read(alice, "history", ".snapshot/before/e/file") == DATA

    alice.s3.put_object(Bucket="locked", Key="held", Body=b"text", ObjectLockLegalHoldStatus="ON")
    assert "legal hold" in failed_move(alice, f"{locked}/held", f"{locked}/e/file", tree)
    assert (keys(alice, "history"), keys(alice, "locked")) == (["file"], ["e/empty/", "held"])
    assert read(alice, "history", "file") == DATA
    site.check_consistency()


def test_a_copy_keeps_its_encryption_or_names_the_loss(site, alice):
    alice.run("sh", "bucket", "create", "/s3v/secrets", TREE)
    alice.s3.put_object(Bucket="secrets", Key="k", Body=DATA, ServerSideEncryption="AES256")
    key = "/s3v/secrets/k"
    before = written(site)
    assert alice.attempt("sh", "key", "cp", "--no-share", key, key).stderr == ""
    assert written(site) - before > len(DATA)
    assert alice.s3.head_object(Bucket="secrets", Key="k")["ServerSideEncryption"] == "AES256"
    assert read(alice, "secrets", "k") == DATA
    for index, command in enumerate([("sh", "key", "cp"), ("fs", "-cp")]):
        result = alice.attempt(*command, key, f"{key}{index}")
        assert result.returncode == 0 and "the copy is not encrypted" in result.stderr, result


def test_a_link_does_not_hide_that_source_and_destination_are_one(site, alice):
    alice.run("sh", "bucket", "create", "/s3v/twice", TREE)
    alice.run("sh", "bucket", "link", "/s3v/twice", "/s3v/twice-link")
    alice.s3.put_object(Bucket="twice", Key="d/f", Body=b"once")
    assert "into itself" in alice.attempt("fs", "-cp", "/s3v/twice/d", "/s3v/twice-link/d/copy").stderr
    assert "must differ" in alice.attempt("fs", "-concat", "/s3v/twice/d/f", "/s3v/twice-link/d/f").stderr
    assert (keys(alice, "twice"), read(alice, "twice", "d/f")) == (["d/f"], b"once")


def test_expiration_counts_from_the_arrival_of_a_backdated_file(site, alice):
    alice.run("sh", "bucket", "create", "/s3v/dated", TREE)
    rule = {"ID": "old", "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 30}}
    alice.s3.put_bucket_lifecycle_configuration(Bucket="dated", LifecycleConfiguration={"Rules": [rule]})
    expiration = alice.s3.put_object(Bucket="dated", Key="f", Body=b"x")["Expiration"]
    alice.run("fs", "-touch", "-m", "-t", "20200101:000000", "/s3v/dated/f")
    assert alice.s3.head_object(Bucket="dated", Key="f")["Expiration"] == expiration
