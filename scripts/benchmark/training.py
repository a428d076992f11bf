"""The load from which profile-guided optimization learns which code is hot."""

import contextlib
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

from .loads.hadoop import HadoopClient
from .loads.s3 import Load, S3Client
from .machine import scratch
from .processes import run
from .systems import o3
from .systems.cluster import Cluster

SCALE = 0.5
NATIVE_LOADS = (
    "ockg -b replicated -s 16MiB -n 8 -t 4",
    "ockv -b replicated -s 16MiB -n 8 -t 4",
    "ockg -b replicated -p small -s 4KiB -n 2000 -t 16",
    "ockv -b replicated -p small -s 4KiB -n 2000 -t 16",
    f"ockg -b coded -r {o3.ERASURE_CODE} -s 16MiB -n 8 -t 4",
    "ockv -b coded -s 16MiB -n 8 -t 4",
    "hg -b synced -s 4KiB -n 1000 -t 4",
    "ommg -b keys -n 20000 -t 64",
    "ommg -b keys -o stat -k 20000 -n 20000 -t 64",
    "ommg -b keys -o list -k 20000 -n 50 -t 2 --batch 1000",
)


@contextlib.contextmanager
def _cluster(program: Path, parent: Path, flags: Sequence[str]) -> Iterator[Cluster]:
    """Yields a cluster, and then stops it gracefully, because a process writes its counters when it exits."""
    print(f"training on `ozone dev {' '.join(flags)}`", file=sys.stderr)
    with ExitStack() as stack:
        directory = stack.enter_context(scratch(parent, "o3"))
        cluster = o3.start(stack, directory, program, flags)
        yield cluster
        o3.stop(program, cluster)


def _s3(program: Path, cluster: Cluster) -> None:
    client = S3Client(program, cluster, SCALE)
    client.warm_up()
    list(client.small_objects())
    list(client.large_objects())
    put = Load("put", "mixed", clients=8, size="64KiB", count=1000)
    client.send(put)
    client.send(replace(put, request="get=45,head=30,put=20,list=5", keys=put.count))
    client.send(replace(put, request="delete-many", keys=put.count, clients=1, count=1))


def _hadoop(client: HadoopClient, cluster: Cluster) -> None:
    list(client.operations(cluster, "hflush", SCALE))
    list(client.dfsio(cluster, SCALE / 4))
    client.remove(cluster)


def train(program: Path, classpath: str, directory: Path) -> None:
    """Runs each protocol on an instrumented program: with shared memory, with TCP and TLS, and in one process."""
    with contextlib.closing(HadoopClient(classpath, directory)) as hadoop:
        with _cluster(program, directory, ["--processes"]) as cluster:
            _s3(program, cluster)
            _hadoop(hadoop, cluster)
        with _cluster(program, directory, ["--processes", "--set=datanode.local=false", "--secure"]) as cluster:
            _s3(program, cluster)
        with _cluster(program, directory, [f"--datanodes={o3.ERASURE_CODE_DATANODES}"]) as cluster:
            cluster.open_console()
            for load in NATIVE_LOADS:
                run([program, "freon", *load.split()], cluster.variables)
