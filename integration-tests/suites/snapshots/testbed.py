"""A secure cluster, and its users' clients for the command line, S3, WebHDFS and gRPC."""

import json
import secrets
import urllib.request
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from urllib.parse import quote, urlencode

import grpc
import hdfs_native
from botocore.credentials import Credentials

from harness import s3
from harness.dev import dev_cluster
from harness.host import HTTP, fetch
from harness.program import attempt, output, program, spawn
from harness.stepping import stepping
from harness.wait import TIMEOUT, wait_for
from suites.access_model.protocols import Om, basic

OWNER, VOLUME = "alice", "s3v"
UNDO_PREFIX = "before-restore-"
SETTINGS = [
    "fs.root=/",
    'fs.simple_auth_networks=["127.0.0.0/8"]',
    "om.read_token_ttl=2s",
    "s3.client.block_size=1MiB",
    "scm.heartbeat=200ms",
]


class User:
    """The clients of one user. Without `keys`, the user is the admin."""

    def __init__(self, site, name, keys=None):
        self.site, self.name, environment = site, name, site.cluster.environment
        self.variables = environment | {"HOME": str(site.cluster.directory)} | (keys or {})
        if keys:
            del self.variables["OZONE_CERTIFICATES"]
        self.s3 = s3.client(environment["OZONE_S3_ENDPOINT"], self.variables)

    def attempt(self, *arguments):
        return attempt([program(), *arguments], self.variables)

    def run(self, *arguments):
        return output(self.attempt(*arguments))

    def json(self, *arguments):
        return json.loads(self.run(*arguments, "--json"))

    def snapshots(self, bucket):
        return [it["name"] for it in self.json("sh", "snapshot", "list", bucket, "--all")]

    def restore(self, *arguments):
        """Runs a restore that must make all its changes, and returns its report."""
        code, report = self.try_restore(*arguments)
        assert (code, report["state"], report["skipped"]) == (0, "DONE", []), report
        return report

    def try_restore(self, *arguments):
        with self.restoring(*arguments) as finish:
            return finish()

    @contextmanager
    def restoring(self, *arguments):
        """Starts a restore, and yields a function that waits for the command, and returns its exit code and report."""
        name = self.site.cluster.directory / f"restore-{secrets.token_hex(4)}"
        report, log = name.with_suffix(".json"), name.with_suffix(".log")
        # The command waits while the test holds or restarts the OMs.
        command = [program(), "sh", "snapshot", "restore", *arguments, "--yes", "--json", f"--timeout={TIMEOUT}s"]
        process = spawn(["sh", "-c", 'exec "$@" >"$0"', report, *command], log, self.variables)

        def finish():
            code = process.wait(TIMEOUT)
            assert report.read_text(), f"the command exited with {code}: {log.read_text()}"
            return code, json.loads(report.read_text())

        try:
            yield finish
        finally:
            process.kill()
            process.wait()

    def webhdfs(self, method, path, op, **query):
        query = urlencode({"op": op, "user.name": self.name} | query)
        url = f"{self.variables['OZONE_WEBHDFS_ENDPOINT']}/webhdfs/v1{quote(path)}?{query}"
        with HTTP.open(urllib.request.Request(url, method=method), timeout=TIMEOUT) as response:
            return json.loads(response.read() or "{}")

    def call(self, method, /, **fields):
        """Calls the OM over gRPC."""
        key = Credentials(self.variables["AWS_ACCESS_KEY_ID"], self.variables["AWS_SECRET_ACCESS_KEY"])
        return self.site.call_leader(method, [("authorization", basic(key))], fields)

    def put_inline(self, bucket, key, data):
        """Writes a small key in one call of the OM, which is much faster than boto3."""
        where = {"volume": VOLUME, "bucket": bucket}
        self.call("CommitKey", bucket=where, key=key.encode(), length=len(data), inline=data, is_inline=True)


