"""Installs the package, the tarball and the output of `cargo install` on test hosts, which cannot see the checkout."""

import json
import os
import subprocess
from pathlib import Path

from common import ROOT, ROOT_VARIABLES, artifact, first_object, manual, s3
from testhost import ENVIRONMENT, Host

# The highest exposure that `systemd-analyze security` may report, on its scale of 0 to 100.
EXPOSURE_MAX = 25
SYSTEMCTL = """
mkdir -p /run/systemd/system
printf '#!/bin/sh\\necho "$*" >>/run/systemctl\\n' >/usr/local/sbin/systemctl
chmod +x /usr/local/sbin/systemctl
"""


def boot(directory: Path, files: Path) -> Host:
    host = Host(directory / "host", "h1", 1, {"/root/dist": files})
    host.run(f"[ ! -d {ROOT} ] || mount -t tmpfs none {ROOT}")
    return host


def serve(host: Host, directory: Path, user: str, **variables: str) -> None:
    """Runs a server as `user`, and writes and reads an object."""
    as_user = ["setpriv", f"--reuid={user}", "--regid=nogroup", "--clear-groups"]
    refused = host.attempt("ozone health", **variables)
    assert refused.returncode == 1 and "not ready: scm, om, datanode, s3g, httpfs, console" in refused.stderr, refused
    with (directory / "server.log").open("wb") as log:
        command = [*host.prefix, *as_user, "ozone", "server", "--standalone"]
        environment = ENVIRONMENT | ROOT_VARIABLES | variables
        subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    roles = json.loads(host.run("ozone health --wait 2min --json", **variables))
    assert [role["ready"] for role in roles] == [True] * 5, roles
    first_object(s3(f"http://{host.address}:9878"))
    assert "first" in host.run("ozone-sh bucket list /s3v", **variables)


def check_units_and_help(host: Host, prefix: str) -> None:
    for unit in ("ozone.service", "ozone@datanode.service"):
        verified = host.attempt(f"systemd-analyze verify {unit}")
        assert verified.returncode == 0 and "ozone" not in verified.stderr, verified.stderr
        host.run(f"systemd-analyze security --offline=true --threshold={EXPOSURE_MAX} {unit}")
    host.run(f"cd {prefix}/share/ozone/monitoring && test -s alerts.yml && test -s dashboards/overview.json")
    assert "ozone admin datanode list" in host.run(f"zcat {prefix}/share/man/man1/ozone-admin-datanode-list.1.gz")
    for name in ("ozone", "ozone-sh"):
        host.run(f". {prefix}/share/bash-completion/completions/{name}; complete -p {name}")


def package(directory: Path) -> None:
    name = artifact("*.deb").name
    host = boot(directory, artifact("*.deb").parent)
    try:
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

        host.run("find /var/lib/ozone -name '*.pem' >/run/kept; test -s /run/kept; dpkg --purge ozone")
        assert "--system stop ozone.service ozone@*.service" in host.run("cat /run/systemctl")
        host.run("xargs ls </run/kept; id ozone; test ! -e /usr/bin/ozone; test ! -e /etc/ozone/ozone.toml")
    finally:
        host.power_off()


def tarball(directory: Path) -> None:
    path = artifact("*.tar*")
    host = boot(directory, path.parent)
    try:
        host.run(f"ln -s dist/{path.name} .\n{manual('install.md', 'Install the tarball')}")
        check_units_and_help(host, "/usr/local")
        serve(host, directory, "ozone")
    finally:
        host.power_off()


def cargo_install(directory: Path) -> None:
    host = boot(directory, Path(os.environ["OZONE_INSTALL_ROOT"]))
    try:
        size = Path(os.environ["OZONE_INSTALL_ROOT"], "bin/ozone").stat().st_size
        assert size < 100 << 20, f"the program has {size} bytes"
        host.run("cp dist/bin/* /usr/local/bin; install -d -o nobody /srv/ozone")
        serve(host, directory, "nobody", OZONE__CLUSTER__DATA="/srv/ozone")
    finally:
        host.power_off()
