"""Measures copies beside MinIO, and DELETE beside an earlier release. See "Copies" in docs/benchmarks.md.

$OZONE_BASELINE_PROGRAM names the earlier release's program, and $OZONE_BENCHMARK_SCALE multiplies sizes and counts.
"""

import json
import os
import secrets
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from harness import s3
from harness.daemon import daemon, free_ports
from harness.dev import dev_cluster
from harness.hadoop import class_path, write_site
from harness.logs import scratch_directory
from harness.program import program, run
from harness.tools import tool

SCALE, MIB, RUNS = float(os.environ.get("OZONE_BENCHMARK_SCALE", "1")), 1 << 20, 5
LARGE = max(round(1024 * SCALE), 1) * MIB
BUCKET = "benchmark"
pytestmark = pytest.mark.timeout(3600)


@dataclass
class Store:
    """A running server with the bucket `BUCKET`. `variables` has its endpoint and its credentials."""

    pids: set[int]
    variables: dict[str, str]

    def __post_init__(self) -> None:
        self.endpoint = self.variables["OZONE_S3_ENDPOINT"]
        self.s3: Any = s3.client(self.endpoint, self.variables, read_timeout=600)

    def cpu_seconds(self) -> float:
        # This is the ID that clock_getcpuclockid(3) returns.
        return sum(time.clock_gettime((~pid << 3) | 2) for pid in self.pids)

    def written_bytes(self) -> int:
        lines = (line for pid in self.pids for line in Path(f"/proc/{pid}/io").read_text().splitlines())
        return sum(int(line.split()[1]) for line in lines if line.startswith("write_bytes:"))


@contextmanager
def o3(server: Path | None = None) -> Iterator[Store]:
    with scratch_directory() as path, dev_cluster(path, server=server) as cluster:
        store = Store({role.pid for role in cluster.roles.values()}, cluster.environment)
        store.s3.create_bucket(Bucket=BUCKET)
        yield store


@contextmanager
def minio() -> Iterator[Store]:
    """Runs MinIO with two data shards and two parity shards, which survive as many failures as three replicas."""
    (port,), secret = free_ports(1), secrets.token_hex(16)
    access = s3.key_pair("benchmark", secret) | {"OZONE_S3_ENDPOINT": f"http://127.0.0.1:{port}"}
    store = Store(set(), access | {"AWS_REGION": "us-east-1"})
    variables = {"MINIO_ROOT_USER": "benchmark", "MINIO_ROOT_PASSWORD": secret, "MINIO_CI_CD": "1"}
    variables |= dict.fromkeys(["MINIO_BROWSER", "MINIO_UPDATE", "MINIO_CALLHOME_ENABLE"], "off")
    variables |= {"MINIO_STORAGE_CLASS_STANDARD": "EC:2"}

    def is_ready() -> bool:
        try:
            return bool(store.s3.create_bucket(Bucket=BUCKET))
        except (BotoCoreError, ClientError):
            return False

    with scratch_directory() as path:
        command = [tool("minio"), "server", f"--address=127.0.0.1:{port}", f"{path}/drive{{1...4}}"]
        with daemon(command, path / "minio.log", is_ready, variables | {"HOME": str(path)}) as process:
            store.pids.add(process.pid)
            yield store


def seconds(action: Callable[[], object], runs: int) -> float:
    """Returns the median duration."""

    def once() -> float:
        began = time.perf_counter()
        action()
        return time.perf_counter() - began

    os.sync()
    return median(once() for _ in range(runs))


