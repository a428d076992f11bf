"""Six clients write and then read at the same time, through one gateway or through one each."""

import json
from functools import partial
from urllib.parse import urlsplit

import pytest

from harness.machine import MACHINE_ENVIRONMENT
from harness.program import attempt, output
from harness.wait import wait_for
from suites.links.testbed import HOSTS

pytestmark = pytest.mark.soak

# Each hdfs:// client writes this many files in turn, so that a random choice of gateways evens out.
FILES_PER_CLIENT = 5
# The limits on network bytes per byte for hdfs://.
WRITTEN_MAX, READ_REMOTELY_MAX, READ_LOCALLY_MAX, BUSIEST_LINK_MAX = 4.3, 1.15, 0.1, 1.3

with_gateways = pytest.mark.parametrize("gateways", [1, HOSTS], ids=["one-gateway", "all-gateways"])


def start_hadoop(links, machines):
    """Returns a client on each machine, once all gateways have discovered each other."""
    clients = [links.hadoop(machine) for machine in machines]
    for client, gateway in zip(clients, links.storage, strict=True):
        count = partial(client.call, "gateways", f"hdfs://{gateway.name}:8020/")
        wait_for(f"{gateway.name} knows all gateways", count, expected=[str(HOSTS)])
    return clients


def transfer(links, command, files):
    """Runs a command on files, which `files` lists by client. Each client handles its files in turn."""

    def run(client, uris):
        for uri in uris:
            client.call(command, uri, links.file_mib)

    return links.measure(command, sum(map(len, files.values())), [partial(run, *entry) for entry in files.items()])


def hdfs_files(links, clients, gateways):
    return {
        client: [f"hdfs://{links.storage[n % gateways].name}:8020/file-{n}-{k}" for k in range(FILES_PER_CLIENT)]
        for n, client in enumerate(clients)
    }


@with_gateways
def test_full_links_fail_no_s3_request(links, gateways):
    for request in ("put", "get"):
        pairs = [(client, links.storage[n % gateways]) for n, client in enumerate(links.clients)]
        links.measure(request, HOSTS, [partial(links.s3, *pair, request) for pair in pairs])
    links.check_redundancy()


def test_full_links_fail_no_webhdfs_transfer(links):
    clients = start_hadoop(links, links.clients)
    files = {client: [f"webhdfs://{links.storage[0].name}:14000/file-{n}"] for n, client in enumerate(clients)}
    transfer(links, "write", files)
    transfer(links, "read", files)
    links.check_redundancy()

    def put(url):
        command = ["curl", "-sS", "--noproxy", "*", "-XPUT", url]
        return json.loads(output(attempt([*links.clients[0].prefix, *command], base=MACHINE_ENVIRONMENT)))

    url = f"http://{links.storage[0].name}:14000/webhdfs/v1/new?op=CREATE&user.name=root&noredirect=true"
    for parameter, gateways in ("", 1), ("&buffersize=4096", HOSTS):
        targets = {urlsplit(put(url + parameter)["Location"]).hostname for _ in range(HOSTS)}
        assert len(targets) == gateways, "only the uploads of Hadoop's client leave their gateway"
    assert "another `fs.root`" in put(url + "&rootcrc=00000000&data=true")["RemoteException"]["message"]


@with_gateways
def test_remote_hdfs_clients_spread_their_bytes_over_the_links(links, gateways):
    files = hdfs_files(links, start_hadoop(links, links.clients), gateways)
    written, read = transfer(links, "write", files), transfer(links, "read", files)
    links.check_redundancy()
    # The lower limits show that the counters work: three replicas leave their sender, and a read reaches its client.
    assert 3 <= written.total <= WRITTEN_MAX
    assert 1 <= read.total <= READ_REMOTELY_MAX
    assert max(written.busiest_link, read.busiest_link) <= BUSIEST_LINK_MAX


def test_hdfs_clients_read_without_the_network_on_the_hosts_that_locations_name(links):
    clients = start_hadoop(links, links.storage)
    files = hdfs_files(links, clients, gateways=1)
    written = transfer(links, "write", files)
    by_host = {key: client for it, client in zip(links.storage, clients, strict=True) for key in (it.name, it.address)}
    placed = {client: [] for client in clients}
    for uri in sum(files.values(), []):
        # A scheduler picks the least busy of the hosts.
        candidates = [placed[by_host[host]] for host in clients[0].call("locate", uri)]
        min(candidates, key=len).append(uri)
    read = transfer(links, "read", placed)
    links.check_redundancy()
    assert 2 <= written.total <= WRITTEN_MAX
    assert read.total <= READ_LOCALLY_MAX
    assert written.busiest_link <= BUSIEST_LINK_MAX
