#!/usr/bin/env python3
"""Times the console's pages and API on a secure cluster with many keys, and measures the console's memory.

Half of the keys are bulk-loaded into a bucket without directories. The others are written to a filesystem bucket.
"""

import argparse
import base64
import http.client
import json
import os
import statistics
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from bench_backup import PORTS, Cluster

REPEATS = 5
LAG_MAX_SECONDS = 60
CHUNK = os.urandom(1 << 20)
BUCKETS = ("flat", "tree")
FIRST_PARENT = "freon/00000000/"


class Console:
    """A client of the console's API, which calls it as the admin."""

    def __init__(self, cluster: Cluster) -> None:
        self.endpoint = cluster.variables["OZONE_CONSOLE_ENDPOINT"]
        self.key = cluster.variables["AWS_ACCESS_KEY_ID"], cluster.variables["AWS_SECRET_ACCESS_KEY"]
        self.pid = next(
            role["pid"]
            for role in cluster.report(f"dev status --json --data '{cluster.data}'")
            if role["role"] == "console"
        )

    def call(self, method: str, path: str, mebibytes: int = 0) -> tuple[bytes, int]:
        """Sends a request with a body of this size. Returns the start of the response and its length."""
        headers = {"Authorization": "Basic " + base64.b64encode(":".join(self.key).encode()).decode()}
        if method == "PUT":
            headers |= {"Content-Length": str(mebibytes * len(CHUNK)), "Content-Type": "application/octet-stream"}
        connection = http.client.HTTPConnection(urlsplit(self.endpoint).netloc, timeout=300)
        try:
            connection.request(method, path, [CHUNK] * mebibytes or None, headers)
            response = connection.getresponse()
            start = response.read(len(CHUNK))
            if response.status != http.HTTPStatus.OK:
                raise RuntimeError(f"{method} {path} failed with status {response.status}: {start!r}")
            return start, len(start) + sum(map(len, iter(lambda: response.read(len(CHUNK)), b"")))
        finally:
            connection.close()

    def get(self, path: str) -> Any:
        """Returns the JSON response to a GET request."""
        return json.loads(self.call("GET", f"/api/v1{path}")[0])

    def slowest_ms(self, path: str) -> float:
        """Returns the longest time of several GET requests."""
        times = []
        for _ in range(REPEATS):
            started = time.perf_counter()
            self.call("GET", path)
            times.append(time.perf_counter() - started)
        return max(times) * 1000

    def peak_mib(self) -> float:
        """Returns the peak resident memory of the console's process."""
        lines = Path(f"/proc/{self.pid}/status").read_text().splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith("VmHWM")) / 1024


def fill(cluster: Cluster, keys: int, per_directory: int) -> None:
    """Creates the buckets and their keys, and restarts the cluster so that its caches are cold."""
    names = f"-v vol1 --keys-per-directory {per_directory}"
    cluster.run("sh volume create /vol1")
    cluster.run("sh bucket create /vol1/tree --layout FILE_SYSTEM_OPTIMIZED")
    cluster.run(f"freon ommg {names} -b tree -t 256 --errors-max 1 -n {keys // 2}")
    cluster.stop()
    cluster.run(f"freon omgen {names} -b flat -n {keys - keys // 2}")
    cluster.start()


