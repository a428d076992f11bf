"""A host of a cluster: a directory, an IP address and the processes of `ozone` that run there."""

import json
import os
import random
import signal
import socket
import subprocess
import urllib.request
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

from . import IS_LONG, s3
from .machine import MACHINE_ENVIRONMENT, Machine, Network, children
from .program import ENVIRONMENT, Command, Variables, assert_failed, attempt, output, program, spawn
from .wait import TIMEOUT, wait_for

RPC_PORTS = {"scm": 9860, "om": 9862}
STATUS_PORTS = {"scm": 9876, "om": 9874, "datanode": 9882, "s3g": 19878, "httpfs": 14002, "console": 19888}
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def fetch(request: str | urllib.request.Request, timeout: float = 5 if IS_LONG else 40) -> str | None:
    """Returns the body of a response, or None unless the server responds with success."""
    try:
        with HTTP.open(request, timeout=timeout) as response:
            return str(response.read().decode())
    except OSError:
        return None


def reserve_loopback_network(lock: socket.socket) -> str:
    """Returns a /24 of 127.0.0.0/8 that no other test uses while `lock` is open, so that all can use the same ports."""

    def reserve() -> str | None:
        network = f"127.{random.randrange(2, 255)}.{random.randrange(256)}"
        try:
            lock.bind(f"\0ozone-test-{network}")
        except OSError:
            return None
        return network

    return wait_for("a loopback network is free", reserve)


