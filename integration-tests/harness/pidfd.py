"""Signals processes through file descriptors. Some builds of Python, such as conda-forge's, lack these calls."""

import ctypes
import os

_LIBC = ctypes.CDLL(None, use_errno=True)
_PIDFD_SEND_SIGNAL, _PIDFD_OPEN = 424, 434


def open_process(pid: int) -> int:
    """Returns a descriptor that the caller must close, as `os.pidfd_open` does."""
    return _syscall(_PIDFD_OPEN, pid, 0)


def send_signal(descriptor: int, signal: int) -> None:
    """Raises `ProcessLookupError` if the process is gone, as `signal.pidfd_send_signal` does."""
    _syscall(_PIDFD_SEND_SIGNAL, descriptor, signal, 0, 0)


def _syscall(*arguments: int) -> int:
    result: int = _LIBC.syscall(*map(ctypes.c_long, arguments))
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result
