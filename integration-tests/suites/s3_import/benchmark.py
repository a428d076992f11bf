"""Compares the import with `rclone copy`. See "Import and site replication" in docs/benchmarks.md."""

import os
import time
from concurrent.futures import ThreadPoolExecutor
from statistics import median

import pytest

from harness.program import attempt, output
from harness.tools import tool
from suites.s3_import.histories import MIB

JOBS, RUNS = 16, 3


def rclone(source, target, bucket, copy):
    variables = {}
    for name, store in [("SOURCE", source), ("TARGET", target)]:
        settings = {"TYPE": "s3", "PROVIDER": "Minio", "ENDPOINT": store.endpoint} | store.keys
        variables |= {f"RCLONE_CONFIG_{name}_{key.removeprefix('AWS_')}": value for key, value in settings.items()}
    options = [f"--transfers={JOBS}", f"--checkers={JOBS}", f"--ca-cert={target.ca_file}", "--config="]
    return [tool("rclone", "rclone"), "copy", f"source:{bucket}", f"target:{copy}", *options], variables


@pytest.mark.parametrize(("size", "count"), [(4096, 5000), (64 * MIB, 8)])
def test_import_against_rclone(minio, o3, size, count):
    bucket, data, runs = f"size-{size}", os.urandom(size), {"import": [], "rclone": []}
    minio.s3.create_bucket(Bucket=bucket)
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda key: minio.s3.put_object(Bucket=bucket, Key=str(key), Body=data), range(count)))
    for number, name in enumerate([*runs] * RUNS):
        copy = f"{bucket}-{number}"
        own = o3.command(minio, bucket, copy, f"--jobs={JOBS}")
        command, variables = own if name == "import" else rclone(minio, o3, bucket, copy)
        measure, began = [tool("/usr/bin/time", "time"), "--format=%M"], time.monotonic()
        output(result := attempt([*measure, *command], variables))
        runs[name].append((time.monotonic() - began, int(result.stderr.split()[-1]) / 1024))
        assert sum(page["KeyCount"] for page in o3.s3.get_paginator("list_objects_v2").paginate(Bucket=copy)) == count
    for name, figures in runs.items():
        seconds, memory = zip(*figures, strict=True)
        print(f"\nRESULT {count} objects of {size} bytes, {name}: {median(seconds):.2f} s, {max(memory):.0f} MiB")