class Site:
    """An `ozone dev` cluster with one process for each role. `flags` are those of `ozone dev`."""

    def __init__(self, directory, cleanup, *flags, settings=()):
        started = dev_cluster(directory, "--secure", "--processes", *flags, settings=[*SETTINGS, *settings])
        self.cluster, self._cleanup = cleanup.enter_context(started), cleanup
        self.oms = [name for name in self.cluster.roles if name.startswith("om")]
        self.admin = User(self, json.loads(self.cluster.ozone("whoami", "--json"))["user"])
        self._connect()

    def _connect(self):
        self._om = self._connect_to_leader()
        # This client takes its user from HADOOP_USER_NAME.
        self.hdfs = hdfs_native.Client(self.cluster.environment["OZONE_HDFS_URI"])

    def _connect_to_leader(self):
        om = Om(self.cluster.roles[self.leader()].address, Path(self.admin.variables["OZONE_CA_FILE"]).read_bytes())
        self._cleanup.callback(om.channel.close)
        return om

    def call_leader(self, method, metadata, fields):
        """Follows a change of the leader, as every client of the OM must. A busy machine can cause one."""

        def respond():
            try:
                return [self._om.call(method, metadata, **fields)]
            except grpc.RpcError as error:
                if "is not the leader" not in error.details():
                    raise
                self._om = self._connect_to_leader()
                return None

        return wait_for(f"the leader responds to {method}", respond)[0]

    def create_user(self, name):
        user = self.cluster.create_user(name)
        return User(self, name, s3.key_pair(user.access_key, user.secret_key))

    def create_bucket(self, name, *flags):
        """Creates a bucket for `OWNER`, and returns its address."""
        self.admin.run("sh", "bucket", "create", address := f"/{VOLUME}/{name}", f"--owner={OWNER}", *flags)
        return address

    def status(self, role, path):
        return fetch(f"http://{self.cluster.roles[role].http_address}{path}")

    def metric(self, role, name):
        lines = self.status(role, "/metrics").splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith((f"{name} ", f"{name}{{")))

    def leader(self):
        def sole_leader():
            leaders = [name for name in self.oms if self.metric(name, "ozone_consensus_leader")]
            return leaders[0] if len(leaders) == 1 else None

        return wait_for("the OMs have one leader", sole_leader)

    def stepping(self):
        return stepping({name: (self.cluster.roles[name].pid, self.cluster.data / name / "log") for name in self.oms})

    def wait_for_unread(self, role, count):
        """Waits until a stopped role has so many bytes in one socket, which it then reads as soon as it runs."""
        port = int(self.cluster.roles[role].address.rsplit(":", 1)[1])

        def unread():
            sockets = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
            return max(int(it[4].split(":")[1], 16) for it in sockets if it[1].endswith(f":{port:04X}"))

        wait_for(f"the requests have reached {role}", lambda: unread() >= count)

    def restart(self, roles):
        """Starts roles that were killed, and waits until the whole cluster serves."""
        for role in roles:
            self.cluster.restart(role)
        for role in self.cluster.roles:
            wait_for(f"{role} is ready", partial(self.status, role, "/health/ready"))
        self.admin.run("admin", "safemode", "wait")
        wait_for("all datanodes are healthy", self._health, expected={"HEALTHY"})
        self._connect()

    def _health(self):
        return {node["healthState"] for node in self.admin.json("admin", "datanode", "list")}

    def pair(self, other, name, secret, *flags):
        remote = other.cluster.environment
        options = [f"--remote-ca-file={remote['AWS_CA_BUNDLE']}", f"--pair-secret-file={secret}", "--every=1s"]
        self.admin.run("site", "pair", name, remote["OZONE_S3_TLS_ENDPOINT"], *options, "--deletes", *flags)

    def check_consistency(self):
        report = self.admin.json("admin", "fsck")
        assert report["healthy"], report

    def stored_blocks(self):
        """Returns the number of blocks in all replicas, as the datanodes report it."""
        containers = self.admin.json("admin", "container", "list", "--all")
        return sum(replica["numberOfBlocks"] for container in containers for replica in container["replicas"])
