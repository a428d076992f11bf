#!/usr/bin/env python3
"""Measures the share of the servers' CPU that metrics, the audit log and disabled tracing take during PUTs.

A comparison of two runs cannot resolve 2 % on a shared machine, so this script profiles one run with `perf`. A sample
counts for a subject if any frame of its stack, including inlined ones, is in that subject's code. Allocations,
formatting and system calls on behalf of the subject are therefore included, and so is a scrape every 15 s.

Needs perf, llvm-symbolizer and readelf, permission to sample the kernel, and a program with line tables:
`cargo build --profile profiling -p ozone-cli`.
"""

import argparse
import json
import math
import os
import re
import subprocess
import tempfile
import threading
import urllib.request
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from bench_security import cluster, run

SCRAPE_SECONDS = 15
# Each pattern is searched in lines of the form `FUNCTION FILE`. The first subject that matches gets the sample.
SUBJECTS = {
    "Metrics": re.compile(r"/(metrics[a-z-]*|quanta)-\d|[/_]metrics\.rs|telemetry/src/traffic\.rs|/activity\.rs"),
    "Audit": re.compile(r"[/_]audit(_file)?\.rs|(^|::)audit(_request)?(::h[0-9a-f]+)? ", re.MULTILINE),
    "Tracing (off)": re.compile(r"telemetry/src/trace\.rs|/traces\.rs|/opentelemetry"),
}
# The callers time their requests themselves, and deadlines read the same clock. This is an upper bound for the former.
CLOCK = "All other clock reads"
CLOCK_PATTERN = re.compile(r"clock_gettime|\[vdso\]|Timespec::now")


class Frame(NamedTuple):
    """A frame as perf prints it. The offset is the position in the file of the program or library."""

    offset: int
    symbol: str
    library: str


def scrape(data: Path) -> None:
    """Reads the metrics of every role."""
    logs = "".join(path.read_text() for path in data.glob("log/*.log") if "audit" not in path.name)
    addresses = set(re.findall(r"http_address=(127\.0\.0\.1:\d+)", logs))
    if not addresses:
        raise RuntimeError(f"the logs in {data} name no status port")
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    for address in addresses:
        with opener.open(f"http://{address}/metrics", timeout=30) as response:
            response.read()


def scrape_periodically(data: Path, stop: threading.Event) -> None:
    """Scrapes in the middle of each interval."""
    pause = SCRAPE_SECONDS / 2
    while not stop.wait(pause):
        scrape(data)
        pause = SCRAPE_SECONDS


def profile(program: str, load: list[str], variables: dict[str, str], output: Path) -> float:
    """Records the servers during a load, and returns their CPU time per request in microseconds."""
    pids = ",".join(set(re.findall(r"=(\d+)", variables["OZONE_PIDS"])))
    perf = ["perf", "record", "--quiet", "--no-buildid-cache", "--event=cpu-clock", "--freq=997"]
    perf += ["--call-graph=dwarf,8192", f"--pid={pids}", f"--output={output}", "--"]
    data, stop = Path(variables["OZONE_DATA"]), threading.Event()
    # The first scrape of a process also pays for the growth of its heap.
    scrape(data)
    with ThreadPoolExecutor() as pool:
        scraper = pool.submit(scrape_periodically, data, stop)
        try:
            report = json.loads(run([*perf, program, "freon", "s3kg", "--json", "--errors-max=1", *load], variables))
        finally:
            stop.set()
        scraper.result()
    if report["errors"]:
        raise RuntimeError(f"{load}: {report['firstErrors']}")
    return float(next(entry["cpuUsPerOperation"] for entry in report["processes"] if entry["role"] == "total"))


def read_stacks(recording: Path) -> list[list[Frame]]:
    """Returns the stack of each sample."""
    text = run(["perf", "script", f"--input={recording}", "--no-inline", "--fields=comm,ip,sym,dso"], {})
    line = re.compile(r"^\s+([0-9a-f]+) (.*) \((.*)\)$", re.MULTILINE)
    samples = (line.findall(sample) for sample in text.split("\n\n") if sample.strip())
    return [[Frame(int(offset, 16), symbol, library) for offset, symbol, library in sample] for sample in samples]


def symbolize(program: str, offsets: set[int]) -> dict[int, str]:
    """Returns a line `FUNCTION FILE` for each function, inlined or not, that runs at an offset of the program."""
    code = re.search(r"LOAD +(\w+) (\w+) .* R E ", run(["readelf", "--program-headers", "--wide", program], {}))
    if not code:
        raise RuntimeError(f"{program} has no code segment")
    shift, ordered = int(code[2], 16) - int(code[1], 16), sorted(offsets)
    addresses = "".join(f"{offset + shift:#x}\n" for offset in ordered)
    command = ["llvm-symbolizer", f"--obj={program}", "--inlines", "--output-style=JSON"]
    lines = subprocess.run(command, input=addresses, check=True, stdout=subprocess.PIPE, text=True).stdout.splitlines()
    return {
        offset: "".join(f"{frame['FunctionName']} {frame['FileName']}\n" for frame in json.loads(line)["Symbol"])
        for offset, line in zip(ordered, lines, strict=True)
    }


def attribute(program: str, stacks: list[list[Frame]]) -> Counter[str]:
    """Counts the samples of each subject."""
    sources = symbolize(program, {frame.offset for stack in stacks for frame in stack if frame.library == program})
    if not any("/s3-gateway/src/" in source for source in sources.values()):
        raise RuntimeError(f"no sample is in the S3 gateway; does {program} have line tables?")
    counts: Counter[str] = Counter()
    patterns = SUBJECTS | {CLOCK: CLOCK_PATTERN}
    for stack in stacks:
        text = "".join(sources[at] if library == program else f"{symbol} {library}\n" for at, symbol, library in stack)
        counts[next((subject for subject, pattern in patterns.items() if pattern.search(text)), "")] += 1
    return counts


def share(count: int, total: int) -> str:
    """Formats a share of the samples with its 95 % confidence interval."""
    part = count / total
    margin = 1.96 * math.sqrt(part * (1 - part) / total) if count else 3 / total
    return f"{100 * part:.2f} ± {100 * margin:.2f} %"


def main() -> None:
    """Prints the table of docs/benchmarks.md."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", help="a build of ozone with the profile `profiling`")
    parser.add_argument("--seconds", type=int, default=45, help="the duration of each load")
    parser.add_argument("--sizes", nargs="+", default=["4KiB", "1MiB"], help="the sizes of the objects")
    arguments = parser.parse_args()
    program = str(Path(arguments.program).resolve())
    # The tools must not download debug information.
    os.environ["DEBUGINFOD_URLS"] = ""
    columns = ["Request", "CPU (µs)", "Samples", "Metrics and audit", *SUBJECTS, CLOCK]
    print(f"| {' | '.join(columns)} |\n|{' --- |' * len(columns)}")
    for size in arguments.sizes:
        with tempfile.TemporaryDirectory(prefix="ozone-bench-") as directory:
            recording = Path(directory, "perf.data")
            load = ["-m", "put", "-s", size, "-t", "16", "--duration", f"{arguments.seconds}s"]
            with cluster(program, []) as variables:
                cpu_us = profile(program, load, variables, recording)
            counts = attribute(program, read_stacks(recording))
        parts = [counts["Metrics"] + counts["Audit"], *(counts[subject] for subject in (*SUBJECTS, CLOCK))]
        cells = [f"PUT {size}", f"{cpu_us:,.0f}", f"{counts.total():,}", *(share(n, counts.total()) for n in parts)]
        print(f"| {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
