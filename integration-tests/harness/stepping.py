"""Runs the OMs of a test one write to their Raft logs at a time, so that a fault can land at a chosen point.

With a directory notification (`F_NOTIFY` in fcntl(2)), the kernel sends SIGSTOP to the log's writer thread before its
write returns. An OM therefore cannot run ahead, however slow the test is.
"""

import fcntl
import os
import signal
import struct
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from .files import find
from .pidfd import open_process, send_signal
from .wait import TIMEOUT, wait_for

WRITER_THREAD = "om-group"
PIECE = 1 << 16


class SteppedOm:
    """An OM that stops after each write to its log, until `cleanup` closes."""

    def __init__(self, pid: int, log: Path, cleanup: ExitStack) -> None:
        (self._thread,) = (it for it in Path(f"/proc/{pid}/task").iterdir() if _name(it) == WRITER_THREAD)
        self._log, self._pidfd = log, open_process(pid)
        self._starts = {path: len(_used_part(path, 0)) for path in find(log, "*.log")}
        cleanup.callback(os.close, self._pidfd)
        cleanup.callback(self.resume)
        directory = os.open(log, os.O_RDONLY | os.O_DIRECTORY)
        cleanup.callback(os.close, directory)
        fcntl.fcntl(directory, fcntl.F_SETOWN_EX, struct.pack("ii", fcntl.F_OWNER_TID, int(self._thread.name)))
        fcntl.fcntl(directory, fcntl.F_SETSIG, signal.SIGSTOP)
        fcntl.fcntl(directory, fcntl.F_NOTIFY, fcntl.DN_MODIFY | fcntl.DN_MULTISHOT)

    def is_stopped(self) -> bool:
        return (self._thread / "stat").read_text().rsplit(")", 1)[1].split()[0] == "T"

    def stop(self) -> None:
        send_signal(self._pidfd, signal.SIGSTOP)
        wait_for("the OM has stopped", self.is_stopped)

    def resume(self) -> None:
        with suppress(ProcessLookupError):  # The test has killed it.
            send_signal(self._pidfd, signal.SIGCONT)

    def written(self) -> bytes:
        """Returns the bytes that the OM has added to its log since the stepping began."""
        return b"".join(_used_part(path, self._starts.get(path, 0)) for path in find(self._log, "*.log"))


class Stepper:
    """The stepped OMs by their names."""

    def __init__(self, oms: Mapping[str, SteppedOm], cleanup: ExitStack) -> None:
        self.oms, self._cleanup = oms, cleanup

    def end(self) -> None:
        """Lets the surviving OMs run freely."""
        self._cleanup.close()

    def step(self) -> None:
        """Lets the OMs run until one of them has written again, or for a second if they have nothing to write."""
        before, deadline = [om.written() for om in self.oms.values()], time.monotonic() + 1
        self.run_until(
            "an OM writes", lambda: [om.written() for om in self.oms.values()] != before or time.monotonic() > deadline
        )

    def run_until(self, condition: str, is_met: Callable[[], bool]) -> None:
        """Lets the OMs write until `is_met` is true, and leaves all of them stopped.

        Between two calls of `is_met`, each OM writes at most once.
        """
        deadline = time.monotonic() + TIMEOUT
        while True:
            stopped = [om for om in self.oms.values() if om.is_stopped()]
            if is_met():
                break
            assert time.monotonic() < deadline, f"timeout after {TIMEOUT} s while stepping until {condition}"
            for om in stopped:
                om.resume()
            time.sleep(0.002)
        for om in self.oms.values():
            om.stop()

    def majority_has(self, text: bytes) -> bool:
        """Returns whether a majority has written `text`, so that no later leader can drop its entry."""
        return 2 * sum(text in om.written() for om in self.oms.values()) > len(self.oms)


@contextmanager
def stepping(oms: Mapping[str, tuple[int, Path]]) -> Iterator[Stepper]:
    """Steps the OMs with the given process IDs and log directories. The block ends the stepping."""
    with ExitStack() as cleanup:
        yield Stepper({name: SteppedOm(pid, log, cleanup) for name, (pid, log) in oms.items()}, cleanup)


def _name(thread: Path) -> str | None:
    with suppress(FileNotFoundError, ProcessLookupError):  # The thread has ended.
        return (thread / "comm").read_text().strip()
    return None


def _used_part(path: Path, start: int) -> bytes:
    """Reads a log file from `start` up to the zeros at its end."""
    pieces = []
    with suppress(FileNotFoundError), path.open("rb") as file:  # The OM removes old files.
        file.seek(start)
        while (piece := file.read(PIECE)).count(0) < len(piece):
            pieces.append(piece)
    return b"".join(pieces).rstrip(b"\0")
