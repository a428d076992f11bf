"""Roles at their limits of file descriptors and memory, and roles that the kernel or a panic ends."""

import os
import resource
import signal
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

from cluster import MANAGERS, wait_for
from load import BUCKET
from testbed import IS_LONG, Spec, Testbed, loads

DESCRIPTORS = 256
PORTS = {"scm": 9860, "om": 9862, "datanode": 9859, "s3g": 9878, "httpfs": 14000}
MANAGER_MEMORY, GATEWAY_MEMORY = 512 << 20, 256 << 20
RESTART = "a role has ended"


@contextmanager
def flood(bed: Testbed, name: str, role: str) -> Iterator[None]:
    """Holds more idle connections to a role than it has descriptors."""
    with ExitStack() as stack:
        for _ in range(DESCRIPTORS):
            stack.enter_context(socket.create_connection((bed.hosts[name].address, PORTS[role]), timeout=30))
        refusals = "ozone_rpc_descriptor_refusals_total"
        wait_for(f"{role} on {name} refuses connections", lambda: bed.metric(name, role, refusals), 30)
        yield


def descriptors(bed: Testbed) -> None:
    """Established clients are served, and each role can still open files and connect to the others."""
    specs = {name: Spec("scm,om,datanode", descriptors=DESCRIPTORS) for name in MANAGERS}
    bed.deploy(specs | {"h4": Spec("s3g,httpfs", descriptors=DESCRIPTORS)})
    hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    s3, body = bed.s3(), os.urandom(1_500_000)

    def round_trip(bucket: str) -> None:
        s3.put_object(Bucket=bucket, Key="key", Body=body)
        assert s3.get_object(Bucket=bucket, Key="key")["Body"].read() == body

    # The gateway has a client's connection, but none to a datanode yet.
    s3.head_bucket(Bucket=BUCKET)
    with flood(bed, "h4", "s3g"):
        round_trip(BUCKET)

    # The first write with this replication makes the datanodes create files.
    bed.ozone("sh bucket create /s3v/fresh --user alice --replication RATIS/THREE@SSD")
    with loads(bed) as load, load.phase("connection flood", 6), ExitStack() as floods:
        for name, role in [(bed.leader("om"), "om"), (bed.leader("scm"), "scm"), ("h1", "datanode"), ("h4", "httpfs")]:
            floods.enter_context(flood(bed, name, role))
        round_trip("fresh")
        load.advance()
    bed.wait_until_healthy()
    for name in bed.hosts:
        assert "Too many open files" not in bed.log(name) and RESTART not in bed.log(name), name


def oom_kills(bed: Testbed, name: str) -> int:
    return int((bed.memory_cgroups[name] / "memory.oom_control").read_text().split("oom_kill ")[1].split()[0])


def transfer_more_than_fits(bed: Testbed) -> None:
    """Unlimited, the buffers of these transfers would take twice the gateway's memory."""
    body, count = os.urandom(8 << 20), 64
    bed.s3().put_object(Bucket=BUCKET, Key="large", Body=body)
    s3 = bed.s3()

    def transfer(number: int) -> None:
        if number % (2 if IS_LONG else 16) == 0:
            s3.put_object(Bucket=BUCKET, Key=f"large{number}", Body=body)
        else:
            assert s3.get_object(Bucket=BUCKET, Key="large")["Body"].read() == body

    with ThreadPoolExecutor(count) as pool:
        list(pool.map(transfer, range(count)))
    assert not any(oom_kills(bed, name) for name in bed.hosts)


def exhaust_memory(bed: Testbed, name: str) -> None:
    """Another program takes all memory of a host, and the kernel kills the roles first."""
    roles = bed.specs[name].roles.split(",")
    for role in roles:
        Path(f"/proc/{bed.pid(name, role)}/oom_score_adj").write_text("1000")
    hog = f"exec dd if=/dev/zero of=/dev/null bs={MANAGER_MEMORY} count=1 iflag=fullblock"
    bed.hosts[name].attempt("\n".join([*bed.enter_cgroups(name), hog]))
    wait_for("all roles were killed", lambda: bed.log(name).count(RESTART) >= len(roles), 60)
    assert oom_kills(bed, name) >= len(roles)


def abort(bed: Testbed, name: str, role: str) -> None:
    """Ends a role as its panic hook does, and waits until it has been restarted."""
    pid = bed.pid(name, role)
    assert pid
    os.kill(pid, signal.SIGABRT)
    wait_for(f"{role} runs again", lambda: bed.pid(name, role) not in (None, pid), 60)
    bed.wait_until_healthy()


def memory(bed: Testbed) -> None:
    """Roles derive their budgets from their cgroup. If they die anyway, only a gateway's own clients see an error."""
    specs = {name: Spec("scm,om,datanode", memory=MANAGER_MEMORY) for name in MANAGERS}
    bed.deploy(specs | {"h4": Spec("s3g,httpfs", memory=GATEWAY_MEMORY)})
    transfer_more_than_fits(bed)
    with loads(bed) as load:
        with load.phase("OOM kills on the OM leader's host", 13):
            exhaust_memory(bed, bed.leader("om"))
            bed.wait_until_healthy()
        with load.phase("abort of the OM leader", 6):
            abort(bed, bed.leader("om"), "om")
        for _ in range(5 if IS_LONG else 1):
            with load.objects.outage(), load.files.outage():
                abort(bed, "h4", "s3g")
                abort(bed, "h4", "httpfs")
