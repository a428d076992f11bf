"""Runs Apache Ozone's acceptance tests with their assertions unchanged. aside.tsv lists the cases that need not pass.

OZONE_APACHE_SOURCE   a checkout of apache/ozone (default: a clone in the cache)
"""

import os
from pathlib import Path

import pytest

from harness.paths import CACHE
from harness.program import program, run
from harness.tools import install, tool

pytestmark = pytest.mark.soak

REPOSITORY = "https://github.com/apache/ozone"
COMMIT = "78d5650c313f2fa0731bdf08b76d4604090dabca"
# The files or directories of each suite in order, and its variables as NAME:VALUE.
SUITES = {
    "basic": "basic",
    "ofs": "ozonefs/ozonefs.robot ozonefs/ozonefs-obs.robot SCHEME:ofs BUCKET_TYPE:bucket",
    "o3fs": "ozonefs/ozonefs.robot SCHEME:o3fs BUCKET_TYPE:link",
    "snapshot": "snapshot",
    "httpfs": "httpfs USERNAME:hadoop",
    "gdpr": "gdpr",
    "freon": "freon",
    "ec": "ec/basic.robot ec/read.robot ec/rewrite.robot ec/awss3ecstorage.robot PREFIX:smoke",
    "s3": "s3",
    "admincli": "admincli CONTAINER:1",
}


def checkout():
    if path := os.environ.get("OZONE_APACHE_SOURCE"):
        return Path(path).resolve()
    path = CACHE / f"apache-ozone-{COMMIT[:12]}"
    clone = f"git init -q && git fetch -q --depth 1 {REPOSITORY} {COMMIT} && git checkout -q {COMMIT} && touch complete"
    install("apache/ozone", f"mkdir -p '{path}' && cd '{path}' && {{ [ -e complete ] || {{ {clone}; }}; }}")
    return path


@pytest.mark.parametrize("suite", SUITES)
def test_only_the_documented_cases_differ(directory, suite):
    tests = checkout() / "hadoop-ozone/dist/src/main/smoketest"
    assert tests.is_dir(), f"{tests} is missing: OZONE_APACHE_SOURCE must be a checkout of apache/ozone"
    for name, package in [("jq", "jq"), ("curl", "curl"), ("ip", "iproute2")]:
        tool(name, package)
    programs = install("Robot Framework", "scripts/clients.sh ../suites/ozone_acceptance/requirements.txt")
    # The tests name hosts such as `scm`, which must not be looked up in the machine's network.
    isolated = ["unshare", "--map-root-user", "--net", "--pid", "--mount-proc", "--kill-child"]
    command = [*isolated, f"{programs}/python3", Path(__file__).with_name("run_suite.py"), tests, directory]
    print(run([*command, *SUITES[suite].split()], {"OZONE_PROGRAM": str(program())}, timeout=2100))
