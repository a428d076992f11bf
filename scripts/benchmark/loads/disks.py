"""One machine with several disks: O3 beside MinIO at equal parity, a conversion's effect on clients, and idle memory.

Each disk is a loop device with ext4, so this load needs root. The mounts are in a namespace that ends with the process.
"""

import ctypes
import json
import os
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from .. import programs
from ..catalog import GIB, PARITY_SHARDS, S3_LARGE, WORKLOADS
from ..errors import BenchmarkError
from ..processes import run, wait_for
from ..results import Sample
from ..systems import o3
from ..systems.cluster import Cluster
from ..systems.s3_peers import start_minio_on_drives
from .s3 import LARGE_CLIENTS, Load, S3Client
from .turn import Samples, Turn, counter

CLONE_NEWNS = 0x20000
DISKS, IDLE_DISKS, DISK_BYTES = 6, 12, 32 * GIB
IDLE_SECONDS, CONVERSION_SECONDS = 30, 8
COMPARED = ("s3-put", "s3-get", *S3_LARGE)


def prepare() -> Path:
    """Returns MinIO's program, and downloads it if it is missing."""
    return programs.peer("minio")


@contextmanager
def _disks(directory: Path, count: int) -> Iterator[list[Path]]:
    """Mounts sparse, empty disks. They bypass the page cache of their files, as real disks would."""
    with ExitStack() as stack:
        disks = [directory / f"drive{number}" for number in range(1, count + 1)]
        for disk in disks:
            disk.mkdir(parents=True)
            image = disk.with_suffix(".image")
            image.touch()
            stack.callback(image.unlink)
            os.truncate(image, DISK_BYTES)
            run(["mkfs.ext4", "-q", "-E", "nodiscard,lazy_journal_init=1", image])
            run(["mount", "-o", "loop,noinit_itable", image, disk])
            stack.callback(run, ["umount", "--lazy", disk])
            run(["losetup", "--direct-io=on", run(["findmnt", "--noheadings", "--output=SOURCE", disk]).strip()])
        yield disks


@contextmanager
def _o3(turn: Turn, count: int) -> Iterator[Cluster]:
    directory = turn.directory / f"o3-{count}"
    with _disks(directory, count) as disks, ExitStack() as stack:
        yield o3.start_on_disks(stack, directory, turn.program, disks)


def _requests(name: str, client: S3Client) -> Samples:
    client.warm_up()
    for workload, sample in (*client.small_objects(), *client.large_objects()):
        if workload in COMPARED:
            yield f"{WORKLOADS[workload].label}, {name}", sample


def _conversion(turn: Turn, client: S3Client) -> Samples:
    """Sends the same loads before and during a conversion, which has more to copy than they last."""
    client.send(Load("put", "converted", LARGE_CLIENTS, "10MiB", count=turn.count(200)))
    stored = client.send(Load("put", "foreground", 4, "256KiB", count=100))
    seconds = CONVERSION_SECONDS / 2 * turn.scale
    loads = {
        "GET": Load("get", "foreground", 4, "256KiB", keys=stored.operations, seconds=seconds),
        "PUT": Load("put", "written", 4, "256KiB", seconds=seconds),
    }
    for name, load in loads.items():
        yield f"{name} 256 KiB, before a conversion", client.measure(load)
    bucket = [*o3.on_disks(turn.program, client.cluster.directory), "sh", "bucket"]

    def progress(kind: str) -> int:
        return int(json.loads(run([*bucket, "info", "/s3v/benchmark", "--json"]))["conversion"][kind]["bytes"])

    run([*bucket, "convert", "/s3v/benchmark", "--replication=THREE", "--yes"])
    wait_for("the first converted object", lambda: progress("done"))
    started, done = time.monotonic(), progress("done")
    for name, load in loads.items():
        yield f"{name} 256 KiB, during a conversion", client.send(load)
    if not progress("left"):
        raise BenchmarkError("the conversion ended before the loads; use a larger --scale")
    yield "conversion beside these loads", Sample(time.monotonic() - started, bytes=progress("done") - done)


def compare(turn: Turn) -> Samples:
    """Yields the samples of O3 and of MinIO."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS) != 0:
        raise BenchmarkError(f"loop devices need root ({os.strerror(ctypes.get_errno())})")
    run(["mount", "--make-rprivate", "/"])
    directory = turn.directory / "minio"
    with _disks(directory, DISKS), ExitStack() as stack:
        minio = start_minio_on_drives(stack, directory, prepare(), DISKS, PARITY_SHARDS)
        yield from _requests("MinIO", S3Client(turn.program, minio, turn.scale))
    with _o3(turn, DISKS) as cluster:
        client = S3Client(turn.program, cluster, turn.scale)
        yield from _requests("O3", client)
        yield from _conversion(turn, client)
    with _o3(turn, IDLE_DISKS) as cluster:
        S3Client(turn.program, cluster).send(Load("put", "first", clients=1, count=1))
        time.sleep(IDLE_SECONDS * turn.scale)
        # The processes share the program's pages, which their resident sizes would each count.
        memory = counter(cluster.pids, "smaps_rollup", "Pss") << 10
        yield f"idle with {IDLE_DISKS} disks, O3", Sample(IDLE_SECONDS * turn.scale, server_memory_bytes=memory)
