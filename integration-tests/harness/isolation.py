"""Keeps the traffic of test hosts away from the real network.

A network namespace belongs to a thread. If a test only entered one, a thread that a client library started earlier
would stay outside, and would send its packets for a test host to the real network. The whole process therefore starts
in a namespace that has only a loopback interface.
"""

import re
import socket
from contextlib import suppress
from pathlib import Path

from .program import IS_ROOT, Command, attempt

UNSHARE = ["unshare", "--net", "--mount"]
# The loopback interface, and the bridge and the ports of `machine.Network`.
TEST_INTERFACES = re.compile(r"lo|hosts|host[1-9]\d*")
SETUP = """
ip link set lo up
for file in hosts nsswitch.conf; do mount --bind "$0/$file" /etc/$file; done
exec "$@"
"""


def can_isolate() -> bool:
    return IS_ROOT and attempt([*UNSHARE, "true"]).returncode == 0


def isolated(directory: Path) -> Command:
    """Returns the words that run a command without an outward route. They need files that go into `directory`."""
    # The machine's own address does not exist there, and its resolver could forward queries from a Unix socket.
    files = {
        "hosts": f"127.0.0.1 localhost\n127.0.0.1 {socket.gethostname()}\n",
        "nsswitch.conf": re.sub(r"(?m)^hosts:.*", "hosts: files", Path("/etc/nsswitch.conf").read_text()),
    }
    for name, text in files.items():
        (directory / name).write_text(text)
        (directory / name).chmod(0o644)
    return [*UNSHARE, "sh", "-ec", SETUP, directory]


def _routed_interfaces(thread: Path) -> set[str]:
    names: set[str] = set()
    # The thread may have ended, and a kernel without IPv6 lacks the second file.
    with suppress(FileNotFoundError, ProcessLookupError):
        names.update(line.split()[0] for line in (thread / "net/route").read_text().splitlines()[1:])
        names.update(line.split()[-1] for line in (thread / "net/ipv6_route").read_text().splitlines())
    return names


def require_isolation() -> None:
    """Fails if any thread of this process has an outward route."""
    for thread in Path("/proc/self/task").iterdir():
        if outward := sorted(name for name in _routed_interfaces(thread) if not TEST_INTERFACES.fullmatch(name)):
            raise RuntimeError(
                f"refusing to create test hosts: thread {thread.name} has a route through {', '.join(outward)}; "
                "add the suite to ISOLATED_SUITES in harness/phases.py, and run it with scripts/pytest.sh"
            )
