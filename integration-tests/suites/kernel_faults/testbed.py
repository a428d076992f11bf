"""A cluster with certificates on test hosts, each of which runs `ozone server`."""

import json
import os
import shlex
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import boto3
import kernel
from addresses import HTTP, INSTALLATION, OZONE, STATUS_PORTS
from botocore.config import Config
from cluster import wait_for
from file_load import FileLoad
from load import BUCKET, Gateways, Load
from testhost import ENVIRONMENT, NETWORK, Network, network

IS_LONG = bool(os.environ.get("OZONE_TEST_LONG"))
SEED = int(os.environ.get("PROPTEST_RNG_SEED", "1"))
VARIABLES = {"OZONE_CONFIG": "/srv/ozone.toml"}
SETTINGS = f"""
[cluster]
data = "/srv/data"

[fs]
simple_auth_networks = ["{NETWORK}.0/24"]
"""


@dataclass
class Spec:
    """The roles of a host, and its limits."""

    roles: str
    has_disk: bool = False
    memory: int | None = None
    descriptors: int | None = None


class Testbed:
    """Exactly one host runs the gateways."""

    def __init__(self, root: Path, hosts: Network, resources: ExitStack, servers: ExitStack) -> None:
        self.root, self.hosts = root, hosts.hosts
        self.specs: dict[str, Spec] = {}
        self.disks: dict[str, kernel.Disk] = {}
        self.memory_cgroups: dict[str, Path] = {}
        self.keys: dict[str, str] = {}
        self._network, self._resources, self._servers = hosts, resources, servers
        self._processes: dict[str, subprocess.Popen[bytes]] = {}

    def deploy(self, specs: Mapping[str, Spec]) -> None:
        """Starts the cluster and creates the loads' bucket. The host h1 must be a manager."""
        self.specs = dict(specs)
        for name in specs:
            self._boot(name)
        managers = self.hosts_with("om")
        others = [name for name in specs if name not in managers]
        founded = self.ozone(f"init --managers {','.join(managers)}")
        self._start("h1")

        def join(name: str, output: str) -> None:
            arguments = output.split("ozone join")[1].splitlines()[0]
            self.ozone(f"join {arguments} --set cluster.roles={specs[name].roles}", name)
            self._start(name)

        for name in managers[1:]:
            join(name, founded)
        wait_for("the SCM has started", lambda: self.status("h1", "scm", "/health/live"), 90)
        token = self.ozone(f"admin token create --role host --uses {len(others)}")
        for name in others:
            join(name, token)
        self.wait_until_healthy()
        exports = self.ozone("s3 getsecret -u alice -e").splitlines()
        self.keys = dict(shlex.split(line)[1].split("=", 1) for line in exports)
        self.s3().create_bucket(Bucket=BUCKET)

    def _boot(self, name: str) -> None:
        spec, directory = self.specs[name], self.root / name
        (directory / "data").mkdir(parents=True)
        (directory / "ozone.toml").write_text(SETTINGS)
        shared = {"/srv": directory, **INSTALLATION}
        if spec.has_disk:
            self.disks[name] = self._resources.enter_context(kernel.disk(self.root / f"{name}-disk"))
            shared["/disk"] = self.disks[name].path
        if spec.memory:
            self.memory_cgroups[name] = self._resources.enter_context(kernel.cgroup("memory", name))
            (self.memory_cgroups[name] / "memory.limit_in_bytes").write_text(str(spec.memory))
        self._network.boot(name, shared)

    def _start(self, name: str) -> None:
        spec = self.specs[name]
        flags = {"cluster.roles": spec.roles} | ({"datanode.volumes": "/disk/o3"} if spec.has_disk else {})
        script = ["ulimit -c 0", *self.enter_cgroups(name)]
        script += [f"ulimit -n {spec.descriptors}"] if spec.descriptors else []
        script += [f"exec {OZONE} server " + " ".join(f"--set {key}={value}" for key, value in flags.items())]
        with (self.root / name / "log").open("wb") as log:
            command = [*self.hosts[name].prefix, "sh", "-ec", "\n".join(script)]
            self._processes[name] = subprocess.Popen(command, env=ENVIRONMENT | VARIABLES, stdout=log, stderr=log)
        if spec.has_disk:
            # A process cannot exit while it waits for a throttled disk.
            self._servers.callback(self.disks[name].heal)

    def enter_cgroups(self, name: str) -> list[str]:
        """Returns the shell commands that subject a process to the host's limits."""
        groups = [self.disks[name].cgroup if name in self.disks else None, self.memory_cgroups.get(name)]
        return [f"echo $$ >{group}/cgroup.procs" for group in groups if group]

    def hosts_with(self, role: str) -> list[str]:
        return [name for name, spec in self.specs.items() if role in spec.roles.split(",")]

    def address(self, role: str) -> str:
        """Returns the IP address of the first host that runs a role."""
        return self.hosts[self.hosts_with(role)[0]].address

    def ozone(self, line: str, host: str = "h1") -> str:
        """Runs a command on a host. On a manager, it has an admin's rights."""
        return self.hosts[host].run(f"{OZONE} {line}", **VARIABLES)

    def admin(self, line: str, host: str = "h1") -> Any:
        return json.loads(self.ozone(f"admin {line} --json", host))

    def log(self, name: str) -> str:
        return (self.root / name / "log").read_text()

    def pid(self, name: str, role: str) -> int | None:
        """Returns the process ID of a role, if it is running."""

        def children(pid: int) -> list[int]:
            return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]

        (server,) = children(self._processes[name].pid)
        for pid in children(server):
            try:
                if Path(f"/proc/{pid}/cmdline").read_text().split("\0")[1:2] == [role]:
                    return pid
            except OSError:
                continue  # The process has ended.
        return None

    def status(self, name: str, role: str, path: str) -> str | None:
        """Returns a page of a role's status server, or None unless it responds with success."""
        assert self._processes[name].poll() is None, f"the server on {name} has exited"
        try:
            with HTTP.open(f"http://{self.hosts[name].address}:{STATUS_PORTS[role]}{path}", timeout=20) as response:
                return str(response.read().decode())
        except OSError:
            return None

    def metric(self, name: str, role: str, metric: str) -> float:
        """Returns the sum of a metric's series."""
        page = self.status(name, role, "/metrics")
        assert page, f"{role} on {name} serves no metrics"
        return sum(float(line.split()[-1]) for line in page.splitlines() if line.startswith(metric))

    def leader(self, role: str) -> str:
        """Returns the host of a group's leader. Partitions between hosts do not affect this."""

        def sole_leader() -> str | None:
            leaders = [name for name in self.hosts_with(role) if self.metric(name, role, "ozone_consensus_leader{")]
            return leaders[0] if len(leaders) == 1 else None

        return wait_for(f"the {role} has one leader", sole_leader, 60)

    def wait_until_healthy(self) -> None:
        """Waits until all roles are ready, and all members and datanodes are healthy."""
        for name, spec in self.specs.items():
            for role in spec.roles.split(","):
                wait_for(f"{role} on {name} is ready", lambda n=name, r=role: self.status(n, r, "/health/ready"), 90)
        for role in ("om", "scm"):

            def are_voters(role: str = role) -> bool:
                members = self.admin(f"{role} roles")["members"]
                healthy = [m for m in members if m["health"] == "HEALTHY" and m["role"] != "LISTENER"]
                return len(healthy) == len(self.hosts_with(role))

            wait_for(f"all members of the {role} are healthy voters", are_voters, 90)
        count = len(self.hosts_with("datanode"))
        wait_for("all datanodes are healthy", lambda: self.ozone("admin datanode list").count("HEALTHY") == count, 90)

    def s3(self) -> Any:
        """Returns an S3 client that never retries."""
        config = Config(
            retries={"total_max_attempts": 1}, s3={"addressing_style": "path"}, signature_version="s3v4", proxies={}
        )
        credentials = {name.lower(): self.keys[name] for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")}
        endpoint = f"http://{self.address('s3g')}:9878"
        return boto3.client("s3", "us-east-1", endpoint_url=endpoint, config=config, **credentials)


class Loads:
    """An S3 load and a WebHDFS load with snapshots."""

    def __init__(self, bed: Testbed) -> None:
        self.objects = Load(Gateways([bed.address("s3g")], bed.keys), "load/", SEED)
        self.files = FileLoad(bed.address("httpfs"), SEED)

    def advance(self) -> None:
        """Waits until both loads have completed some more requests."""
        goal = self.files.acknowledged + 10
        self.objects.advance()
        self.files.advance(goal - self.files.acknowledged)

    @contextmanager
    def phase(self, name: str, latency_max: float) -> Iterator[None]:
        """Requires that no request of the phase takes longer than `latency_max` seconds.

        The short form shares the machine with other tests, and allows 10 seconds more.
        """
        self.objects.slowest = self.files.slowest = 0
        yield
        self.advance()
        slowest = self.objects.slowest, self.files.slowest
        print(f"{name}: slowest request {slowest[0]:.1f} s over S3, {slowest[1]:.1f} s over WebHDFS", flush=True)
        assert max(slowest) <= latency_max + (0 if IS_LONG else 10), f"{name}: a request was too slow"


@contextmanager
def loads(bed: Testbed) -> Iterator[Loads]:
    """Runs both loads, and verifies all their data afterwards."""
    both = Loads(bed)
    both.objects.start()
    both.files.start()
    both.advance()
    yield both
    both.objects.stop()
    both.files.stop()
    assert not both.objects.verify(), "some objects are unreadable"
    both.files.verify()


def timed(action: Callable[[], object]) -> float:
    """Returns the seconds that an action takes."""
    started = time.monotonic()
    action()
    return time.monotonic() - started


@contextmanager
def testbed(root: Path) -> Iterator[Testbed]:
    """Yields a testbed without hosts. After a failure, prints the last problems in each host's log."""
    with ExitStack() as resources, network(root) as hosts, ExitStack() as servers:
        try:
            yield Testbed(root, hosts, resources, servers)
        except BaseException:
            for path in sorted(root.glob("h*/log")):
                problems = [line for line in path.read_text().splitlines() if " WARN " in line or " ERROR " in line]
                print(f"---- {path}", *problems[-15:], sep="\n")
                if directory := os.environ.get("OZONE_KEEP_LOGS"):
                    Path(directory, f"faults-{os.getpid()}-{path.parent.name}.log").write_text(path.read_text())
            raise
