"""The operations on a whole cluster, however its hosts were set up."""

from collections.abc import Sequence
from typing import Any

from . import s3
from .host import Host
from .wait import TIMEOUT, wait_for


class Cluster:
    """The first `managers` hosts run the OMs and the SCMs. Commands run on `operator`, with an admin's rights."""

    def __init__(self, hosts: Sequence[Host], managers: int) -> None:
        self.hosts, self.managers = list(hosts), list(hosts[:managers])
        self.first = self.operator = hosts[0]

    def run(self, line: str) -> str:
        return self.operator.run(line)

    def admin(self, line: str) -> Any:
        """Returns the output of `ozone admin LINE --json`."""
        return self.operator.json(f"admin {line}")

    def hosts_with(self, role: str) -> list[Host]:
        return [host for host in self.hosts if role in host.roles()]

    def s3(self, keys: s3.Keys | None = None) -> Any:
        """Returns a client of the first S3 gateway, by default with the key of `alice`."""
        return self.hosts_with("s3g")[0].s3(keys or self.operator.access_key())

    def metric(self, role: str, name: str) -> float:
        """Returns the sum of a metric over the hosts that run a role."""
        return sum(host.metric(role, name) for host in self.hosts_with(role))

    def leader(self, role: str) -> Host:
        """Returns the host of a group's leader. Partitions between hosts do not affect this."""

        def sole_leader() -> Host | None:
            leaders = [host for host in self.hosts_with(role) if host.metric(role, "ozone_consensus_leader")]
            return leaders[0] if len(leaders) == 1 else None

        return wait_for(f"the {role} has one leader", sole_leader, 60)

    def wait_until_ready(self, timeout: float = TIMEOUT) -> None:
        for host in self.hosts:
            host.wait_until_ready(timeout=timeout)

    def wait_until_healthy(self, timeout: float = TIMEOUT) -> None:
        """Waits until all roles are ready, and all members and datanodes are healthy."""

        def health() -> list[str]:
            return [node["healthState"] for node in self.admin("datanode list")]

        self.wait_until_ready(timeout)
        self.operator.wait_for_voters(len(self.managers), timeout)
        wait_for("all datanodes are healthy", health, timeout, ["HEALTHY"] * len(self.hosts_with("datanode")))

    def versions(self) -> set[str]:
        return {node["version"] for node in self.admin("upgrade status")["nodes"]}

    def wait_for_one_version(self) -> str:
        """Returns the version that all roles report. The SCM lists a gateway's old version until its next report."""

        def sole_version() -> str | None:
            versions = self.versions()
            return versions.pop() if len(versions) == 1 else None

        return wait_for("all roles report the same version", sole_version)

    def kill_all(self) -> None:
        for host in self.hosts:
            host.kill()
