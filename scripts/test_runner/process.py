"""Runs a command, and afterwards ends the processes that it left behind."""

import ctypes
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterable, Sequence
from pathlib import Path

PR_SET_CHILD_SUBREAPER = 36


def run(command: Sequence[str]) -> tuple[int, str]:
    """Shows the command's output while it runs, and returns its exit code and that output."""
    # Test clusters detach from their tests, and outlive a test that times out. As orphans they become our children.
    if ctypes.CDLL(None, use_errno=True).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) != 0:
        raise OSError(ctypes.get_errno(), "failed to become a subreaper")
    # The shell may have given this process a child, as in `./test > >(tee log)`.
    inherited = _children()
    lines: list[bytes] = []
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as child:
        reader = threading.Thread(target=_copy, args=(child.stdout, lines))
        reader.start()
        try:
            while child.returncode is None:
                pid, status = os.wait()
                if pid == child.pid:
                    child.returncode = os.waitstatus_to_exitcode(status)
        finally:
            _kill_descendants(inherited)
            reader.join()
    return child.returncode, b"".join(lines).decode(errors="replace")


def _copy(output: Iterable[bytes], lines: list[bytes]) -> None:
    for line in output:
        lines.append(line)
        sys.stdout.buffer.write(line)
        sys.stdout.buffer.flush()


def _children() -> set[int]:
    # The kernel gives orphans to the main thread.
    return {int(pid) for pid in Path(f"/proc/self/task/{os.getpid()}/children").read_text().split()}


def _kill_descendants(inherited: set[int]) -> None:
    # Each round turns the next generation into children.
    while children := _children() - inherited:
        for pid in children:
            os.kill(pid, signal.SIGKILL)
        os.wait()
