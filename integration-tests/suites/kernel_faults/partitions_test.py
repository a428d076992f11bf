"""Partitions between test hosts. Packets are dropped silently, so no connection is closed or refused."""

import os
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import product

from addresses import OZONE
from cluster import MANAGERS, wait_for
from testbed import IS_LONG, VARIABLES, Spec, Testbed, loads

WORKERS = ["h4", "h5", "h6"]
GATEWAY = "h7"
HOSTS = {name: Spec("scm,om") for name in MANAGERS} | {name: Spec("datanode") for name in WORKERS}
HOSTS[GATEWAY] = Spec("s3g,httpfs")
# A hardware address that no host has.
NOWHERE = "02:00:00:00:00:00"
# The long form outlasts `scm.stale_after` and all connection timeouts.
HOLD_SECONDS = 40 if IS_LONG else 2

Links = list[tuple[str, str]]


def both_ways(these: Iterable[str], those: Iterable[str]) -> Links:
    return [link for one, other in product(these, those) if one != other for link in ((one, other), (other, one))]


@contextmanager
def cut(bed: Testbed, links: Links) -> Iterator[None]:
    """Drops the packets that the first host of each link sends to the second."""

    def change(command: str) -> None:
        for source in dict(links):
            targets = [bed.hosts[target].address for sender, target in links if sender == source]
            bed.hosts[source].run("\n".join(command.format(target) for target in targets))

    change(f"ip neighbour replace {{}} dev eth0 lladdr {NOWHERE} nud permanent")
    yield
    time.sleep(HOLD_SECONDS)
    change("ip neighbour delete {} dev eth0")


def wait_for_new_leader(bed: Testbed, role: str, old: str) -> float:
    """Returns the seconds until another host leads the group."""
    started = time.monotonic()
    wait_for(f"the {role} on {old} is replaced", lambda: bed.leader(role) != old, 60)
    return time.monotonic() - started


def partitions(bed: Testbed) -> None:
    """No request fails while a leader or a datanode is cut off, and a minority serves no read."""
    bed.deploy(HOSTS)
    with loads(bed) as load:
        leader = bed.leader("om")
        with load.phase("isolated OM leader", 6), cut(bed, both_ways([leader], HOSTS)):
            wait_for_new_leader(bed, "om", leader)
            load.advance()
            read = bed.hosts[leader].attempt(f"{OZONE} sh bucket list /s3v --timeout 2s", **VARIABLES)
            assert read.returncode != 0 and "timeout" in read.stderr, f"the minority served a read: {read}"
        bed.wait_until_healthy()

        for role in ("om", "scm"):
            leader = bed.leader(role)
            deaf = [(name, leader) for name in MANAGERS if name != leader]
            with load.phase(f"{role} leader that sends but does not receive", 6), cut(bed, deaf):
                wait_for_new_leader(bed, role, leader)
                load.advance()
            bed.wait_until_healthy()

        with load.phase("isolated datanode", 13), cut(bed, both_ways(WORKERS[:1], HOSTS)):
            load.advance()
        bed.wait_until_healthy()


def handover(bed: Testbed) -> None:
    """An SCM leader with a quorum is replaced if it cannot reach the datanodes, or if the OM cannot reach it."""
    bed.deploy(HOSTS)
    s3 = bed.s3()

    def write_to_new_container(bucket: str, replication: str) -> None:
        """The OM has no block IDs for a replication that it has not used yet, so this needs the SCM."""
        bed.ozone(f"sh bucket create /s3v/{bucket} --user alice --replication {replication}", bed.leader("om"))
        body = os.urandom(1_500_000)
        s3.put_object(Bucket=bucket, Key="key", Body=body)
        assert s3.get_object(Bucket=bucket, Key="key")["Body"].read() == body

    with loads(bed) as load:
        leader = bed.leader("scm")
        with load.phase("SCM leader without datanodes", 6), cut(bed, both_ways([leader], WORKERS)):
            seconds = wait_for_new_leader(bed, "scm", leader)
            print(f"handover after {seconds:.1f} s")
            assert seconds < 15 or not IS_LONG, "the datanodes became STALE first"
            write_to_new_container("after-datanodes", "RATIS/ONE")
        bed.wait_until_healthy()

        leader = bed.leader("scm")
        if bed.leader("om") == leader:
            bed.ozone(f"admin om transfer -n {next(name for name in MANAGERS if name != leader)}:9862")
            wait_for_new_leader(bed, "om", leader)
        om_leader = bed.leader("om")
        with load.phase("SCM leader without the OM leader", 13), cut(bed, both_ways([leader], [om_leader])):
            write_to_new_container("after-om", "RATIS/ONE@SSD")
            assert bed.leader("scm") != leader
