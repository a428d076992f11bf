"""Measures replication over a slow link. See "Import and site replication" in docs/benchmarks.md."""

import fcntl
import multiprocessing
import os
import select
import struct
import time
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from statistics import quantiles

import pytest

from harness.machine import ip
from suites.site_replication.models import BUCKET
from suites.site_replication.testbed import Site

MBIT, ROUND_TRIP, SECONDS = 100, 0.05, 60
RATE = MBIT * 1e6 / 8
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000


def delay_packets(ends):
    """Passes the packets of each TUN device to the other. Unlike netem, this needs no kernel module."""
    queue = deque()
    while True:
        for end in select.select(ends, [], [], max(0, queue[0][0] - time.monotonic()) if queue else None)[0]:
            queue.append((time.monotonic() + ROUND_TRIP / 2, ends[end == ends[0]], os.read(end, 2000)))
        while queue and queue[0][0] <= time.monotonic():
            os.write(*queue.popleft()[1:])


def connect(one, other, cleanup):
    ends = []
    for machine, peer in [(one, other), (other, one)]:
        ends.append(os.open("/dev/net/tun", os.O_RDWR))
        cleanup.callback(os.close, ends[-1])
        fcntl.ioctl(ends[-1], TUNSETIFF, struct.pack("16sH22x", b"far", IFF_TUN | IFF_NO_PI))
        ip(f"link set far netns {machine.path('/proc/1/ns/net')}")
        machine.run(f"ip link set far up; ip route add {peer.address} dev far src {machine.address}")
        machine.run(f"tc qdisc add dev far root tbf rate {MBIT}mbit burst 64k latency 100ms")
    process = multiprocessing.get_context("fork").Process(target=delay_packets, args=[ends])
    process.start()
    cleanup.callback(process.kill)


@pytest.mark.parametrize("size", [64 << 10, 1 << 20, 16 << 20])
def test_throughput_and_lag(directory, network, cleanup, size):
    east, west = [Site(name, 1, directory, network, cleanup) for name in ("east", "west")]
    connect(east.first.machine, west.first.machine, cleanup)
    east.start()
    west.start()
    west.site(f"demote {BUCKET} --writer alice")
    east.apply(west.as_remote())
    data, count = os.urandom(size), int(RATE * SECONDS / size)
    for number in range(count):
        east.s3.put_object(Bucket=BUCKET, Key=f"old/{number}", Body=data)
    east.site(f"replicate {BUCKET} west")
    began = time.monotonic()
    east.site("status --wait")
    share = count * size / (time.monotonic() - began) / RATE

    def lag(key, written):
        while east.s3.head_object(Bucket=BUCKET, Key=key)["ReplicationStatus"] != "COMPLETED":
            time.sleep(0.1)
        return time.monotonic() - written

    with ThreadPoolExecutor(64) as pool:
        began, lags = time.monotonic(), []
        for number in range(count // 6):
            time.sleep(max(0, began + number * size / (RATE / 2) - time.monotonic()))
            east.s3.put_object(Bucket=BUCKET, Key=f"new/{number}", Body=data)
            if number % (1 + count // 1200) == 0:
                lags.append(pool.submit(lag, f"new/{number}", time.monotonic()))
    pages = west.s3.get_paginator("list_objects_v2").paginate(Bucket=BUCKET, Prefix="old/")
    assert sum(page["KeyCount"] for page in pages) == count
    p99 = quantiles([it.result() for it in lags], n=100, method="inclusive")[-1]
    print(f"\nRESULT objects of {size} bytes: {share:.0%} of the link; p99 lag at half the load {p99:.1f} s")
