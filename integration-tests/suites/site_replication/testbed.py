"""A secure cluster on test machines as one of two sites."""

import os
import signal
from contextlib import contextmanager

import hdfs_native

from harness.machine import NETWORK
from harness.program import give_files
from harness.server import Server, form_cluster
from harness.tools import self_signed_certificate
from harness.wait import wait_for
from suites.site_replication.models import BUCKET

NOWHERE = "02:00:00:00:00:ff"


class Site:
    """Every host runs all roles but the console, and the servers do not run as root."""

    def __init__(self, name, count, directory, network, cleanup):
        self.name, self.hosts = name, [Server(directory / f"{name}{n}") for n in range(1, count + 1)]
        self.first, self.ca_file = self.hosts[0], self.hosts[0].directory / "s3.pem"
        for host in self.hosts:
            host.variables["OZONE__CLUSTER__ROLES"] = "scm,om,datanode,s3g,httpfs"
            cleanup.callback(host.kill)
            host.boot(network)
            host.configure("fs", f'host = "{host.address}"\nsimple_auth_networks = ["{NETWORK}.254"]')

    def start(self):
        self_signed_certificate(self.ca_file.with_suffix(""), self.first.address)
        self.first.configure("s3", 'tls_certificate = "s3.pem"\ntls_key = "s3.key"')
        give_files(self.first.directory)
        self.cluster = form_cluster(self.hosts, managers=len(self.hosts))
        self.cluster.wait_until_healthy()
        self.keys = self.first.access_key()
        self.s3 = self.first.s3(self.keys)
        # The first call creates the root.
        assert not list(self.hdfs().list_status("/"))
        self.apply(f'[buckets.{BUCKET}]\nowner = "alice"\nversioning = "enabled"')

    def hdfs(self):
        return hdfs_native.Client(f"hdfs://{self.first.address}:8020")

    def apply(self, text):
        (file := self.first.directory / "declared.toml").write_text(text)
        return self.first.json(f"apply {file}")["changes"]

    def as_remote(self, bandwidth="0"):
        """Returns the declaration by which the other site reaches this one."""
        lines = [f'endpoint = "https://{self.first.address}:9879"', f'ca_file = "{self.ca_file}"']
        lines += [f'access_key = "{self.keys["AWS_ACCESS_KEY_ID"]}"', f'bandwidth = "{bandwidth}"']
        return "\n".join([f"[remotes.{self.name}]", *lines, f'secret = "{self.keys["AWS_SECRET_ACCESS_KEY"]}"\n'])

    def site(self, line):
        """Runs `ozone site LINE`."""
        return self.first.json(f"site {line}")

    def problems(self):
        return self.first.attempt("admin status --json").stdout

    @contextmanager
    def killed(self, role):
        """Kills a role on all hosts, and afterwards waits until `ozone server` has restarted it."""
        killed = {host: host.children()[role] for host in self.hosts}
        for pid in killed.values():
            os.kill(pid, signal.SIGKILL)
        yield
        wait_for(f"{role} restarts", lambda: all(it.children().get(role, pid) != pid for it, pid in killed.items()))
        self.cluster.wait_until_healthy()


@contextmanager
def cut(one, other):
    """Drops all packets between two sites."""

    def change(command):
        for source, target in [(one, other), (other, one)]:
            for host in source.hosts:
                host.machine.run("\n".join(command.format(it.address) for it in target.hosts))

    change(f"ip neighbour replace {{}} dev eth0 lladdr {NOWHERE} nud permanent")
    yield
    change("ip neighbour delete {} dev eth0")
