"""Describes the machine, and manages the scratch directory of a run."""

import contextlib
import os
import platform
import re
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

from .catalog import GIB
from .errors import BenchmarkError
from .processes import run, uninterrupted


def describe(directory: Path) -> str:
    """Returns the processor, memory, kernel and the file system of `directory`, as the system reports them."""
    cpu = dict(re.findall(r"^(.+?)\s*: (.*)$", Path("/proc/cpuinfo").read_text(), re.MULTILINE))
    model = cpu.get("model name", platform.machine())
    if "cpu family" in cpu:
        model += f", family {cpu['cpu family']}, model {cpu['model']}"
    cores = f"{len(os.sched_getaffinity(0))} {'virtual ' if 'hypervisor' in cpu.get('flags', '') else ''}cores"
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / GIB
    filesystem = run(["df", "--output=fstype", directory]).split()[-1]
    kernel = ".".join(platform.release().split(".")[:2])
    return f"{cores} ({model}), {memory:.0f} GiB of memory, {filesystem}, Linux {kernel}"


def busy_seconds() -> float:
    """Returns the CPU time of the whole machine divided by its cores.

    It includes the kernel's network processing, but not processes of low priority, which yield to the benchmark.
    """
    total, *others = Path("/proc/stat").read_text().splitlines()
    user, _nice, system, _idle, _iowait, interrupts, soft_interrupts, stolen = map(int, total.split()[1:9])
    cores = sum(line.startswith("cpu") for line in others)
    return (user + system + interrupts + soft_interrupts + stolen) / os.sysconf("SC_CLK_TCK") / cores


def check_space(directory: Path, needed_bytes: float) -> None:
    """Fails unless the disk of `directory` has enough free space."""
    if not directory.is_dir():
        raise BenchmarkError(f"{directory} is not a directory; choose another one with --data")
    free = shutil.disk_usage(directory).free
    if free < needed_bytes:
        raise BenchmarkError(
            f"{directory} has {free / GIB:.1f} GiB free, but the run needs {needed_bytes / GIB:.1f} GiB; "
            "choose another directory with --data"
        )


@contextlib.contextmanager
def scratch(parent: Path, name: str) -> Iterator[Path]:
    """Creates a directory, and deletes it with its contents at the end of the block."""
    directory = Path(tempfile.mkdtemp(prefix=f"{name}-", dir=parent)).resolve()
    try:
        yield directory
    finally:
        with uninterrupted():
            shutil.rmtree(directory)


def file_sizes(directory: Path) -> dict[str, int]:
    """Returns the disk space of each file below `directory`, in bytes."""
    sizes = {}
    for parent, _, names in os.walk(directory):
        for path in (os.path.join(parent, name) for name in names):
            with contextlib.suppress(FileNotFoundError):  # The server is running and may delete files.
                sizes[path] = os.lstat(path).st_blocks * 512
    return sizes


def growth(directory: Path, before: dict[str, int]) -> int:
    """Returns the bytes by which files grew since `file_sizes`. Deletions of older data do not reduce the result."""
    return sum(max(size - before.get(path, 0), 0) for path, size in file_sizes(directory).items())
