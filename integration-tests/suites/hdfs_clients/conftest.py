"""Two filesystem gateways in front of one cluster."""

from contextlib import ExitStack

import pytest

from harness.daemon import daemon, free_ports, is_listening
from harness.dev import dev_cluster
from harness.program import program


class Gateways:
    def __init__(self, cluster, cleanup):
        self.cluster, self._cleanup = cluster, cleanup
        # Gateways must know each other's ports before they start.
        ports = free_ports(4)
        self._rpc_ports, self._data_ports = ports[:2], ports[2:]
        self.addresses = [f"127.0.0.1:{port}" for port in self._rpc_ports]

    def start(self, index, *settings):
        """Starts a gateway, and returns its process."""
        peers = [f"127.0.0.1:{port}" for port in self._data_ports]
        settings += (f"fs.rpc_bind={self.addresses[index]}", f"fs.data_bind={peers[index]}")
        settings += (f"fs.peer_gateways={peers}", *(f"fs.{name}bind=127.0.0.1:0" for name in ("", "ofs_", "http_")))
        command = [program(), "httpfs", f"--config={self.cluster.data}/ozone.toml"]
        command += [f"--set={setting}" for setting in settings]
        log, ports = self.cluster.directory / f"gateway{index}.log", (self._rpc_ports[index], self._data_ports[index])
        return self._cleanup.enter_context(daemon(command, log, lambda: is_listening(*ports)))


@pytest.fixture
def gateways(directory):
    with dev_cluster(directory) as cluster, ExitStack() as cleanup:
        yield Gateways(cluster, cleanup)
