"""One datanode's disk becomes so slow that a request which waits for it takes 16 seconds."""

import os
import statistics
from collections.abc import Callable
from functools import partial

from load import BUCKET
from testbed import IS_LONG, Spec, Testbed, timed

DATANODES = ["h2", "h3", "h4"]
HOSTS = {"h1": Spec("scm,om,s3g")} | {name: Spec("datanode", has_disk=True) for name in DATANODES}
OBJECT_BYTES = 256 << 10
DISK_SECONDS = 16
KEYS = [str(n) for n in range(200 if IS_LONG else 30)]


def measure(request: Callable[[str], None]) -> list[float]:
    """Returns the sorted latencies of one request for each key."""
    return sorted(timed(partial(request, key)) for key in KEYS)


def compare(name: str, latencies: list[float], normal: list[float]) -> None:
    """Requires that no request waited for the slow disk, and that most did not even wait for a timeout."""
    median, normal_median = statistics.median(latencies), statistics.median(normal)
    print(f"{name}: median {median:.3f} s, slowest {latencies[-1]:.3f} s;", end=" ")
    print(f"unthrottled {normal_median:.3f} s and {normal[-1]:.3f} s")
    # The timeouts for a slow replica are at most 1 s. The short form shares the machine with other tests.
    assert median <= 2 * normal_median + (0.02 if IS_LONG else 0.5), f"{name}: most requests were delayed"
    assert latencies[-1] <= normal[-1] + (2 if IS_LONG else DISK_SECONDS / 2), f"{name}: a request was too slow"


def throttled_disk(bed: Testbed) -> None:
    bed.deploy(HOSTS)
    s3, bodies = bed.s3(), {key: os.urandom(OBJECT_BYTES) for key in KEYS}

    def put(key: str) -> None:
        s3.put_object(Bucket=BUCKET, Key=key, Body=bodies[key])

    def get(key: str) -> None:
        assert s3.get_object(Bucket=BUCKET, Key=key)["Body"].read() == bodies[key]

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
    assert bed.metric("h1", "s3g", "ozone_client_hedged_reads_total"), "no read met a throttled disk"

    bodies |= {key: os.urandom(OBJECT_BYTES) for key in KEYS}
    bed.disks["h2"].throttle("write", OBJECT_BYTES // DISK_SECONDS)
    compare("PUT with h2 throttled", measure(put), normal_writes)
    assert "excluding it temporarily" in bed.log("h1"), "no write met the throttled disk"
    bed.disks["h2"].heal()
    measure(get)
