"""Runs ceph/s3-tests against the S3 gateway, with and without security.

integration-tests/s3-tests/aside.tsv lists the cases that do not count, and those that differ in a secure cluster.

OZONE_S3_TESTS        a checkout of the suite (default: a clone in the cache)
OZONE_S3_TESTS_SET    further settings of the cluster, separated by spaces, such as `s3.audit_reads=true`
OZONE_S3_TESTS_ARGS   options of the suite's pytest and of judge.py, such as `-k multipart --verdicts /tmp/new.txt`
"""

import configparser
import os
import re
import shlex
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from harness import ROOT
from harness.dev import dev_cluster
from harness.paths import CACHE
from harness.program import run
from harness.tools import install

pytestmark = pytest.mark.soak

REPOSITORY = "https://github.com/ceph/s3-tests"
COMMIT = "8f0ae7b404a3a2fcf7038bf1e6bf29544fe9b6a3"
# The suite creates buckets with ACLs and public policies, which S3 allowed by default until April 2023.
SETTINGS = ["s3.object_ownership=ObjectWriter", "s3.block_public_access=false"]
USER_SECTIONS = ["s3 main", "s3 alt", "s3 tenant", "iam", "iam root", "iam alt root"]
LOCATION_CASE = "test_bucket_get_location"


def checkout():
    if path := os.environ.get("OZONE_S3_TESTS"):
        return Path(path).resolve()
    path = CACHE / f"s3-tests-{COMMIT[:12]}"
    clone = f"git init -q && git fetch -q --depth 1 {REPOSITORY} {COMMIT} && git checkout -q {COMMIT} && touch complete"
    install("ceph/s3-tests", f"mkdir -p '{path}' && cd '{path}' && {{ [ -e complete ] || {{ {clone}; }}; }}")
    return path


def write_configuration(path, cluster):
    endpoint, region = urlsplit(cluster.environment["OZONE_S3_ENDPOINT"]), cluster.environment["AWS_REGION"]
    defaults = {"host": endpoint.hostname, "port": endpoint.port, "is_secure": False, "ssl_verify": False}
    configuration = configparser.RawConfigParser(defaults)
    configuration["fixtures"] = {"bucket prefix": "judged-{random}-"}
    for section in USER_SECTIONS:
        user = cluster.create_user(section.removeprefix("s3 ").replace(" ", "-"))
        names = {"user_id": user.name, "display_name": user.name, "email": f"{user.name}@example.com"}
        configuration[section] = names | {"access_key": user.access_key, "secret_key": user.secret_key}
    # S3 reports no location for a bucket in us-east-1.
    configuration["s3 main"]["api_name"] = "" if region == "us-east-1" else region
    configuration["s3 tenant"]["tenant"] = ""
    with path.open("w") as file:
        configuration.write(file)


def run_cases(directory, flags, settings, arguments):
    """Fails if a case that counts fails, or if no case runs. Returns the names of the skipped cases.

    `flags` go to both `ozone dev` and judge.py.
    """
    source = checkout()
    programs = install("the packages of ceph/s3-tests", "scripts/clients.sh ../s3-tests/requirements.txt")
    command = [f"{programs}/python3", *"-m pytest -p judge -p no:cacheprovider -q --tb=no -rN -W ignore".split()]
    command += ["s3tests/functional/test_s3.py", "s3tests/functional/test_headers.py", *flags, *arguments]
    with dev_cluster(directory, *flags, settings=SETTINGS + settings) as cluster:
        write_configuration(path := directory / "s3tests.conf", cluster)
        variables = {"S3TEST_CONF": str(path), "AWS_DEFAULT_REGION": cluster.environment["AWS_REGION"]}
        variables["PYTHONPATH"] = str(ROOT / "integration-tests/s3-tests")
        print(output := run(command, variables, timeout=2100, cwd=source))
    return set(re.findall(r"^skipped\t\S+\t(\S+)", output, re.MULTILINE))


@pytest.mark.parametrize("flags", [[], ["--secure"]], ids=["without_security", "secure"])
def test_every_case_that_counts_passes(directory, flags):
    settings = os.environ.get("OZONE_S3_TESTS_SET", "").split()
    arguments = shlex.split(os.environ.get("OZONE_S3_TESTS_ARGS", ""))
    assert run_cases(directory, flags, settings, arguments) <= {LOCATION_CASE}


def test_location_case_passes_in_another_region(directory):
    """The suite skips this case in us-east-1."""
    assert run_cases(directory, [], ["s3.region=eu-central-1"], ["-k", LOCATION_CASE]) == set()
