"""Buckets as HDFS: a client of hdfs:// and one of WebHDFS at work on the same files, and S3 beside them."""

import concurrent.futures
import json
import os
import random
import subprocess
import sys
import time
import urllib.error
import urllib.parse
import urllib.request

import fsspec
import hdfs_native
import s3fs
from hdfs_native import WriteOptions

WEB = urllib.parse.urlsplit(os.environ["OZONE_WEBHDFS_ENDPOINT"])
hdfs = hdfs_native.Client(os.environ["OZONE_HDFS_URI"])
web = fsspec.filesystem("webhdfs", host=WEB.hostname, port=WEB.port, user="alice", use_listings_cache=False)
s3 = s3fs.S3FileSystem(endpoint_url=os.environ["OZONE_S3_ENDPOINT"], use_listings_cache=False)
DATA = random.Random(1).randbytes(5_000_000)


def put(path, data, **options):
    with hdfs.create(path, WriteOptions(**options)) as file:
        file.write(data)


def get(path):
    with hdfs.read(path) as file:
        return file.read()


def refused(kind, call, *arguments):
    try:
        call(*arguments)
    except kind:
        return
    raise AssertionError(f"{call} {arguments} was not refused")


def ask(method, path, op, user="root", **parameters):
    """An operation of WebHDFS: its answer, or the name of its exception."""
    query = urllib.parse.urlencode({"op": op, "user.name": user, **parameters})
    request = urllib.request.Request(f"http://{WEB.netloc}/webhdfs/v1{path}?{query}", method=method)
    try:
        with urllib.request.urlopen(request) as answer:
            return json.loads(answer.read() or "null")
    except urllib.error.HTTPError as error:
        return json.load(error)["RemoteException"]["exception"]


def every_door_shows_the_same_bytes():
    put("/both/by-hdfs", DATA, block_size=1 << 20)
    with web.open("/both/by-web", "wb") as file:
        file.write(DATA)
    for name in ("by-hdfs", "by-web"):
        assert get(f"/both/{name}") == DATA
        assert web.cat_file(f"/both/{name}") == DATA
        assert web.cat_file(f"/both/{name}", start=1_048_570, end=1_048_590) == DATA[1_048_570:1_048_590]
        assert s3.cat_file(f"hdfs/both/{name}") == DATA
    with hdfs.read("/both/by-hdfs") as file:
        assert file.read_range(1_048_500, 200) == DATA[1_048_500:1_048_700], "over the edge of a block"


def appended_bytes_come_behind():
    for size in (0, 5, 70_000, 3_000_000):
        put("/append", DATA[:size], overwrite=True)
        for piece in (DATA[size : size + 7], DATA[size + 7 : size + 200_000]):
            with hdfs.append("/append") as file:
                file.write(piece)
        assert get("/append") == DATA[: size + 200_000], size


def names_change_as_a_whole():
    for n in range(3):
        put(f"/tree/a/b/{n}", DATA[:n])
    hdfs.rename("/tree/a", "/tree/c")
    assert sorted(status.path for status in hdfs.list_status("/tree", True)) == [
        "/tree/c", "/tree/c/b", "/tree/c/b/0", "/tree/c/b/1", "/tree/c/b/2"
    ]  # fmt: skip
    refused(FileNotFoundError, hdfs.get_file_info, "/tree/a")
    refused(FileExistsError, hdfs.create, "/tree/c/b/1")
    refused(RuntimeError, hdfs.delete, "/tree/c", False)
    summary = hdfs.get_content_summary("/tree")
    assert (summary.length, summary.file_count, summary.directory_count) == (3, 3, 3)


def a_reader_follows_renames():
    put("/open/d/a", DATA, block_size=1 << 20)
    with hdfs.read("/open/d/a") as file:
        hdfs.rename("/open/d/a", "/open/d/b")
        hdfs.rename("/open/d", "/open/e")
        put("/open/d/a", b"another")
        # The cluster's read tokens live for 6 s, and are not used in their last 3.
        until = time.monotonic() + 3.5
        while time.monotonic() < until:
            assert file.read_range(7, 100) == DATA[7:107]
        assert file.read() == DATA


def nothing_is_left_of_what_is_deleted():
    put("/gone/deep/only", b"x")
    s3.rm("hdfs/gone/deep/only")
    assert not [path for path in s3.ls("hdfs") if path.endswith("gone")], "over S3, where folders are names only"
    put("/gone/deep/only", b"x")
    assert hdfs.delete("/gone", True) and not hdfs.delete("/gone", True)
    assert not [status for status in hdfs.list_status("/", False) if status.path == "/gone"]
    for delete in (lambda path: hdfs.delete(path, False), lambda path: ask("DELETE", path, "DELETE")):
        s3.pipe_file("hdfs/gone/only", b"x")
        delete("/gone/only")
        assert web.ls("/gone") == [] and "hdfs/gone" in s3.ls("hdfs"), "a directory stays, as in HDFS"
        delete("/gone")
        assert "/gone" not in web.ls("/") and "hdfs/gone" not in s3.ls("hdfs")


