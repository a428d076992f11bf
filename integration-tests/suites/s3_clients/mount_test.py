"""`rclone mount`, with the commands of the S3 guide."""

import os
import shutil
import sqlite3
from contextlib import closing

import pytest

from harness.manual import code_block
from harness.objects import read
from harness.program import run
from harness.tools import tool
from harness.wait import wait_for
from suites.s3_clients.support import content, keys_in

pytestmark = pytest.mark.soak
BUCKET = "app-mount"


@pytest.fixture
def mount(privileges, directory, environment, s3):
    if not os.path.exists("/dev/fuse"):
        pytest.skip("this test needs /dev/fuse")
    tool("rclone", "rclone")
    tool("fusermount3", "fuse3")
    s3.create_bucket(Bucket=BUCKET)
    s3.put_object(Bucket=BUCKET, Key="earlier/a b ü", Body=content("earlier", 3 << 20))
    path = directory / "mount"
    path.mkdir()
    commands = code_block("../guides/s3.md#Mount a bucket").replace("/mnt/reports", str(path))
    variables = {"RCLONE_CONFIG": f"{directory}/rclone.conf", "RCLONE_CACHE_DIR": f"{directory}/cache"}
    # rclone refuses to start if a CA bundle is set.
    variables |= {"AWS_CA_BUNDLE": ""}
    run(["bash", "-ec", commands.replace("o3:reports", f"o3:{BUCKET}")], environment | variables)
    yield path
    run(["fusermount3", "-uz", path])


def test_rclone_mount(mount, s3):
    with (mount / "earlier/a b ü").open("rb") as file:
        file.seek(2 << 20)
        assert file.read(100) == content("earlier", 3 << 20)[2 << 20 :][:100]

    (mount / "new/deep").mkdir(parents=True)
    (mount / "new/deep/large").write_bytes(content("large", 20 << 20))
    with (mount / "earlier/a b ü").open("ab") as file:
        file.write(b"appended")
    with closing(sqlite3.connect(mount / "new/db")) as database, database:
        database.execute("create table t as select 1")
    # Opening a file again would postpone its upload.
    written = {key: (mount / key).read_bytes() for key in ("earlier/a b ü", "new/db", "new/deep/large")}
    wait_for("the files are uploaded", lambda: written == {key: read(s3, BUCKET, key) for key in keys_in(s3, BUCKET)})

    (mount / "new").rename(mount / "renamed")
    shutil.rmtree(mount / "earlier")
    assert sorted(keys_in(s3, BUCKET)) == ["renamed/db", "renamed/deep/large"]
    assert read(s3, BUCKET, "renamed/deep/large") == content("large", 20 << 20)
