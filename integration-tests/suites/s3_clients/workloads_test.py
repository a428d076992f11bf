"""The typical workload of each S3 client and SDK. integration-tests/clients/daily/round.py describes it.

Each test prints the client's version and the steps that it ran, which `-rP` shows.
"""

import os
import sys

import pytest

from harness.hadoop import class_path
from harness.paths import CACHE, CLIENTS
from harness.program import program, run
from harness.tools import install, tool

pytestmark = pytest.mark.soak

DAILY = CLIENTS / "daily"


@pytest.fixture
def workload(directory, environment):
    def run_workload(*command, **variables):
        variables |= environment | {"OZONE_PROGRAM": str(program()), "TMPDIR": str(directory)}
        print(output := run(command, variables, timeout=900, cwd=directory))
        assert " put " in output, "the workload reported no upload"

    return run_workload


def build(source, command):
    """Runs a shell command in a copy of a client's sources in the cache, and returns the copy's path."""
    path = CACHE / f"day-{source}"
    copy = f"mkdir -p '{path}' && cp -r '{DAILY}/{source}/.' '{path}'"
    install(f"the client in {DAILY / source}", f"{copy} && cd '{path}' && {command}")
    return path


@pytest.mark.parametrize("client", "s3cmd s3fs pyarrow duckdb obstore datafusion pyiceberg s5cmd".split())
def test_python_package(workload, client):
    requirements = "quick" if client in ("s3cmd", "s3fs", "pyarrow", "duckdb") else "full"
    programs = install(client, f"scripts/clients.sh daily/{requirements}.txt")
    workload(f"{programs}/python3", DAILY / "round.py", client, PATH=f"{programs}:{os.environ['PATH']}")


def test_aws_cli_2(workload):
    aws = install("AWS CLI 2", "{ [[ $(aws --version) = aws-cli/2.* ]] && command -v aws || scripts/program.sh aws; }")
    workload(sys.executable, DAILY / "round.py", "aws2", OZONE_AWS=aws)


def test_rclone(workload):
    tool("rclone", "rclone")
    workload(sys.executable, DAILY / "round.py", "rclone")


@pytest.mark.parametrize("source", ["go", "minio-go"])
def test_go_sdk(workload, source):
    workload(build(source, "require_go && go build -o day .") / "day")


def test_javascript_sdk(workload):
    workload("node", build("js", "require_node && npm install --no-audit --no-fund --ignore-scripts") / "round.mjs")


@pytest.mark.parametrize("client", ["sdk", "s3a"])
def test_java(workload, client):
    source = DAILY / "java/src/main/java/Day.java"
    workload("java", "-Dfile.encoding=UTF-8", "-cp", class_path("daily/java"), source, client)


def test_rust_sdk(workload):
    workload(build("rust", "cargo build --target-dir target") / "target/debug/day-of-aws-sdk-rust")