def names_that_hadoop_cannot_use_are_not_made():
    put("/names/a", b"x")
    for path in ("/names/10:00", "/names/a:b/c", "/.reserved", "/.reserved/x"):
        refused(RuntimeError, put, path, b"x")
        assert ask("PUT", path, "CREATE", data="true") == ask("PUT", path, "MKDIRS") == "InvalidPathException", path
        assert ask("PUT", "/names/a", "RENAME", destination=path) == "InvalidPathException", path
    s3.pipe_file("hdfs/names/10:00", b"y")
    hdfs.rename("/names/10:00", "/.reserved/raw/names/10-00")
    assert web.ls("/names") == ["/names/10-00", "/names/a"], "what S3 made can be mended"
    assert ask("GET", "/names", "GETFILESTATUS")["FileStatus"]["childrenNum"] == 2


def a_walk_stays_in_its_bucket():
    s3.pipe_file("hdfs/.reserved/volumes/x", b"")
    assert [path for path in web.find("/", withdirs=True) if path.startswith("/.reserved")] == ["/.reserved"]
    assert hdfs.delete("/.reserved", True)
    s3.pipe_file("hdfs/.reserved", b"x")
    assert [entry["length"] for entry in ask("GET", "/.reserved", "LISTSTATUS")["FileStatuses"]["FileStatus"]] == [1], "a file lists as itself"
    assert hdfs.delete("/.reserved", False)


def attributes_are_kept():
    put("/attributes", b"x", permission=0o640)
    hdfs.set_owner("/attributes", "bob", "dev")
    hdfs.set_times("/attributes", 1_000, 2_000)
    status = hdfs.get_file_info("/attributes")
    found = (status.permission, status.owner, status.group, status.modification_time, status.access_time)
    assert found == (0o640, "bob", "dev", 1_000, 2_000), found


def what_a_killed_writer_synced_is_there():
    """As HBase has it: a log that is synced after each record, and a writer that is gone."""
    writer = """
import os, sys, hdfs_native
with hdfs_native.Client(sys.argv[1]).create("/log", hdfs_native.WriteOptions(overwrite=True)) as log:
    for n in range(10**9):
        log.write(b"%09d\\n" % n)
        log.hsync()
        os.write(1, b"%09d\\n" % n)
"""
    process = subprocess.Popen([sys.executable, "-c", writer, os.environ["OZONE_HDFS_URI"]], stdout=subprocess.PIPE)
    told = [process.stdout.readline() for _ in range(300)]
    assert get("/log").startswith(b"".join(told)), "while it is written"
    process.kill()
    told += process.stdout.readlines()
    assert hdfs.recover_lease("/log")
    found = get("/log")
    assert found.startswith(b"".join(told)) and len(found) <= 10 * (len(told) + 1), (len(found), len(told))
    with hdfs.append("/log") as log:
        log.write(b"the next one\n")
    assert get("/log") == found + b"the next one\n"


def what_s3_uploaded_in_parts_can_be_appended_to():
    with s3.open("hdfs/parts", "wb", block_size=5 << 20) as file:
        file.write(DATA + DATA)
    with hdfs.append("/parts") as file:
        file.write(DATA[:9])
    assert get("/parts") == DATA + DATA + DATA[:9]


def a_quota_of_a_directory_holds_at_every_door():
    put("/quota/d/a", b"x")
    put("/quota/large", DATA)
    assert ask("PUT", "/quota/d", "SETQUOTA", "mallory", namespacequota=9) == "AccessControlException"
    assert ask("PUT", "/quota/d", "SETQUOTA", namespacequota=3, storagespacequota=1000) is None
    summary = hdfs.get_content_summary("/quota/d")
    assert (summary.quota, summary.space_quota) == (3, 1000)
    assert ask("PUT", "/quota/large", "RENAME", destination="/quota/d/b") == "DSQuotaExceededException"
    refused(OSError, s3.pipe_file, "hdfs/quota/d/b", DATA[:1001])
    put("/quota/d/b", b"x")
    assert ask("PUT", "/quota/d/c", "MKDIRS") == "NSQuotaExceededException"
    assert ask("PUT", "/quota/d", "SETQUOTA", namespacequota=-1) is None
    put("/quota/d/c", b"x")
    usage = ask("GET", "/quota/d", "GETQUOTAUSAGE")["QuotaUsage"]
    assert (usage["fileAndDirectoryCount"], usage["quota"], usage["spaceQuota"]) == (4, -1, 1000), usage


