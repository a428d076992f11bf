"""A cluster of test hosts that run the Debian package."""

import json
import shlex
import shutil
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TypeVar

from load import BUCKET, Gateways
from manual import Operator
from testhost import Host, Network, network

T = TypeVar("T")

MANAGERS = ["h1", "h2", "h3"]
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
DISKS = ["/data1", "/data2"]
SETTINGS = "/etc/ozone/ozone.toml"


def wait_for(condition: str, attempt: Callable[[], T | None], timeout: float = 180) -> T:
    """Calls `attempt` until it returns a true value."""
    deadline = time.monotonic() + timeout
    while not (value := attempt()):
        assert time.monotonic() < deadline, f"timeout while waiting until {condition}"
        time.sleep(0.2)
    return value


class Cluster:
    """The hosts share the directories /packages and /backup. `settings` are variables for their services."""

    def __init__(self, hosts: Network, directory: Path, settings: dict[str, str]) -> None:
        self.hosts, self.operator = hosts.hosts, Operator(hosts.hosts)
        self.packages, self.backups = directory / "packages", directory / "backup"
        self._network, self._settings = hosts, settings
        self.packages.mkdir()
        self.backups.mkdir()
        self.backups.chmod(0o777)

    def boot(self, name: str) -> Host:
        """Starts a host that has empty disks, and does not have O3."""
        host = self._network.boot(name, {"/packages": self.packages, "/backup": self.backups})
        shutil.copy(Path(__file__).with_name("systemctl.py"), host.path("/usr/local/bin/systemctl"))
        # Syncing the package's files and indexing its man pages would take most of the test's time.
        host.run("echo force-unsafe-io >/etc/dpkg/dpkg.cfg.d/test; rm -f /var/lib/man-db/auto-update")
        for disk in DISKS:
            self.insert_disk(host, disk)
        return host

    def insert_disk(self, host: Host, path: str) -> None:
        """Mounts an empty filesystem."""
        host.run(f"mkdir -p {path} && mount -t tmpfs -o size=2G,mode=755 disk {path}")

    def install(self, host: Host, package: str) -> None:
        host.run(f"dpkg -i /packages/{package}")
        lines = [f"{name}={shlex.quote(value)}\n" for name, value in self._settings.items()]
        host.path("/etc/ozone/environment").write_text("".join(lines))

    def admin(self, line: str, host: str = "h1") -> Any:
        """Returns the output of `ozone admin LINE --json`."""
        return json.loads(self.hosts[host].run(f"ozone admin {line} --json"))

    def refuses(self, line: str, cause: str, host: str = "h1") -> None:
        result = self.hosts[host].attempt(line)
        assert result.returncode != 0 and cause in result.stderr, f"{line}: expected `{cause}`\n{result}"

    def metric(self, port: int, name: str) -> float:
        """Returns the sum of a metric over the managers."""
        pages = [HTTP.open(f"http://{self.hosts[host].address}:{port}/metrics").read().decode() for host in MANAGERS]
        return sum(float(line.split()[-1]) for page in pages for line in page.splitlines() if line.startswith(name))

    def gateways(self, exports: str) -> Gateways:
        """Creates the bucket of the load, with the key in the output of `ozone s3 getsecret -e`."""
        pairs = (shlex.split(line)[1].split("=", 1) for line in exports.splitlines() if line.startswith("export "))
        gateways = Gateways([host.address for host in self.hosts.values()], dict(pairs))
        gateways.call(lambda s3: s3.create_bucket(Bucket=BUCKET))
        return gateways

    def wait_until_healthy(self) -> None:
        """Waits until all roles are ready, both groups have three healthy members and no container needs repair."""

        def groups_are_healthy() -> bool:
            members = [self.admin(f"{role} roles")["members"] for role in ("om", "scm")]
            states = [[(member["health"], member["role"] != "LISTENER") for member in group] for group in members]
            return states == [[("HEALTHY", True)] * 3] * 2

        def containers_are_healthy() -> bool:
            return not self.admin("container report")["worst"]

        for host in self.hosts.values():
            host.run("ozone health --wait 3min")
        wait_for("the managers are healthy", groups_are_healthy)
        try:
            wait_for("the containers are healthy", containers_are_healthy)
        except AssertionError:
            print(self.admin("container report"))
            raise


@contextmanager
def cluster(directory: Path, settings: dict[str, str], logs: Path) -> Iterator[Cluster]:
    """Yields a cluster without hosts. After a failure, copies the hosts' logs to `logs` and prints their ends."""
    with network(directory) as hosts:
        try:
            yield Cluster(hosts, directory, settings)
        except BaseException:
            logs.mkdir(parents=True, exist_ok=True)
            for host in hosts.hosts.values():
                for path in host.path("/var/log").glob("ozone*.log"):
                    shutil.copy(path, logs / f"{host.name}-{path.name}")
                    problems = [line for line in path.read_text().splitlines() if " WARN " in line or " ERROR " in line]
                    print(f"---- {logs}/{host.name}-{path.name}", *problems[-12:], sep="\n")
            raise


def relabel(package: Path, copy: Path) -> None:
    """Copies a package, and gives the copy and its program an earlier version and another commit."""
    tree = copy.with_suffix(".tree")
    subprocess.run(["dpkg-deb", "--raw-extract", package, tree], check=True)
    program, control = tree / "usr/bin/ozone", tree / "DEBIAN/control"
    version = json.loads(subprocess.run([program, "version", "--json"], check=True, stdout=subprocess.PIPE).stdout)
    build, contents = f"{version['version']}+{version['commit'][:8]}".encode(), program.read_bytes()
    assert build in contents
    program.write_bytes(contents.replace(build, build.split(b"+")[0] + b"+" + b"0" * len(build.split(b"+")[1])))
    lines = control.read_text().splitlines()
    control.write_text("".join(f"{line}~previous\n" if line.startswith("Version:") else f"{line}\n" for line in lines))
    (tree / "DEBIAN/md5sums").unlink(missing_ok=True)
    subprocess.run(["dpkg-deb", "--build", "-Znone", tree, copy], check=True, stdout=subprocess.DEVNULL)
    shutil.rmtree(tree)
