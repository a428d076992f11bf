"""Creates S3 and STS clients."""

import os
import re
import shlex
import threading
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import boto3
import botocore.session
from botocore.config import Config

# The variables AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and optionally AWS_SESSION_TOKEN.
Keys = Mapping[str, str]

# The session ignores the user's profiles. It is not thread-safe, although its clients are.
_NO_FILE = (None, None, os.devnull, None)
_VARIABLES = {"profile": (None, None, None, None), "config_file": _NO_FILE, "credentials_file": _NO_FILE}
_SESSION = boto3.Session(botocore_session=botocore.session.Session(_VARIABLES))
_LOCK = threading.Lock()


def client(endpoint: str, keys: Keys, service: Any = "s3", ca_file: Path | None = None, **config: Any) -> Any:
    """Returns a client that never retries, so that every failure shows. `config` has options of botocore's `Config`."""
    defaults = {"s3": {"addressing_style": "path"}, "signature_version": "s3v4"} if service == "s3" else {}
    with _LOCK:
        return _SESSION.client(
            service,
            "us-east-1",
            endpoint_url=endpoint,
            aws_access_key_id=keys["AWS_ACCESS_KEY_ID"],
            aws_secret_access_key=keys["AWS_SECRET_ACCESS_KEY"],
            aws_session_token=keys.get("AWS_SESSION_TOKEN"),
            verify=str(ca_file) if ca_file else None,
            config=Config(retries={"total_max_attempts": 1}, proxies={}, **{**defaults, **config}),
        )


def key_pair(access_key: str, secret: str) -> dict[str, str]:
    return {"AWS_ACCESS_KEY_ID": access_key, "AWS_SECRET_ACCESS_KEY": secret}


def temporary_keys(sts: Any) -> dict[str, str]:
    """Returns the keys of a new session of an STS client's user."""
    issued = sts.assume_role(RoleArn="arn:aws:iam::000000000000:role/any", RoleSessionName="test")["Credentials"]
    return key_pair(issued["AccessKeyId"], issued["SecretAccessKey"]) | {"AWS_SESSION_TOKEN": issued["SessionToken"]}


def exported(text: str) -> dict[str, str]:
    """Returns the variables that the output of `ozone s3 getsecret -e` or a `cluster.env` file assigns."""
    assignments = re.findall(r"^(?:export )?(\w+)=(.*)", text, re.MULTILINE)
    return {name: "".join(shlex.split(value)) for name, value in assignments}
