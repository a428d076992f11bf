"""Finds the logs of the running servers for the report of a failed test."""

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from .files import find

LINES = 10
# Deeper directories hold the servers' data, where RocksDB's write-ahead logs have the same suffix.
PATTERNS = ("*.log", "*/*.log", "*/log/*.log", "*/data/log/*.log")
_directories: list[Path] = []


@contextmanager
def scratch_directory() -> Iterator[Path]:
    """Yields a temporary directory that every user can enter. While it exists, `tails` includes its logs."""
    # The path is short because it becomes part of the addresses of Unix sockets.
    with tempfile.TemporaryDirectory(prefix="ozone-") as name:
        _directories.append(directory := Path(name))
        directory.chmod(0o755)
        try:
            yield directory
        finally:
            _directories.remove(directory)


def _paths() -> list[Path]:
    found = (path for directory in _directories for pattern in PATTERNS for path in find(directory, pattern))
    return sorted(path for path in found if path.is_file())


def tails() -> Iterator[tuple[Path, str]]:
    """Yields each log with its last lines, which follow the last warnings and errors before them."""
    for path in _paths():
        if lines := path.read_text(errors="replace").splitlines():
            problems = [line for line in lines[:-LINES] if " WARN " in line or " ERROR " in line]
            yield path, "\n".join(problems[-LINES:] + lines[-LINES:])


def keep(test: str) -> None:
    """Copies the logs to $OZONE_KEEP_LOGS/TEST, if that variable is set."""
    if target := os.environ.get("OZONE_KEEP_LOGS"):
        for path in _paths():
            copy = Path(target, test, path.relative_to(tempfile.gettempdir()))
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(path, copy)
