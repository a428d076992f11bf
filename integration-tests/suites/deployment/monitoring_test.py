"""Scrapes a cluster with Prometheus, and checks the metrics, the dashboards' queries and the alerts."""

import errno
import math
import random
import re
import ssl
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
from clients.hdfs_writers import NameNode, RemoteError

from harness.host import STATUS_PORTS, fetch
from harness.machine import mount_tmpfs
from harness.objects import Objects
from harness.roles import RoleCluster
from harness.tools import self_signed_certificate
from harness.wait import wait_for
from suites.deployment.monitoring_files import catalog, dashboards, load, metrics_in, promtool, queries, rules
from suites.deployment.prometheus import METRICS_TOKEN, Prometheus, scrape

BODY = random.Random(1).randbytes(200_000)
DISK_BYTES = 512 << 20


def start(cluster: RoleCluster, directory: Path) -> None:
    """Starts a cluster that uses every feature for which there is a panel or a rule."""
    first, backups = cluster.first, directory / "backups"
    backups.mkdir()
    cluster.init_certificates(scm='stale_after = "3s"\ndisk_reserve = "16MiB"')
    key_file = cluster.admin("backup keygen")["file"]
    for host in cluster.hosts:
        host.configure("om", f'disk_reserve = "16MiB"\nwebhooks.unused = "http://{host.address}:9/"')
        (host.directory / "metrics.token").touch(0o600)
        (host.directory / "metrics.token").write_text(f"{METRICS_TOKEN}\n")
        host.configure("om", 'metrics_token_file = "metrics.token"')
        host.configure("datanode", 'reserved = "16MiB"')
        host.configure("backup", f'target = "{backups}"\nkey_file = "{key_file}"')
    self_signed_certificate(first.directory / "https", first.address)
    for section in ("s3", "fs", "console"):
        first.configure(section, 'tls_certificate = "https.pem"\ntls_key = "https.key"')
    first.configure("fs", f'tls_bind = "{first.address}:14001"\nsimple_auth_networks = ["127.0.0.0/8"]')
    first.configure("console", f'bind = "{first.address}:9888"\nhttp_bind = "{first.address}:19888"')
    oms, scms = ([f"{host.address}:{port}" for host in cluster.hosts] for port in (9862, 9860))
    first.configure("console", f"om_addresses = {oms}\nscm_addresses = {scms}")
    cluster.start_with_tokens()
    first.start(f"console --join-token {cluster.token('console')}")
    cluster.wait_until_ready()
    cluster.run("sh volume create /site")
    cluster.run("sh bucket create /site/replica --layout FILE_SYSTEM_OPTIMIZED")
    cluster.run("site demote /site/replica --writer alice")


class Clients:
    """Requests over S3, WebHDFS and HDFS, and to the console."""

    def __init__(self, cluster: RoleCluster) -> None:
        self.address = cluster.first.address
        self.objects = Objects.create(cluster.s3(), "objects")
        cluster.run("sh bucket setquota /s3v/objects --space-quota 1GB --namespace-quota 1000")
        self.namenode = NameNode(f"{self.address}:8020", "monitoring")
        trust = ssl.create_default_context(cafile=cluster.first.directory / "https.pem")
        https = urllib.request.HTTPSHandler(context=trust)
        self.http = urllib.request.build_opener(urllib.request.ProxyHandler({}), https)

    def request(self, method: str, url: str, body: bytes | None = None) -> tuple[int, bytes]:
        try:
            with self.http.open(urllib.request.Request(url, body, method=method), timeout=30) as response:
                return response.status, response.read()
        except urllib.error.HTTPError as error:
            return error.code, error.read()

    def webhdfs(self, method: str, path: str, query: str, body: bytes | None = None) -> tuple[int, bytes]:
        return self.request(method, f"http://{self.address}:14000/webhdfs/v1{path}?user.name=ozone&{query}", body)

    def run(self) -> None:
        self.objects.check(self.objects.put("key", len(BODY)))
        assert self.webhdfs("PUT", "/file", "op=CREATE&data=true&overwrite=true", BODY)[0] == 201
        assert self.webhdfs("GET", "/file", "op=OPEN") == (200, BODY)
        assert self.namenode.length("/file") == len(BODY)
        assert self.request("GET", f"https://{self.address}:9888/")[0] == 200

    def run_with_new_names(self) -> None:
        """Sends failing requests in which everything that a client chooses is new."""
        name = f"chosen{random.getrandbits(64)}"
        console = f"https://{self.address}:9888/api/v1"
        for method in ("GET", name.upper()):
            for url in (f"http://{self.address}:9878/{name}/{name}", f"{console}/{name}", f"{console}/status"):
                status, body = self.request(method, url)
                assert 400 <= status < 500 or status == 501, (method, url, status, body)
        assert self.request(name.upper(), f"{console}/session")[0] == 405
        assert self.webhdfs("GET", f"/{name}", f"op={name}")[0] == 400
        assert self.webhdfs("GET", f"/{name}", "op=GETFILESTATUS")[0] == 404
        try:
            self.namenode.call(name, {})
        except RemoteError as error:
            assert "Unknown method" in str(error)
        else:
            raise AssertionError("an unknown method has succeeded")


