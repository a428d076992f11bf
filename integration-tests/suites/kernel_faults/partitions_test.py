"""Partitions between test machines. Packets are dropped silently, so no connection is closed or refused."""

import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import product

import pytest

from harness import IS_LONG
from harness.cluster import Cluster
from harness.host import Host
from harness.objects import Objects
from harness.wait import wait_for
from suites.kernel_faults.testbed import MANAGERS, RECOVERY_SECONDS, Spec, Testbed, loads

pytestmark = pytest.mark.soak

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
            bed.hosts[source].machine.run("\n".join(command.format(target) for target in targets))

    change(f"ip neighbour replace {{}} dev eth0 lladdr {NOWHERE} nud permanent")
    yield
    time.sleep(HOLD_SECONDS)
    change("ip neighbour delete {} dev eth0")


def wait_for_new_leader(cluster: Cluster, role: str, old: Host) -> float:
    """Returns the seconds until another host leads the group."""
    started = time.monotonic()
    wait_for(f"the {role} on {old.name} is replaced", lambda: cluster.leader(role) != old, 60)
    return time.monotonic() - started


def test_no_request_fails_during_partitions(bed):
    """No request fails while a leader or a datanode is cut off, and a minority serves no read."""
    cluster = bed.deploy(HOSTS)
    with loads(cluster) as load:
        leader = cluster.leader("om")
        with load.phase("isolated OM leader", 6), cut(bed, both_ways([leader.name], HOSTS)):
            wait_for_new_leader(cluster, "om", leader)
            load.advance()
            leader.fails("sh bucket list /s3v --timeout 2s", "timeout")
        cluster.wait_until_healthy(RECOVERY_SECONDS)

        for role in ("om", "scm"):
            leader = cluster.leader(role)
            deaf = [(name, leader.name) for name in MANAGERS if name != leader.name]
            with load.phase(f"{role} leader that sends but does not receive", 6), cut(bed, deaf):
                wait_for_new_leader(cluster, role, leader)
                load.advance()
            cluster.wait_until_healthy(RECOVERY_SECONDS)

        with load.phase("isolated datanode", 13), cut(bed, both_ways(WORKERS[:1], HOSTS)):
            load.advance()
        cluster.wait_until_healthy(RECOVERY_SECONDS)


def test_scm_leader_hands_over_when_it_is_cut_off(bed):
    """An SCM leader with a quorum is replaced if it cannot reach the datanodes, or if the OM cannot reach it."""
    cluster = bed.deploy(HOSTS)
    s3 = cluster.s3()

    def write_to_new_container(bucket: str, replication: str) -> None:
        """The OM has no block IDs for a replication that it has not used yet, so this needs the SCM."""
        cluster.leader("om").run(f"sh bucket create /s3v/{bucket} --user alice --replication {replication}")
        objects = Objects(s3, bucket)
        objects.check(objects.put(size=1_500_000))

    with loads(cluster) as load:
        leader = cluster.leader("scm")
        with load.phase("SCM leader without datanodes", 6), cut(bed, both_ways([leader.name], WORKERS)):
            seconds = wait_for_new_leader(cluster, "scm", leader)
            print(f"handover after {seconds:.1f} s")
            assert seconds < 15 or not IS_LONG, "the datanodes became STALE first"
            write_to_new_container("after-datanodes", "RATIS/ONE")
        cluster.wait_until_healthy(RECOVERY_SECONDS)

        leader = cluster.leader("scm")
        if cluster.leader("om") == leader:
            cluster.run(f"admin om transfer -n {next(name for name in MANAGERS if name != leader.name)}:9862")
            wait_for_new_leader(cluster, "om", leader)
        links = both_ways([leader.name], [cluster.leader("om").name])
        with load.phase("SCM leader without the OM leader", 13), cut(bed, links):
            write_to_new_container("after-om", "RATIS/ONE@SSD")
            assert cluster.leader("scm") != leader
