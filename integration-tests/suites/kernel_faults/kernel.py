"""Resource limits that the kernel enforces: cgroups of version 1, and disks with a limited bandwidth."""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from harness.files import find
from harness.program import attempt, run

DISK_BYTES = 8 << 30


@contextmanager
def cgroup(controller: str, name: str) -> Iterator[Path]:
    """Yields a new cgroup below that of this process, so that the test's own limits still apply."""
    if not os.access(f"/sys/fs/cgroup/{controller}", os.W_OK):
        pytest.skip(f"this test needs the `{controller}` controller of cgroup version 1")
    lines = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    parent = next(path for _, controllers, path in lines if controller in controllers.split(","))
    path = Path(f"/sys/fs/cgroup/{controller}{parent}") / f"ozone-test-{os.getpid()}-{name}"
    path.mkdir()
    try:
        yield path
    finally:
        path.rmdir()


class Disk:
    """An ext4 filesystem on a loop device. Its limits apply to the processes in `cgroup`."""

    def __init__(self, path: Path, cgroup: Path) -> None:
        self.path, self.cgroup = path, cgroup
        self._device = f"{os.major(path.stat().st_dev)}:{os.minor(path.stat().st_dev)}"

    def throttle(self, direction: str, bytes_per_second: int) -> None:
        """Limits the bandwidth of `read` or `write`. 0 removes the limit."""
        (self.cgroup / f"blkio.throttle.{direction}_bps_device").write_text(f"{self._device} {bytes_per_second}")

    def heal(self) -> None:
        for direction in ("read", "write"):
            self.throttle(direction, 0)

    def evict(self) -> None:
        """Drops the stored blocks from the page cache, so that reads reach the device."""
        for path in find(self.path, "**/*.small") + find(self.path, "**/*.bulk"):
            # The datanode may have just deleted or compacted the segment.
            with suppress(FileNotFoundError), path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


@contextmanager
def disk(path: Path) -> Iterator[Disk]:
    """Yields an empty disk that is mounted at `path`."""
    image = path.with_suffix(".img")
    with image.open("wb") as file:
        file.truncate(DISK_BYTES)
    path.mkdir()
    run(["mkfs.ext4", "-q", "-F", image])
    if (mounted := attempt(["mount", "-o", "loop,noinit_itable", image, path])).returncode != 0:
        pytest.skip(f"this test needs a loop device: {mounted.stderr.strip()}")
    try:
        with cgroup("blkio", path.name) as group:
            yield Disk(path, group)
    finally:
        run(["umount", "--lazy", path])