def pages(cluster: RoleCluster) -> Iterator[tuple[str, str]]:
    for host in cluster.hosts:
        for role in host.processes:
            # The alerts of site replication must work without the token, so their series then have the bucket's ID.
            public = re.sub(r'ozone_om_site_\w+\{bucket="\d+"', "", host.status(role, "/metrics") or "")
            assert 'bucket="' not in public, f"{role} names a bucket without the token"
            url = f"http://{host.address}:{STATUS_PORTS[role]}/metrics"
            page = fetch(urllib.request.Request(url, headers={"Authorization": f"Bearer {METRICS_TOKEN}"}))
            assert page, f"{role} on {host.address} serves no metrics"
            yield role, page


def check_pages(cluster: RoleCluster) -> None:
    known, served = catalog(), set()
    for role, page in pages(cluster):
        promtool("check", "metrics", text=page)
        names = set(re.findall(r"^# TYPE (\S+)", page, re.MULTILINE))
        assert names <= known, f"{role} serves {names - known}, which the catalog lacks"
        assert names == set(re.findall(r"^# HELP (\S+) \S", page, re.MULTILINE)), f"{role} lacks help texts"
        assert "chosen" not in page.lower(), f"a client has chosen a label of {role}"
        served |= names
    # Nothing has gone wrong yet, so this also shows that the counters of faults start at zero.
    needed = {name for rule in rules(load("alerts.yml")) for name in metrics_in(rule["expr"])}
    assert needed <= served, f"no role serves {needed - served}"


def queries_without_data(prometheus: Prometheus) -> list[str]:
    """Returns the dashboards' queries that return no number, with Grafana's variables filled in."""
    missing = []
    for dashboard in dashboards().values():
        for query in queries(dashboard):
            query = query.replace("$cluster", "main").replace("$instance", ".*").replace("$__rate_interval", "1m")
            if not any(math.isfinite(value) for value in prometheus.values(query)):
                missing.append(query)
        for variable in dashboard["templating"]["list"]:
            if variable["type"] == "query":
                selector, label = variable["query"].removeprefix("label_values(").removesuffix(")").rsplit(", ", 1)
                if not prometheus.get(f"label/{label}/values", **{"match[]": selector.replace("$cluster", "main")}):
                    missing.append(variable["query"])
    return missing


def check_values(cluster: RoleCluster, prometheus: Prometheus) -> None:
    """Compares metrics with what the test knows, or reads through other interfaces."""
    assert prometheus.values("ozone_scm_capacity_bytes") == [3 * DISK_BYTES]
    assert prometheus.values("ozone_datanode_volume_capacity_bytes") == [DISK_BYTES] * 3
    assert prometheus.values("ozone_consensus_disk_capacity_bytes") == [DISK_BYTES] * 6
    for metric, days, count in (("https_certificate", 90, 3), ("node_certificate", 30, 12)):
        remaining = prometheus.values(f"round((ozone_{metric}_expiry_timestamp_seconds - time()) / 86400)")
        assert remaining == [days] * count, (metric, remaining)
    assert prometheus.values('sum(ozone_s3g_requests_total{result="server_error"})') == [0]
    version = re.search(r"\d+\.\d+\.\d+", cluster.run("--version"))
    assert version and prometheus.values(f'count(ozone_build_info{{version=~"{version[0]}.*"}})') == [12]

    def uncounted_blocks() -> float:
        containers = cluster.admin("container list --count 1000")
        details = "".join(cluster.run(f"admin container info {container['containerID']}") for container in containers)
        allocated = sum(int(number) - 1 for number in re.findall(r"Next block\W+(\d+)", details))
        assert allocated > 0, details
        return float(allocated - cluster.metric("scm", "ozone_scm_blocks_allocated_total"))

    wait_for("all allocated blocks are counted", uncounted_blocks, 60, 0)


