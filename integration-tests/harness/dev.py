"""Runs an `ozone dev` cluster on free ports.

The browser tests use this module with the system's Python, so it imports only the standard library.
"""

import json
import os
import select
import shlex
import signal
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from .daemon import wait_until_ready
from .pidfd import open_process, send_signal
from .program import Variables, attempt, output, program, run, spawn

LISTENERS = "s3 s3-tls s3-http hdfs webhdfs webhdfs-tls om om-http scm scm-http datanode datanode-http console".split()
ANY_PORTS = [f"--{listener}-port=0" for listener in LISTENERS]


@dataclass(frozen=True)
class User:
    name: str
    access_key: str
    secret_key: str


@dataclass
class Role:
    """A role as `ozone dev status` shows it: `om`, `scm`, `dn1`, `s3g`, `console` and so on."""

    role: str
    pid: int
    address: str
    http_address: str


class DevCluster:
    """A running cluster, which `dev_cluster` creates.

    `environment` has the variables of `cluster.env`: the endpoints, and the credentials of the admin.
    """

    def __init__(self, directory: Path, cleanup: ExitStack, variables: Variables | None) -> None:
        self.directory = directory
        self.data = directory / "data"
        *assignments, _export = (self.data / "cluster.env").read_text().splitlines()
        self.environment = dict(shlex.split(line)[0].split("=", 1) for line in assignments)
        # `ozone freon` measures these processes, and a test may have killed some.
        del self.environment["OZONE_PIDS"]
        self.roles: dict[str, Role] = {}
        self._cleanup = cleanup
        self._variables = variables
        # Unlike a process ID, a pidfd never comes to mean another process.
        self._pidfds: dict[str, int] = {}
        self._commands: dict[str, list[str]] = {}

    def ozone(self, *arguments: str | Path) -> str:
        """Runs an `ozone` command as the admin, and returns its output. The command must succeed."""
        return run([program(), *arguments], self.environment | {"HOME": str(self.directory)}, cwd=self.directory)

    def create_user(self, name: str) -> User:
        """Creates an ordinary user with an access key."""
        keys = json.loads(self.ozone("s3", "getsecret", f"--user={name}", "--json"))
        return User(name, keys["accessKey"], keys["secretKey"])

    def kill(self, role: str) -> None:
        """Sends SIGKILL to a role unless it is down, and waits for its exit. Without `--processes`, all roles die."""
        _kill(self._pidfds[role])

    def restart(self, role: str, edit: Callable[[list[str]], list[str]] = list) -> None:
        """Kills a role of a cluster with `--processes`, and starts it again. Does not wait until it is ready.

        `edit` returns the command line, given the original one.
        """
        self.kill(role)
        process = spawn(edit(self._commands[role]), self.data / f"log/{role}.err", self._variables)
        self._cleanup.callback(process.wait)
        self._track(role, process.pid)

    def _find_roles(self) -> None:
        # The command lists the roles and fails if one is not ready, as in a cluster that awaits a finalization.
        listed = attempt([program(), "dev", "status", f"--data={self.data}", "--json"], self.environment)
        for status in json.loads(listed.stdout or output(listed)):
            role = Role(status["role"], status["pid"], status["address"], status["http_address"])
            self.roles[role.role] = role
            self._track(role.role, role.pid)
            self._commands[role.role] = Path(f"/proc/{role.pid}/cmdline").read_text().split("\0")[:-1]

    def _track(self, role: str, pid: int) -> None:
        self.roles[role].pid = pid
        self._pidfds[role] = pidfd = open_process(pid)
        self._cleanup.callback(os.close, pidfd)
        self._cleanup.callback(_kill, pidfd)


def _kill(pidfd: int) -> None:
    with suppress(ProcessLookupError):  # The process has exited already.
        send_signal(pidfd, signal.SIGKILL)
    select.select([pidfd], [], [])


@contextmanager
def dev_cluster(
    directory: Path,
    *flags: str,
    settings: Sequence[str] = (),
    variables: Variables | None = None,
    server: Path | None = None,
) -> Iterator[DevCluster]:
    """Yields a cluster that is ready, and ends its processes after the block.

    `directory` comes from `logs.scratch_directory`, `flags` are those of `ozone dev`, and each of the `settings` is
    `SECTION.KEY=VALUE`. The roles start with the environment variables in `variables`, and run the program
    `server` if one is given.
    """
    data, log = directory / "data", directory / "dev.log"
    # A cluster that has run before keeps its ports, because the members of a group store each other's addresses.
    ports = [] if (data / "ozone.toml").exists() else ANY_PORTS
    options = ports + [f"--set={setting}" for setting in settings]
    (data / "cluster.env").unlink(missing_ok=True)
    with ExitStack() as cleanup:
        process = spawn([server or program(), "dev", f"--data={data}", *options, *flags], log, variables)
        cleanup.callback(process.wait)
        # If the start fails, the roles are not known yet, and SIGTERM makes `ozone dev` stop them.
        cleanup.callback(process.terminate)
        wait_until_ready(process, log, (data / "cluster.env").exists)
        cluster = DevCluster(directory, cleanup, variables)
        cluster._find_roles()
        cluster.ozone("admin", "safemode", "wait")
        yield cluster
