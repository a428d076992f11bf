"""A secure cluster whose buckets can be bound to Ranger."""

import json
import tempfile
from contextlib import contextmanager
from pathlib import Path

from harness import s3
from harness.dev import dev_cluster
from harness.program import attempt, program
from harness.wait import wait_for
from suites.directory.clients import S3, Refused, Shell
from suites.directory.policies import document

# This is too large to be stored in the OM, so a read also needs a datanode.
DATA = b"tea,5\n" * 1000
# The seconds of om.ldap.cache_ttl, of the OM's cache of users, and of s3.secret_cache_ttl.
CACHE_TIME = 3


def can_read(client, bucket, key):
    try:
        assert client.read(bucket, key) == DATA
    except Refused:
        return False
    return True


def write_policies(directory, service, kind, version, policies):
    """Replaces the file of a service atomically, and returns the settings that name it."""
    (directory / "new.json").write_bytes(document(service, kind, version, policies))
    file = (directory / "new.json").replace(directory / f"{service}.json")
    return [f"om.ranger.{service}.file={file}", f"om.ranger.{service}.interval=1s"]


class Testbed:
    __test__ = False

    def __init__(self, cluster):
        self.cluster, self.ozone, self.directory = cluster, cluster.ozone, cluster.directory
        self.admin = S3(cluster, cluster.environment)

    def attempt(self, *arguments):
        return attempt([program(), *arguments], self.cluster.environment | {"HOME": str(self.directory)})

    def create_bucket(self, name, *keys, private=()):
        """Creates a bucket with directories. Modes let all users read the keys, unless their directory is `private`."""
        self.ozone("sh", "bucket", "create", "--layout=FSO", f"/s3v/{name}")
        self.ozone("fs", "-chmod", "755", f"/s3v/{name}")
        for key in keys:
            self.admin.write(name, key, DATA)
        for directory in private:
            self.ozone("fs", "-chmod", "700", f"/s3v/{name}/{directory}")

    def status(self, service):
        """Returns what `ozone ranger status` shows about a service."""
        result = self.attempt("ranger", "status", "--json")
        assert result.returncode in (0, 5), result.stderr
        services = json.loads(result.stdout)
        assert (result.returncode == 5) == any(it["error"] for it in services), services
        return next(it for it in services if it["name"] == service)

    def task(self, name):
        """Returns what `ozone admin task list` shows about a task of the OM."""
        tasks = json.loads(self.attempt("admin", "task", "list", "--role=om", "--json").stdout)["tasks"]
        return next((it for it in tasks if it["name"] == name), {"steps": 0})

    def wait_for_version(self, service, version):
        def state():
            status = self.status(service)
            return status["policyVersion"], status["error"]

        wait_for(f"{service} is current", state, expected=(version, None))

    def bind(self, bucket, service, *flags):
        self.wait_for_version(service, 1)
        self.ozone("ranger", "bind", f"/s3v/{bucket}", service, *flags)

    def audit_lines(self):
        """Returns the complete lines of the audit log, unless the cluster runs with `--processes`."""
        return (self.cluster.data / "log/audit.log").read_text().split("\n")[:-1]

    def access_key(self, name):
        user = self.cluster.create_user(name)
        return s3.key_pair(user.access_key, user.secret_key)

    def shell(self, keys=None):
        return Shell(self.cluster, Path(tempfile.mkdtemp(dir=self.directory), "home"), keys)

    def clients(self, name):
        """Returns an S3 client and an HDFS client of a user."""
        keys = self.access_key(name)
        return S3(self.cluster, keys), self.shell(keys).hdfs()


@contextmanager
def secure_cluster(directory, settings, *flags):
    settings = ["om.replication=ONE", *settings]
    with dev_cluster(directory, "--secure", "--datanodes=1", *flags, settings=settings) as cluster:
        yield Testbed(cluster)
