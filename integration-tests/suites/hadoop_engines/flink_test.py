"""Flink's checkpoints and file sink, through a `kill -9` of Flink."""

import re
from itertools import accumulate

import pytest

from harness.hadoop import class_path
from harness.paths import CLIENTS
from harness.program import run, spawn
from harness.wait import wait_for

pytestmark = pytest.mark.soak

COUNT = 1_000_000


def test_restored_job_truncates_its_open_file_and_writes_each_record_once(directory, cleanup, site):
    alice, home = site.login("alice"), f"{site.root}/user/alice"
    libraries = class_path("flink-files")
    classes = site.compile(libraries, CLIENTS / "flink-files/Numbers.java")
    options = [
        "flink.hadoop.fs.ofs.impl=org.apache.hadoop.fs.ozone.FlinkRootedOzoneFileSystem",
        f"execution.checkpointing.dir={home}/checkpoints",
        "execution.checkpointing.interval=1s",
        "execution.checkpointing.num-retained=1000",
        # Otherwise the small state would be a part of the checkpoint's metadata file.
        "execution.checkpointing.data-inline-threshold=0",
        # A restart within the process would hide a failure.
        "restart-strategy.type=none",
        "rest.bind-address=localhost",
    ]

    def job(per_second, *more):
        java = ["java", "-Xmx1g", "-cp", site.class_path(classes, libraries)]
        return [*java, "Numbers", f"{home}/sums", str(COUNT), str(per_second), *options, *more]

    first = spawn(job(1000), log := directory / "flink.log", alice)
    cleanup.callback(first.wait)
    cleanup.callback(first.kill)

    def files():
        """Returns the length of each file of the sink, by its path in the home directory."""
        assert first.poll() is None, log.read_text()
        # A recursive listing would fail if Flink deleted an aborted checkpoint during it.
        has_sink = "/sums\n" in site.cluster.ozone("fs", "-ls", f"{site.bucket}/user/alice") + "\n"
        listing = site.cluster.ozone("fs", "-ls", f"{site.bucket}/user/alice/sums") if has_sink else ""
        entries = (line.split() for line in listing.splitlines() if line.startswith("-"))
        return {entry[-1].split("/user/alice/")[1]: int(entry[4]) for entry in entries}

    def completed_checkpoints():
        assert first.poll() is None, log.read_text()
        return re.findall(r"Completed checkpoint (\d+) for job (\w+)", log.read_text())

    def written_file():
        return next((path for path, length in files().items() if length > 0), None)

    open_file = wait_for("the sink has flushed", written_file, timeout=600)
    earlier = len(completed_checkpoints())
    number, job_id = wait_for("a checkpoint covers the file", lambda: completed_checkpoints()[earlier + 1 :])[0]
    length = files()[open_file]
    wait_for("the file has flushed records that the checkpoint lacks", lambda: files()[open_file] > length)
    first.kill()
    first.wait()

    checkpoint = f"{home}/checkpoints/{job_id}/chk-{number}"
    run(job(COUNT, f"execution.state-recovery.path={checkpoint}"), alice, timeout=900)

    [committed] = site.download("/user/alice/sums").iterdir()
    assert open_file.startswith(f"sums/.{committed.name}.inprogress.")
    assert list(map(int, committed.read_text().split())) == list(accumulate(range(COUNT)))
    assert site.owners("/user/alice") == {"alice"}
