"""Provides a MinIO as the source, and a secure O3 as the target."""

import base64
import json
import secrets
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from harness import s3
from harness.daemon import daemon, free_ports
from harness.dev import dev_cluster
from harness.logs import scratch_directory
from harness.program import assert_failed, attempt, output, program
from harness.tools import tool

# MinIO also serves its buckets below this name, which only a test's own proxy resolves.
DOMAIN = "store.test"


@dataclass
class Store:
    endpoint: str
    keys: dict
    ca_file: Path | None = None

    @cached_property
    def s3(self):
        return s3.client(self.endpoint, self.keys, ca_file=self.ca_file, request_checksum_calculation="when_required")

    def command(self, source, path, *arguments):
        """Returns the command that imports into this store, and its variables."""
        variables = self.keys | {name.replace("AWS", "SOURCE"): value for name, value in source.keys.items()}
        sides = [("source", source), ("endpoint", self)]
        files = [f"--{name}-ca-file={store.ca_file}" for name, store in sides if store.ca_file]
        options = ["--json", f"--endpoint={self.endpoint}", *files]
        return [program(), "s3", "import", f"{source.endpoint}/{path}", *arguments, *options], variables

    def pull(self, source, path, *arguments, code=0):
        """Imports into this store. Returns the summary, with the listed findings as `lines`."""
        result = attempt(*self.command(source, path, *arguments))
        assert result.returncode == code, result.stderr + result.stdout
        return json.loads(result.stdout or "{}") | {"lines": result.stderr}

    def allow_replica_writes(self, bucket):
        """Sets the grant that an import adds only to an empty bucket."""
        allow = {"Sid": "OzoneImport", "Effect": "Allow", "Principal": {"AWS": self.keys["AWS_ACCESS_KEY_ID"]}}
        allow |= {"Action": ["s3:ReplicateObject", "s3:ReplicateDelete"], "Resource": f"arn:aws:s3:::{bucket}/*"}
        self.s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": [allow]}))

    def but(self, **changes):
        return replace(self, **changes)


def master_key():
    return base64.b64encode(secrets.token_bytes(32)).decode()


@pytest.fixture(scope="module")
def minio():
    (port,), secret = free_ports(1), secrets.token_hex(16)
    store = Store(f"http://127.0.0.1:{port}", s3.key_pair("source", secret))
    variables = {"MINIO_ROOT_USER": "source", "MINIO_ROOT_PASSWORD": secret, "MINIO_CI_CD": "1", "MINIO_DOMAIN": DOMAIN}
    variables |= dict.fromkeys(["MINIO_BROWSER", "MINIO_UPDATE", "MINIO_CALLHOME_ENABLE"], "off")
    variables["MINIO_KMS_SECRET_KEY"] = f"old:{master_key()}"

    def is_ready():
        try:
            return bool(store.s3.list_buckets())
        except (BotoCoreError, ClientError):
            return False

    with scratch_directory() as path:
        command = [tool("minio"), "server", f"--address=127.0.0.1:{port}", path / "drive"]
        with daemon(command, path / "minio.log", is_ready, variables | {"HOME": str(path)}):
            yield store


@pytest.fixture(scope="module")
def cluster():
    with scratch_directory() as path:
        (path / "kms.keys").touch(0o600)
        (path / "kms.keys").write_text(f"new 1 {master_key()}\n")
        with dev_cluster(path, "--secure", settings=[f"s3.kms=file:{path}/kms.keys"]) as started:
            yield started


@pytest.fixture(scope="module")
def o3(cluster):
    user, variables = cluster.create_user("mover"), cluster.environment
    keys = s3.key_pair(user.access_key, user.secret_key)
    return Store(variables["OZONE_S3_TLS_ENDPOINT"], keys, Path(variables["AWS_CA_BUNDLE"]))


@pytest.fixture
def site(cluster):
    """Runs `ozone site`. With `store`, the command gets that as the remote."""

    def run(line, store=None, fails=None):
        words, variables = ["site", *line.split(), "--json"], dict(cluster.environment)
        if store:
            words += [store.endpoint, *([f"--remote-ca-file={store.ca_file}"] if store.ca_file else [])]
            variables |= {name.replace("AWS", "REMOTE"): value for name, value in store.keys.items()}
        result = attempt([program(), *words], variables)
        return assert_failed(result, fails) if fails else json.loads(output(result))

    return run
