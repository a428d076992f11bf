"""The cluster of an optional load, which the load may stop and start again."""

import json
import os
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import replace
from glob import glob
from pathlib import Path
from typing import Any

from ..processes import Server, cpu_seconds, in_cgroup, resident_bytes, run, session_of, wait_for
from ..results import Sample
from ..systems import o3
from .s3 import parse_report

Samples = Iterator[tuple[str, Sample]]
TIMEOUT_SECONDS = 3600


class Turn:
    """Runs commands on a cluster with one process per role. Their working directory is `directory`."""

    def __init__(self, program: Path, directory: Path, scale: float, cgroup: Path | None = None) -> None:
        self.program, self.directory, self.scale = program, directory, scale
        self._wrapper = in_cgroup(cgroup) if cgroup else []
        self._stack = ExitStack()

    def count(self, number: int, minimum: int = 1) -> int:
        """Scales a number of keys or requests."""
        return max(round(number * self.scale), minimum)

    def duration(self, seconds: float) -> str:
        """Returns the option of `ozone freon` for a scaled duration."""
        return f"--duration={self.count(round(seconds * 1000), 500)}ms"

    def start(self, *flags: str, variable: str = "") -> Sample:
        """Starts the cluster, with `variable` as NAME=VALUE, and returns the time until it accepts writes."""
        (self.directory / "data/cluster.env").unlink(missing_ok=True)
        began = time.monotonic()
        wrapper = [*self._wrapper, *(["env", variable] if variable else [])]
        self.cluster = o3.start(self._stack, self.directory, self.program, ["--processes", *flags], wrapper)
        self.ozone("admin safemode wait --wait-timeout=10min")
        return Sample(time.monotonic() - began, server_memory_bytes=resident_bytes(self.cluster.pids))

    def stop(self) -> None:
        """Stops the cluster gracefully."""
        o3.stop(self.program, self.cluster)
        self.close()

    def close(self) -> None:
        """Kills all processes of the cluster."""
        self._stack.close()

    def _set_roles(self, roles: dict[str, int]) -> None:
        self.cluster.variables["OZONE_PIDS"] = " ".join(f"{role}={pid}" for role, pid in roles.items())

    def kill(self, role: str) -> None:
        """Kills the process of one role, such as `dn2`."""
        roles = o3.roles(self.cluster.variables)
        pid = roles.pop(role)
        os.kill(pid, signal.SIGKILL)
        # The process keeps its locks until its last thread has exited.
        wait_for(f"{role} to exit", lambda: session_of(pid) is None and len(glob(f"/proc/{pid}/task/*")) < 2)
        self._set_roles(roles)

    def restart(self, role: str) -> None:
        """Kills the process of one role and starts it again, without waiting until it serves."""
        words, variables = o3.invocation(o3.roles(self.cluster.variables)[role])
        self.kill(role)
        server = self._stack.enter_context(Server([*self._wrapper, *words], self.directory / f"{role}.log", variables))
        self._set_roles(o3.roles(self.cluster.variables) | {role: server.pid})

    def wait_for(self, goal: str, condition: Callable[[], object]) -> None:
        """Waits for background work. The checks are rare, so that they cost the servers little."""
        wait_for(goal, condition, timeout=TIMEOUT_SECONDS, pause=1)

    def ozone(self, line: str) -> str:
        """Runs a command, and returns its output."""
        variables = self.cluster.variables | {"OZONE_CONFIG": f"{self.directory}/data/ozone.toml", "OZONE_PIDS": ""}
        return run([self.program, *line.split()], variables, timeout=TIMEOUT_SECONDS, cwd=self.directory)

    def containers(self) -> list[dict[str, Any]]:
        """Returns the containers that are not deleted."""
        return [it for it in json.loads(self.ozone("admin container list --all --json")) if it["state"] != "DELETED"]

    def pids(self, role: str) -> list[int]:
        """Returns the processes whose role starts with `role`."""
        return [pid for name, pid in o3.roles(self.cluster.variables).items() if name.startswith(role)]

    def measure(self, action: Callable[[], object], role: str = "") -> Sample:
        """Adds the CPU time and peak memory of a role, or of all, to the action's sample or else to its duration."""
        pids, began = self.pids(role), time.monotonic()
        before, result = cpu_seconds(pids), action()
        sample = result if isinstance(result, Sample) else Sample(time.monotonic() - began)
        peak = counter(pids, "status", "VmHWM") << 10
        return replace(sample, server_cpu_seconds=cpu_seconds(pids) - before, server_memory_bytes=peak)

    def freon(self, line: str, role: str = "") -> Sample:
        """Measures a load generator."""
        return self.measure(lambda: parse_report(self.ozone(f"freon {line} --json --errors-max=1")), role)


def counter(pids: list[int], file: str, name: str) -> int:
    """Returns the sum of a field in the processes' files below /proc."""
    lines = (line.split() for pid in pids for line in Path(f"/proc/{pid}/{file}").read_text().splitlines())
    return sum(int(words[1]) for words in lines if words[0] == f"{name}:")
