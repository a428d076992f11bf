"""Counts the network and disk bytes that one Hadoop client causes with files of several blocks and with Parquet."""

import contextlib
import os
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from pathlib import Path

from . import network
from .catalog import DATA_SHARDS, LARGE_FILES, MIB, PARITY_SHARDS
from .loads.hadoop import ROOT, HadoopClient
from .loads.turn import Samples, counter
from .machine import file_sizes, scratch
from .processes import wait_for
from .recorder import Recorder
from .results import Results, Sample
from .rounds import turn_order
from .systems.cluster import Cluster
from .testbed import Testbed

HOSTS, LINK_MBIT = DATA_SHARDS + PARITY_SHARDS, 1000
FILE_BYTES, TABLE_BYTES = 512 * MIB, 120 * MIB
DATA_BYTES = 3 * (2 * FILE_BYTES + TABLE_BYTES)
OLDER_HADOOP = "3.4.3"
TIMEOUT_SECONDS = 600
# The time in which the responses to reads that a client has abandoned still arrive.
TRAILING_SECONDS = 1


def _evict(directory: Path) -> None:
    """Drops the synced files below `directory` from the page cache."""
    for path in (path for path, size in file_sizes(directory).items() if size):
        with contextlib.suppress(FileNotFoundError), open(path, "rb") as file:  # The servers may delete files.
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


@dataclass(frozen=True)
class Turn:
    """The workloads of one system."""

    cluster: Cluster
    switch: network.Switch
    scale: float

    def _measure(self, client: HadoopClient, disk_counter: str, *words: object) -> Sample:
        self.cluster.settle()
        _evict(self.cluster.directory)
        traffic, disk = self.switch.traffic(), counter(self.cluster.pids, "io", disk_counter)
        sample, (wanted,) = client.call(self.cluster, *words)
        time.sleep(TRAILING_SECONDS)
        self.cluster.settle()
        sent, busiest = self.switch.traffic().since(traffic)
        disk = counter(self.cluster.pids, "io", disk_counter) - disk
        return replace(sample, bytes=int(wanted), network_bytes=sent, busiest_link_bytes=busiest, disk_bytes=disk)

    def run(self, client: HadoopClient, older_client: HadoopClient) -> Samples:
        """Runs each workload with cold caches."""
        wait_for("all datanodes", lambda: client.call(self.cluster, "datanodes", ROOT)[1] == [str(HOSTS)])
        size = max(round(FILE_BYTES * self.scale), MIB)
        yield "large-write", self._measure(client, "write_bytes", "write", f"{ROOT}/new", size)
        yield "large-write-older", self._measure(older_client, "write_bytes", "write", f"{ROOT}/older", size)
        yield "large-scan", self._measure(client, "read_bytes", "scan", f"{ROOT}/older")
        client.call(self.cluster, "write-table", f"{ROOT}/table", round(TABLE_BYTES * self.scale))
        yield "parquet-columns", self._measure(client, "read_bytes", "read-columns", f"{ROOT}/table")


def run(testbed: Testbed, results: Results, systems: Sequence[str], rounds: int, older_classpath: str) -> None:
    """Runs each system once in each round, on a new cluster."""
    start, results.link_mbit = time.monotonic(), LINK_MBIT
    with ExitStack() as clients:

        def new_client(classpath: str) -> HadoopClient:
            directory = clients.enter_context(scratch(testbed.directory, "client"))
            return clients.enter_context(
                closing(HadoopClient(classpath, directory, ["-Ddistributed=true"], TIMEOUT_SECONDS))
            )

        client, older_client = new_client(testbed.installation.classpath), new_client(older_classpath)
        for number in range(1, rounds + 1):
            recorder = Recorder(results, number, testbed.directory)
            for system in turn_order(systems, number):
                print(f"[{time.monotonic() - start:.0f} s] round {number}: {system}", file=sys.stderr)
                with recorder.expecting([system], LARGE_FILES), ExitStack() as stack:
                    directory = stack.enter_context(scratch(testbed.directory, system))
                    switch = stack.enter_context(network.switch(directory, HOSTS, LINK_MBIT))
                    cluster = testbed.start_on_hosts(stack, directory, system, switch)
                    recorder.add(system, Turn(cluster, switch, testbed.scale).run(client, older_client))
    results.seconds = round(time.monotonic() - start)
