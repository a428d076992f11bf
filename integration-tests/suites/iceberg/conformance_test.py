"""Runs Apache Iceberg's own tests of a catalog."""

import re

import pytest

from harness import s3
from harness.hadoop import class_path
from harness.paths import CLIENTS
from harness.program import run

pytestmark = pytest.mark.soak


@pytest.fixture(scope="session")
def iceberg_jars() -> str:
    return class_path("iceberg")


def test_catalog_and_view_tests_pass(iceberg_jars, lake, directory):
    path = f"{directory}:{iceberg_jars}"
    run(["javac", "-proc:none", "-cp", path, "-d", directory, *(CLIENTS / "iceberg").glob("*.java")])
    variables = {"CATALOG_URI": lake.uri, "CATALOG_CREDENTIAL": f"alice:{lake.alice.secret_key}"}
    variables |= s3.key_pair("alice", lake.alice.secret_key) | {"AWS_ENDPOINT_URL": lake.endpoint}
    launcher = ["java", "-XX:TieredStopAtLevel=1", "-cp", path, "org.junit.platform.console.ConsoleLauncher"]
    options = ["execute", "--disable-ansi-colors", "-c=TablesTest", "-c=ViewsTest"]
    print(output := run([*launcher, *options], variables, timeout=900))
    assert int(re.findall(r"(\d+) tests successful", output)[0]) >= 150