@pytest.fixture
def large_file(directory: Path) -> Path:
    with (path := directory / "large").open("wb") as file:
        file.writelines(os.urandom(MIB) for _ in range(LARGE // MIB))
    return path


def test_new_metadata() -> None:
    used, count = {}, max(round(2000 * SCALE), 300)
    for name, start in [("O3", o3), ("MinIO", minio)]:
        with start() as store:
            where = {"Bucket": BUCKET, "Key": "object"}
            store.s3.put_object(**where, Body=os.urandom(32 * MIB))
            replace = partial(store.s3.copy_object, **where, CopySource=where, MetadataDirective="REPLACE")
            seconds(replace, 100)
            os.sync()
            before = store.cpu_seconds()
            for number in range(count):
                replace(ContentType=f"text/x-{number}")
            used[name] = (store.cpu_seconds() - before) / count
    figures = ", ".join(f"{name} {cpu * 1000:.2f} ms" for name, cpu in used.items())
    print(f"\nRESULT new metadata for 32 MiB, server CPU: {figures}; MinIO / O3 = {used['MinIO'] / used['O3']:.2f}")


def test_copy_object(large_file: Path) -> None:
    copies, puts = {}, {}
    for name, start in [("O3", o3), ("MinIO", minio)]:
        with start() as store, large_file.open("rb") as body:
            store.s3.put_object(Bucket=BUCKET, Key="large", Body=body)
            copy = partial(store.s3.copy_object, Bucket=BUCKET, Key="copy", CopySource=f"{BUCKET}/large")
            copies[name] = seconds(copy, RUNS)
            puts[name] = seconds(partial(store.s3.put_object, Bucket=BUCKET, Key="small", Body=os.urandom(4096)), 50)
    figures = ", ".join(f"{name} {duration * 1000:.1f} ms" for name, duration in copies.items())
    print(f"\nRESULT CopyObject of {LARGE // MIB} MiB: {figures}; MinIO / O3 = {copies['MinIO'] / copies['O3']:.1f}")
    print(f"RESULT O3's CopyObject / its PUT of 4 KiB = {copies['O3'] / puts['O3']:.2f}")


def aws_cli(store: Store, _directory: Path) -> tuple[list[str | Path], str]:
    """Returns the command of a client, and the URL of the bucket."""
    return [tool("aws"), f"--endpoint-url={store.endpoint}", "s3", "--quiet"], f"s3://{BUCKET}"


def s3a(store: Store, directory: Path) -> tuple[list[str | Path], str]:
    settings = {"endpoint": store.endpoint, "endpoint.region": "us-east-1", "path.style.access": "true"}
    provider = "software.amazon.awssdk.auth.credentials.EnvironmentVariableCredentialsProvider"
    settings["aws.credentials.provider"] = provider
    settings["buffer.dir"] = str(directory)
    write_site(directory / "core-site.xml", {f"fs.s3a.{name}": value for name, value in settings.items()})
    return ["java", "-cp", f"{directory}:{class_path('daily/java')}", "org.apache.hadoop.fs.FsShell"], f"s3a://{BUCKET}"


@pytest.mark.parametrize(("client", "put", "move"), [(aws_cli, ["cp"], "mv"), (s3a, ["-put", "-d"], "-mv")])
@pytest.mark.parametrize(("start", "is_encrypted"), [(o3, False), (o3, True), (minio, False)])
def test_rename(large_file: Path, client: Any, put: list[str], move: str, start: Any, is_encrypted: bool) -> None:
    with start() as store:
        if is_encrypted:
            rules = [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]
            store.s3.put_bucket_encryption(Bucket=BUCKET, ServerSideEncryptionConfiguration={"Rules": rules})
        command, url = client(store, large_file.parent)
        run([*command, *put, large_file, f"{url}/before"], store.variables)
        os.sync()
        written, cpu = store.written_bytes(), store.cpu_seconds()
        run([*command, move, f"{url}/before", f"{url}/after"], store.variables)
        written, cpu = store.written_bytes() - written, store.cpu_seconds() - cpu
        assert store.s3.head_object(Bucket=BUCKET, Key="after")["ContentLength"] == LARGE
    case = f"{client.__name__} on {start.__name__}{', encrypted' * is_encrypted}"
    print(f"\nRESULT rename of {LARGE // MIB} MiB, {case}: {written / LARGE:.4f} bytes per byte, {cpu:.2f} s of CPU")


def test_delete() -> None:
    count, rounds = max(round(4000 * SCALE), 100), range(11)

    def rate(store: Store, request: str, number: int) -> float:
        options = [f"-m{request}", f"-n{count}", f"-k{count}", f"-pround{number}", "-t16", "-s4KiB"]
        command = [program(), "freon", "s3kg", f"--bucket={BUCKET}", "--json", "--errors-max=1", *options]
        report = json.loads(run(command, store.variables))
        assert not report["errors"], report
        return float(count / report["seconds"])

    # A machine's speed drifts, so the two servers take turns in short rounds.
    with o3() as own, o3(Path(os.environ["OZONE_BASELINE_PROGRAM"]).resolve()) as baseline:
        for number in rounds:
            rate(own, "put", number)
            rate(baseline, "put", number)
        os.sync()
        ratio = median(rate(own, "delete", number) / rate(baseline, "delete", number) for number in rounds)
    print(f"\nRESULT DELETE: O3 / baseline = {ratio:.2f}")


@pytest.mark.parametrize("size", [1 << 16, LARGE])
def test_commands(large_file: Path, size: int) -> None:
    """Compares the commands that share blocks with `fs -touchz`, which starts the program and commits one change."""
    os.truncate(large_file, size)
    with o3() as store:

        def ozone(command: str) -> None:
            run([program(), *command.split()], store.variables)

        def duration(command: str) -> float:
            numbers = iter(range(RUNS))
            return seconds(lambda: ozone(command.format(next(numbers))), RUNS)

        for name in ["from", "into"]:
            ozone(f"sh bucket create /s3v/{name} --layout=FILE_SYSTEM_OPTIMIZED")
        commands = {
            "fs -touchz": "fs -touchz /s3v/from/empty{}",
            "fs -put": f"fs -put {large_file} /s3v/from/put{{}}",
            "sh key cp": "sh key cp /s3v/from/put{0} /s3v/into/key{0}",
            "fs -cp": "fs -cp /s3v/from/put{0} /s3v/into/cp{0}",
            "fs -mv": "fs -mv /s3v/into/cp{0} /s3v/from/mv{0}",
            "fs -concat": "fs -concat /s3v/from/put{0} /s3v/from/mv{0}",
        }
        durations = {name: duration(command) for name, command in commands.items()}
    floor = durations["fs -touchz"]
    figures = ", ".join(f"{name} {it * 1000:.0f} ms ({it / floor:.2f})" for name, it in durations.items())
    print(f"\nRESULT commands on {size} bytes, and their ratio to the first: {figures}")
