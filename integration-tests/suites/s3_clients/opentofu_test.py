"""OpenTofu with the AWS provider, and with its state and lock in S3."""

import os
import shutil

import pytest

from harness import ROOT
from harness.program import run
from harness.tools import tool
from suites.s3_clients.support import keys_in

pytestmark = pytest.mark.soak


def test_opentofu(directory, environment, endpoint, s3):
    executable, bucket, state = tool("tofu"), "app-opentofu", "app-opentofu-state"
    shutil.copy(ROOT / "integration-tests/clients/applications/opentofu.tf", directory)
    variables = {"TF_VAR_bucket": bucket, "TF_VAR_state_bucket": state, "TF_VAR_endpoint": endpoint}
    # AWS_ENDPOINT_URL also covers the services other than S3, so that no request can go to Amazon.
    variables |= {"AWS_ENDPOINT_URL": endpoint, "CHECKPOINT_DISABLE": "1"}
    variables |= {"TF_INPUT": "0", "TF_CLI_CONFIG_FILE": os.devnull}

    def tofu(*arguments):
        return run([executable, *arguments, "-no-color"], environment | variables, timeout=600, cwd=directory)

    print(tofu("version"))

    s3.create_bucket(Bucket=state)
    tofu("init", f"-plugin-dir={executable.parents[1] / 'plugins'}")
    tofu("apply", "-auto-approve", "-var=days=30")
    assert s3.get_object(Bucket=bucket, Key="a b/index.html")["Body"].read() == b"30 days"
    assert keys_in(s3, state) == ["state"]

    # With this flag, the status is 2 if anything that the provider reads back differs from the configuration.
    tofu("plan", "-detailed-exitcode", "-var=days=30")

    tofu("apply", "-auto-approve", "-var=days=60")
    assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"][0]["Expiration"] == {"Days": 60}
    assert s3.get_bucket_tagging(Bucket=bucket)["TagSet"] == [{"Key": "days", "Value": "60"}]
    tofu("plan", "-detailed-exitcode", "-var=days=60")

    tofu("destroy", "-auto-approve", "-var=days=60")
    assert bucket not in [entry["Name"] for entry in s3.list_buckets()["Buckets"]]
