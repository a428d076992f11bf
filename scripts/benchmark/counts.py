"""Counts the instructions and system calls per request with Valgrind's Callgrind, and compares two programs.

Counts depend much less on other activity than times do. Valgrind also runs one thread at a time, so the number of
cores does not matter.
"""

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from . import valgrind
from .errors import BenchmarkError
from .loads.hadoop import FILES_PER_DIRECTORY, HadoopClient
from .loads.s3 import Load, S3Client
from .machine import scratch
from .report.figures import number, table, workload_name
from .systems import o3
from .systems.cluster import Cluster
from .testbed import Installation
from .valgrind import Counts

TOLERANCES = {"instructions": 0.15, "system calls": 0.20}
PASSES = 3
SMALL_REQUESTS, LISTINGS = 40, 10
# Every 30 s, the roles render their metrics, which costs more than some workloads. One idle period per pass could meet
# that job in every pass, but several in a row cannot.
IDLE_PERIODS, IDLE_SECONDS = 6, 1

Step = tuple[str, int, Callable[[], object]]
"""A workload, its number of requests, and the function that sends them."""
During = Callable[[Callable[[], object]], tuple[Counts, float]]
"""A function that runs an action, and returns its counts and its seconds."""


def _s3_steps(client: S3Client) -> Iterator[Step]:
    small = Load("put", "small", clients=1, count=SMALL_REQUESTS)
    large = Load("put", "large", clients=1, size="10MiB", count=1)
    for load, suffix in ((small, ""), (large, "-large")):
        yield f"s3-put{suffix}", load.count, partial(client.send, load)
        for request in ("get",) if suffix else ("get", "head", "delete"):
            following = replace(load, request=request, keys=load.count)
            yield f"s3-{request}{suffix}", load.count, partial(client.send, following)


def _filesystem_steps(client: HadoopClient, cluster: Cluster) -> Iterator[Step]:
    repeat = partial(client.repeat, cluster, threads=1, files=FILES_PER_DIRECTORY)
    repeat("create", count=FILES_PER_DIRECTORY)
    # The last step restores the deleted files for the next pass.
    for operation in ("stat", "open", "list", "hflush", "delete", "create"):
        count = LISTINGS if operation == "list" else SMALL_REQUESTS
        yield f"fs-{operation}", count, partial(repeat, operation, count=count)


def per_request(passes: Sequence[tuple[Counts, float]], idle: Sequence[tuple[Counts, float]], requests: int) -> Counts:
    """Returns the counts per request, given the counts and the seconds of each pass and of each idle period.

    Heartbeats add more to a slow pass than to a fast one, so their share is subtracted. First uses and periodic jobs
    only add to some passes, so the lowest result counts.
    """
    result = {}
    for name in TOLERANCES:
        idle_rate = min(counts[name] / seconds for counts, seconds in idle)
        result[name] = min(counts[name] - idle_rate * seconds for counts, seconds in passes) / requests
    return result


def count_steps(steps: Sequence[Step], during: During, pause: Callable[[float], object]) -> dict[str, Counts]:
    """Returns the counts per request of each workload. `during` counts an action, and `pause` waits for some seconds.

    A negative count is an error, because no comparison with it could show a regression.
    """
    passes, idle = [], []
    for _ in range(PASSES):
        passes.append({workload: during(action) for workload, _, action in steps})
        idle += [during(partial(pause, IDLE_SECONDS)) for _ in range(IDLE_PERIODS)]
    result = {name: per_request([one[name] for one in passes], idle, requests) for name, requests, _ in steps}
    for workload, counts in result.items():
        if negative := [name for name, count in counts.items() if count < 0]:
            raise BenchmarkError(
                f"failed to count the {' and '.join(negative)} of {workload}: the result is negative, because the "
                "server did more in every idle period than under this load; check its background work"
            )
    return result


def _count(cluster: Cluster, groups: Sequence[Iterator[Step]]) -> dict[str, Counts]:
    counter = valgrind.Counter(cluster.directory, cluster.pids[0])
    return count_steps([step for group in groups for step in group], counter.during, time.sleep)


def measure(installation: Installation, directory: Path, with_s3: bool) -> dict[str, dict[str, Counts]]:
    """Returns the counts per request of each program and workload. One client loads a one-process cluster.

    The filesystem workloads run if the installation has Hadoop.
    """
    # The clusters stop before the pool waits for its threads, so that an error or Ctrl-C ends their work.
    with ThreadPoolExecutor() as pool, ExitStack() as stack:
        counting = {}
        for system, program in installation.programs.items():
            data = stack.enter_context(scratch(directory, system))
            hadoop = stack.enter_context(closing(HadoopClient(installation.classpath, data)))
            cluster = o3.start(stack, data, program, [], valgrind.wrapper(data))
            groups = [_s3_steps(S3Client(installation.programs["o3"], cluster))] if with_s3 else []
            groups += [_filesystem_steps(hadoop, cluster)] if installation.classpath else []
            counting[system] = pool.submit(_count, cluster, groups)
        return {system: future.result() for system, future in counting.items()}


@dataclass(frozen=True)
class Comparison:
    """One count per request of both programs."""

    workload: str
    name: str
    baseline: float
    current: float

    @property
    def is_regression(self) -> bool:
        """Whether the count rose by more than its tolerance."""
        return self.current > self.baseline * (1 + TOLERANCES[self.name])


def compare(baseline: Mapping[str, Counts], current: Mapping[str, Counts]) -> list[Comparison]:
    """Pairs the counts of the two programs."""
    return [Comparison(w, name, baseline[w][name], current[w][name]) for name in TOLERANCES for w in current]


def report(comparisons: list[Comparison]) -> str:
    """Returns the comparisons as a Markdown table."""
    rows = [
        [
            workload_name(c.workload),
            c.name,
            number(c.baseline),
            number(c.current),
            f"{c.current / c.baseline:.2f}" if c.baseline > 0 else "",
            f"REGRESSION of more than {TOLERANCES[c.name]:.0%}" if c.is_regression else "ok",
        ]
        for c in comparisons
    ]
    return table(["Request", "Count", "Baseline", "Current", "Ratio", "Result"], rows)
