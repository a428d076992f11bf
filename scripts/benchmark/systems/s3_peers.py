"""Starts MinIO, Garage and SeaweedFS, each as durable as it can be. docs/benchmarks.md states the differences."""

import json
import secrets
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from ..catalog import DATA_SHARDS, PARITY_SHARDS
from ..network import Switch
from ..processes import Server, free_ports, run, wait_for
from .cluster import Cluster, fetch, s3_variables

MINIO_PORT = 9000


def _minio_variables(secret: str) -> dict[str, str]:
    return {
        "MINIO_ROOT_USER": "benchmark",
        "MINIO_ROOT_PASSWORD": secret,
        "MINIO_BROWSER": "off",
        "MINIO_UPDATE": "off",
        "MINIO_CALLHOME_ENABLE": "off",
        "MINIO_CI_CD": "1",  # Allows drives that share a disk with the root file system.
    }


def start_minio(stack: ExitStack, directory: Path, program: Path) -> Cluster:
    """Starts one process with four drives, which store two data shards and two parity shards."""
    return start_minio_on_drives(stack, directory, program, drives=4, parity=2)


def start_minio_on_drives(stack: ExitStack, directory: Path, program: Path, drives: int, parity: int) -> Cluster:
    """Starts one process, whose drives are `drive1`, `drive2` and so on in `directory`."""
    (port,), secret = free_ports(1), secrets.token_hex(16)
    variables = _minio_variables(secret) | {"MINIO_STORAGE_CLASS_STANDARD": f"EC:{parity}"}
    options = [f"--address=127.0.0.1:{port}", f"--certs-dir={directory}/certs", f"{directory}/drive{{1...{drives}}}"]
    server = stack.enter_context(Server([program, "server", *options], directory / "minio.log", variables))
    return Cluster(directory, [server.pid], s3_variables(port, "benchmark", secret))


def start_minio_on_hosts(stack: ExitStack, directory: Path, program: Path, switch: Switch) -> Cluster:
    """Starts a process on each storage host, with the erasure code that O3 uses."""
    secret, shards = secrets.token_hex(16), DATA_SHARDS + PARITY_SHARDS
    code = {"MINIO_ERASURE_SET_DRIVE_COUNT": str(shards), "MINIO_STORAGE_CLASS_STANDARD": f"EC:{PARITY_SHARDS}"}
    endpoints = [f"http://{host.address}:{MINIO_PORT}" for host in switch.storage]
    # Consecutive drives form an erasure set, so the drives of each set are on different hosts.
    drives = [f"{endpoint}{directory}/drive{n}" for n, endpoint in enumerate(endpoints * shards)]
    servers = []
    for host in switch.storage:
        options = [f"--address={host.address}:{MINIO_PORT}", f"--certs-dir={directory}/certs", *drives]
        command, log = [*host.prefix, str(program), "server", *options], directory / f"minio-{host.link}.log"
        servers.append(stack.enter_context(Server(command, log, _minio_variables(secret) | code)))

    def is_ready() -> bool:
        # This probe succeeds only if each erasure set would keep its write quorum without the host.
        return all(fetch(f"{endpoint}/minio/health/cluster?maintenance=true") == b"" for endpoint in endpoints)

    wait_for("MinIO to start", is_ready, servers, timeout=180)
    variables = s3_variables(MINIO_PORT, "benchmark", secret) | {"OZONE_S3_ENDPOINT": endpoints[0]}
    return Cluster(directory, [server.pid for server in servers], variables, endpoints)


GARAGE_SETTINGS = """
metadata_dir = "{node}/metadata"
data_dir = "{node}/data"
replication_factor = 3
metadata_fsync = true
data_fsync = true
compression_level = "none"
rpc_bind_addr = "127.0.0.1:{rpc_port}"
rpc_public_addr = "127.0.0.1:{rpc_port}"
rpc_secret = "{secret}"
[s3_api]
s3_region = "us-east-1"
api_bind_addr = "127.0.0.1:{s3_port}"
"""


