"""Test hosts on one machine.

A host has its own network, host name, processes and root filesystem, which is a private overlay of the machine's. The
hosts share a bridge without a route outward. The calling program must run as root under `unshare --net --mount`.
"""

import os
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

# An address range that is reserved for documentation.
NETWORK = "192.0.2"
# By default a bridge takes the lowest MAC address of its ports, which may change when a host boots or powers off. The
# other hosts would then send their responses to the old address for up to two minutes.
BRIDGE_MAC = "02:00:00:00:00:fe"
ENVIRONMENT = {
    "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "HOME": "/root",
    "USER": "root",
    "AWS_EC2_METADATA_DISABLED": "true",
}

# The host's first process. It ends when its stdin closes, and the kernel then kills the host's other processes.
INIT = """
cd "$1" && mkdir upper work root
mount -t overlay overlay -o lowerdir=/,upperdir=upper,workdir=work root
mount -t proc proc root/proc
for directory in dev sys; do mount --rbind /$directory root/$directory; done
for directory in run tmp root; do mount -t tmpfs none root/$directory; done
chmod 700 root/root
hostname "$2"
shift 2
while [ $# -gt 0 ]; do mkdir -p "root$2" && mount --bind "$1" "root$2"; shift 2; done
cd root && pivot_root . . && umount -l . && cd /
echo ready
cat >/dev/null
"""


def ip(line: str) -> str:
    return subprocess.run(["ip", *line.split()], check=True, stdout=subprocess.PIPE, text=True).stdout


class Host:
    """A running host. `shared` maps paths on the host to directories of the machine."""

    def __init__(self, directory: Path, name: str, number: int, shared: Mapping[str, Path]) -> None:
        self.name, self.address = name, f"{NETWORK}.{number}"
        directory.mkdir()
        mounts = [str(path) for target, source in shared.items() for path in (source, target)]
        unshare = ["unshare", "--net", "--mount", "--uts", "--ipc", "--pid", "--fork", "--kill-child"]
        command = [*unshare, "bash", "-ec", INIT, "init", str(directory), name, *mounts]
        self._init = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        assert self._init.stdout and self._init.stdout.readline() == "ready\n", f"{name} did not boot"
        self._pid = int(Path(f"/proc/{self._init.pid}/task/{self._init.pid}/children").read_text())
        ip(f"link add host{number} type veth peer name eth0 netns {self._pid}")
        ip(f"link set host{number} master hosts up")
        self.run(f"ip address add {self.address}/24 dev eth0; ip link set eth0 up; ip link set lo up")
        # Names resolve only through /etc/hosts.
        self.run("sed -i 's/^hosts:.*/hosts: files/' /etc/nsswitch.conf")

    @property
    def prefix(self) -> list[str]:
        """The words that run a command on this host."""
        return ["nsenter", "--target", str(self._pid), "--net", "--mount", "--uts", "--ipc", "--pid"]

    def path(self, path: str) -> Path:
        """Returns the path by which the calling program reaches a file of this host."""
        return Path(f"/proc/{self._pid}/root{path}")

    def attempt(self, script: str, timeout: float = 300, **variables: str) -> subprocess.CompletedProcess[str]:
        """Runs a script in a root shell, which stops at the first command that fails."""
        command = [*self.prefix, "bash", "-euo", "pipefail", "-c", f"cd\n{script}"]
        environment = ENVIRONMENT | variables
        return subprocess.run(
            command, env=environment, input="", capture_output=True, text=True, timeout=timeout, check=False
        )

    def run(self, script: str, timeout: float = 300, **variables: str) -> str:
        """Runs a script that must succeed, and returns its stdout."""
        result = self.attempt(script, timeout, **variables)
        assert result.returncode == 0, f"{self.name}: {script}\n{result.returncode}: {result.stdout}{result.stderr}"
        return result.stdout

    def power_off(self) -> None:
        self._init.communicate(timeout=60)


class Network:
    """The bridge and its hosts. The calling program is on the bridge too."""

    def __init__(self, directory: Path) -> None:
        assert os.geteuid() == 0 and not ip("route"), "run this as root in a new network namespace"
        self.hosts: dict[str, Host] = {}
        self._directory, self._booted = directory, 0
        ip(f"link add hosts address {BRIDGE_MAC} type bridge")
        ip(f"address add {NETWORK}.254/24 dev hosts")
        ip("link set hosts up")
        ip("link set lo up")

    def boot(self, name: str, shared: Mapping[str, Path] | None = None) -> Host:
        """Starts a host with a new address and a new root filesystem. It replaces a host of the same name."""
        if name in self.hosts:
            self.hosts.pop(name).power_off()
        self._booted += 1
        self.hosts[name] = Host(self._directory / f"host{self._booted}", name, self._booted, shared or {})
        assert BRIDGE_MAC in ip("link show hosts"), "the bridge changed its MAC address"
        for host in self.hosts.values():
            # As on Debian, a host's own name resolves to a loopback address.
            lines = [f"{'127.0.1.1' if peer is host else peer.address} {peer.name}\n" for peer in self.hosts.values()]
            host.path("/etc/hosts").write_text("127.0.0.1 localhost\n" + "".join(lines))
        return self.hosts[name]


@contextmanager
def network(directory: Path) -> Iterator[Network]:
    """Yields a network without hosts, and powers off its hosts afterwards."""
    hosts = Network(directory)
    try:
        yield hosts
    finally:
        for host in hosts.hosts.values():
            host.power_off()
