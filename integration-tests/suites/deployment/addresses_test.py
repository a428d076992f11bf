"""Tests advertised addresses and discovery on hosts whose own names resolve to 127.0.1.1.

Usage, as root: unshare --net --mount python3 addresses.py secret|certificates|short. OZONE_PROGRAM names the program.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterable
from pathlib import Path

from testhost import ENVIRONMENT, NETWORK, Host, Network, network

PROGRAM = Path(os.environ["OZONE_PROGRAM"]).resolve()
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
STATUS_PORTS = {"scm": 9876, "om": 9874, "datanode": 9882, "s3g": 19878, "httpfs": 14002}
RPC_PORTS = {"scm": 9860, "om": 9862}
WORKERS = ("datanode", "httpfs")
OZONE = f"/opt/o3/bin/{PROGRAM.name}"
# RocksDB is a shared library unless it was built from source. The build directory has only a link to it.
LIBRARY = (PROGRAM.parent / "../lib/librocksdb.so").resolve()
INSTALLATION = {"/opt/o3/bin": PROGRAM.parent} | ({"/opt/o3/lib": LIBRARY.parent} if LIBRARY.exists() else {})
CONFIG = "/srv/ozone.toml"
SECURITY = {
    "secret": 'security.enabled = true\ncluster.secret_file = "cluster.secret"',
    "certificates": 'cluster.certificates = "certificates"',
}
SETTINGS = """
{security}
cluster.managers = {managers}
scm.heartbeat = "200ms"
fs.simple_auth_networks = ["{network}.0/24"]
"""


def wait_for(condition: str, attempt: Callable[[], object], expected: object = True) -> None:
    deadline = time.monotonic() + 90
    while (value := attempt()) != expected:
        assert time.monotonic() < deadline, f"timeout while waiting until {condition}: {value} is not {expected}"
        time.sleep(0.1)


class Cluster:
    """Hosts whose directory /srv survives a reboot."""

    def __init__(self, root: Path, hosts: Network, mode: str) -> None:
        self.root, self.network, self.mode = root, hosts, mode
        self.processes: dict[tuple[str, str], subprocess.Popen[bytes]] = {}
        self.admin = {"OZONE_CONFIG": CONFIG}
        self.admin |= {"OZONE_SECRET_FILE": "/srv/cluster.secret"} if mode == "secret" else {}
        self.admin |= {"OZONE_CERTIFICATES": "/srv/certificates/admin"} if mode == "certificates" else {}

    def host(self, name: str) -> Host:
        return self.network.hosts[name]

    def boot(self, name: str) -> None:
        """Starts a host with a new IP address, after it has lost power if it was running."""
        (self.root / name).mkdir(exist_ok=True)
        self.network.boot(name, {"/srv": self.root / name, **INSTALLATION})
        for key in [key for key in self.processes if key[0] == name]:
            self.processes.pop(key).wait()
        if self.mode == "secret" and name != "h2" and (secret := self.root / "h2/cluster.secret").exists():
            subprocess.run(["cp", "-p", secret, self.root / name], check=True)

    def configure(self, name: str, managers: Iterable[str]) -> None:
        text = SETTINGS.format(security=SECURITY[self.mode], managers=list(managers), network=NETWORK)
        (self.root / name / "ozone.toml").write_text(text)

    def ozone(self, line: str) -> str:
        """Runs a command as the admin on h2."""
        return self.host("h2").run(f"{OZONE} {line}", **self.admin)

    def token(self, name: str, role: str) -> dict[str, str]:
        if self.mode == "secret" or (self.root / name / "certificates" / role).exists():
            return {}
        return {"OZONE_JOIN_TOKEN": self.ozone(f"admin token create --role {role}").strip()}

    def start(self, name: str, role: str, flags: str = "") -> None:
        script = f"echo $$ >/run/{role}.pid; exec {OZONE} {role} --config {CONFIG} {flags}"
        environment = ENVIRONMENT | self.token(name, role)
        with (self.root / name / f"{role}.log").open("ab") as log:
            command = [*self.host(name).prefix, "sh", "-c", script]
            self.processes[name, role] = subprocess.Popen(command, env=environment, stdout=log, stderr=log)

    def kill(self, name: str, *roles: str) -> None:
        for role in roles:
            self.host(name).run(f"kill -KILL $(cat /run/{role}.pid)")
            self.processes.pop((name, role)).wait()

    def request(self, name: str, port: int, path: str, data: bytes | None = None) -> str | None:
        """Returns the body of the response, or None if the request fails."""
        url, method = f"http://{self.host(name).address}:{port}{path}", "GET" if data is None else "PUT"
        headers = {"Content-Type": "application/octet-stream"}
        try:
            with HTTP.open(urllib.request.Request(url, data, headers, method=method), timeout=40) as response:
                return str(response.read().decode())
        except OSError:
            return None

    def wait_until_ready(self) -> None:
        for (name, role), process in self.processes.items():

            def is_ready(name: str = name, role: str = role, process: subprocess.Popen[bytes] = process) -> bool:
                assert process.poll() is None, f"{role} on {name} has exited"
                return self.request(name, STATUS_PORTS[role], "/health/ready") is not None

            wait_for(f"{role} on {name} is ready", is_ready)

    def expect_members(self, *names: str) -> None:
        """Waits until each of the hosts lists exactly these hosts as the healthy members of both groups."""
        for role, port in RPC_PORTS.items():
            for name in names:

                def members(line: str = f"admin {role} roles --json --{role} {name}:{port}") -> list[tuple[str, str]]:
                    return sorted((m["address"], m["health"]) for m in json.loads(self.ozone(line))["members"])

                wait_for(f"{name} lists the {role}s", members, sorted((f"{n}:{port}", "HEALTHY") for n in names))

    def expect_heartbeat_streams(self, name: str, count: int) -> None:
        def streams() -> list[str]:
            lines = (self.request(name, STATUS_PORTS["datanode"], "/metrics") or "").splitlines()
            return [line.split()[-1] for line in lines if line.startswith("ozone_datanode_scm_registered")]

        wait_for(f"{name} reports to {count} SCMs", streams, [str(count)])

    def round_trip(self, name: str) -> str:
        """Writes a file through the host's gateway and reads it back. Returns its URL without the operation."""
        text = os.urandom(100_000).hex()
        url = f"/webhdfs/v1/{text[:8]}?user.name=root&op="
        assert self.request(name, 14000, f"{url}CREATE&data=true", text.encode()) == ""
        assert self.request(name, 14000, f"{url}OPEN&data=true") == text
        return url

    def gateways(self, name: str, url: str) -> list[str]:
        response = json.loads(self.request(name, 14000, f"{url}GETFILEBLOCKLOCATIONS") or "")
        return sorted(response["BlockLocations"]["BlockLocation"][0]["names"])


