"""S3 workloads, which `ozone freon s3kg` sends to every system."""

import json
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from ..catalog import one_client
from ..errors import BenchmarkError
from ..processes import cpu_seconds, environment, last_line, resident_bytes, wait_for
from ..results import Sample
from ..systems.cluster import Cluster

TIMEOUT_SECONDS = 60
SMALL_CLIENTS, LARGE_CLIENTS = 16, 4
LARGE_OBJECTS = 32
LIST_PAGE_KEYS = 1000


def parse_report(text: str, keys_each: int | None = None) -> Sample:
    """Reads the JSON report of `ozone freon`. A single failed request or short listing fails the workload."""
    report = json.loads(text)
    if report["errors"]:
        raise BenchmarkError(f"requests failed: {report['firstErrors'][0][:300]}")
    if not report["operations"]:
        raise BenchmarkError("no request finished")
    operation = report["operations"][-1]
    if keys_each is not None and operation["items"] != keys_each * operation["count"]:
        raise BenchmarkError(f"{operation['count']} listings returned {operation['items']} keys, not {keys_each} each")
    return Sample(
        seconds=report["seconds"],
        operations=operation["count"],
        bytes=operation["count"] * report["size"] if operation["mibPerSecond"] else 0,
        client_cpu_seconds=report["loadCpuSeconds"],
        p50_ms=operation["latencyMs"]["p50"],
        p99_ms=operation["latencyMs"]["p99"],
    )


@dataclass(frozen=True)
class Load:
    """Requests of one type. With `count`, the load ends after that many requests, and otherwise after `seconds`."""

    request: str
    prefix: str
    clients: int
    size: str = "4KiB"
    keys: int = 0
    count: int = 0
    seconds: float = 0
    seed: int = 1

    def arguments(self) -> list[str]:
        """Returns the arguments of `ozone freon s3kg`."""
        end = f"-n{self.count}" if self.count else f"--duration={max(round(self.seconds * 1000), 100)}ms"
        # Comparing large objects would take CPU from the servers, so only their length is checked.
        validate = ["--validate"] if self.size == "4KiB" else []
        options = [f"-m{self.request}", f"-p{self.prefix}", f"-t{self.clients}", f"-s{self.size}", f"-k{self.keys}"]
        return ["--json", "--errors-max=1", "--bucket=benchmark", f"--seed={self.seed}", *options, end, *validate]


@dataclass(frozen=True)
class S3Client:
    """Sends loads to one cluster. `scale` multiplies their durations and sizes."""

    program: Path
    cluster: Cluster
    scale: float = 1
    timeout: float = TIMEOUT_SECONDS

    def send(self, load: Load) -> Sample:
        """Runs a load, and measures the servers' CPU time during it."""
        variables = environment(self.cluster.variables | {"OZONE_PIDS": ""})
        before = cpu_seconds(self.cluster.pids)
        command = [str(self.program), "freon", "s3kg", *load.arguments()]
        try:
            done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=self.timeout)
        except subprocess.TimeoutExpired as error:
            raise BenchmarkError(f"the requests did not finish within {self.timeout:.0f} s") from error
        used = cpu_seconds(self.cluster.pids) - before
        if not done.stdout:
            raise BenchmarkError(last_line(done.stderr))
        sample = parse_report(done.stdout, keys_each=load.keys if load.request == "list" else None)
        return replace(sample, server_cpu_seconds=used, server_memory_bytes=resident_bytes(self.cluster.pids))

    def measure(self, load: Load) -> Sample:
        """Runs a load once the cluster is idle."""
        self.cluster.settle()
        return self.send(load)

    def warm_up(self) -> None:
        """Waits until the cluster accepts writes, and lets it allocate its first volumes, files and buffers."""
        small = Load("put", "warm", SMALL_CLIENTS, count=200)
        wait_for("the first writes", lambda: self.send(small))
        self.send(replace(small, request="get", keys=small.count, count=1000))
        self.send(Load("put", "warm-large", LARGE_CLIENTS, "10MiB", count=LARGE_CLIENTS))

    def small_objects(self) -> Iterator[tuple[str, Sample]]:
        """Writes, reads and deletes objects of 4 KiB, with many clients and then with one."""
        for clients, put_seconds, read_seconds in ((SMALL_CLIENTS, 2.5, 1.5), (1, 1.0, 0.5)):
            load = Load("put", f"small{clients}", clients, seconds=put_seconds * self.scale)
            name = one_client if clients == 1 else str
            put = self.measure(load)
            yield name("s3-put"), put
            load = replace(load, keys=put.operations, seconds=read_seconds * self.scale)
            yield name("s3-get"), self.measure(replace(load, request="get"))
            yield name("s3-head"), self.measure(replace(load, request="head"))
            yield name("s3-delete"), self.measure(replace(load, request="delete", count=put.operations))

    def listings(self) -> Iterator[tuple[str, Sample]]:
        """Lists a prefix that fills one page, with several clients and then with one."""
        self.send(Load("put", "listed", SMALL_CLIENTS, count=LIST_PAGE_KEYS))
        load = Load("list", "listed", LARGE_CLIENTS, keys=LIST_PAGE_KEYS, seconds=1.5 * self.scale)
        yield "s3-list", self.measure(load)
        yield one_client("s3-list"), self.measure(replace(load, clients=1, seconds=self.scale))

    def medium_objects(self) -> Iterator[tuple[str, Sample]]:
        """Writes and reads objects of 128 KiB and of 1 MiB."""
        for name, size in (("128k", "128KiB"), ("1m", "1MiB")):
            yield from self._write_and_read(Load("put", name, SMALL_CLIENTS, size, seconds=2 * self.scale))

    def large_objects(self) -> Iterator[tuple[str, Sample]]:
        """Writes and reads objects of 10 MiB."""
        count = max(round(LARGE_OBJECTS * self.scale), LARGE_CLIENTS)
        yield from self._write_and_read(Load("put", "large", LARGE_CLIENTS, "10MiB", count=count))

    def _write_and_read(self, load: Load) -> Iterator[tuple[str, Sample]]:
        put = self.measure(load)
        yield f"s3-put-{load.prefix}", put
        get = replace(load, request="get", keys=put.operations, count=0, seconds=2 * self.scale)
        yield f"s3-get-{load.prefix}", self.measure(get)
