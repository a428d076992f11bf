"""Deploys a cluster on several hosts by following docs/operations/deploy.md.

A host is a directory and an IP address: a loopback address, or the address of a network namespace.
"""

import os
import random
import shutil
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TypeVar

import boto3
from botocore.config import Config
from unprivileged import install

T = TypeVar("T")

PROGRAM = str(install(Path(os.environ["OZONE_PROGRAM"]).resolve()))
ENVIRONMENT = {"AWS_EC2_METADATA_DISABLED": "true"} | {
    name: value for name, value in os.environ.items() if not name.startswith(("AWS_", "OZONE_"))
}
STATUS_PORTS = {"scm": 9876, "om": 9874, "datanode": 9882, "s3g": 19878, "httpfs": 14002, "console": 19888}
CERTIFICATES = 'certificates = "certificates"'
SHARED_SECRET = 'secret_file = "cluster.secret"\n[security]\nenabled = true'
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))

SETTINGS = """
[cluster]
{cluster}

[scm]
rpc_bind = "{address}:9860"
http_bind = "{address}:9876"
members = {scms}
heartbeat = "200ms"
admins = ["ozone"]
{scm}

[om]
rpc_bind = "{address}:9862"
http_bind = "{address}:9874"
members = {oms}
replication = "{replication}"
scm_addresses = {scms}
admins = ["ozone"]

[datanode]
host = "{address}"
local = false
data_bind = "{address}:9859"
http_bind = "{address}:9882"
scm_addresses = {scms}

[s3]
bind = "{address}:9878"
tls_bind = "{address}:9879"
http_bind = "{address}:19878"
om_addresses = {oms}
scm_addresses = {scms}

[fs]
rpc_bind = "{address}:8020"
ofs_bind = "{address}:8021"
data_bind = "{address}:9866"
bind = "{address}:14000"
http_bind = "{address}:14002"
om_addresses = {oms}
scm_addresses = {scms}

[client]
om_addresses = {oms}
scm_addresses = {scms}
"""


def wait_for(condition: str, attempt: Callable[[], T | None]) -> T:
    """Calls `attempt` until it returns a true value, for at most a minute."""
    deadline = time.monotonic() + 60
    while not (value := attempt()):
        assert time.monotonic() < deadline, f"timeout while waiting until {condition}"
        time.sleep(0.02)
    return value


