"""Hosts that `ozone init` and `ozone join` set up, and that `ozone server` runs."""

import os
import random
import select
import socket
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from .cluster import Cluster
from .host import Host
from .machine import children
from .program import IS_ROOT, NOBODY
from .wait import TIMEOUT, wait_for

SETTINGS = """# The settings of a package.
[cluster]
# managers = ["h1", "h2", "h3"]
data = "data"
"""


class Server(Host):
    """If the test runs as root, the commands run as root too, and the data directory belongs to another user."""

    def __init__(self, directory: Path, address: str = "") -> None:
        super().__init__(directory, address)
        self.data, self.certificates = directory / "data", directory / "data/certificates"
        if address:
            self.variables["OZONE__CLUSTER__BIND"] = address
        self.variables |= {"OZONE__S3__DRAIN_DELAY": "0s", "OZONE__FS__DRAIN_DELAY": "0s"}
        self.install()

    def install(self) -> None:
        """Leaves the host as a package does."""
        if self.data.exists():
            self.data.rename(self.directory / f"lost-{random.getrandbits(32)}")
        self.config.write_text(SETTINGS)
        self.data.mkdir(0o750)
        if IS_ROOT:
            os.chown(self.data, NOBODY, NOBODY)

    def start(self, line: str = "server", **variables: str) -> None:
        """Starts `ozone server`, and waits for its notification as systemd does."""
        with self.notifications(line, **variables) as messages:
            assert any("READY=1" in message.splitlines() for message in messages), f"the start failed:\n{self.log()}"

    @contextmanager
    def notifications(self, line: str = "server", **variables: str) -> Iterator[Iterator[str]]:
        """Starts `ozone server`, and yields its messages to the service manager, which end when it exits."""
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
            path = self.directory / f"notify-{random.getrandbits(32)}"
            manager.bind(str(path))
            path.chmod(0o666)
            self.spawn(line, NOTIFY_SOCKET=str(path), **variables)
            process, deadline = self.processes["server"], time.monotonic() + TIMEOUT

            def receive() -> Iterator[str]:
                while True:
                    assert time.monotonic() < deadline, f"the expected notification did not arrive:\n{self.log()}"
                    has_exited = process.poll() is not None
                    if select.select([manager], [], [], 0.1)[0]:
                        yield manager.recv(4096).decode()
                    elif has_exited:
                        return

            yield receive()

    def children(self) -> dict[str, int]:
        """Returns the process ID of each running role."""
        found = {}
        for pid in children(self.pid("server")):
            try:
                found[Path(f"/proc/{pid}/cmdline").read_text().split("\0")[1]] = pid
            except (OSError, IndexError):
                continue  # The process has ended.
        return found

    def roles(self) -> list[str]:
        configured = self.variables.get("OZONE__CLUSTER__ROLES")
        return configured.split(",") if configured else list(self.children())

    def kill(self, *names: str) -> None:
        """Kills `ozone server`, and waits until its roles have ended with it."""
        process = self.processes.get("server")
        roles = children(process.pid) if process and process.poll() is None else []
        super().kill(*names)
        wait_for("the roles have ended", lambda: not any(map(is_running, roles)))

    def log(self, name: str = "server") -> str:
        return super().log(name)

    def has_logged(self, role: str, text: str) -> bool:
        return any(line.startswith(f"[{role}]") and text in line for line in self.log().splitlines())


def is_running(pid: int) -> bool:
    """Returns whether any thread is left. The main thread can be a zombie while another still holds the file locks."""
    try:
        state = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0]
        return state != "Z" or len(os.listdir(f"/proc/{pid}/task")) > 1
    except OSError:
        return False


def join_command(output: str) -> str:
    """Returns the command that `ozone init` or `ozone admin token create` printed."""
    return next(line.strip() for line in output.splitlines() if "ozone join" in line)


def form_cluster(hosts: Sequence[Server], managers: int) -> Cluster:
    """Starts a new cluster whose first hosts are the managers. Does not wait until it is ready."""
    first, others = hosts[0], hosts[managers:]
    names = ",".join(host.name if host.machine else host.address for host in hosts[:managers])
    founded = first.run(f"init --managers {names}")
    first.start()
    for host in hosts[1:managers]:
        host.run(join_command(founded))
        host.start()
    if others:
        first.wait_until_live("scm")
        join = first.run(f"admin token create --role host --uses {len(others)}")
        for host in others:
            host.run(join_command(join))
            host.start()
    return Cluster(hosts, managers)