def start_garage(stack: ExitStack, directory: Path, program: Path) -> Cluster:
    """Starts three nodes with three synced replicas. Compression is off, because the data is random."""
    ports, secret = free_ports(6), secrets.token_hex(32)
    files = [directory / f"garage{n}.toml" for n in range(3)]
    servers = []
    for n, file in enumerate(files):
        node = directory / f"node{n}"
        file.write_text(GARAGE_SETTINGS.format(node=node, rpc_port=ports[n], s3_port=ports[3 + n], secret=secret))
        server = Server([program, "-c", file, "server"], file.with_suffix(".log"), {"RUST_LOG": "warn"})
        servers.append(stack.enter_context(server))

    def garage(*words: str, file: Path = files[0]) -> str:
        return run([program, "-c", file, *words])

    def join(file: Path) -> bool:
        address = garage("node", "id", "-q", file=file).strip()
        if file != files[0]:
            garage("node", "connect", address)
        garage("layout", "assign", "-z", file.stem, "-c", "50G", address.partition("@")[0])
        return True

    for file in files:
        wait_for(f"{file.stem} to join", partial(join, file), servers)
    garage("layout", "apply", "--version", "1")
    access_key, secret_key = f"GK{secrets.token_hex(12)}", secrets.token_hex(32)
    wait_for("Garage's access key", lambda: garage("key", "import", "--yes", access_key, secret_key), servers)
    garage("key", "allow", "--create-bucket", access_key)
    return Cluster(directory, [server.pid for server in servers], s3_variables(ports[3], access_key, secret_key))


def start_seaweedfs(stack: ExitStack, directory: Path, program: Path) -> Cluster:
    """Starts a master, three volume servers, a filer and an S3 server, with three replicas and `fsync` on."""
    ports, secret = iter(free_ports(12)), secrets.token_hex(16)
    servers = []

    def start(name: str, role: str, *options: str) -> tuple[int, str]:
        http, grpc = next(ports), next(ports)
        (directory / name).mkdir()
        listen = ["-ip.bind=127.0.0.1", f"-port={http}", f"-port.grpc={grpc}"]
        command = [str(program), f"-logdir={directory / name}", role, *listen, *options]
        servers.append(stack.enter_context(Server(command, directory / f"{name}.log")))
        return http, f"127.0.0.1:{http}.{grpc}"

    credentials = [{"accessKey": "benchmark", "secretKey": secret}]
    identity = {"name": "benchmark", "credentials": credentials, "actions": ["Admin", "Read", "Write", "List"]}
    (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
    ip = "-ip=127.0.0.1"
    options = ["-mdir=master", "-peers=none", "-telemetry=false", "-defaultReplication=002", "-volumeSizeLimitMB=1024"]
    _, master = start("master", "master", ip, *options)
    for name in ("volume1", "volume2", "volume3"):
        start(name, "volume", ip, f"-master={master}", f"-dir={name}", "-max=100")
    options = ["-defaultStoreDir=filer", "-defaultReplicaPlacement=002", f"-localSocket={directory}/filer.sock"]
    _, filer = start("filer", "filer", ip, f"-master={master}", *options)

    def enable_fsync() -> bool:
        command = "fs.configure -locationPrefix=/buckets/ -fsync -apply\n"
        return '"fsync"' in run([program, "shell", f"-master={master}", f"-filer={filer}"], stdin=command)

    wait_for("SeaweedFS's filer", enable_fsync, servers)
    options = ["-config=s3.json", "-port.iceberg=0", f"-localSocket={directory}/s3.sock"]
    port, _ = start("s3", "s3", f"-filer={filer}", *options)
    return Cluster(directory, [server.pid for server in servers], s3_variables(port, "benchmark", secret))


@dataclass(frozen=True)
class Peer:
    """An S3 store that scripts/program.sh installs."""

    program: str
    package: str
    start: Callable[[ExitStack, Path, Path], Cluster]


PEERS = {
    "minio": Peer("minio", "minio-server", start_minio),
    "garage": Peer("garage", "garage", start_garage),
    "seaweedfs": Peer("weed", "seaweedfs", start_seaweedfs),
}
