"""A cluster with default settings and its clients, on test machines with limited links."""

import json
import subprocess
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from harness import IS_LONG, ROOT
from harness.load import BUCKET
from harness.machine import MACHINE_ENVIRONMENT, Machine, Network
from harness.paths import CACHE
from harness.program import attempt, output, program
from suites.kernel_faults.testbed import Spec, Testbed

HOSTS = 6
# The size of a file at each link rate. The larger one exceeds the 32 MiB that a standby gateway holds.
FILE_MIB = {50: 12, 200: 48} if IS_LONG else {50: 4, 200: 8}
# These count the replicas that writers dropped, and the repairs of containers that lacked a replica.
REDUNDANCY_LOSSES = ("replicas_failed", "replica_catch_ups", "container_copies")


@dataclass
class Traffic:
    """Network bytes per byte of the files, with about 5 % of headers."""

    total: float
    busiest_link: float


class Hadoop:
    """A JVM on a machine, which runs the commands of Transfers.java. It ends with its machine."""

    def __init__(self, machine: Machine, log: Path, cleanup: ExitStack) -> None:
        variables = {"OZONE_CACHE": str(CACHE), "OZONE_JAVA_OPTIONS": "-Xmx256m -XX:TieredStopAtLevel=1"}
        command = [*machine.prefix, ROOT / "scripts/hadoop-client.sh", "Transfers"]
        with log.open("ab") as file:
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": file}
            self._process = subprocess.Popen(command, env=MACHINE_ENVIRONMENT | variables, text=True, **pipes)
        cleanup.callback(self._process.communicate)
        cleanup.callback(machine.power_off)

    def call(self, command: str, uri: str, mib: int = 0) -> list[str]:
        print(command, uri, mib, file=self._process.stdin, flush=True)
        words = self._process.stdout.readline().split()
        assert words[:1] == ["ok"], f"{command} {uri}: {' '.join(words) or 'the client has exited'}"
        return words[1:]


class LimitedLinks:
    """One manager, and storage hosts that each run a datanode and both gateways. Each client has its own machine."""

    def __init__(self, directory: Path, network: Network, cleanup: ExitStack, mbit: int) -> None:
        self.file_mib = FILE_MIB[mbit]
        self._directory, self._network, self._cleanup = directory, network, cleanup
        shared = [ROOT, CACHE, program().parents[1]]
        self.clients = [network.boot(f"c{n}", {str(path): path for path in shared}) for n in range(1, HOSTS + 1)]
        specs = {"m": Spec("scm,om")} | {f"s{n}": Spec("datanode,s3g,httpfs") for n in range(1, HOSTS + 1)}
        self.cluster = Testbed(directory, network, cleanup, shared).deploy(specs)
        self.storage = [host.machine for host in self.cluster.hosts_with("datanode")]
        self._keys = self.cluster.operator.access_key()
        for machine in network.machines.values():
            machine.limit_link(mbit)

    def hadoop(self, machine: Machine) -> Hadoop:
        return Hadoop(machine, self._directory / f"hadoop-{machine.name}.log", self._cleanup)

    def s3(self, client: Machine, gateway: Machine, request: str) -> None:
        """Sends one `put` or `get` of the client's own object. The load generator never retries."""
        load = [f"-m{request}", f"-p{client.name}", f"-s{self.file_mib}MiB", f"-k{int(request == 'get')}", "-t1", "-n1"]
        command = [program(), "freon", "s3kg", f"-ehttp://{gateway.address}:9878", f"-b{BUCKET}", *load, "--validate"]
        result = attempt([*client.prefix, *command, "--json"], self._keys, base=MACHINE_ENVIRONMENT)
        report = json.loads(output(result))
        assert not report["errors"] and report["operations"][-1]["count"] == 1, report

    def _link_bytes(self) -> dict[tuple[str, str], int]:
        machines = self._network.machines.values()
        return {(it.name, direction): count for it in machines for direction, count in it.link_bytes().items()}

    def measure(self, name: str, files: int, tasks: Sequence[Callable[[], object]]) -> Traffic:
        """Runs the tasks at the same time. Together they transfer `files` files."""
        size, before, started = files * self.file_mib << 20, self._link_bytes(), time.monotonic()
        pool = ThreadPoolExecutor(len(tasks))
        try:
            for future in [pool.submit(task) for task in tasks]:
                future.result()
        finally:
            # After a failure or a timeout, the other tasks end when their machines power off.
            pool.shutdown(wait=False)
        seconds = time.monotonic() - started
        links = {link: (count - before[link]) / size for link, count in self._link_bytes().items()}
        traffic = Traffic(sum(share for link, share in links.items() if link[1] == "out"), max(links.values()))
        print(f"{name}: {traffic.total:.2f} network bytes per byte, {traffic.busiest_link:.2f} on the busiest", end=" ")
        print(f"link ({' '.join(max(links, key=links.get))}), {size / seconds / 1e6:.1f} MB/s", flush=True)
        return traffic

    def check_redundancy(self) -> None:
        """Requires that no datanode was ever dropped, and that every container has had three replicas throughout."""
        for host in self.cluster.hosts_with("datanode"):
            assert "a write to a datanode failed" not in host.log(), f"a gateway on {host.name} dropped a datanode"
            assert "moving it to another container" not in host.log(), f"a gateway on {host.name} moved a block"
        metrics = self.cluster.first.status("scm", "/metrics").splitlines()
        for name in REDUNDANCY_LOSSES:
            assert f"ozone_scm_{name}_total 0" in metrics, [line for line in metrics if name in line]
        members = [len(container["members"]) for container in self.cluster.admin("container list --all")]
        assert set(members) == {3}, members
        assert [node["healthState"] for node in self.cluster.admin("datanode list")] == ["HEALTHY"] * HOSTS
