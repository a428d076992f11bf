"""What the tests of the artifacts share: S3 clients, waiting, and the commands of the manual."""

import os
import re
import secrets
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

import boto3
from botocore.config import Config

ROOT = Path(__file__).resolve().parents[3]
ACCESS_KEY, SECRET_KEY = "root-test", secrets.token_hex(16)
ROOT_VARIABLES = {"OZONE_ROOT_ACCESS_KEY": ACCESS_KEY, "OZONE_ROOT_SECRET_KEY": SECRET_KEY}
T = TypeVar("T")


def artifact(pattern: str) -> Path:
    """Returns the artifact that SHA256SUMS lists under a matching name."""
    directory = Path(os.environ["OZONE_DIST"])
    (path,) = [directory / name for name in (directory / "SHA256SUMS").read_text().split() if Path(name).match(pattern)]
    return path


def manual(page: str, heading: str) -> str:
    """Returns the first block of commands below a heading of an operations page."""
    text = (ROOT / "docs/operations" / page).read_text()
    match = re.search(rf"^#+ {re.escape(heading)}\n.*?^```sh\n(.*?)^```", text, re.MULTILINE | re.DOTALL)
    assert match, f"{page} has no commands below `{heading}`"
    return match[1]


def run(*command: str | Path, **options: Any) -> str:
    result = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    assert result.returncode == 0, f"{command}: {result.stdout}{result.stderr}"
    return result.stdout


def wait_for(what: str, condition: Callable[[], T | None], timeout: float = 300) -> T:
    deadline = time.monotonic() + timeout
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.3)
    return result


def s3(endpoint: str, ca_file: Path | None = None) -> Any:
    """Returns a client for the root user. It does not retry, so that every failure shows."""
    config = Config(retries={"total_max_attempts": 1}, s3={"addressing_style": "path"}, proxies={})
    session = boto3.Session(ACCESS_KEY, SECRET_KEY, region_name="us-east-1")
    return session.client("s3", endpoint_url=endpoint, config=config, verify=ca_file and str(ca_file))


class Objects:
    """Objects with random contents in one bucket. They are too large to be stored inline in the OM."""

    def __init__(self, bucket: str) -> None:
        self.bucket = bucket
        self.stored: dict[str, bytes] = {}

    def put(self, client: Any) -> str:
        key, body = secrets.token_hex(8), os.urandom(100_000)
        client.put_object(Bucket=self.bucket, Key=key, Body=body)
        self.stored[key] = body
        return key

    def check(self, client: Any, *keys: str) -> None:
        """Reads the given objects, or else all of them."""
        assert self.stored
        for key in keys or self.stored:
            assert client.get_object(Bucket=self.bucket, Key=key)["Body"].read() == self.stored[key], key


def first_object(client: Any) -> Objects:
    """Creates a bucket, and writes and reads an object."""
    objects = Objects("first")
    client.create_bucket(Bucket=objects.bucket)
    objects.check(client, objects.put(client))
    return objects