def run(command: Sequence[str | Path], **variables: str) -> str:
    """Runs a command that must succeed, and returns its stdout."""
    done = subprocess.run(command, env=ENVIRONMENT | variables, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, f"{command}: exit code {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stdout


def fails(command: Sequence[str | Path], cause: str, **variables: str) -> None:
    """Runs a command that must fail with a message that contains `cause`."""
    done = subprocess.run(command, env=ENVIRONMENT | variables, capture_output=True, text=True, timeout=120)
    assert done.returncode != 0 and cause in done.stderr, f"{command}: expected `{cause}`\n{done.stdout}{done.stderr}"


def aws_client(service: str, endpoint: str, keys: dict[str, str], verify: str | None = None) -> Any:
    """Returns a client that never retries."""
    return boto3.client(
        service,
        endpoint_url=endpoint,
        region_name="us-east-1",
        aws_access_key_id=keys["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=keys["AWS_SECRET_ACCESS_KEY"],
        aws_session_token=keys.get("AWS_SESSION_TOKEN"),
        verify=verify,
        config=Config(retries={"total_max_attempts": 1}, s3={"addressing_style": "path"}, proxies={}),
    )


class Host:
    """One host, which can run each role once. `prefix` is the command that enters its network namespace."""

    def __init__(self, directory: Path, address: str, prefix: Sequence[str] = ()) -> None:
        self.directory, self.address, self.prefix = directory, address, prefix
        self.config, self.certificates = directory / "ozone.toml", directory / "certificates"
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        directory.mkdir()

    def ozone(self, *words: str | Path) -> list[str | Path]:
        return [*self.prefix, PROGRAM, *words]

    def role(self, role: str, *flags: str | Path) -> list[str | Path]:
        audit = f"telemetry.audit_file={role}.audit"
        return self.ozone(role, "--config", self.config, "--set", audit, *flags)

    def start(self, role: str, *flags: str | Path, **variables: str) -> None:
        with (self.directory / f"{role}.log").open("ab") as log:
            environment = ENVIRONMENT | variables
            self.processes[role] = subprocess.Popen(self.role(role, *flags), env=environment, stdout=log, stderr=log)

    def kill(self, role: str) -> None:
        process = self.processes.pop(role)
        process.kill()
        process.wait()

    def log(self, role: str) -> str:
        return (self.directory / f"{role}.log").read_text()

    def status(self, role: str, path: str) -> str | None:
        """Returns a page of the role's status server, or None unless it responds with success."""
        assert self.processes[role].poll() is None, f"{role} on {self.address} has exited"
        try:
            with HTTP.open(f"http://{self.address}:{STATUS_PORTS[role]}{path}", timeout=5) as response:
                return str(response.read().decode())
        except OSError:
            return None

    def metric(self, role: str, name: str) -> float:
        """Returns the value of a metric that has one series, or 0 if it is not available."""
        lines = (self.status(role, "/metrics") or "").splitlines()
        return next((float(line.split()[-1]) for line in lines if line.startswith(name)), 0)

    def expiry(self, role: str) -> float:
        return self.metric(role, "ozone_node_certificate_expiry_timestamp_seconds")


class Deployment:
    """The first `managers` hosts run the OMs and the SCMs. The first one also has the admin's files."""

    def __init__(self, hosts: list[Host], managers: int) -> None:
        self.hosts, self.managers, self.first = hosts, hosts[:managers], hosts[0]
        self.credentials = {"OZONE_CERTIFICATES": str(self.first.certificates / "admin")}

    def configure(self, cluster: str, scm: str = "") -> None:
        """Writes the settings of every host, with the given lines in `[cluster]` and `[scm]`."""
        scms, oms = ([f"{host.address}:{port}" for host in self.managers] for port in (9860, 9862))
        shared = {"scms": scms, "oms": oms, "replication": "THREE" if len(self.hosts) >= 3 else "ONE"}
        for host in self.hosts:
            host.config.write_text(SETTINGS.format(cluster=cluster, scm=scm, address=host.address, **shared))

    def init(self, *flags: str) -> str:
        """Runs `ozone init`, and moves each SCM's directory to its host."""
        output = run(self.first.ozone("init", "--config", self.first.config, "--admin", "ozone", *flags))
        if len(self.managers) > 1:
            for host in self.managers:
                host.certificates.mkdir(exist_ok=True)
                shutil.move(self.first.certificates / f"scm-{host.address}-9860", host.certificates / "scm")
        return output

    def init_shared_secret(self) -> None:
        """Creates a cluster secret as release 0.1.0 did, and copies it to every host."""
        self.configure(SHARED_SECRET)
        run(self.first.ozone("init", "--config", self.first.config))
        secret = self.first.directory / "cluster.secret"
        for host in self.hosts[1:]:
            shutil.copy(secret, host.directory)
        self.credentials = {"OZONE_SECRET_FILE": str(secret), "OZONE_USER": "ozone"}

    def admin(self, line: str, *words: str | Path) -> str:
        """Runs a command as the admin, outside the hosts' network namespaces."""
        return run([PROGRAM, *line.split(), *words], OZONE_CONFIG=str(self.first.config), **self.credentials)

    def token(self, role: str, flags: str = "") -> str:
        return self.admin(f"admin token create --role {role} {flags}").strip()

    def access_key(self, user: str) -> dict[str, str]:
        lines = self.admin(f"s3 getsecret -u {user} -e").replace("'", "").splitlines()
        return dict(line.split()[-1].split("=", 1) for line in lines)

    def found(self, role: str, **variables: str) -> None:
        """Initializes and starts the members of a group."""
        for host in self.managers:
            run(host.role(role, "--init"), **variables)
        self.start_group(role)

    def start_group(self, role: str) -> None:
        for host in self.managers:
            host.start(role)
        for host in self.managers:
            wait_for(f"{role} on {host.address} has started", lambda h=host: h.status(role, "/health/live"))

    def start_with_tokens(self) -> list[str]:
        """Starts a new cluster after `init`, with the gateways on the first host. Returns the used join tokens."""
        self.found("scm")
        tokens = {role: self.token(role) for role in ("s3g", "httpfs")}
        tokens["om"] = self.token("om", f"--uses {len(self.managers)}")
        tokens["datanode"] = self.token("datanode", f"--uses {len(self.hosts)}")
        self.found("om", OZONE_JOIN_TOKEN=tokens["om"])
        for host in self.hosts:
            host.start("datanode", OZONE_JOIN_TOKEN=tokens["datanode"])
        self.first.start("s3g", "--join-token", tokens["s3g"])
        token_file = self.first.directory / "token"
        token_file.touch(0o600)
        token_file.write_text(tokens["httpfs"] + "\n")
        self.first.start("httpfs", "--join-token-file", token_file)
        self.wait_until_ready()
        return list(tokens.values())

    def start_with_secret(self) -> None:
        """Starts a new cluster after `init_shared_secret`."""
        self.found("scm")
        self.found("om")
        for host in self.hosts:
            host.start("datanode")
        self.first.start("s3g")
        self.wait_until_ready()

    def s3(self, keys: dict[str, str]) -> Any:
        return aws_client("s3", f"http://{self.first.address}:9878", keys)

    def wait_until_ready(self) -> None:
        for host in self.hosts:
            for role in host.processes:
                wait_for(f"{role} on {host.address} is ready", lambda h=host, r=role: h.status(r, "/health/ready"))

    def kill_all(self) -> None:
        for host in self.hosts:
            for role in list(host.processes):
                host.kill(role)

    def logs(self) -> list[Path]:
        return [path for host in self.hosts for kind in ("log", "audit") for path in host.directory.glob(f"*.{kind}")]


@contextmanager
def deploy(hosts: list[Host], managers: int) -> Iterator[Deployment]:
    """Yields a deployment, and kills its processes afterwards. Prints the end of each log after a failure."""
    deployment = Deployment(hosts, managers)
    try:
        yield deployment
    except BaseException:
        for path in deployment.logs():
            print(f"---- {path}", *path.read_text().splitlines()[-12:], sep="\n")
        raise
    finally:
        deployment.kill_all()


def loopback_hosts(root: Path, count: int) -> list[Host]:
    """Returns hosts in a random part of 127.0.0.0/8, so that concurrent tests can use the same ports."""
    network = f"127.{random.randrange(2, 255)}.{random.randrange(256)}"
    return [Host(root / f"h{n}", f"{network}.{n}") for n in range(1, count + 1)]
