"""Offers five times the PUTs that the cluster can store. Throttled disks set the capacity, so the CPU does not."""

import asyncio
import itertools
import os
import time
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

import pytest

from harness.load import BUCKET
from harness.objects import read
from suites.kernel_faults.testbed import WITH_DISKS, Testbed

pytestmark = pytest.mark.soak

BODY = os.urandom(64 << 10)
DISK_BYTES_PER_SECOND = 768 << 10
# The clients give up when the gateway does, after `s3.request_timeout`.
TIMEOUT = 30
# The queues of a gateway that admits everything exceed the timeout after 1.25 times that long.
OVERLOAD_SECONDS = 4 * TIMEOUT
PEAK_SECONDS, PEAK_CLIENTS = 20, 16
RECOVERY_SECONDS_MAX = 30


@dataclass
class Result:
    """The result of one PUT: `stored`, `refused` with a request to slow down, or a description of the failure."""

    key: str
    started: float
    ended: float
    outcome: str


class Client:
    """Sends each PUT once, on its own connection. boto3 only signs, because it would need a thread for each request."""

    def __init__(self, s3: Any) -> None:
        self.results: list[Result] = []
        self._s3, self._numbers = s3, itertools.count()

    async def put(self) -> Result:
        key, started = str(next(self._numbers)), time.monotonic()
        try:
            outcome = await asyncio.wait_for(self._send(key), TIMEOUT)
        except (TimeoutError, OSError) as error:
            outcome = repr(error)
        self.results.append(Result(key, started, time.monotonic(), outcome))
        return self.results[-1]

    async def _send(self, key: str) -> str:
        url = urlsplit(self._s3.generate_presigned_url("put_object", {"Bucket": BUCKET, "Key": key}))
        reader, writer = await asyncio.open_connection(url.hostname, url.port)
        try:
            lines = [f"PUT {url.path}?{url.query} HTTP/1.1", f"Host: {url.netloc}", f"Content-Length: {len(BODY)}"]
            writer.write("\r\n".join([*lines, "Connection: close", "", ""]).encode() + BODY)
            response = (await reader.read()).decode()
        finally:
            writer.close()
        if response.startswith("HTTP/1.1 200"):
            return "stored"
        is_slow_down = response.startswith("HTTP/1.1 503") and "<Code>SlowDown<" in response
        return "refused" if is_slow_down and "retry-after:" in response else response

    async def peak(self) -> float:
        """Returns the PUTs per second of clients that each wait for their response."""
        started = time.monotonic()

        async def repeat() -> None:
            while time.monotonic() < started + PEAK_SECONDS:
                result = await self.put()
                assert result.outcome == "stored", result

        await asyncio.gather(*(repeat() for _ in range(PEAK_CLIENTS)))
        return sum(result.started >= started for result in self.results) / (time.monotonic() - started)

    async def offer(self, rate: float, seconds: float) -> list[asyncio.Task[Result]]:
        """Starts PUTs at a fixed rate, regardless of the responses."""
        started, tasks = time.monotonic(), []
        for number in range(int(rate * seconds)):
            await asyncio.sleep(started + number / rate - time.monotonic())
            tasks.append(asyncio.create_task(self.put()))
        return tasks

    async def recovery(self, rate: float) -> float:
        """Returns the seconds until all PUTs of a period succeed without waiting in a queue."""
        started = time.monotonic()
        while (elapsed := time.monotonic() - started) <= RECOVERY_SECONDS_MAX:
            results = await asyncio.gather(*await self.offer(rate, 2))
            if all(result.outcome == "stored" and result.ended - result.started < 2 for result in results):
                break
        return elapsed


async def run(bed: Testbed, client: Client) -> None:
    assert (await client.put()).outcome == "stored"
    for disk in bed.disks.values():
        disk.throttle("write", DISK_BYTES_PER_SECOND)
    peak = await client.peak()
    # On a busy machine, the measured peak can be below the capacity of the disks.
    tasks = await client.offer(5 * max(peak, DISK_BYTES_PER_SECOND / len(BODY)), OVERLOAD_SECONDS)
    ended = time.monotonic()
    recovery = await client.recovery(peak / 2)
    results = await asyncio.gather(*tasks)

    # A collapse takes time, so only the second half counts.
    stored = [result for result in results if result.outcome == "stored"]
    goodput = sum(ended - OVERLOAD_SECONDS / 2 <= result.ended < ended for result in stored) / (OVERLOAD_SECONDS / 2)
    slowest = max(result.ended - result.started for result in results)
    failures = [result for result in results if result.outcome not in ("stored", "refused")]
    print(f"peak {peak:.1f} PUT/s, goodput {goodput / peak:.0%} of it, slowest response {slowest:.1f} s,", end=" ")
    print(f"{len(failures)} of {len(results)} failed, recovery after {recovery:.1f} s")
    assert goodput >= 0.8 * peak
    assert not failures, failures[:3]
    assert len(stored) < len(results) / 2, "the cluster was not overloaded"
    assert recovery <= RECOVERY_SECONDS_MAX


def test_overload_keeps_the_goodput_and_is_followed_by_recovery(bed):
    s3 = bed.deploy(WITH_DISKS).s3()
    client = Client(s3)
    asyncio.run(run(bed, client))
    stored = {result.key for result in client.results if result.outcome == "stored"}
    refused = {result.key for result in client.results if result.outcome == "refused"}
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=BUCKET)
    listed = {entry["Key"] for page in pages for entry in page["Contents"]}
    assert stored <= listed and not refused & listed
    for key in sorted(stored)[::20]:
        assert read(s3, BUCKET, key) == BODY