class Host:
    """A host that runs each role as a separate process. It has a loopback address, or after `boot` its own machine.

    A `line` is the arguments of `ozone`, separated by spaces. `words` is the command that runs the program.
    """

    def __init__(self, directory: Path, address: str = "", words: Command | None = None) -> None:
        self.directory, self.name, self.address = directory, directory.name, address
        self.words = words or [program()]
        self.config, self.certificates = directory / "ozone.toml", directory / "certificates"
        self.variables = {"OZONE_CONFIG": str(self.config)}
        self.machine: Machine | None = None
        # Shell commands that set the limits of the processes which `start` starts.
        self.limits: list[str] = []
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self._log_offsets: dict[str, int] = {}
        directory.mkdir(exist_ok=True)

    def boot(self, network: Network, shared: Mapping[str, Path] | None = None) -> None:
        """Moves the host to a new machine with a new address. Its previous machine loses power."""
        installation = program().parents[1]
        same_paths = {str(path): path for path in (self.directory.parent, installation)}
        self.machine = network.boot(self.name, {**same_paths, **(shared or {})})
        self.address = self.machine.address
        for name in list(self.processes):
            self.wait(name)

    def configure(self, section: str, lines: str) -> None:
        """Adds lines to a section of the settings."""
        text, header = self.config.read_text(), f"[{section}]\n"
        self.config.write_text((text if header in text else text + header).replace(header, f"{header}{lines}\n"))

    def _command(self, line: str, limits: Command = ()) -> Command:
        prefix = self.machine.prefix if self.machine else []
        return [*prefix, *limits, *self.words, *line.removeprefix("ozone ").split()]

    def _environment(self) -> Variables:
        return (MACHINE_ENVIRONMENT if self.machine else ENVIRONMENT) | self.variables

    def attempt(self, line: str, **variables: str) -> subprocess.CompletedProcess[str]:
        return attempt(self._command(line), variables, base=self._environment())

    def run(self, line: str, **variables: str) -> str:
        return output(self.attempt(line, **variables))

    def json(self, line: str) -> Any:
        return json.loads(self.run(f"{line} --json"))

    def fails(self, line: str, cause: str, **variables: str) -> None:
        """Runs a command that must fail, and that must not change the settings or create a certificate."""

        def state() -> tuple[object, ...]:
            return self.config.exists() and self.config.read_text(), set(self.certificates.glob("*/identity.pem"))

        before = state()
        assert_failed(self.attempt(line, **variables), cause)
        assert state() == before, line

    def spawn(self, line: str, **variables: str) -> None:
        """Starts a command in the background. Its first word names its process and its log."""
        name = line.split()[0]
        log = self.directory / f"{name}.log"
        self._log_offsets[name] = log.stat().st_size if log.exists() else 0
        limits = ["sh", "-ec", "\n".join([*self.limits, 'exec "$@"']), "sh"] if self.limits else []
        self.processes[name] = spawn(self._command(line, limits), log, variables, base=self._environment())

    def start(self, line: str, **variables: str) -> None:
        """Starts a role, whose audit file is ROLE.audit."""
        self.spawn(f"{line} --set telemetry.audit_file={line.split()[0]}.audit", **variables)

    def pid(self, name: str) -> int:
        process = self.processes[name]
        assert process.returncode is None, f"{name} on {self.name} has exited, and its process ID may be reused"
        pid = process.pid
        # On a machine, the process is the child of nsenter.
        return wait_for(f"{name} on {self.name} runs", lambda: children(pid))[0] if self.machine else pid

    def signal(self, name: str, number: int) -> None:
        os.kill(self.pid(name), number)

    def wait(self, name: str, timeout: float = 120) -> int:
        """Waits until a process has ended, and returns its exit code."""
        code = self.processes[name].wait(timeout)
        del self.processes[name]
        return code

    def stop(self, name: str) -> None:
        self.signal(name, signal.SIGTERM)
        assert self.wait(name) == 0, f"{name} on {self.name} did not stop cleanly"

    def kill(self, *names: str) -> None:
        """Kills the named processes, or else all of them."""
        for name in names or list(self.processes):
            if self.processes[name].poll() is None and (not self.machine or self.machine.is_on):
                self.signal(name, signal.SIGKILL)
            self.wait(name)

    def log(self, name: str) -> str:
        """Returns the output of a process since its last start."""
        return (self.directory / f"{name}.log").read_bytes()[self._log_offsets[name] :].decode(errors="replace")

    def roles(self) -> list[str]:
        return list(self.processes)

    def status(self, role: str, path: str) -> str | None:
        """Returns a page of a role's status server, or None unless it responds with success."""
        process = self.processes.get(role) or self.processes.get("server")
        assert not process or process.poll() is None, f"{role} on {self.name} has exited"
        return fetch(f"http://{self.address}:{STATUS_PORTS[role]}{path}")

    def metric(self, role: str, name: str) -> float:
        """Returns the sum of a metric's series. `name` may include all labels of one series."""
        page = self.status(role, "/metrics")
        assert page, f"{role} on {self.name} serves no metrics"
        return sum(float(line.split()[-1]) for line in page.splitlines() if line.startswith((f"{name} ", f"{name}{{")))

    def wait_until_live(self, role: str) -> None:
        wait_for(f"{role} on {self.name} has started", lambda: self.status(role, "/health/live"))

    def wait_until_ready(self, *roles: str, timeout: float = TIMEOUT) -> None:
        """Waits for the given roles, or else for all of them."""
        for role in roles or self.roles():
            wait_for(f"{role} on {self.name} is ready", partial(self.status, role, "/health/ready"), timeout)

    def wait_for_voters(self, count: int, timeout: float = TIMEOUT) -> None:
        """Waits until both groups have exactly `count` members, and all of them are healthy voters."""

        def states() -> list[list[tuple[str, bool]]]:
            groups = [self.json(f"admin {role} roles")["members"] for role in RPC_PORTS]
            return [[(it["health"], it["role"] in ("LEADER", "FOLLOWER")) for it in group] for group in groups]

        wait_for(f"both groups have {count} voters", states, timeout, expected=[[("HEALTHY", True)] * count] * 2)

    def access_key(self, user: str = "alice") -> s3.Keys:
        return s3.exported(self.run(f"s3 getsecret -u {user} -e"))

    def s3(self, keys: s3.Keys | None = None, service: str = "s3") -> Any:
        """Returns a client of this host's gateway, by default with the key of `alice`."""
        return s3.client(f"http://{self.address}:9878", keys or self.access_key(), service)
