"""Eight writers append through two gateways, with lost responses and killed OM leaders. Then the site is lost."""

import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count

import pyarrow
import pytest
from pyiceberg import exceptions
from pyiceberg.catalog.rest import RestCatalog
from requests import RequestException

from harness.wait import wait_for
from suites.s3_import.conftest import Store
from suites.s3_import.relay import relay
from suites.site_replication.testbed import Site

pytestmark = pytest.mark.soak

UNDECIDED = (RequestException, exceptions.CommitStateUnknownException, exceptions.ServiceUnavailableError)


def endpoint(host):
    return f"http://{host.address}:9878"


def connect(site, uri=None):
    """Signs with SigV4, because the connection has no TLS."""
    settings = {"rest.sigv4-enabled": "true", "rest.signing-region": "us-east-1", "client.region": "us-east-1"}
    settings |= {"client.access-key-id": "alice", "client.secret-access-key": site.keys["AWS_SECRET_ACCESS_KEY"]}
    settings["s3.endpoint"] = endpoint(site.first)
    return RestCatalog("o3", uri=f"{uri or endpoint(site.first)}/_iceberg", warehouse="lake", **settings)


def rows(site):
    return sorted(connect(site).load_table("n.t").scan().to_arrow()["id"].to_pylist())


def test_each_acknowledged_row_appears_once_and_survives_a_failover(directory, network, cleanup):
    east, west = Site("east", 3, directory, network, cleanup), Site("west", 1, directory, network, cleanup)
    for site in (east, west):
        site.start()
        site.first.run(f"iceberg create lake --user alice --endpoint {endpoint(site.first)}")
    with pytest.raises(exceptions.OAuthError, match="only over HTTPS"):
        RestCatalog("o3", uri=f"{endpoint(east.first)}/_iceberg", warehouse="lake", credential="alice:secret")
    west.site("demote lake --writer alice")
    east.apply(west.as_remote())
    east.site("replicate lake west --every 1s")
    connect(east).create_namespace("n")
    assert not connect(east).create_table("n.t", pyarrow.schema({"id": pyarrow.int64()})).config
    acknowledged, undecided, ids, commits, stop = set(), set(), count(), count(), threading.Event()

    def lose(data):
        is_commit = b'"metadata-location"' in data and b"storage-credentials" not in data
        return None if is_commit and next(commits) % 5 == 0 else data

    def write(gateway):
        with relay(Store(endpoint(gateway), {}), lose) as lossy, connect(east, lossy.endpoint) as catalog:
            while not stop.is_set():
                try:
                    with suppress(exceptions.CommitFailedException):
                        row = next(ids)
                        catalog.load_table("n.t").append(pyarrow.table({"id": [row]}))
                        acknowledged.add(row)
                except UNDECIDED:
                    undecided.add(row)

    with ThreadPoolExecutor(8) as pool:
        writers = [pool.submit(write, host) for host in east.hosts[:2] * 4]
        try:
            for goal in (15, 30, 45):
                wait_for("rows arrive", lambda n=goal: len(acknowledged) >= n or any(it.done() for it in writers), 300)
                os.kill(east.cluster.leader("om").children()["om"], signal.SIGKILL)
                east.cluster.wait_until_healthy()
        finally:
            stop.set()
        for writer in writers:
            writer.result()
    found = rows(east)
    assert len(found) == len(set(found)) and acknowledged <= set(found) <= acknowledged | undecided
    assert next(commits) >= 45

    east.site("status --wait")
    for host in east.hosts:
        host.kill()
    west.site("promote lake")
    connect(west).load_table("n.t").append(pyarrow.table({"id": [-1]}))
    assert rows(west) == [-1, *found]
