"""Waits for conditions."""

import time
from collections.abc import Callable

from . import IS_LONG

# Many attempts start a process, so frequent ones would take the CPU from the cluster that they wait for.
PAUSE_MIN, PAUSE_MAX = 0.01, 0.5
# The soak runs its tests alone and limits each wait. Elsewhere the timeout only detects a hang.
TIMEOUT = 60 if IS_LONG else 180


def wait_for[T](
    condition: str, attempt: Callable[[], T | None], timeout: float = TIMEOUT, expected: T | None = None
) -> T:
    """Calls `attempt` until it returns a true value, or `expected` if that is given. Returns the value."""
    deadline, pause = time.monotonic() + timeout, PAUSE_MIN
    while True:
        value = attempt()
        if value is not None and (value if expected is None else value == expected):
            return value
        if time.monotonic() > deadline:
            raise AssertionError(f"timeout after {timeout} s while waiting until {condition}; last result: {value!r}")
        time.sleep(pause)
        pause = min(1.5 * pause, PAUSE_MAX)
