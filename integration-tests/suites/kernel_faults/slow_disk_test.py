"""One datanode's disk becomes so slow that a request which waits for it takes 16 seconds."""

import statistics
import time
from collections.abc import Callable
from functools import partial

import pytest

from harness import IS_LONG
from harness.load import BUCKET
from harness.objects import Objects
from suites.kernel_faults.testbed import WITH_DISKS

pytestmark = pytest.mark.soak

OBJECT_BYTES = 256 << 10
DISK_SECONDS = 16
KEYS = [str(n) for n in range(200 if IS_LONG else 30)]


def measure(request: Callable[[str], object]) -> list[float]:
    """Returns the sorted latencies of one request for each key."""
    latencies = []
    for key in KEYS:
        started = time.monotonic()
        request(key)
        latencies.append(time.monotonic() - started)
    return sorted(latencies)


def compare(name: str, latencies: list[float], normal: list[float]) -> None:
    """Requires that no request waited for the slow disk, and that most did not even wait for a timeout."""
    median, normal_median = statistics.median(latencies), statistics.median(normal)
    print(f"{name}: median {median:.3f} s, slowest {latencies[-1]:.3f} s;", end=" ")
    print(f"unthrottled {normal_median:.3f} s and {normal[-1]:.3f} s")
    # The timeouts for a slow replica are at most 1 s. The short form shares the machine with other tests.
    assert median <= 2 * normal_median + (0.02 if IS_LONG else 0.5), f"{name}: most requests were delayed"
    assert latencies[-1] <= normal[-1] + (2 if IS_LONG else DISK_SECONDS / 2), f"{name}: a request was too slow"


def test_throttled_disk_delays_few_requests(bed):
    cluster = bed.deploy(WITH_DISKS)
    objects = Objects(cluster.s3(), BUCKET)
    put, get = partial(objects.put, size=OBJECT_BYTES), objects.check

    def measure_uncached_reads() -> list[float]:
        for disk in bed.disks.values():
            disk.evict()
        return measure(get)

    normal_writes, normal_reads = measure(put), measure_uncached_reads()
    # Readers prefer one replica, so each disk takes its turn.
    for name, disk in bed.disks.items():
        disk.throttle("read", OBJECT_BYTES // DISK_SECONDS)
        compare(f"GET with {name} throttled", measure_uncached_reads(), normal_reads)
        disk.heal()
    assert cluster.metric("s3g", "ozone_client_hedged_reads_total"), "no read met a throttled disk"

    bed.disks["h2"].throttle("write", OBJECT_BYTES // DISK_SECONDS)
    compare("PUT with h2 throttled", measure(put), normal_writes)
    assert "excluding it temporarily" in cluster.first.log(), "no write met the throttled disk"
    bed.disks["h2"].heal()
    measure(get)
