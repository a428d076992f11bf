#!/usr/bin/env python3
"""Measures what each feature of S3 costs a plain PUT and GET of 4 KiB, which uses none of them, and prints the table of docs/benchmarks.md.

usage: bench-features.py PROGRAM

PROGRAM is `ozone`, built with `--profile profiling`. Two runs differ by more than a feature may cost, so this takes shares of one: the cluster's stacks are sampled, and a sample
is a feature's where the innermost line of a role's own code is in one of its files; so what that calls of libraries and kernel counts too. Needs perf and llvm-addr2line.
"""
import collections
import os
import re
import signal
import subprocess
import sys
import tempfile

from bench import Cluster, count

FEATURES = {
    "policies, ACLs, ownership": r"^iam/|/access/|/(access|op/authorize|acl|policy)\.rs",
    "users, tenants, STS": r"/sts/|auth/(account|session)|/(identity|tenant)\.rs",
    "settings of buckets": r"/(settings?|bucket_cache)\.rs",
    "conditions": r"/condition\.rs",
    "checksums": r"body/(checksum|claims)\.rs",
    "versions, object lock": r"/(version|lock)\.rs",
    "lifecycle, tags, storage classes": r"/(lifecycle|tagging|class)\.rs",
    "encryption": r"encryption",
    "CORS, websites": r"/(cors|website)\.rs",
    "events, access logs": r"/(event|notification|access_log|logging)\.rs",
    "refusing headers that are not served": r"route/header\.rs",
}
OWN = re.compile(r"/((?:s3-gateway|iam|om|scm|datanode|client|rpc|consensus)/src/[\w/]+\.rs)")


def output(*command, **options):
    return subprocess.run(command, check=True, capture_output=True, text=True, **options).stdout


def stacks(samples, program):
    """Of each sample, innermost first, the addresses in the program."""
    code = next(line.split() for line in output("readelf", "-lW", program).splitlines() if "LOAD" in line and " R E " in line)
    shift = int(code[2], 16) - int(code[1], 16)  # perf tells places in the file
    for sample in output("perf", "script", "-i", samples, "--no-inline", "-F", "ip,dso").split("\n\n"):
        if sample.strip():
            yield [hex(int(line.split()[0], 16) + shift) for line in sample.splitlines() if line.endswith(f"({program})")]


def shares(samples, program):
    found = list(stacks(samples, program))
    addresses = sorted({address for stack in found for address in stack})
    lines = output("llvm-addr2line", "-i", "--output-style=LLVM", "-e", program, input="\n".join(addresses) + "\n").split("\n\n")
    files = {address: own[1] for address, inlined in zip(addresses, lines) if (own := OWN.search(inlined))}
    by_file = collections.Counter(next((files[address] for address in stack if address in files), "") for stack in found)
    patterns = {**FEATURES, "all code of the roles": "."}
    return {name: sum(n for file, n in by_file.items() if re.search(pattern, file)) / len(found) for name, pattern in patterns.items()}


def main():
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    program = os.path.realpath(sys.argv[1])
    with tempfile.TemporaryDirectory(prefix="ozone-bench-") as folder:
        cluster, samples, columns = Cluster(program, folder, False), os.path.join(folder, "samples"), []
        try:
            load = ["-b", "plain", "-s", "4KiB", "-t", "16"]
            keys = count(cluster.freon("put", *load, "-n", "5000"))
            for mix in (["put", "-p", "new"], ["get", "-k", str(keys)]):
                with subprocess.Popen(["perf", "record", "-q", "-F", "499", "--call-graph", "dwarf", "-o", samples, "-p", str(cluster.pids[0])]) as perf:
                    try:
                        cluster.freon(*mix, *load, "--duration", "10s")
                    finally:
                        perf.send_signal(signal.SIGINT)
                columns.append(shares(samples, program))
        finally:
            cluster.stop()
    print("| share of the cluster's CPU | PUT | GET |\n| --- | --- | --- |")
    for name in columns[0]:
        print(f"| {name} | " + " | ".join(f"{100 * column[name]:.1f} %" for column in columns) + " |")


if __name__ == "__main__":
    main()