def found_by_ip_address(cluster: Cluster) -> None:
    """Founds the groups on three hosts that share one settings file, in which the managers are IP addresses."""
    cluster.boot("h2")
    addresses = [f"{NETWORK}.{n}" for n in (1, 2, 3)]
    cluster.configure("h2", addresses)
    # Without `cluster.managers`, the command creates only the credentials, and each role is initialized separately.
    flags = f"--set cluster.managers= --set scm.members={','.join(addresses)}"
    cluster.host("h2").run(f"{OZONE} init --config {CONFIG} {flags}")
    for name in ("h1", "h3"):
        cluster.boot(name)
        cluster.configure(name, addresses)
    if cluster.mode == "certificates":
        for name in ("h1", "h2", "h3"):
            (cluster.root / name / "certificates").mkdir(exist_ok=True)
            created = cluster.root / f"h2/certificates/scm-{cluster.host(name).address}-9860"
            created.rename(cluster.root / name / "certificates/scm")
    for role in RPC_PORTS:
        for name in ("h1", "h2", "h3"):
            cluster.host(name).run(f"{OZONE} {role} --config {CONFIG} --init", **cluster.token(name, role))
        for name in ("h1", "h2", "h3"):
            cluster.start(name, role)
        wait_for(f"the {role} has started", lambda r=role: bool(cluster.request("h2", STATUS_PORTS[r], "/metrics")))
    for name in ("h1", "h2", "h3"):
        cluster.start(name, "datanode")
    cluster.wait_until_ready()
    cluster.expect_members(*addresses)


def switch_to_names(cluster: Cluster) -> None:
    for name in ("h1", "h2", "h3"):
        cluster.configure(name, ["h1", "h2", "h3"])
        cluster.kill(name, "scm", "om", "datanode")
        # The OM of h3 is to listen on a name that resolves to loopback there.
        cluster.start(name, "om", "--set om.rpc_bind=h3:9862" if name == "h3" else "")
        cluster.start(name, "scm")
        cluster.start(name, "datanode")
    cluster.wait_until_ready()
    cluster.expect_members("h1", "h2", "h3")


def add_host_with_one_seed(cluster: Cluster) -> None:
    cluster.boot("h4")
    cluster.configure("h4", ["h1"])
    log = cluster.root / "h4/datanode.log"
    for host, cause in (("127.0.0.1", "is a loopback address"), ("h4.invalid", "does not resolve on the SCM's host")):
        cluster.start("h4", "datanode", f"--set datanode.host={host}")
        wait_for("the datanode is refused", lambda text=f"`{host}`, which {cause}": text in log.read_text())
        cluster.kill("h4", "datanode")
    # Without `cluster.managers`, a datanode on a wildcard address advertises its route to the SCM.
    flags = f"--set cluster.managers= --set cluster.bind=0.0.0.0 --set datanode.scm_addresses={NETWORK}.2"
    cluster.start("h4", "datanode", flags)
    wait_for("h4 is listed by IP address", lambda: f"{NETWORK}.4:9859" in cluster.ozone("admin datanode list"))
    cluster.expect_heartbeat_streams("h4", 3)
    cluster.kill("h4", "datanode")
    cluster.start("h4", "datanode")
    wait_for("h4 is listed by name", lambda: "h4:9859" in cluster.ozone("admin datanode list"))
    cluster.expect_heartbeat_streams("h4", 3)


