"""Upgrades three hosts from release 0.1.0, which cannot take part in a rolling upgrade, under a checked load."""

import shutil
from functools import partial

import pytest

from harness.load import BUCKET, CheckedLoad, Gateways
from harness.package import MANAGERS, SETTINGS, PackagedHost, Site
from harness.s3 import exported
from harness.wait import wait_for

ROLES = ["scm", "om", "datanode", "s3g", "httpfs"]
AS_OZONE = "setpriv --reuid ozone --regid ozone --clear-groups"
OLD = f"{AS_OZONE} /packages/0.1.0/bin/ozone"
VARIABLES = f"export OZONE_CONFIG={SETTINGS} OZONE_SECRET_FILE=/var/lib/ozone/cluster.secret OZONE_USER=root"
OLD_SETTINGS = """
cluster.secret_file = "/var/lib/ozone/cluster.secret"
security.enabled = true

[scm]
data = "/var/lib/ozone/scm"
rpc_bind = "{address}:9860"
http_bind = "0.0.0.0:9876"
members = {scms}

[om]
data = "/var/lib/ozone/om"
rpc_bind = "{address}:9862"
http_bind = "0.0.0.0:9874"
members = {oms}
scm_addresses = {scms}

[datanode]
data = "/var/lib/ozone/datanode"
volumes = ["/data1/ozone", "/data2/ozone"]
host = "{address}"
data_bind = "0.0.0.0:9859"
scm_addresses = {scms}

[s3]
bind = "0.0.0.0:9878"
om_addresses = {oms}

[fs]
om_addresses = {oms}
scm_addresses = {scms}

[client]
om_addresses = {oms}
scm_addresses = {scms}
"""


def start_old(host: PackagedHost, role: str) -> None:
    flags = f"--config {SETTINGS} {'--bootstrap' if role in ('om', 'scm') else ''}"
    host.shell(f"setsid {OLD} {role} {flags} >>/var/log/ozone-old-{role}.log 2>&1 </dev/null & echo $! >>/run/old.pids")


def stop_old(host: PackagedHost) -> None:
    host.shell("kill $(cat /run/old.pids)")
    wait_for("the roles have stopped", lambda: host.machine.attempt("ps -p $(paste -sd, /run/old.pids)").returncode)


def deploy_old(hosts: list[PackagedHost]) -> str:
    """Starts release 0.1.0 with the user and the directories of the package. Returns an access key."""
    scms, oms = ([f"{host.address}:{port}" for host in hosts] for port in (9860, 9862))
    for host in hosts:
        host.config.write_text(OLD_SETTINGS.format(address=host.address, scms=scms, oms=oms))
    for command in ("init", "scm --init", "om --init"):
        hosts[0].shell(f"{OLD} {command} --config {SETTINGS}")
    hosts[0].shell("cp /var/lib/ozone/cluster.secret /backup")
    for host in hosts[1:]:
        host.shell("install -o ozone -m 600 /backup/cluster.secret /var/lib/ozone")
    for role in ROLES:
        for host in hosts:
            start_old(host, role)
    for role in ("om", "scm"):
        roles = partial(hosts[0].machine.attempt, f"{VARIABLES}; {OLD} admin {role} roles")
        wait_for(f"the {role} group is complete", lambda roles=roles: roles().stdout.count("FOLLOWER") == 2)
    return hosts[0].shell(f"{VARIABLES}; {OLD} admin safemode wait >&2; {OLD} s3 getsecret -u alice -e")


@pytest.mark.soak
def test_cluster_of_the_first_release_is_upgraded(first_release, site: Site, cleanup):
    shutil.copytree(first_release, site.packages / "0.1.0")
    h1, h2, h3 = hosts = [site.add_host(name, "current.deb", "", {}) for name in MANAGERS]
    keys, ozone = exported(deploy_old(hosts)), f"{VARIABLES}; {AS_OZONE} ozone"
    s3 = Gateways([host.s3(keys) for host in hosts])
    s3.create_bucket(Bucket=BUCKET)
    load = cleanup.enter_context(CheckedLoad(s3, "upgraded/"))
    load.advance(100)

    with load.outage():
        # A host that is upgraded alone is kept out of the groups, which continue without it.
        stop_old(h3)
        h3.shell("ozone config check && systemctl start ozone")
        log = h3.machine.path("/var/log/ozone.log")
        wait_for("h3 refuses the old members", lambda: "upgrade all members together" in log.read_text())
        h3.shell("systemctl stop ozone")
        for host in (h1, h2):
            stop_old(host)
        for host in hosts:
            host.shell("ozone config check && systemctl start ozone")
        for host in hosts:
            host.wait_until_ready()

    assert "To finish" in h1.shell(f"{ozone} admin upgrade status")
    for host in hosts:
        h1.shell(f"{ozone} admin datanode ok-to-stop --wait {host.address}")
        host.shell("systemctl restart ozone && ozone health --wait 3min")
        print(f"restarted {host.name} before finalizing")
    finalized = h1.shell(f"{ozone} admin upgrade finalize --yes")
    assert "om group uses layout version 4" in finalized and "scm group uses layout version 3" in finalized
    load.advance(100)
    h1.shell(f"{ozone} admin fsck")
    load.stop()
    assert not load.verify()
    print(load.take_summary())
