"""Test machines, which share the kernel of the real one.

A machine has its own network, host name, processes and root filesystem, which is a private overlay of the real one. The
machines share a bridge without a route outward. The test must run as root, in `private_namespaces`.
"""

import ctypes
import json
import os
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path

from .isolation import require_isolation
from .program import attempt, output, run

# An address range that is reserved for documentation.
NETWORK = "192.0.2"
# By default a bridge takes the lowest MAC address of its ports, which may change when a machine boots or powers off.
# The others would then send their responses to the old address for up to two minutes.
BRIDGE_MAC = "02:00:00:00:00:fe"
MACHINE_ENVIRONMENT = {
    "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "HOME": "/root",
    "USER": "root",
    "AWS_EC2_METADATA_DISABLED": "true",
}
CLONE_FS, CLONE_NEWNS, CLONE_NEWNET = 0x200, 0x20000, 0x40000000

# A machine's first process. It ends when its stdin closes, and the kernel then kills the machine's other processes.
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
    return run(["ip", *line.split()])


def children(pid: int) -> list[int]:
    return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


def _call_libc(function: str, *arguments: int) -> None:
    if getattr(ctypes.CDLL(None, use_errno=True), function)(*arguments) != 0:
        raise OSError(ctypes.get_errno(), f"{function}: {os.strerror(ctypes.get_errno())}")


@contextmanager
def private_namespaces() -> Iterator[None]:
    """Gives the calling thread, and the threads and processes that it starts, a private network and private mounts.

    The network has only a loopback interface. All mounts and interfaces disappear with the last of those processes.
    Earlier threads cannot reach this network, so run a client with a process-wide thread pool in a new process.
    """
    require_isolation()
    with open("/proc/thread-self/ns/net") as network, open("/proc/thread-self/ns/mnt") as mounts:
        working_directory = os.getcwd()
        _call_libc("unshare", CLONE_NEWNET | CLONE_NEWNS)
        try:
            run(["mount", "--make-rprivate", "/"])
            ip("link set lo up")
            yield
        finally:
            _call_libc("setns", network.fileno(), CLONE_NEWNET)
            # A thread cannot change its mount namespace while it shares its root directory with another thread.
            _call_libc("unshare", CLONE_FS)
            _call_libc("setns", mounts.fileno(), CLONE_NEWNS)
            os.chdir(working_directory)


def mount_tmpfs(path: Path, size: str) -> None:
    """Mounts an empty filesystem. The test must be in `private_namespaces`."""
    path.mkdir(parents=True, exist_ok=True)
    run(["mount", "-t", "tmpfs", "-o", f"size={size},mode=755", "disk", path])


class Machine:
    """A running machine. `shared` maps paths on it to directories of the real one."""

    def __init__(self, directory: Path, name: str, number: int, shared: Mapping[str, Path]) -> None:
        self.name, self.address, self._port = name, f"{NETWORK}.{number}", f"host{number}"
        directory.mkdir()
        mounts = [str(path) for target, source in shared.items() for path in (source, target)]
        unshare = ["unshare", "--net", "--mount", "--uts", "--ipc", "--pid", "--fork", "--kill-child"]
        command = [*unshare, "bash", "-ec", INIT, "init", str(directory), name, *mounts]
        self._init = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        assert self._init.stdout and self._init.stdout.readline() == "ready\n", f"{name} did not boot"
        (self._pid,) = children(self._init.pid)
        ip(f"link add {self._port} type veth peer name eth0 netns {self._pid}")
        ip(f"link set {self._port} master hosts up")
        self.run(f"ip address add {self.address}/24 dev eth0; ip link set eth0 up; ip link set lo up")
        # Names resolve only through /etc/hosts.
        self.run("sed -i 's/^hosts:.*/hosts: files/' /etc/nsswitch.conf")

    @property
    def is_on(self) -> bool:
        return self._init.poll() is None

    @property
    def prefix(self) -> list[str]:
        """The words that run a command on this machine."""
        assert self.is_on, f"{self.name} is off, and its process ID may be reused"
        return ["nsenter", "--target", str(self._pid), "--net", "--mount", "--uts", "--ipc", "--pid"]

    def path(self, path: str) -> Path:
        """Returns the path by which the test reaches a file of this machine."""
        return Path(f"/proc/{self._pid}/root{path}")

    def attempt(self, script: str, **variables: str) -> subprocess.CompletedProcess[str]:
        """Runs a script in a root shell, which stops at the first command that fails."""
        command = [*self.prefix, "bash", "-euo", "pipefail", "-c", f"cd\n{script}"]
        return attempt(command, variables, base=MACHINE_ENVIRONMENT)

    def run(self, script: str, **variables: str) -> str:
        return output(self.attempt(script, **variables))

    def _link_ends(self) -> dict[str, tuple[list[str], str]]:
        """Returns the `tc` command and the interface that send in each direction."""
        return {"in": (["tc"], self._port), "out": ([*self.prefix, "tc"], "eth0")}

    def limit_link(self, mbit: int) -> None:
        """Limits the machine's link to `mbit` Mbit/s in each direction, with a queue of 100 ms."""
        for tc, interface in self._link_ends().values():
            run([*tc, *f"qdisc add dev {interface} root tbf rate {mbit}mbit burst 256k latency 100ms".split()])

    def link_bytes(self) -> dict[str, int]:
        """Returns the bytes, with headers, that the link has carried `in` and `out` since `limit_link`."""
        return {
            direction: json.loads(run([*tc, "-s", "-j", "qdisc", "show", "dev", interface]))[0]["bytes"]
            for direction, (tc, interface) in self._link_ends().items()
        }

    def power_off(self) -> None:
        if self.is_on:
            self._init.communicate(timeout=60)


class Network:
    """The bridge and its machines, which `cleanup` powers off. The test is on the bridge too."""

    def __init__(self, directory: Path, cleanup: ExitStack) -> None:
        require_isolation()
        assert not ip("route"), "this is not a new network namespace"
        self.machines: dict[str, Machine] = {}
        self._directory, self._cleanup, self._booted = directory, cleanup, 0
        ip(f"link add hosts address {BRIDGE_MAC} type bridge")
        ip(f"address add {NETWORK}.254/24 dev hosts")
        ip("link set hosts up")

    def boot(self, name: str, shared: Mapping[str, Path]) -> Machine:
        """Starts a machine with a new address and a new root filesystem. It replaces a machine of the same name."""
        if name in self.machines:
            self.machines.pop(name).power_off()
        self._booted += 1
        self.machines[name] = Machine(self._directory / f"machine{self._booted}", name, self._booted, shared)
        self._cleanup.callback(self.machines[name].power_off)
        assert BRIDGE_MAC in ip("link show hosts"), "the bridge changed its MAC address"
        for machine in self.machines.values():
            # As on Debian, a machine's own name resolves to a loopback address.
            lines = [f"{'127.0.1.1' if it is machine else it.address} {it.name}\n" for it in self.machines.values()]
            machine.path("/etc/hosts").write_text("127.0.0.1 localhost\n" + "".join(lines))
        return self.machines[name]