def discover_gateways(cluster: Cluster) -> None:
    for name in ("h2", "h3", "h4"):
        cluster.start(name, "httpfs")
    cluster.wait_until_ready()
    url = cluster.round_trip("h4")
    wait_for("the gateways know each other", lambda: cluster.gateways("h4", url), ["h2:9866", "h3:9866", "h4:9866"])
    cluster.host("h3").run("kill $(cat /run/httpfs.pid)")
    assert cluster.processes.pop(("h3", "httpfs")).wait() == 0
    wait_for("the stopped gateway is dropped", lambda: cluster.gateways("h4", url), ["h2:9866", "h4:9866"])


def change_ip_address(cluster: Cluster) -> None:
    cluster.boot("h3")
    for role in ("scm", "om", "datanode"):
        cluster.start("h3", role)
    cluster.wait_until_ready()
    cluster.expect_members("h1", "h2", "h3")
    cluster.round_trip("h4")


def move_manager(cluster: Cluster) -> None:
    """Replaces h1, the only manager that h4 is configured with, by h5. No other host's settings change."""
    cluster.boot("h5")
    cluster.configure("h5", ["h3", "h5"])
    for role in RPC_PORTS:
        cluster.start("h5", role, "--bootstrap")
    cluster.wait_until_ready()
    cluster.expect_members("h1", "h2", "h3", "h5")
    for role, port in RPC_PORTS.items():
        cluster.ozone(f"admin {role} decommission --nodeid h1:{port}")
        cluster.kill("h1", role)
        cluster.ozone(f"admin {role} transfer -n h5:{port} --{role} h2:{port}")
    cluster.expect_members("h2", "h3", "h5")
    cluster.expect_heartbeat_streams("h2", 3)
    cluster.round_trip("h4")
    cluster.kill("h4", *WORKERS)
    for role in WORKERS:
        cluster.start("h4", role)
    cluster.wait_until_ready()
    cluster.expect_heartbeat_streams("h4", 3)
    cluster.round_trip("h4")


def start_sole_manager(cluster: Cluster) -> None:
    """Starts h2 as the only manager, and h4 with it as the only seed."""
    cluster.boot("h2")
    cluster.configure("h2", ["h2"])
    cluster.host("h2").run(f"{OZONE} init --config {CONFIG} --shared-secret")
    cluster.boot("h4")
    cluster.configure("h4", ["h2"])
    for role in RPC_PORTS:
        cluster.start("h2", role, "--set om.replication=ONE")
    for role in WORKERS:
        cluster.start("h4", role)
    cluster.wait_until_ready()


def move_sole_manager(cluster: Cluster) -> None:
    cluster.boot("h5")
    cluster.configure("h5", ["h2", "h5"])
    for role in RPC_PORTS:
        cluster.start("h5", role, "--bootstrap --set om.replication=ONE")
    cluster.wait_until_ready()
    cluster.expect_heartbeat_streams("h4", 2)
    for role, port in RPC_PORTS.items():
        cluster.ozone(f"admin {role} decommission --nodeid h2:{port}")
    for file in ("datanode/known-managers.toml", "httpfs-known-managers.toml"):
        path = cluster.root / "h4" / file
        wait_for(f"{file} lists h5", lambda p=path: p.exists() and 'members = ["h5:9860"]' in p.read_text())
    cluster.kill("h2", *RPC_PORTS)
    cluster.kill("h4", *WORKERS)
    for role in WORKERS:
        cluster.start("h4", role)
    cluster.wait_until_ready()
    assert cluster.gateways("h4", cluster.round_trip("h4")) == ["h4:9866"]


def main(mode: str) -> None:
    full = (found_by_ip_address, switch_to_names, add_host_with_one_seed, discover_gateways, change_ip_address)
    steps = (start_sole_manager, move_sole_manager) if mode == "short" else (*full, move_manager)
    with tempfile.TemporaryDirectory() as directory, network(Path(directory)) as hosts:
        cluster = Cluster(Path(directory), hosts, "secret" if mode == "short" else mode)
        try:
            for step in steps:
                started = time.monotonic()
                step(cluster)
                print(f"{step.__name__}: {time.monotonic() - started:.1f} s", file=sys.stderr)
        except BaseException:
            for log in sorted(cluster.root.glob("h*/*.log")):
                print(f"---- {log}", *log.read_text().splitlines()[-8:], sep="\n", file=sys.stderr)
            raise
    print("passed")


if __name__ == "__main__":
    main(sys.argv[1])
