"""Measures throughput and network bytes on clusters of several sizes, whose hosts have limited links.

The load and the data grow with the hosts, so a system that scales needs the same time at every size.
"""

import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from . import network
from .catalog import DFSIO, KIB, LINK_WORKLOADS, MIB, S3_TRANSFERS, SYSTEMS, TERASORT, on_hosts, product
from .loads.hadoop import ROOT, HadoopClient
from .loads.s3 import Load, S3Client
from .machine import busy_seconds, scratch
from .processes import cpu_seconds, wait_for
from .recorder import Recorder
from .results import Results, Sample
from .rounds import turn_order
from .systems import o3
from .systems.cluster import Cluster
from .testbed import Testbed

# Placement is random, so each host needs several files and several transfers at a time to keep its link busy.
TASKS_PER_HOST, FILES_PER_HOST = 4, 8
FILE_BYTES = 3 * MIB  # This is one full stripe of the erasure code.
TERASORT_BYTES_PER_HOST = 8_000_000
DATA_BYTES_PER_HOST = 3 * 2 * (FILES_PER_HOST * FILE_BYTES + TERASORT_BYTES_PER_HOST)
WARM_UP_SHARE = 1 / 9
TIMEOUT_SECONDS = 600

Samples = Iterator[tuple[str, Sample]]


@dataclass(frozen=True)
class Turn:
    """The workloads of one system on one set of hosts."""

    cluster: Cluster
    switch: network.Switch
    mbit: int
    scale: float

    @property
    def hosts(self) -> int:
        """The number of storage hosts."""
        return len(self.switch.storage)

    def _file_kib(self, share: float = 1) -> int:
        return max(round(FILE_BYTES * self.scale * share / KIB), 1)

    def _measure(self, workload: str, action: Callable[[], Sample]) -> tuple[str, Sample]:
        self.cluster.settle()
        before = self.switch.traffic()
        start, busy, server_cpu = time.monotonic(), busy_seconds(), cpu_seconds(self.cluster.pids)
        sample = action()
        cpu_utilization = (busy_seconds() - busy) / (time.monotonic() - start)
        sample = replace(sample, server_cpu_seconds=cpu_seconds(self.cluster.pids) - server_cpu)
        sent, busiest = self.switch.traffic().since(before)
        return on_hosts(workload, self.hosts), replace(
            sample,
            network_bytes=sent,
            busiest_link_bytes=busiest,
            link_utilization=busiest * 8 / (self.mbit * 1e6 * sample.seconds),
            cpu_utilization=cpu_utilization,
        )

    def _job(self, client: HadoopClient, name: str, size: int) -> Sample:
        sample, own_seconds = client.call(self.cluster, name, ROOT, size)
        return replace(sample, bytes=size, seconds=float(own_seconds[0]) if own_seconds else sample.seconds)

    def dfsio(self, client: HadoopClient) -> Samples:
        """Runs TestDFSIO's write and read, after a small run that warms up the JVMs."""
        wait_for("all datanodes", lambda: client.call(self.cluster, "datanodes", ROOT)[1] == [str(self.hosts)])
        files = self.hosts * FILES_PER_HOST
        for name in DFSIO:
            self._job(client, name, files * self._file_kib(WARM_UP_SHARE) * KIB)
        for name in DFSIO:
            yield self._measure(name, partial(self._job, client, name, files * self._file_kib() * KIB))

    def terasort(self, client: HadoopClient) -> Samples:
        """Runs TeraGen and TeraSort, after a small run. The sort counts only if its output is valid."""
        size = round(self.hosts * TERASORT_BYTES_PER_HOST * self.scale)
        for name in TERASORT:
            client.call(self.cluster, name, f"{ROOT}/warm", round(size * WARM_UP_SHARE))
        yield self._measure("teragen", partial(self._job, client, "teragen", size))
        sort = self._measure("terasort", partial(self._job, client, "terasort", size))
        client.validate_sort(self.cluster, size)
        yield sort

    def _send(self, program: Path, loads: Sequence[Load]) -> Sample:
        """Sends a load to each host's S3 endpoint at the same time, as a load balancer would."""

        def send(endpoint: str, load: Load) -> Sample:
            cluster = replace(self.cluster, variables=self.cluster.variables | {"OZONE_S3_ENDPOINT": endpoint})
            return S3Client(program, cluster, timeout=TIMEOUT_SECONDS).send(load)

        start = time.monotonic()
        with ThreadPoolExecutor(len(loads)) as pool:
            samples = list(pool.map(send, self.cluster.s3_endpoints, loads))
        return Sample(time.monotonic() - start, bytes=sum(sample.bytes for sample in samples))

    def s3(self, program: Path) -> Samples:
        """Writes objects, and then reads as many, which each host's client picks at random from all of them."""
        warm_up = Load("put", "warm", TASKS_PER_HOST, f"{self._file_kib(WARM_UP_SHARE)}KiB", count=TASKS_PER_HOST)
        self._send(program, [warm_up])  # This creates the bucket.
        self._send(program, [replace(warm_up, prefix=f"warm{n}") for n in range(self.hosts)])
        put = Load("put", "large", TASKS_PER_HOST, f"{self._file_kib()}KiB", count=FILES_PER_HOST)
        puts = [replace(put, keys=n * put.count) for n in range(self.hosts)]
        yield self._measure("s3-write", partial(self._send, program, puts))
        gets = [replace(put, request="get", keys=self.hosts * put.count, seed=n) for n in range(self.hosts)]
        yield self._measure("s3-read", partial(self._send, program, gets))