def check_former_leaders(cluster: RoleCluster, prometheus: Prometheus) -> None:
    """Moves both leaders to the first host's successor, and checks that no other member keeps their metrics."""
    for role, port, metrics in (
        ("scm", 9860, "ozone_scm_capacity_bytes|ozone_scm_datanode_up|ozone_scm_containers_active"),
        ("om", 9862, "ozone_om_bucket_used_bytes|ozone_consensus_sessions"),
    ):
        successor = next(host for host in cluster.hosts[:2] if host is not cluster.leader(role))
        cluster.run(f"admin {role} transfer --new-leader-id {successor.address}:{port}")
        query = f'{{__name__=~"{metrics}", job="ozone-{role}"}} > 0'
        wait_for(
            "only the new leader has these metrics",
            lambda q=query: {sample["metric"]["instance"].split(":")[0] for sample in prometheus.query(q)},
            60,
            {successor.address},
        )
    # A former leader's last value would keep an alert firing.
    wait_for("one OM reports the replica", lambda: prometheus.values("ozone_om_site_failing"), 60, [0])


def fill(path: Path) -> None:
    with path.open("wb", buffering=0) as file:
        try:
            while True:
                file.write(bytes(1 << 20))
        except OSError as error:
            assert error.errno == errno.ENOSPC, error


def check_faults(cluster: RoleCluster, prometheus: Prometheus) -> None:
    full, filler = cluster.hosts[2].address, cluster.hosts[2].directory / "filler"
    fill(filler)
    expected = {(name, f"{full}:9882") for name in ("OzoneDiskAlmostFull", "OzoneDiskFull")}
    managers = (f"{full}:9874", f"{full}:9876")
    expected |= {(f"OzoneManagerDisk{name}", manager) for name in ("AlmostFull", "Full") for manager in managers}
    prometheus.expect_alerts(expected)
    filler.unlink()

    victim = cluster.leader("om")
    victim.kill("om")
    expected = {("OzoneRoleDown", f"{victim.address}:9874"), ("OzoneManagerUnreachable", f"{victim.address}:9862")}
    prometheus.expect_alerts(expected)

    victim = cluster.hosts[1]
    victim.kill("datanode")
    expected |= {("OzoneRoleDown", f"{victim.address}:9882"), ("OzoneDatanodeDown", f"{victim.address}:9859")}
    # There is no spare datanode.
    prometheus.expect_alerts(expected | {("OzoneContainersUnderReplicated", "main"), ("OzoneRepairStalled", "main")})


@pytest.mark.soak
def test_prometheus_scrapes_a_cluster_and_alerts_on_faults(prometheus_installed, namespaces, three_hosts, directory):
    cluster = three_hosts
    for host in cluster.hosts:
        # The free space must not depend on the machine.
        mount_tmpfs(host.directory, str(DISK_BYTES))
    start(cluster, directory)
    clients = Clients(cluster)
    clients.run()
    clients.run_with_new_names()
    last_backup = "ozone_scm_backup_last_success_timestamp_seconds"
    wait_for("a backup has succeeded", lambda: cluster.leader("scm").metric("scm", last_backup))
    with scrape(directory / "prometheus", cluster.hosts) as prometheus:
        check_pages(cluster)
        wait_for("all roles are scraped", lambda: prometheus.values("sum(up)"), expected=[12])

        def load_and_query() -> list[str]:
            clients.run()
            return queries_without_data(prometheus)

        wait_for("every query has data", load_and_query, expected=[])
        check_values(cluster, prometheus)
        prometheus.expect_alerts(set())
        assert prometheus.query('count_over_time(ALERTS{alertstate="firing"}[1h])') == []
        check_former_leaders(cluster, prometheus)
        check_faults(cluster, prometheus)
        assert [rule for rule in rules(prometheus.get("rules")) if rule["health"] != "ok"] == []
