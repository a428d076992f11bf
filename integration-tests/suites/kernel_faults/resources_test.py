"""Roles at their limits of file descriptors and memory, and roles that the kernel or a panic ends."""

import os
import resource
import signal
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from harness import IS_LONG
from harness.cluster import Cluster
from harness.load import BUCKET
from harness.objects import Objects, read
from harness.server import Server
from harness.wait import wait_for
from suites.kernel_faults.testbed import MANAGERS, RECOVERY_SECONDS, Spec, Testbed, loads

pytestmark = pytest.mark.soak

DESCRIPTORS = 256
PORTS = {"scm": 9860, "om": 9862, "datanode": 9859, "s3g": 9878, "httpfs": 14000}
MANAGER_MEMORY, GATEWAY_MEMORY = 512 << 20, 256 << 20
RESTART = "a role has ended"


@contextmanager
def flood(host: Server, role: str) -> Iterator[None]:
    """Holds more idle connections to a role than it has descriptors."""
    with ExitStack() as stack:
        for _ in range(DESCRIPTORS):
            stack.enter_context(socket.create_connection((host.address, PORTS[role]), timeout=30))
        refusals = "ozone_rpc_descriptor_refusals_total"
        wait_for(f"{role} on {host.name} refuses connections", lambda: host.metric(role, refusals), 30)
        yield


def test_idle_connections_do_not_exhaust_the_file_descriptors(bed):
    """Established clients are served, and each role can still open files and connect to the others."""
    specs = {name: Spec("scm,om,datanode", descriptors=DESCRIPTORS) for name in MANAGERS}
    cluster = bed.deploy(specs | {"h4": Spec("s3g,httpfs", descriptors=DESCRIPTORS)})
    hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    s3, gateway = cluster.s3(), bed.hosts["h4"]

    def round_trip(bucket: str) -> None:
        objects = Objects(s3, bucket)
        objects.check(objects.put(size=1_500_000))

    # The gateway has a client's connection, but none to a datanode yet.
    s3.head_bucket(Bucket=BUCKET)
    with flood(gateway, "s3g"):
        round_trip(BUCKET)

    # The first write with this replication makes the datanodes create files.
    cluster.run("sh bucket create /s3v/fresh --user alice --replication RATIS/THREE@SSD")
    with loads(cluster) as load, load.phase("connection flood", 6), ExitStack() as floods:
        targets = {"om": cluster.leader("om"), "scm": cluster.leader("scm"), "datanode": cluster.first}
        for role, host in (targets | {"httpfs": gateway}).items():
            floods.enter_context(flood(host, role))
        round_trip("fresh")
        load.advance()
    cluster.wait_until_healthy(RECOVERY_SECONDS)
    for host in cluster.hosts:
        assert "Too many open files" not in host.log() and RESTART not in host.log(), host.name


def oom_kills(bed: Testbed, name: str) -> int:
    return int((bed.memory_cgroups[name] / "memory.oom_control").read_text().split("oom_kill ")[1].split()[0])


def transfer_more_than_fits(cluster: Cluster) -> None:
    """Unlimited, the buffers of these transfers would take twice the gateway's memory."""
    body, count = os.urandom(8 << 20), 64
    cluster.s3().put_object(Bucket=BUCKET, Key="large", Body=body)
    s3 = cluster.s3()

    def transfer(number: int) -> None:
        if number % (2 if IS_LONG else 16) == 0:
            s3.put_object(Bucket=BUCKET, Key=f"large{number}", Body=body)
        else:
            assert read(s3, BUCKET, "large") == body

    with ThreadPoolExecutor(count) as pool:
        list(pool.map(transfer, range(count)))


def exhaust_memory(bed: Testbed, host: Server) -> None:
    """Another program takes all memory of a host, and the kernel kills the roles first."""
    roles, pids = host.roles(), host.children()
    for role in roles:
        Path(f"/proc/{pids[role]}/oom_score_adj").write_text("1000")
    hog = f"exec dd if=/dev/zero of=/dev/null bs={MANAGER_MEMORY} count=1 iflag=fullblock"
    host.machine.attempt("\n".join([*host.limits, hog]))
    wait_for("all roles were killed", lambda: host.log().count(RESTART) >= len(roles), 60)
    assert oom_kills(bed, host.name) >= len(roles)


def abort(cluster: Cluster, host: Server, role: str) -> None:
    """Ends a role as its panic hook does, and waits until it has been restarted."""
    pid = host.children()[role]
    os.kill(pid, signal.SIGABRT)
    wait_for(f"{role} runs again", lambda: host.children().get(role, pid) != pid, 60)
    cluster.wait_until_healthy(RECOVERY_SECONDS)


def test_roles_fit_their_memory_and_restart_after_oom_kills_and_aborts(bed):
    """Roles derive their budgets from their cgroup. If they die anyway, only a gateway's own clients see an error."""
    specs = {name: Spec("scm,om,datanode", memory=MANAGER_MEMORY) for name in MANAGERS}
    cluster = bed.deploy(specs | {"h4": Spec("s3g,httpfs", memory=GATEWAY_MEMORY)})
    transfer_more_than_fits(cluster)
    assert not any(oom_kills(bed, name) for name in bed.hosts)
    with loads(cluster) as load:
        with load.phase("OOM kills on the OM leader's host", 13):
            exhaust_memory(bed, cluster.leader("om"))
            cluster.wait_until_healthy(RECOVERY_SECONDS)
        with load.phase("abort of the OM leader", 6):
            abort(cluster, cluster.leader("om"), "om")
        for _ in range(5 if IS_LONG else 1):
            with load.objects.outage(), load.files.outage():
                abort(cluster, bed.hosts["h4"], "s3g")
                abort(cluster, bed.hosts["h4"], "httpfs")
