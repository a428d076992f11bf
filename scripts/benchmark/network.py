"""Network namespaces: one that confines the whole run, and one for each other test host.

The namespaces have no names, so the kernel removes them with their last process, however the run ends.
"""

import contextlib
import ctypes
import os
import shutil
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from .processes import Server, run, wait_for

CLONE_NEWNET = 0x40000000
LOCAL_ADDRESS, REMOTE_ADDRESS = "10.211.7.1", "10.211.7.2"


def isolate() -> str | None:
    """Moves this process to a new network namespace. Returns the reason if that is not possible."""
    for program in ("ip", "nsenter", "unshare"):
        if not shutil.which(program):
            return f"`{program}` is not installed"
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET) != 0:
        return f"a network namespace needs root ({os.strerror(ctypes.get_errno())})"
    run(["ip", "link", "set", "lo", "up"])
    return None


@dataclass(frozen=True)
class Host:
    """Another test host, which has `REMOTE_ADDRESS` and reaches this one at `LOCAL_ADDRESS`."""

    prefix: list[str]
    """The words that run a command on the host."""


@contextlib.contextmanager
def other_host(directory: Path) -> Iterator[Host]:
    """Creates a network namespace behind a veth pair. Call `isolate` first."""
    with Server(["unshare", "--net", "sleep", "infinity"], directory / "namespace.log") as holder:
        own = os.readlink("/proc/self/ns/net")
        wait_for("the network namespace", lambda: os.readlink(f"/proc/{holder.pid}/ns/net") != own, [holder])
        host = Host(["nsenter", f"--net=/proc/{holder.pid}/ns/net"])
        run(["ip", "link", "add", "bench0", "type", "veth", "peer", "name", "bench0", "netns", str(holder.pid)])
        try:
            for prefix, address in (([], LOCAL_ADDRESS), (host.prefix, REMOTE_ADDRESS)):
                commands = f"address add {address}/30 dev bench0\nlink set bench0 up\nlink set lo up\n"
                run([*prefix, "ip", "-batch", "-"], stdin=commands)
            yield host
        finally:
            # The kernel would remove the pair too late for the next host, which uses the same name.
            run(["ip", "link", "delete", "bench0"])
