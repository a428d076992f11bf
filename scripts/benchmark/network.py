"""Network namespaces: one that confines the whole run, and one for each other test host.

The namespaces have no names, so the kernel removes them with their last process, however the run ends.
"""

import contextlib
import ctypes
import json
import os
import shutil
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from .errors import BenchmarkError
from .processes import Server, run, wait_for

CLONE_NEWNET = 0x40000000
LOCAL_ADDRESS, REMOTE_ADDRESS = "10.211.7.1", "10.211.7.2"
BRIDGE, SWITCH_NETWORK = "switch", "10.211.8"
CLIENT_ADDRESS = f"{SWITCH_NETWORK}.1"


def isolate() -> str | None:
    """Moves this process to a new network namespace. Returns the reason if that is not possible."""
    for program in ("ip", "nsenter", "unshare"):
        if not shutil.which(program):
            return f"`{program}` is not installed"
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET) != 0:
        return f"a network namespace needs root ({os.strerror(ctypes.get_errno())})"
    # Only this thread has moved. Another one would send its packets for a test host to the real network.
    if len(os.listdir("/proc/self/task")) > 1:
        raise BenchmarkError("failed to isolate the run: another thread has started; import its library later")
    run(["ip", "link", "set", "lo", "up"])
    return None


@dataclass(frozen=True)
class Host:
    """Another test host."""

    address: str
    prefix: list[str]
    """The words that run a command on the host."""
    link: str
    """The end of the host's veth pair that is in this process's namespace."""


def _ip(commands: Sequence[str], prefix: Sequence[str] = ()) -> None:
    run([*prefix, "ip", "-batch", "-"], stdin="".join(f"{command}\n" for command in commands))


@contextlib.contextmanager
def _host(directory: Path, address: str, link: str) -> Iterator[Host]:
    with Server(["unshare", "--net", "sleep", "infinity"], directory / "namespace.log") as holder:
        own = os.readlink("/proc/self/ns/net")
        wait_for("the network namespace", lambda: os.readlink(f"/proc/{holder.pid}/ns/net") != own, [holder])
        host = Host(address, ["nsenter", f"--net=/proc/{holder.pid}/ns/net"], link)
        _ip([f"link add {link} up type veth peer name eth0 netns {holder.pid}"])
        try:
            _ip([f"address add {address}/24 dev eth0", "link set eth0 up", "link set lo up"], host.prefix)
            yield host
        finally:
            # The kernel would remove the pair too late for the next host, which uses the same name.
            _ip([f"link delete {link}"])


@contextlib.contextmanager
def other_host(directory: Path) -> Iterator[Host]:
    """Creates a host that has `REMOTE_ADDRESS`, and reaches this one at `LOCAL_ADDRESS`. Call `isolate` first."""
    with _host(directory, REMOTE_ADDRESS, "bench0") as host:
        _ip([f"address add {LOCAL_ADDRESS}/24 dev {host.link}"])
        yield host


@dataclass(frozen=True)
class Traffic:
    """Byte counts that include the packets' headers."""

    sent: dict[str, int]
    """The bytes that each limited link has carried away from its host."""
    received: dict[str, int]
    """The bytes that each limited link has carried to its host."""
    sent_by_client: int

    def since(self, before: Traffic) -> tuple[int, int]:
        """Returns the bytes that all hosts have sent, and those of the busiest direction of a limited link."""
        sent = [count - before.sent[link] for link, count in self.sent.items()]
        received = [count - before.received[link] for link, count in self.received.items()]
        return sum(sent) + self.sent_by_client - before.sent_by_client, max(sent + received)


@dataclass(frozen=True)
class Switch:
    """A bridge that connects hosts by limited links. This process is the client, whose link has no limit."""

    manager: Host
    storage: list[Host]

    def traffic(self) -> Traffic:
        """Reads the counters of all links."""

        def counters(prefix: Sequence[str] = ()) -> dict[str, int]:
            return {qdisc["dev"]: qdisc["bytes"] for qdisc in json.loads(run([*prefix, "tc", "-s", "-j", "qdisc"]))}

        hosts, own = [self.manager, *self.storage], counters()
        sent = {host.link: counters(host.prefix)["eth0"] for host in hosts}
        return Traffic(sent, {link: own[link] for link in sent}, own[BRIDGE])


@contextlib.contextmanager
def switch(directory: Path, storage_count: int, mbit: int) -> Iterator[Switch]:
    """Creates a manager host and storage hosts, with links of `mbit` Mbit/s each way. Call `isolate` first."""
    with contextlib.ExitStack() as stack:
        # Without a MAC address of its own, the bridge would change it as ports are added.
        _ip([f"link add {BRIDGE} address 02:00:00:00:00:01 up type bridge"])
        stack.callback(_ip, [f"link delete {BRIDGE}"])
        _ip([f"address add {CLIENT_ADDRESS}/24 dev {BRIDGE}"])
        # This queue only counts. The interface's own counters omit the headers of segments that the kernel offloads.
        run(["tc", "qdisc", "add", "dev", BRIDGE, "root", "pfifo", "limit", "10000"])
        limit, hosts = f"root tbf rate {mbit}mbit burst 256k latency 100ms".split(), []
        for number in range(10, 11 + storage_count):
            hosts.append(host := stack.enter_context(_host(directory, f"{SWITCH_NETWORK}.{number}", f"port{number}")))
            _ip([f"link set {host.link} master {BRIDGE}"])
            run(["tc", "qdisc", "add", "dev", host.link, *limit])
            run([*host.prefix, "tc", "qdisc", "add", "dev", "eth0", *limit])
        yield Switch(hosts[0], hosts[1:])
