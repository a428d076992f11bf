"""restic with a repository in S3."""

import pytest

from harness.program import run
from harness.tools import tool
from suites.s3_clients.support import content, keys_in

pytestmark = pytest.mark.soak


def files_in(directory):
    return {path.relative_to(directory): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def test_restic(directory, environment, endpoint, s3):
    bucket = "app-restic"
    executable, source, restored = tool("restic"), directory / "source", directory / "restored"
    repository = {"RESTIC_REPOSITORY": f"s3:{endpoint}/{bucket}", "RESTIC_PASSWORD": "test"}

    def restic(*arguments):
        return run([executable, f"--cache-dir={directory}/cache", *arguments], environment | repository, cwd=source)

    (source / "a b ü").mkdir(parents=True)
    (source / "empty").touch()
    (source / "large").write_bytes(content("large", 18 << 20))
    for index in range(50):
        (source / "a b ü" / str(index)).write_bytes(content(str(index), 5000))
    print(restic("version"))

    restic("init")
    restic("backup", ".")
    first_packs = {key for key in keys_in(s3, bucket) if key.startswith("data/")}
    (source / "large").write_bytes(content("changed", 1 << 20))
    restic("backup", ".")

    restic("forget", "--keep-last", "1", "--prune")
    assert first_packs - set(keys_in(s3, bucket)), "prune deleted no pack"

    restic("check", "--read-data")

    restic("restore", "latest", "--target", restored)
    assert files_in(restored) == files_in(source)