def a_directory_keeps_its_snapshots():
    put("/kept/d/a", DATA)
    assert ask("PUT", "/kept/d", "CREATESNAPSHOT", snapshotname="s1") == "SnapshotException"
    assert ask("GET", "/kept/d", "GETSNAPSHOTLIST") == "SnapshotException"
    assert ask("PUT", "/kept/d", "ALLOWSNAPSHOT") is None
    assert ask("GET", "/kept/d", "GETSNAPSHOTLIST") == ask("GET", "/", "GETSNAPSHOTLIST") == {"SnapshotList": []}
    assert ask("PUT", "/kept/d", "CREATESNAPSHOT", snapshotname="s1") == {"Path": "/kept/d/.snapshot/s1"}
    hdfs.delete("/kept/d/a", False)
    hdfs.rename("/kept/d", "/kept/e")
    assert ask("PUT", "/kept/e", "RENAMESNAPSHOT", oldsnapshotname="s1", snapshotname="s2") is None
    then = "/kept/e/.snapshot/s2/a"
    assert hdfs.get_content_summary("/kept/e/.snapshot/s2").length == len(DATA)
    [only] = ask("GET", "/kept/e", "GETSNAPSHOTLIST")["SnapshotList"]
    assert (only["fullPath"], only["dirStatus"]["pathSuffix"], only["snapshotID"]) == (then[:-2], "s2", 0), only
    assert sorted(status.path for status in hdfs.list_status("/kept/e/.snapshot", True)) == [then[:-2], then]
    assert get(then) == web.cat_file(then) == s3.cat_file(f"hdfs{then}") == DATA
    assert ask("DELETE", then, "DELETE") == "SnapshotAccessControlException"
    report = ask("GET", "/kept/e", "GETSNAPSHOTDIFF", oldsnapshotname="s2", snapshotname="")["SnapshotDiffReport"]
    assert report["diffList"] == [{"sourcePath": "", "type": "MODIFY"}, {"sourcePath": "a", "type": "DELETE"}], report
    last = ask("GET", "/", "GETSNAPSHOTTABLEDIRECTORYLIST")["SnapshottableDirectoryList"][-1]
    assert (last["parentFullPath"], last["dirStatus"]["pathSuffix"], last["snapshotNumber"]) == ("/kept", "e", 1)
    assert ask("DELETE", "/kept", "DELETE", recursive="true") == "SnapshotException"
    assert ask("PUT", "/kept/e", "DISALLOWSNAPSHOT") == "SnapshotException"
    assert ask("DELETE", "/kept/e", "DELETESNAPSHOT", snapshotname="s2") is None
    assert ask("PUT", "/kept/e", "DISALLOWSNAPSHOT") is None
    assert hdfs.delete("/kept", True)


def no_path_has_a_coding_policy():
    assert len(ask("GET", "/", "GETECPOLICIES")["ErasureCodingPolicies"]["ErasureCodingPolicyInfo"]) == 16
    assert ask("GET", "/", "GETECPOLICY") is None
    assert ask("GET", "/absent", "GETECPOLICY") == "FileNotFoundException"


def each_bucket_has_a_trash():
    other = "/.reserved/volumes/s3v/other"
    hdfs.mkdirs(f"{other}/a", 0o755, True)
    trash = ask("GET", f"{other}/a", "GETTRASHROOT")["Path"]
    hdfs.mkdirs(trash, 0o755, True)
    assert ask("PUT", f"{other}/a", "RENAME", destination=trash) == {"boolean": True}
    homes = [f"/user/u{n:04}/.Trash" for n in range(1001)]
    with concurrent.futures.ThreadPoolExecutor(16) as pool:
        list(pool.map(lambda path: hdfs.mkdirs(path, 0o755, True), homes))
    for of_all, expected in ((False, [trash]), (True, [*homes, trash])):
        assert [root["path"] for root in ask("GET", "/", "GETTRASHROOTS", allusers=of_all)["Paths"]] == expected
    assert hdfs.delete("/user", True) and hdfs.delete(trash, True)


def many_small_files_at_once():
    def one(n):
        put(f"/small/{n % 7}/{n}", DATA[n : n + 10_000])
        assert get(f"/small/{n % 7}/{n}") == DATA[n : n + 10_000]

    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        list(pool.map(one, range(200)))
    assert len(list(hdfs.list_status("/small", True))) == 207


for status in list(hdfs.list_status("/", False)):
    hdfs.delete(status.path, True)
for check in (
    every_door_shows_the_same_bytes,
    appended_bytes_come_behind,
    names_change_as_a_whole,
    a_reader_follows_renames,
    nothing_is_left_of_what_is_deleted,
    names_that_hadoop_cannot_use_are_not_made,
    a_walk_stays_in_its_bucket,
    attributes_are_kept,
    what_a_killed_writer_synced_is_there,
    what_s3_uploaded_in_parts_can_be_appended_to,
    a_quota_of_a_directory_holds_at_every_door,
    a_directory_keeps_its_snapshots,
    no_path_has_a_coding_policy,
    each_bucket_has_a_trash,
    many_small_files_at_once,
):
    check()
    print(check.__name__.replace("_", " "))
