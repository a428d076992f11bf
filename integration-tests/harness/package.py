"""The release artifacts, and hosts that run the Debian package."""

import json
import os
import shlex
import shutil
from pathlib import Path

from .host import Host
from .machine import Machine, Network
from .manual import Operator
from .program import Variables, run
from .tools import build

MANAGERS = ["h1", "h2", "h3"]
DISKS = ["/data1", "/data2"]
SETTINGS = "/etc/ozone/ozone.toml"
# The manual's example of a backup target, and the directory that the test hosts share.
BACKUP_TARGET = {"/var/backups/ozone": "/backup/ozone"}


def build_artifacts(out: Path) -> None:
    """Packages the program under test as it is, with the `xtask` beside it."""
    programs = Path(os.environ["OZONE_PROGRAM"]).resolve().parent
    build(programs / "xtask", "dist", "--programs", programs, "--out", out)


def artifact(dist: Path, pattern: str) -> Path:
    """Returns the artifact that SHA256SUMS lists under a matching name."""
    (path,) = [dist / name for name in (dist / "SHA256SUMS").read_text().split() if Path(name).match(pattern)]
    return path


class PackagedHost(Host):
    """A machine with empty disks, whose service manager runs `ozone server`. Its directory is its /var/log."""

    machine: Machine

    def __init__(self, directory: Path, network: Network, shared: dict[str, Path]) -> None:
        super().__init__(directory, words=["ozone"])
        self.machine = network.boot(self.name, shared | {"/var/log": directory})
        self.address, self.config, self.variables = self.machine.address, self.machine.path(SETTINGS), {}
        self.shell = self.machine.run
        shutil.copy(Path(__file__).with_name("systemctl.py"), self.machine.path("/usr/local/bin/systemctl"))
        # Syncing the package's files and indexing its man pages would take most of the test's time.
        self.shell("echo force-unsafe-io >/etc/dpkg/dpkg.cfg.d/test; rm -f /var/lib/man-db/auto-update")
        for disk in DISKS:
            self.insert_disk(disk)
        # On the root filesystem, the status would warn if the real machine's disk is nearly full.
        self.insert_disk("/var/lib/ozone", "size=8G,mode=750")

    def insert_disk(self, path: str, options: str = "size=2G,mode=755") -> None:
        """Mounts an empty filesystem."""
        self.shell(f"mkdir -p {path} && mount -t tmpfs -o {options} disk {path}")

    def roles(self) -> list[str]:
        return ["datanode", "s3g", "httpfs", *(["om", "scm"] if self.name in MANAGERS else [])]

    def wait_until_ready(self, *roles: str, timeout: float = 180) -> None:
        self.run(f"health --wait {timeout:.0f}s")


class Site:
    """Hosts that share the directories /packages and /backup. /packages/current.deb is the package under test."""

    def __init__(self, directory: Path, network: Network, dist: Path) -> None:
        self.packages, self.follow = directory / "packages", Operator(network.machines).follow
        self._directory, self._network = directory, network
        self._shared = {"/packages": self.packages, "/backup": directory / "backup"}
        for path in self._shared.values():
            path.mkdir()
        self._shared["/backup"].chmod(0o777)
        shutil.copy(artifact(dist, "*.deb"), self.packages / "current.deb")

    def add_host(self, name: str, package: str, settings: str | None, variables: Variables) -> PackagedHost:
        """Boots a host and installs a package, with the given variables for its service and any given settings."""
        host = PackagedHost(self._directory / name, self._network, self._shared)
        volumes = " ".join(f"{disk}/ozone" for disk in DISKS)
        host.shell(f"dpkg -i /packages/{package}; install -d -o ozone -g ozone {volumes}")
        if settings is not None:
            host.config.write_text(settings)
        lines = [f"{name}={shlex.quote(value)}\n" for name, value in variables.items()]
        host.machine.path("/etc/ozone/environment").write_text("".join(lines))
        return host

    def remove_host(self, host: PackagedHost) -> None:
        self._network.machines.pop(host.name).power_off()


def relabel(package: Path, copy: Path) -> None:
    """Copies a package, and gives the copy and its program an earlier version and another commit."""
    tree = copy.with_suffix(".tree")
    run(["dpkg-deb", "--raw-extract", package, tree])
    program, control = tree / "usr/bin/ozone", tree / "DEBIAN/control"
    version = json.loads(run([program, "version", "--json"]))
    build, contents = f"{version['version']}+{version['commit'][:8]}".encode(), program.read_bytes()
    assert build in contents
    program.write_bytes(contents.replace(build, build.split(b"+")[0] + b"+" + b"0" * len(build.split(b"+")[1])))
    lines = control.read_text().splitlines()
    control.write_text("".join(f"{line}~previous\n" if line.startswith("Version:") else f"{line}\n" for line in lines))
    (tree / "DEBIAN/md5sums").unlink(missing_ok=True)
    run(["dpkg-deb", "--build", "-Znone", tree, copy])
    shutil.rmtree(tree)
