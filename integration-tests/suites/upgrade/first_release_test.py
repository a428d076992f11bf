"""Upgrades three hosts from release 0.1.0, which cannot take part in a rolling upgrade, under a checked load."""

from cluster import MANAGERS, SETTINGS, Cluster, wait_for
from load import Load
from testhost import Host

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


def start_old(host: Host, role: str) -> None:
    flags = f"--config {SETTINGS} {'--bootstrap' if role in ('om', 'scm') else ''}"
    host.run(f"setsid {OLD} {role} {flags} >>/var/log/ozone-old-{role}.log 2>&1 </dev/null & echo $! >>/run/old.pids")


def stop_old(host: Host) -> None:
    host.run("kill $(cat /run/old.pids)")
    wait_for("the roles have stopped", lambda: host.attempt("ps -p $(paste -sd, /run/old.pids)").returncode != 0)


def deploy_old(cluster: Cluster) -> str:
    """Starts release 0.1.0 with the user and the directories of the package. Returns an access key."""
    hosts = [cluster.boot(name) for name in MANAGERS]
    scms, oms = ([f"{host.address}:{port}" for host in hosts] for port in (9860, 9862))
    for host in hosts:
        cluster.install(host, "current.deb")
        host.path(SETTINGS).write_text(OLD_SETTINGS.format(address=host.address, scms=scms, oms=oms))
        host.run("install -d -o ozone -g ozone /data1/ozone /data2/ozone")
    for command in ("init", "scm --init", "om --init"):
        hosts[0].run(f"{OLD} {command} --config {SETTINGS}")
    hosts[0].run("cp /var/lib/ozone/cluster.secret /backup")
    for host in hosts[1:]:
        host.run("install -o ozone -m 600 /backup/cluster.secret /var/lib/ozone")
    for role in ROLES:
        for host in hosts:
            start_old(host, role)
    for role in ("om", "scm"):
        command = f"{VARIABLES}; {OLD} admin {role} roles"
        wait_for(f"the {role} group is complete", lambda c=command: hosts[0].attempt(c).stdout.count("FOLLOWER") == 2)
    return hosts[0].run(f"{VARIABLES}; {OLD} admin safemode wait >&2; {OLD} s3 getsecret -u alice -e")


def upgrade_from_first_release(cluster: Cluster, seed: int) -> None:
    load = Load(cluster.gateways(deploy_old(cluster)), "upgraded/", seed)
    h1, h2, h3 = cluster.hosts.values()
    ozone = f"{VARIABLES}; {AS_OZONE} ozone"
    load.start()
    load.advance(200)

    with load.outage():
        # A host that is upgraded alone is kept out of the groups, which continue without it.
        stop_old(h3)
        h3.run("ozone config check && systemctl start ozone")
        log = h3.path("/var/log/ozone.log")
        wait_for("h3 refuses the old members", lambda: "upgrade all members together" in log.read_text())
        h3.run("systemctl stop ozone")
        for host in (h1, h2):
            stop_old(host)
        for host in (h1, h2, h3):
            host.run("ozone config check && systemctl start ozone")
        for host in (h1, h2, h3):
            host.run("ozone health --wait 3min")

    assert "To finish" in h1.run(f"{ozone} admin upgrade status")
    for name, host in cluster.hosts.items():
        h1.run(f"{ozone} admin datanode ok-to-stop --wait {host.address}")
        host.run("systemctl restart ozone && ozone health --wait 3min")
        print(f"restarted {name} before finalizing")
    assert "om group uses layout version 2" in h1.run(f"{ozone} admin upgrade finalize --yes")
    load.advance(200)
    h1.run(f"{ozone} admin fsck")
    load.stop()
    assert not load.verify()
    print(load.take_summary())
