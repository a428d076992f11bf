"""Runs a server under Valgrind's Callgrind, and reads its counters."""

import ctypes
import errno
import os
import re
import shutil
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from .errors import BenchmarkError
from .processes import run

CLOCK_FUNCTIONS = re.compile(r"clock_gettime(@|_via_syscall|$)|gettimeofday|time_syscall|getcpu")
PR_GET_AUXV = 0x41555856
SCMP_ACT_ALLOW, SCMP_ACT_ERRNO, SCMP_CMP_EQ = 0x7FFF0000, 0x00050000, 4

Counts = dict[str, float]


class _Condition(ctypes.Structure):
    """The `scmp_arg_cmp` of libseccomp."""

    _fields_ = (("arg", ctypes.c_uint), ("op", ctypes.c_int), ("a", ctypes.c_uint64), ("b", ctypes.c_uint64))


def prepare() -> None:
    """Checks that Valgrind is installed, and makes `prctl(PR_GET_AUXV)` fail in this thread and its future children.

    Valgrind (3.19 and 3.27) unmaps the vDSO but lets that call return its address, so O3 would crash when it reads the
    clock. If the call fails, as it does before Linux 6.4, rustix reads /proc/self/auxv, which Valgrind emulates.
    """
    if not shutil.which("valgrind"):
        raise BenchmarkError("counting needs `valgrind`, which is not installed")
    seccomp = ctypes.CDLL("libseccomp.so.2")
    seccomp.seccomp_init.restype = ctypes.c_void_p
    rules = ctypes.c_void_p(seccomp.seccomp_init(SCMP_ACT_ALLOW))
    call, condition = seccomp.seccomp_syscall_resolve_name(b"prctl"), _Condition(0, SCMP_CMP_EQ, PR_GET_AUXV)
    status = seccomp.seccomp_rule_add_array(rules, SCMP_ACT_ERRNO | errno.EINVAL, call, 1, ctypes.byref(condition))
    status = status or seccomp.seccomp_load(rules)
    seccomp.seccomp_release(rules)
    if status != 0:
        raise BenchmarkError(f"failed to load the seccomp filter for Valgrind: {os.strerror(-status)}")


def wrapper(directory: Path) -> list[str]:
    """Returns the words that run a command under Callgrind, with its files in `directory`."""
    files = [f"--callgrind-out-file={directory}/profile", f"--vgdb-prefix={directory}/vgdb"]
    layout = ["--compress-strings=no", "--compress-pos=no"]
    return ["valgrind", "--quiet", "--tool=callgrind", "--collect-systime=yes", "--fair-sched=yes", *layout, *files]


def parse_dump(text: str) -> Counts:
    """Returns the totals of a Callgrind profile. Reads of the clock are system calls only under Valgrind."""
    if not re.search(r"^events: Ir sysCount\b", text, re.MULTILINE):
        raise BenchmarkError("Callgrind's profile does not count instructions and system calls")
    instructions = system_calls = 0
    is_clock, lines = False, iter(text.splitlines())
    for line in lines:
        if line.startswith("fn="):
            is_clock = CLOCK_FUNCTIONS.search(line) is not None
        elif line.startswith("calls="):
            next(lines)  # This line repeats the costs of the called function.
        elif line[:1].isdigit():
            _position, own_instructions, own_calls, *_ = [*line.split(), "0", "0"]  # The format omits trailing zeros.
            instructions += int(own_instructions)
            system_calls += 0 if is_clock else int(own_calls)
    return {"instructions": instructions, "system calls": system_calls}


@dataclass(frozen=True)
class Counter:
    """Reads the counters of a process that `wrapper(directory)` started."""

    directory: Path
    pid: int

    def during(self, action: Callable[[], object]) -> tuple[Counts, float]:
        """Returns the counts during an action, and the seconds for which the counters ran."""
        command = ["vgdb", f"--vgdb-prefix={self.directory}/vgdb", f"--pid={self.pid}"]
        run([*command, "zero"])
        start = time.monotonic()
        action()
        seconds = time.monotonic() - start
        run([*command, "dump"])
        (dump,) = self.directory.glob("profile.*")
        counts = parse_dump(dump.read_text(errors="replace"))
        dump.unlink()
        return counts, seconds
