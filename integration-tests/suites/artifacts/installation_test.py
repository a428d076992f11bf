"""Installs the package, the tarball and the output of `cargo install` on machines that cannot see the checkout."""

import json
import os
from pathlib import Path

import hdfs_native
import pytest

from harness import ROOT
from harness.machine import MACHINE_ENVIRONMENT, NETWORK, Machine
from harness.manual import code_block
from harness.objects import Objects
from harness.package import artifact
from harness.phases import run_directory
from harness.program import run, spawn
from harness.s3 import client
from harness.tools import build, tool
from suites.artifacts.root_user import ROOT_KEYS, ROOT_VARIABLES

pytestmark = pytest.mark.soak

# The highest exposure that `systemd-analyze security` may report, on its scale of 0 to 100.
EXPOSURE_MAX = 25
SYSTEMCTL = """
mkdir -p /run/systemd/system
printf '#!/bin/sh\\necho "$*" >>/run/systemctl\\n' >/usr/local/sbin/systemctl
chmod +x /usr/local/sbin/systemctl
"""


@pytest.fixture(scope="session")
def systemd(privileges):
    tool("systemd-analyze", "systemd")


@pytest.fixture(scope="session")
def cargo_installation(privileges):
    if not os.environ.get("OZONE_TEST_CARGO_INSTALL"):
        pytest.skip("a release build with RocksDB from source takes too long; set OZONE_TEST_CARGO_INSTALL=1")
    (root := run_directory() / "cargo-install").mkdir(exist_ok=True)
    build(Path(__file__).with_name("cargo-install.sh"), root)
    return root


@pytest.fixture
def boot(network, directory, cleanup):
    """Boots a machine that has a directory as /root/dist."""

    def start(files: Path) -> Machine:
        host = Machine(directory / "host", "h1", 1, {"/root/dist": files})
        cleanup.callback(host.power_off)
        host.run(f"[ ! -d {ROOT} ] || mount -t tmpfs none {ROOT}")
        return host

    return start


def serve(host: Machine, directory: Path, user: str, **variables: str) -> None:
    """Runs a server as `user`, and uses S3, HDFS and the console."""
    as_user = ["setpriv", f"--reuid={user}", "--regid=nogroup", "--clear-groups"]
    refused = host.attempt("ozone health", **variables)
    assert refused.returncode == 1 and "not ready: scm, om, datanode, s3g, httpfs, console" in refused.stderr, refused
    command = [*host.prefix, *as_user, "ozone", "server", "--standalone"]
    for_hdfs = {"OZONE__FS__HOST": host.address, "OZONE__FS__SIMPLE_AUTH_NETWORKS": f"{NETWORK}.254"}
    spawn(command, directory / "server.log", ROOT_VARIABLES | for_hdfs | variables, base=MACHINE_ENVIRONMENT)
    roles = json.loads(host.run("ozone health --wait 2min --json", **variables))
    assert [role["ready"] for role in roles] == [True] * 6, roles
    Objects.create(client(f"http://{host.address}:9878", ROOT_KEYS), "first").check()
    assert "first" in host.run("ozone-sh bucket list /s3v", **variables)
    hdfs, data = hdfs_native.Client(f"hdfs://{host.address}:8020"), os.urandom(Objects.SIZE)
    with hdfs.create("/first", hdfs_native.WriteOptions()) as file:
        file.write(data)
    assert hdfs.read("/first").read() == data
    for path, name in (("/", "index.html"), ("/app.js", "app.js")):
        served = host.run(f"curl --silent --show-error --fail http://127.0.0.1:9888{path}")
        assert served == (ROOT / "console/web/dist" / name).read_text(), path


def check_units_and_help(host: Machine, prefix: str) -> None:
    for unit in ("ozone.service", "ozone@datanode.service"):
        verified = host.attempt(f"systemd-analyze verify {unit}")
        assert verified.returncode == 0 and "ozone" not in verified.stderr, verified.stderr
        host.run(f"systemd-analyze security --offline=true --threshold={EXPOSURE_MAX} {unit}")
    host.run(f"cd {prefix}/share/ozone/monitoring && test -s alerts.yml && test -s dashboards/overview.json")
    assert "ozone admin datanode list" in host.run(f"zcat {prefix}/share/man/man1/ozone-admin-datanode-list.1.gz")
    for name in ("ozone", "ozone-sh"):
        host.run(f". {prefix}/share/bash-completion/completions/{name}; complete -p {name}")


def test_package_is_installed_upgraded_and_purged(dist, systemd, boot, directory):
    name, host = artifact(dist, "*.deb").name, boot(dist)
    # Some container images exclude the documentation.
    host.run(f"rm -f /etc/dpkg/dpkg.cfg.d/*; cd dist; sha256sum --check SHA256SUMS; {SYSTEMCTL}")
    host.run(f"dpkg --install dist/{name}")
    assert host.run("dpkg --verify ozone") == ""
    assert host.run("stat -c '%U %a' /var/lib/ozone") == "ozone 750\n"
    host.run("ozone config check /etc/ozone/ozone.toml")
    check_units_and_help(host, "/usr")
    serve(host, directory, "ozone")

    host.run(f"echo '# edited' >>/etc/ozone/ozone.toml; dpkg --install dist/{name}")
    host.run("grep -q edited /etc/ozone/ozone.toml; ozone health")
    assert set(host.run("cat /run/systemctl").splitlines()) == {"--system daemon-reload"}

    host.run("find /var/lib/ozone -ignore_readdir_race -name '*.pem' >/run/kept; test -s /run/kept; dpkg --purge ozone")
    assert "--system stop ozone.service ozone@*.service" in host.run("cat /run/systemctl")
    host.run("xargs ls </run/kept; id ozone; test ! -e /usr/bin/ozone; test ! -e /etc/ozone/ozone.toml")


def test_tarball_is_installed_as_the_manual_says(dist, systemd, boot, directory):
    host = boot(dist)
    host.run(f"ln -s dist/{artifact(dist, '*.tar*').name} .\n{code_block('install.md#Install the tarball')}")
    check_units_and_help(host, "/usr/local")
    serve(host, directory, "ozone")


@pytest.mark.timeout(3 * 3600)
def test_cargo_installs_the_last_commit(cargo_installation, boot, directory):
    program, host = cargo_installation / "bin/ozone", boot(cargo_installation)
    assert run(["git", "rev-parse", "HEAD"], cwd=ROOT).strip() in run([program, "version"])
    size = program.stat().st_size
    assert size < 100 << 20, f"the program has {size} bytes"
    assert "sync_file_range" in run(["objdump", "--dynamic-syms", program]), "RocksDB lacks the flags of the manual"
    host.run("cp dist/bin/* /usr/local/bin; install -d -o nobody /srv/ozone")
    serve(host, directory, "nobody", OZONE__CLUSTER__DATA="/srv/ozone")
