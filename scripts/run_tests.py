#!/usr/bin/env python3
"""Runs test executables that cargo has built, several at a time. `cargo test` would run them one after another.

Usage: run_tests.py ARTIFACTS unit|end-to-end
ARTIFACTS is the output of `cargo build --tests --message-format json`.
"""

import json
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import dataclass
from pathlib import Path

END_TO_END_DIRECTORY = "integration-tests"


@dataclass(frozen=True)
class Suite:
    """One test executable, and the package directory in which cargo would run it."""

    executable: Path
    directory: Path


def read_suites(artifacts: Path) -> list[Suite]:
    """Returns the test executables, largest first, so that the last ones to finish tend to be short."""
    messages = (json.loads(line) for line in artifacts.read_text().splitlines())
    suites = [
        Suite(Path(message["executable"]), Path(message["manifest_path"]).parent)
        for message in messages
        if message["reason"] == "compiler-artifact" and message["profile"]["test"]
    ]
    return sorted(suites, key=lambda suite: suite.executable.stat().st_size, reverse=True)


def run_suite(suite: Suite, threads: int, capture: bool) -> bool:
    """Runs one executable and prints its output. Returns whether all its tests passed."""
    result = subprocess.run(
        [suite.executable, "--test-threads", str(threads)],
        cwd=suite.directory,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE if capture else None,
        stderr=subprocess.STDOUT,
        encoding="utf-8",
        errors="replace",
        check=False,
    )
    verdict = "ok" if result.returncode == 0 else f"FAILED with status {result.returncode}"
    print(f"{result.stdout or ''}{suite.executable.name}: {verdict}\n", end="", flush=True)
    return result.returncode == 0


def main(artifacts: Path, is_end_to_end: bool) -> int:
    """Runs the chosen suites and returns the exit status."""
    cores = len(os.sched_getaffinity(0))
    suites = [
        suite for suite in read_suites(artifacts) if (suite.directory.name == END_TO_END_DIRECTORY) == is_end_to_end
    ]
    if not suites:
        sys.exit(f"run_tests.py: {artifacts} names no test executable")
    # Tests spend much of their time waiting for timers, so more of them run at a time than there are cores.
    jobs, threads = (1, 2 * cores) if is_end_to_end else (2, cores)
    threads = int(os.environ.get("RUST_TEST_THREADS", threads))
    with ThreadPoolExecutor(jobs) as pool:
        runs = [pool.submit(run_suite, suite, threads, jobs > 1) for suite in suites]
        passed = [run.result() for run in as_completed(runs)]
    return 0 if all(passed) else 1


if __name__ == "__main__":
    if len(sys.argv) != 3 or sys.argv[2] not in ("unit", "end-to-end"):
        sys.exit(__doc__)
    sys.exit(main(Path(sys.argv[1]), sys.argv[2] == "end-to-end"))
