"""Two secure sites take random S3 and HDFS writes through kills, a cut link, a failover and a failback."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from random import Random

import pytest
from botocore.exceptions import ClientError

from harness import IS_LONG, SEED
from harness.wait import wait_for
from suites.site_replication.models import BUCKET, TREE, Objects, Tree, read_times, read_tree
from suites.site_replication.testbed import Site, cut

STEPS = 60 if IS_LONG else 12
# The limit keeps transfers in flight when a fault begins.
BANDWIDTH = "4MiB"


def write(site, objects, tree, changes_tags=True):
    hdfs = site.hdfs()
    for _ in range(STEPS):
        objects.write(site.s3, changes_tags)
        tree.write(hdfs)


def check_read_only(site, reason):
    with pytest.raises(ClientError, match=reason):
        site.s3.put_object(Bucket=BUCKET, Key="refused", Body=b"x")
    with pytest.raises(Exception, match=reason):
        site.hdfs().mkdirs("/refused")


def check_trees(one, other, tree):
    assert read_tree(one.hdfs()) == tree.entries
    assert read_tree(other.hdfs()) == tree.entries
    assert read_times(one.hdfs()) == read_times(other.hdfs())


def survive_faults(east, west, objects, tree):
    for role in ["s3g", "om", "datanode", "scm"] if IS_LONG else ["s3g"]:
        with west.killed(role):
            write(east, objects, tree)
        with east.killed(role) if IS_LONG else nullcontext():
            check_read_only(west, "is a replica")
        write(east, objects, tree)
    if IS_LONG:
        with cut(east, west):
            write(east, objects, tree)
            wait_for("the outage is reported", lambda: "SITE_FAILING" in east.problems())
            assert all(bucket["lagSeconds"] > 0 for bucket in east.site("status"))
            assert east.cluster.metric("om", "ozone_om_site_failing") > 0
    assert {bucket["failedKeys"] for bucket in east.site("status --wait")} == {0}
    objects.check(west.s3)
    check_trees(east, west, tree)
    assert [bucket["differentKeys"] for bucket in east.site("verify --all")] == [0, 0]


@pytest.mark.timeout(30 * 60)
def test_both_sites_end_equal_to_the_model(directory, network, cleanup):
    random = Random(SEED)
    east, west = sites = [Site(name, 3 if IS_LONG else 1, directory, network, cleanup) for name in ("east", "west")]
    with ThreadPoolExecutor() as pool:
        list(pool.map(Site.start, sites))
    objects, tree = Objects(random), Tree(random, {})
    write(east, objects, tree)
    west.apply(east.as_remote(BANDWIDTH))
    west.site(f"demote {BUCKET} {TREE} --writer alice")
    rules = f'[buckets.{BUCKET}]\nreplicate_to = "west"\n[buckets.{TREE}]\nreplicate_to = "west"\nmirror_every = "1s"'
    assert [len(east.apply(west.as_remote(BANDWIDTH) + rules)) for _ in range(2)] == [3, 0]
    survive_faults(east, west, objects, tree)

    # The link fails in the middle of a round, and both sites then take writes.
    tree = Tree(random, tree.entries)
    east.apply(west.as_remote("64KiB"))
    write(east, objects, tree, changes_tags=False)
    tree.create(east.hdfs(), "/slow", random.randbytes(1 << 20))
    wait_for("a round begins", lambda: west.site(f"status {TREE}")[0]["state"] == "receiving")
    with cut(east, west):
        write(east, objects, tree, changes_tags=False)
        assert {it["role"] for it in west.site("promote --all --replicate-to east --every 1s")} == {"primary"}
        arrived, later, promoted = objects.part_in(west.s3), Objects(random), Tree(random, read_tree(west.hdfs()))
        arrived.check(west.s3)
        assert promoted.entries in tree.moments
        write(west, later, promoted)
    wait_for("east is fenced", lambda: {bucket["role"] for bucket in east.site("status")}, expected={"fenced"})
    check_read_only(east, "is fenced")
    unsent = {key for key, history in objects.keys.items() if history != arrived.keys[key]}
    assert unsent and unsent <= {entry["key"] for entry in east.site(f"status {BUCKET} --keys")}

    east.apply(west.as_remote(BANDWIDTH))
    east.site("demote --all --writer alice")
    west.site("demote --all")
    east.site("promote --all")
    (kept,) = east.site(f"status {TREE}")[0]["keptSnapshots"]
    assert read_tree(east.hdfs(), f"/.snapshot/{kept['name']}") == tree.entries
    last = Objects(random)
    write(east, last, promoted)
    east.site("status --wait")
    check_trees(east, west, promoted)
    check_read_only(west, "is a replica")

    # What east had not sent reaches west now, unless west has changed the same key.
    buried = {key for key in unsent if later.keys[key] and any(it.digest for it in objects.after(arrived, key))}
    assert {entry["key"] for entry in east.site(f"status {BUCKET} --keys")} == buried
    for key in {*objects.keys, *later.keys, *last.keys}:
        arrived.keys[key] += (later.keys[key] or objects.after(arrived, key)) + last.keys[key]
        objects.keys[key] += later.keys[key] + last.keys[key]
    objects.check(east.s3)
    arrived.check(west.s3)