def _run_turn(testbed: Testbed, recorder: Recorder, client: HadoopClient, system: str, hosts: int) -> None:
    installation, mbit = testbed.installation, recorder.results.link_mbit
    with ExitStack() as stack:
        directory = stack.enter_context(scratch(testbed.directory, system))
        switch = stack.enter_context(network.switch(directory, hosts, mbit))
        turn = Turn(testbed.start_on_hosts(stack, directory, system, switch), switch, mbit, testbed.scale)
        groups = {
            DFSIO: turn.dfsio(client),
            TERASORT: turn.terasort(client),
            S3_TRANSFERS: turn.s3(installation.programs["o3"]),
        }
        for workloads, samples in groups.items():
            if workloads[0] in LINK_WORKLOADS[system]:
                with recorder.expecting([system], [on_hosts(workload, hosts) for workload in workloads]):
                    if workloads != S3_TRANSFERS:
                        installation.require("hdfs")
                    recorder.add(system, samples)
        # A write that drops a replica sends fewer bytes, so the reader must know about it.
        if product(system) == "o3" and o3.has_lost_redundancy(installation.programs["o3"], turn.cluster, switch):
            recorder.results.notes.append(f"**Some blocks lacked replicas** ({SYSTEMS[system]}, {hosts} hosts).")


def run(testbed: Testbed, results: Results, turns: dict[int, list[str]], mbit: int, rounds: int, file: Path) -> None:
    """Runs the systems for each number of storage hosts in `turns`, and saves the results to `file` after each."""
    start = time.monotonic()
    results.link_mbit = mbit
    results.notes.append(f"Each link carried at most {mbit} Mbit/s, or {mbit * 1e6 / 8 / MIB:.2f} MiB/s, each way.")
    for hosts, systems in turns.items():
        # The systems share a client, which stays warm and compares their sorted rows.
        tasks, files = hosts * TASKS_PER_HOST, hosts * FILES_PER_HOST
        options = ["-Xmx3g", "-Ddistributed=true", f"-Dtasks={tasks}", f"-Dfiles={files}"]
        with (
            scratch(testbed.directory, "client") as directory,
            closing(HadoopClient(testbed.installation.classpath, directory, options, TIMEOUT_SECONDS)) as client,
        ):
            for number, system in ((n, system) for n in range(1, rounds + 1) for system in turn_order(systems, n)):
                recorder, elapsed = Recorder(results, number, testbed.directory), time.monotonic() - start
                print(f"[{elapsed:.0f} s] round {number}: {system} on {hosts} storage hosts", file=sys.stderr)
                with recorder.expecting([system], [on_hosts(workload, hosts) for workload in LINK_WORKLOADS[system]]):
                    _run_turn(testbed, recorder, client, system, hosts)
                results.seconds = round(time.monotonic() - start)
                results.save(file)
