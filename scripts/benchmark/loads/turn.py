"""The cluster of an optional load, which the load may stop and start again."""

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

from ..processes import cpu_seconds, resident_bytes, run
from ..results import Sample
from ..systems import o3
from .s3 import parse_report

Samples = Iterator[tuple[str, Sample]]
TIMEOUT_SECONDS = 3600


class Turn:
    """Runs commands on a cluster with one process per role. Their working directory is `directory`."""

    def __init__(self, program: Path, directory: Path, scale: float) -> None:
        self.program, self.directory, self.scale = program, directory, scale
        self._stack = ExitStack()

    def count(self, number: int, minimum: int = 1) -> int:
        """Scales a number of keys or requests."""
        return max(round(number * self.scale), minimum)

    def duration(self, seconds: float) -> str:
        """Returns the option of `ozone freon` for a scaled duration."""
        return f"--duration={self.count(round(seconds * 1000), 500)}ms"

    def start(self, *flags: str) -> Sample:
        """Starts the cluster, and returns the time until it accepts writes."""
        (self.directory / "data/cluster.env").unlink(missing_ok=True)
        began = time.monotonic()
        self.cluster = o3.start(self._stack, self.directory, self.program, ["--processes", *flags])
        self.ozone("admin safemode wait --wait-timeout=10min")
        return Sample(time.monotonic() - began, server_memory_bytes=resident_bytes(self.cluster.pids))

    def stop(self) -> None:
        """Stops the cluster gracefully."""
        o3.stop(self.program, self.cluster)
        self.close()

    def close(self) -> None:
        """Kills all processes of the cluster."""
        self._stack.close()

    def ozone(self, line: str) -> str:
        """Runs a command, and returns its output."""
        variables = self.cluster.variables | {"OZONE_CONFIG": f"{self.directory}/data/ozone.toml", "OZONE_PIDS": ""}
        return run([self.program, *line.split()], variables, timeout=TIMEOUT_SECONDS, cwd=self.directory)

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
