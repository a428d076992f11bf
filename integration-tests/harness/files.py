"""Inspects the files of running servers, which may remove a file or a directory after it was listed."""

import glob
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path


def find(directory: Path, pattern: str) -> list[Path]:
    """Returns the paths that match. A directory may disappear during the search."""
    names = glob.glob(pattern, root_dir=directory, recursive=True, include_hidden=True)
    return sorted(directory / name for name in names)


def contents(paths: list[Path]) -> Iterator[bytes]:
    """Yields the content of each file that still exists."""
    for path in paths:
        with suppress(FileNotFoundError):
            yield path.read_bytes()


def open_files(pid: int) -> set[str]:
    """Returns the targets of a process's file descriptors: paths, or names such as `socket:[INODE]`."""
    targets = set()
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            targets.add(os.readlink(descriptor))
    return targets
