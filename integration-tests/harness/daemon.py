"""Runs a server in the background."""

import atexit
import socket
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from .program import Command, Variables, spawn
from .wait import wait_for


def free_ports(count: int) -> list[int]:
    """Returns distinct loopback ports, which the kernel gives to no other socket until this process ends.

    Each port stays bound to a socket that never listens. A server can still bind it, because it sets SO_REUSEADDR.
    """
    reservations = [socket.socket() for _ in range(count)]
    for reservation in reservations:
        atexit.register(reservation.close)
        reservation.bind(("127.0.0.1", 0))
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    return [reservation.getsockname()[1] for reservation in reservations]


def is_listening(*ports: int) -> bool:
    for port in ports:
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) != 0:
                return False
    return True


def wait_until_ready(process: subprocess.Popen[bytes], log: Path, is_ready: Callable[[], bool]) -> None:
    """Waits until `is_ready` returns true. Fails if the process exits first."""
    wait_for(f"{log.stem} is ready", lambda: process.poll() is not None or is_ready(), timeout=300)
    if process.poll() is not None:
        raise AssertionError(f"{log.stem} exited with {process.returncode}:\n{log.read_text(errors='replace')[-4000:]}")


@contextmanager
def daemon(
    command: Command, log: Path, is_ready: Callable[[], bool], variables: Variables | None = None
) -> Iterator[subprocess.Popen[bytes]]:
    """Yields the process of a server once it is ready, and ends it with SIGKILL after the block."""
    process = spawn(command, log, variables)
    try:
        wait_until_ready(process, log, is_ready)
        yield process
    finally:
        process.kill()
        process.wait()
