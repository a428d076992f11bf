"""Runs a command beside a loaded cluster of three hosts, for the README's picture. See `scripts/console.sh`.

It must run as root, in network and mount namespaces of its own.
"""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

from harness.logs import scratch_directory
from harness.machine import ip, mount_tmpfs
from harness.program import NOBODY
from harness.server import Server, form_cluster

# The threads of each 10 s of load. Together, these fill the time axis of the charts.
PHASES = (4, 6, 8, 5, 4, 6)
LOAD = "freon s3kg --endpoint=http://127.0.0.1:9878 --bucket=photos --size=64KiB"
MIX = f"{LOAD} --mix=get=70,head=20,put=8,list=2 --keys=500"


def main() -> None:
    ip("link set lo up")
    with scratch_directory() as directory, ExitStack() as cleanup:
        (backups := directory / "backups").mkdir()
        os.chown(backups, NOBODY, NOBODY)
        hosts = []
        for number in (1, 2, 3):
            mount_tmpfs(disk := directory / f"h{number}", "500G")
            cleanup.callback(subprocess.run, ["umount", "--lazy", disk], check=True)
            hosts.append(host := Server(disk, f"127.0.0.{number}"))
            cleanup.callback(host.kill)
        cluster = form_cluster(hosts, managers=3)
        cluster.wait_until_healthy()
        keys = cluster.first.access_key("root")
        cluster.run("freon ockg --bucket=archive --size=12MiB -n 20")
        cluster.first.run(f"{LOAD} -n 500", **keys)
        cluster.run("admin backup keygen")
        cluster.run(f"admin backup create {backups}")
        for threads in PHASES:
            cluster.first.run(f"{MIX} --threads={threads} --duration=10s", **keys)
        with ThreadPoolExecutor() as pool:
            load = pool.submit(cluster.first.run, f"{MIX} --threads=6 --duration=30s", **keys)
            subprocess.run(sys.argv[1:], env={**os.environ, **keys}, check=True)
            load.result()


if __name__ == "__main__":
    main()
