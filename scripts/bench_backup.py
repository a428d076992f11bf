#!/usr/bin/env python3
"""Times a backup, a restore and fsck on a secure cluster, and the backup's effect on requests.

Most keys are bulk-loaded, and have no blocks. fsck is therefore timed first, on keys that were written with blocks.
"""

import argparse
import json
import os
import shlex
import signal
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any

PORTS = "s3 s3-tls s3-http hdfs webhdfs om om-http scm scm-http datanode datanode-http"
LOAD = "freon s3kg --json --errors-max=1 -m put -p foreground -s 4KiB -t 4"


class Cluster:
    """A development cluster in `directory`."""

    def __init__(self, program: str, directory: Path) -> None:
        self.program, self.data = program, directory / "data"
        self.variables = {"OZONE_CONFIG": str(self.data / "ozone.toml")}

    def spawn(self, line: str) -> subprocess.Popen[str]:
        """Starts a command."""
        command = [self.program, *shlex.split(line)]
        return subprocess.Popen(command, env=os.environ | self.variables, stdout=subprocess.PIPE, text=True)

    def run(self, line: str) -> tuple[str, float, float]:
        """Runs a command, and returns its output, its duration in seconds and its peak memory in MiB."""
        started = time.perf_counter()
        with self.spawn(line) as process:
            output = process.stdout.read() if process.stdout else ""
            _, status, usage = os.wait4(process.pid, 0)
        if status:
            raise RuntimeError(f"`ozone {line}` failed: {output}")
        return output, time.perf_counter() - started, usage.ru_maxrss / 1024

    def report(self, line: str) -> Any:
        """Runs a command that prints JSON."""
        return json.loads(self.run(line)[0])

    def start(self, flags: str = "") -> None:
        """Starts the cluster and waits until it accepts writes."""
        self.run(f"dev --detach --processes --secure --data '{self.data}' {flags}")
        words = shlex.split((self.data / "cluster.env").read_text(), comments=True)
        self.variables |= dict(word.split("=", 1) for word in words if "=" in word)
        self.run("admin safemode wait")

    def stop(self) -> None:
        """Stops the cluster if it is running."""
        subprocess.run([self.program, "dev", "stop", "--data", self.data], check=False, capture_output=True)

    def om_peak_mib(self) -> float:
        """Returns the peak memory of the OM."""
        pid = dict(entry.split("=") for entry in self.variables["OZONE_PIDS"].split())["om"]
        lines = Path(f"/proc/{pid}/status").read_text().splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith("VmHWM")) / 1024


def p99_ms(report: Any) -> float:
    """Returns the 99th percentile of a load's latency."""
    if report["errors"]:
        raise RuntimeError(f"the load failed: {report['firstErrors']}")
    return float(report["operations"][0]["latencyMs"]["p99"])


def time_fsck(cluster: Cluster, title: str, blocks_min: int) -> None:
    """Prints the rate of a check."""
    report = cluster.report("admin fsck --json")
    if not report["healthy"] or report["blocks"] < blocks_min:
        raise RuntimeError(f"unexpected result of fsck: {report}")
    rate = f"{report['keys'] / report['seconds']:,.0f} keys/s; OM {cluster.om_peak_mib():.0f} MiB"
    print(f"| fsck, {report['keys']:,} {title} | {report['seconds']:.1f} s | {rate} |")


def time_backup(cluster: Cluster, target: Path) -> None:
    """Prints the duration of a backup, and the latency of requests while backups run one after another."""
    cluster.run("admin backup keygen")
    create = f"admin backup create --json '{target}'"
    output, seconds, memory = cluster.run(create)
    print(f"| Backup | {seconds:.1f} s | {json.loads(output)['bytes'] / 2**20:,.0f} MiB; command {memory:.0f} MiB |")
    load = f"{LOAD} --duration {max(seconds, 3):.0f}s"
    cluster.run(load)
    idle = p99_ms(cluster.report(load))
    with cluster.spawn(load) as foreground:
        try:
            slowest = cluster.run(create)[1]
            while foreground.poll() is None:
                slowest = max(slowest, cluster.run(create)[1])
        finally:
            foreground.send_signal(signal.SIGINT)
        busy = p99_ms(json.loads(foreground.communicate()[0]))
    print(f"| Backup under load | {slowest:.1f} s | PUT p99 {idle:.1f} to {busy:.1f} ms ({busy / idle:.2f} times) |")


def main() -> None:
    """Prints the table of docs/benchmarks.md."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the release build of ozone")
    parser.add_argument("--keys", type=int, default=10_000_000, help="the total number of keys")
    parser.add_argument("--written", type=int, default=1_000_000, help="how many of them are written with a block")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="ozone-bench-") as directory:
        cluster, target = Cluster(arguments.program, Path(directory)), Path(directory, "backups")
        try:
            cluster.start(" ".join(f"--{name}-port=0" for name in PORTS.split()))
            print("| Operation | Time | Details |\n| --- | --- | --- |")
            cluster.run(f"freon ockg -b blocks -r ONE --inline never -s 16 -t 64 -n {arguments.written}")
            time_fsck(cluster, "keys with blocks", arguments.written)
            cluster.stop()
            cluster.run(f"freon omgen -b blocks -p bulk -n {arguments.keys - arguments.written}")
            cluster.start()
            time_fsck(cluster, "keys in all", arguments.written)
            time_backup(cluster, target)
            cluster.stop()
            _, seconds, memory = cluster.run(f"restore --yes '{target}'")
            started = time.perf_counter()
            cluster.start()
            cluster.run("freon ockv -b blocks -s 16 -n 100")
            serving = f"serves reads {time.perf_counter() - started:.1f} s later"
            print(f"| Restore | {seconds:.1f} s | command {memory:.0f} MiB; {serving} |")
        finally:
            cluster.stop()


if __name__ == "__main__":
    main()
