#!/usr/bin/env python3
"""Measures what certificates cost: the servers' CPU in a secure cluster, divided by that in an insecure one.

Both clusters run the same program with one process per role, send block data over TCP, and get the same load at the
same time, so that other activity on the machine affects both alike. Clients use plain HTTP in both.
"""

import argparse
import contextlib
import json
import os
import shlex
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

PORTS = "s3 s3-tls s3-http hdfs webhdfs om om-http scm scm-http datanode datanode-http"
LOADS = {
    "PUT 4 KiB": "-m put -p small -s 4KiB -t 16 -n 8000",
    "GET 4 KiB": "-m get -p small -s 4KiB -t 16 -n 20000 -k 8000",
    "HEAD": "-m head -p small -s 4KiB -t 16 -n 30000 -k 8000",
    "PUT 10 MiB": "-m put -p large -s 10MiB -t 4 -n 40",
    "GET 10 MiB": "-m get -p large -s 10MiB -t 4 -n 160 -k 40",
}


def run(command: list[str], variables: dict[str, str]) -> str:
    """Runs a command and returns its output."""
    return subprocess.run(command, env=os.environ | variables, check=True, stdout=subprocess.PIPE, text=True).stdout


@contextlib.contextmanager
def cluster(program: str, flags: list[str]) -> Iterator[dict[str, str]]:
    """Starts a new cluster and yields the variables of its cluster.env."""
    with tempfile.TemporaryDirectory(prefix="ozone-bench-") as directory:
        data = ["--data", f"{directory}/data"]
        ports = [f"--{name}-port=0" for name in PORTS.split()]
        run([program, "dev", "--detach", "--processes", "--set=datanode.local=false", *data, *ports, *flags], {})
        try:
            words = shlex.split(Path(directory, "data/cluster.env").read_text(), comments=True)
            yield dict(word.split("=", 1) for word in words if "=" in word)
        finally:
            run([program, "dev", "stop", *data], {})


def cpu_per_request(program: str, load: str, variables: dict[str, str]) -> float:
    """Runs one load and returns the CPU time of all servers per request, in microseconds."""
    report = json.loads(run([program, "freon", "s3kg", "--json", "--errors-max=1", *load.split()], variables))
    if report["errors"]:
        raise RuntimeError(f"{load}: {report['firstErrors']}")
    return float(next(entry["cpuUsPerOperation"] for entry in report["processes"] if entry["role"] == "total"))


def command_milliseconds(program: str, variables: dict[str, str]) -> float:
    """Returns the median time of one shell command that authenticates with an access key."""
    as_user = {name: value for name, value in variables.items() if name != "OZONE_CERTIFICATES"}
    times = []
    for _ in range(21):
        start = time.perf_counter()
        run([program, "sh", "volume", "info", "/s3v"], as_user)
        times.append(time.perf_counter() - start)
    return 1000 * statistics.median(times)


def main() -> None:
    """Prints the table of docs/benchmarks.md."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the release build of ozone")
    parser.add_argument("--rounds", type=int, default=3, help="the number of pairs of new clusters")
    arguments = parser.parse_args()
    program = arguments.program
    results: dict[str, list[tuple[float, float]]] = {name: [] for name in LOADS}
    command_times = []
    for _ in range(arguments.rounds):
        with cluster(program, []) as insecure, cluster(program, ["--secure"]) as secure, ThreadPoolExecutor() as pool:
            for name, load in LOADS.items():
                first, second = (pool.submit(cpu_per_request, program, load, one) for one in (insecure, secure))
                results[name].append((first.result(), second.result()))
            command_times.append(command_milliseconds(program, secure))
    print("| Request | Insecure (µs) | Secure (µs) | Ratio | Range of the ratio |\n| --- | --- | --- | --- | --- |")
    for name, pairs in results.items():
        insecure_us, secure_us = (statistics.median(column) for column in zip(*pairs, strict=True))
        ratios = sorted(second / first for first, second in pairs)
        cells = f"{insecure_us:,.0f} | {secure_us:,.0f} | {statistics.median(ratios):.2f}"
        print(f"| {name} | {cells} | {ratios[0]:.2f} to {ratios[-1]:.2f} |")
    print(f"\n`ozone sh volume info` with an access key: {statistics.median(command_times):.0f} ms")


if __name__ == "__main__":
    main()