def check_figures(console: Console, keys: int, per_directory: int) -> None:
    """Fails unless the figures are those of the keys that `fill` created."""
    for bucket, count in zip(BUCKETS, (keys - keys // 2, keys // 2), strict=True):
        usage = console.get(f"/usage?volume=vol1&bucket={bucket}&prefix=freon/")
        most = console.get(f"/usage/small-files?volume=vol1&bucket={bucket}")["items"][0]["smallFiles"]
        figures = usage["totals"]["keys"], sum(size["keys"] for size in usage["histogram"]), most
        if figures != (count, count, min(count, per_directory)):
            raise RuntimeError(f"bucket {bucket} should have {count} keys, but has the figures {figures}")


def time_pages(console: Console, directory: Path) -> None:
    """Prints the time until each page shows its data, and the time of its slowest API call."""
    pages = ["/usage?volume=vol1", "/buckets?volume=vol1"]
    for bucket in BUCKETS:
        pages += [f"/usage?volume=vol1&bucket={bucket}&prefix={prefix}" for prefix in ("", "freon/", FIRST_PARENT)]
        pages += [f"/buckets/vol1/{bucket}?prefix={prefix}" for prefix in ("freon/", f"{FIRST_PARENT}00/")]
    pages += ["/buckets/vol1/tree/settings", "/buckets/vol1/tree/snapshots"]
    job, output = directory / "job.json", directory / "pages.json"
    login = {"endpoint": console.endpoint, "accessKey": console.key[0], "secretKey": console.key[1]}
    job.write_text(json.dumps(login | {"pages": pages, "repeats": REPEATS, "output": str(output)}))
    variables = os.environ | {"OZONE_CONSOLE_SPECS": "bench.ts", "OZONE_BENCH_JOB": str(job)}
    browser = subprocess.run(
        [Path(__file__).with_name("console.sh"), "test"], env=variables, check=False, capture_output=True, text=True
    )
    if browser.returncode:
        raise RuntimeError(f"the browser failed: {browser.stdout}{browser.stderr}")
    print("| Page | Shown after, median | Slowest | Slowest API call |\n| --- | --- | --- | --- |")
    for page in json.loads(output.read_text()):
        call_ms, call = max((console.slowest_ms(call), urlsplit(call).path) for call in page["calls"])
        shown = f"{statistics.median(page['milliseconds']):.0f} ms | {max(page['milliseconds']):.0f} ms"
        print(f"| `{page['path']}` | {shown} | {call_ms:.0f} ms, `{call}` |")


def lag_ms(console: Console, bucket: str) -> float:
    """Returns the time from the acknowledgement of a write to a response whose figures include it."""
    usage = f"/usage?volume=vol1&bucket={bucket}&prefix={FIRST_PARENT}"
    before = console.get(usage)["totals"]["keys"]
    console.call("PUT", f"/api/v1/volumes/vol1/buckets/{bucket}/object/upload?key={FIRST_PARENT}lag-{before}", 1)
    written = time.perf_counter()
    while console.get(usage)["totals"]["keys"] == before:
        if time.perf_counter() - written > LAG_MAX_SECONDS:
            raise RuntimeError(f"the figures of bucket {bucket} did not change within {LAG_MAX_SECONDS} s")
    return (time.perf_counter() - written) * 1000


def transfer(console: Console, number: int, mebibytes: int) -> None:
    """Uploads an object and downloads it."""
    path = f"/api/v1/volumes/vol1/buckets/{BUCKETS[number % 2]}/object"
    console.call("PUT", f"{path}/upload?key=large/{number}", mebibytes)
    start, length = console.call("GET", f"{path}/download?key=large/{number}")
    if start != CHUNK or length != mebibytes * len(CHUNK):
        raise RuntimeError(f"download {number} differs from its upload")


def main() -> None:
    """Prints the tables of docs/benchmarks.md."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the release build of ozone")
    parser.add_argument("--keys", type=int, default=10_000_000, help="the total number of keys")
    parser.add_argument("--keys-per-directory", type=int, default=500, help="the number of keys in each directory")
    parser.add_argument("--transfers", type=int, default=16, help="the number of parallel uploads and downloads")
    parser.add_argument("--mebibytes", type=int, default=128, help="the size of each of them")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="ozone-bench-") as directory:
        cluster = Cluster(arguments.program, Path(directory))
        try:
            cluster.start(" ".join(f"--{name}-port=0" for name in [*PORTS.split(), "webhdfs-tls", "console"]))
            fill(cluster, arguments.keys, arguments.keys_per_directory)
            console = Console(cluster)
            time_pages(console, Path(directory))
            check_figures(console, arguments.keys, arguments.keys_per_directory)
            print("\n| Measure | Result |\n| --- | --- |")
            lag = max(lag_ms(console, bucket) for bucket in BUCKETS for _ in range(REPEATS))
            print(f"| From a write to its figures in the API, slowest | {lag:.0f} ms |")
            print(f"| Console's peak memory after all pages | {console.peak_mib():.0f} MiB |")
            with ThreadPoolExecutor(arguments.transfers) as pool:
                list(pool.map(lambda n: transfer(console, n, arguments.mebibytes), range(arguments.transfers)))
            load = f"{arguments.transfers} parallel transfers of {arguments.mebibytes} MiB"
            print(f"| Console's peak memory during {load} | {console.peak_mib():.0f} MiB |")
            print(f"| OM's peak memory | {cluster.om_peak_mib():.0f} MiB |")
        finally:
            cluster.stop()


if __name__ == "__main__":
    main()
