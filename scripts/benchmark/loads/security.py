"""Sends the same load to a secure and an insecure cluster at the same time, so that noise affects both alike."""

from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

from ..results import Sample
from .s3 import LARGE_CLIENTS, SMALL_CLIENTS, Load, S3Client

READ_STARTS = 5
"""How often a read load starts. One cluster can stay ahead for a whole load, so several short ones are summed."""


def _total(samples: Sequence[Sample]) -> Sample:
    return Sample(
        seconds=sum(sample.seconds for sample in samples),
        operations=sum(sample.operations for sample in samples),
        bytes=sum(sample.bytes for sample in samples),
        server_cpu_seconds=sum(sample.server_cpu_seconds for sample in samples),
    )


def side_by_side(clients: Sequence[S3Client], scale: float) -> Iterator[tuple[str, list[Sample]]]:
    """Yields each workload with one sample per client."""
    small = Load("put", "small", SMALL_CLIENTS, count=max(round(3000 * scale), SMALL_CLIENTS))
    large = Load("put", "large", LARGE_CLIENTS, "10MiB", count=max(round(24 * scale), LARGE_CLIENTS))
    loads = {
        "s3-put": small,
        "s3-get": replace(small, request="get", keys=small.count, count=0, seconds=scale),
        "s3-head": replace(small, request="head", keys=small.count, count=0, seconds=scale),
        "s3-put-large": large,
        "s3-get-large": replace(large, request="get", keys=large.count, count=0, seconds=scale),
    }
    with ThreadPoolExecutor(len(clients)) as pool:
        for workload, load in loads.items():
            for client in clients:
                client.cluster.settle()
            count = 1 if load.request == "put" else READ_STARTS
            starts = [list(pool.map(S3Client.send, clients, [load] * len(clients))) for _ in range(count)]
            yield workload, [_total(samples) for samples in zip(*starts, strict=True)]
