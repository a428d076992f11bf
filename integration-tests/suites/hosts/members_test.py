"""Grows, reinstalls, recovers and restores hosts, with one command on each."""

import json
import re
import shutil

import pytest

from harness.objects import Objects
from harness.package import SETTINGS
from harness.server import form_cluster, join_command
from harness.wait import wait_for

pytestmark = pytest.mark.soak

TIMERS = {
    "OZONE__SCM__HEARTBEAT": "500ms",
    "OZONE__SCM__REPLICATION_INTERVAL": "1s",
    "OZONE__S3__CLIENT__EXCLUDE_FOR": "1s",
    "OZONE__S3__DRAIN_DELAY": "0s",
    "OZONE__FS__DRAIN_DELAY": "0s",
}
TIMEOUT = 180
PORTS = {"om": 9862, "scm": 9860}


def disks(count):
    return "--disks " + ",".join(f"/data{number}/ozone" for number in range(1, count + 1))


def install(site, name, count=2):
    host = site.add_host(name, "current.deb", None, TIMERS)
    host.shell(f"cp {SETTINGS} /root/packaged.toml")
    for number in range(3, count + 1):
        host.insert_disk(f"/data{number}")
    return host


def start(*hosts):
    for host in hosts:
        host.shell("systemctl start ozone")
    for host in hosts:
        host.wait_until_ready()


def stop(*hosts):
    for host in hosts:
        host.shell("systemctl stop ozone")


def reinstall(host):
    """Leaves a stopped host as the package does, and keeps its data disks."""
    host.shell(f"find /var/lib/ozone -mindepth 1 -delete; cat /root/packaged.toml >{SETTINGS}")


def pull(host, number):
    """Unmounts a disk, and keeps it at /pulledN."""
    host.shell(f"mkdir -p /pulled{number} && mount --bind /data{number} /pulled{number} && umount --lazy /data{number}")


def create_machine(site, count=3):
    """Returns a first host with three metadata disks, and its objects."""
    host = install(site, "h1", count)
    host.run(f"init {disks(count)}")
    start(host)
    host.wait_for_voters(3, TIMEOUT)
    objects = Objects.create(host.s3(), ServerSideEncryption="AES256")
    objects.put(size=2_000_000)
    return host, objects


def add_manager(site, admin, name):
    host = install(site, name)
    assert f"Joined as the manager `{name}`" in host.run(f"{admin.run('admin token create --role manager')} {disks(2)}")
    start(host)
    return host


def members(host):
    groups = {group: host.json(f"admin {group} roles")["members"] for group in PORTS}
    voters = {group: [it for it in found if it["role"] != "LISTENER"] for group, found in groups.items()}
    return {group: sorted(it["address"] for it in found) for group, found in voters.items()}


def wait_for_one_pair_each(host, *names):
    expected = {group: [f"{name}:{port}" for name in names] for group, port in PORTS.items()}
    wait_for("each host has one OM and one SCM", lambda: members(host), TIMEOUT, expected)


def revoked(host):
    return sorted(it["id"] for it in host.json("admin cert list") if it["state"] == "REVOKED")


def status(host):
    return host.attempt("admin status").stdout


def wait_until_current(host):
    def rollbacks():
        found = host.json("admin rollback status")
        return [found[field] for field in ("omBehind", "omError", "scmBehind", "datanodes") if found[field]]

    wait_for("no role is on older state", rollbacks, TIMEOUT, [])


def test_one_machine_grows_and_the_other_hosts_outlive_it(site):
    h1, objects = create_machine(site)
    settings, roots = h1.config.read_text(), h1.shell("cat /var/lib/ozone/certificates/ca.pem")
    plain = install(site, "h4")
    plain.run(h1.run("admin token create --role host"))
    start(plain)
    h2 = add_manager(site, h1, "h2")
    h1.wait_for_voters(4, TIMEOUT)
    # Two hosts still survive any disk.
    pull(h1, 2)
    objects.put()
    h1.shell("mount --bind /pulled2 /data2")
    h1.wait_for_voters(4, TIMEOUT)

    assert re.fullmatch(r"ozone join h1,h2 \S+\n", h1.run("admin token create --role host"))
    h3 = add_manager(site, h2, "h3")
    wait_for_one_pair_each(h2, "h1", "h2", "h3")
    wait_for("one pair is left", lambda: len(h1.shell("compgen -G '/data*/ozone/*/om'").split()), TIMEOUT, 1)
    assert revoked(h2) == ["om2-h1", "om3-h1", "scm2-h1", "scm3-h1"]
    assert h2.shell("cat /var/lib/ozone/certificates/ca.pem") == roots, "the root was replaced"
    stop(h1)
    start(h1)
    assert h1.shell("pgrep --count --full '^ozone (om|scm) '").strip() == "2"
    assert h1.config.read_text() == settings
    wait_for_one_pair_each(h1, "h1", "h2", "h3")

    keys = h2.access_key()
    site.remove_host(h1)
    stop(h2, h3, plain)
    start(h2, h3, plain)
    # The plain host's settings name only h1.
    variables = " ".join(f"{name}={value}" for name, value in keys.items())
    listing = f"{variables} OZONE_CA_FILE=/var/lib/ozone/certificates/s3g/ca.pem ozone sh bucket list /s3v"
    assert objects.bucket in plain.shell(listing)
    Objects.create(plain.s3(keys), "later").check()


@pytest.mark.parametrize("dead", [1, 2])
def test_growth_retires_the_pairs_although_one_is_dead(site, dead):
    h1, objects = create_machine(site)
    pull(h1, dead)
    wait_for("the pair is down", lambda: "UNREACHABLE" in h1.run("admin scm roles"), TIMEOUT)
    h2 = add_manager(site, h1, "h2")
    add_manager(site, h1, "h3")
    h2.wait_for_voters(3, TIMEOUT)
    assert [address.split(":")[0] for address in members(h2)["om"]] == ["h1", "h2", "h3"]
    objects.put()
    h1.shell(f"mount --bind /pulled{dead} /data{dead}")
    wait_for_one_pair_each(h2, "h1", "h2", "h3")
    wait_for("both pairs are revoked", lambda: revoked(h2), TIMEOUT, ["om2-h1", "om3-h1", "scm2-h1", "scm3-h1"])
    objects.check()


def test_reinstalled_hosts_keep_their_disks(site):
    h1, objects = create_machine(site)
    cluster = h1.json("admin scm status")["clusterID"]
    stop(h1)
    reinstall(h1)
    assert cluster in h1.run(f"init {disks(3)}")
    start(h1)
    objects.check()
    wait_until_current(h1)

    h2, h3 = (add_manager(site, h1, name) for name in ("h2", "h3"))
    wait_for_one_pair_each(h2, "h1", "h2", "h3")
    datanodes = {node["id"] for node in h2.json("admin datanode list")}
    # h3 only joins again. h1 is replaced first, which revokes the certificates on its metadata disk too.
    for host, count, line in ((h3, 2, "token create --role manager"), (h1, 3, "host replace h1 --yes")):
        objects.s3 = h2.s3()
        objects.put()
        stop(host)
        reinstall(host)
        host.run(f"{join_command(h2.run(f'admin {line}'))} {disks(count)}")
        start(host)
        h2.wait_for_voters(3, TIMEOUT)
        wait_until_current(h2)
        assert {node["id"] for node in host.json("admin datanode list")} == datanodes
        objects.s3 = host.s3()
        objects.check()
    assert sum(name.startswith("datanode") and "-h3-" in name for name in revoked(h2)) == 2


def test_another_host_does_not_take_a_datanode_over(site):
    """h2 has a copy of a disk of h1, and is refused while h1's datanode runs and after it has stopped."""
    h1, h2 = install(site, "h1"), install(site, "h2")
    h1.run(f"init {disks(2)}")
    start(h1)
    # The datanodes are paused, because `cp` fails if a file disappears.
    pids = h1.shell("pgrep -d ' ' -f '^[^ ]+ datanode'").strip()
    h1.shell(f"kill -STOP {pids}")
    wait_for("they have stopped", lambda: set(h1.shell(f"ps -L -o state= -p '{pids}'").split()), expected={"T"})
    h1.shell(f"cp -a /data2/ozone /backup/copy; kill -CONT {pids}")
    h2.shell("cp -a /backup/copy/. /data1/ozone")
    h2.run(f"{h1.run('admin token create --role host')} {disks(1)}")
    h2.shell("systemctl start ozone")
    cause = "not the host on which the datanode ran"
    wait_for("the health names the cause", lambda: cause in h2.attempt("health").stdout, TIMEOUT)
    h1.shell("kill -STOP $(cat /run/ozone.pid); kill $(pgrep --full '^ozone datanode ')")
    wait_for("the datanodes are stale", lambda: "HEALTHY" not in h1.run("admin datanode list"), TIMEOUT)
    wait_for("the status names the cause", lambda: cause in " ".join(status(h1).split()), TIMEOUT)
    h1.shell("kill -CONT $(cat /run/ozone.pid)")
    h1.wait_until_ready()
    assert revoked(h1) == []


def test_two_lost_managers_take_one_command_per_host(servers):
    """One of the lost managers is reinstalled, and the other returns with the abandoned state."""
    hosts = h1, h2, h3 = servers(3)
    form_cluster(hosts, managers=3).wait_until_healthy()
    objects = Objects.create(h1.s3())
    for group, port in PORTS.items():
        h1.run(f"admin {group} transfer -n {h1.address}:{port}")
    h1.fails("recover --yes", "`ozone server` is running")
    for host in (h2, h3, h1):
        host.kill()
    (h2.data / "datanode/volume").rename(h2.directory / "volume")
    h2.install()
    h2.configure("datanode", 'volumes = ["volume"]')

    h1.fails("recover", "Pass --yes")
    assert "nothing was changed" in h1.run("recover --dry-run")
    said = h1.run("recover --yes")
    assert f"On {h2.address}, {h3.address}," in said
    h1.start()
    h3.fails(join_command(said), "Pass --yes")
    h3.fails("recover --yes", "nothing to recover")
    h3.run(f"{join_command(said)} --yes")
    h2.run(join_command(said))
    for host in (h2, h3):
        host.start()
    h1.wait_for_voters(3, TIMEOUT)
    h2.wait_until_ready()
    wait_until_current(h1)
    objects.put()
    objects.s3 = h2.s3()
    objects.check()


def test_machine_recovers_from_its_latest_metadata_disk(site):
    """The first disk misses the last writes. Then the second one is lost, and later returns."""
    host, objects = create_machine(site, count=4)
    pull(host, 1)
    wait_for("the pair is down", lambda: "UNREACHABLE" in host.run("admin om roles"), TIMEOUT)
    objects.put()
    stop(host)
    host.shell("mount --bind /pulled1 /data1")
    pull(host, 2)
    said = host.run("recover --yes")
    assert "`/data3/ozone/manager/om`" in said and "o3join" not in said
    host.shell("systemctl start ozone")
    wait_for("the SCM has started", lambda: host.attempt("admin scm roles").returncode == 0, TIMEOUT)
    host.wait_for_voters(2, TIMEOUT)
    wait_until_current(host)
    objects.check()

    stop(host)
    host.shell("mount --bind /pulled2 /data2")
    assert "/data2/" in host.run("recover rejoin --yes")
    start(host)
    host.wait_for_voters(3, TIMEOUT)
    objects.put()
    objects.check()


def test_disks_that_return_after_a_recovery_confirm_its_containers(site):
    host, objects = create_machine(site, count=3)
    objects.put(size=2_000_000)
    stop(host)
    pull(host, 1)
    pull(host, 2)
    host.run("recover --yes")
    host.shell("systemctl start ozone")

    def codes():
        return [it["code"] for it in json.loads(host.attempt("admin status --json").stdout)["problems"]]

    wait_for("one replica proves nothing", lambda: "CONTAINERS_UNHEALTHY" in codes(), TIMEOUT)
    host.shell("mount --bind /pulled1 /data1; mount --bind /pulled2 /data2")
    host.wait_for_voters(3, TIMEOUT)
    wait_for("the data is safe", lambda: [code for code in codes() if code.startswith("CONTAINERS")], TIMEOUT, [])
    objects.check()


def back_up(host):
    host.run("admin backup keygen")
    host.shell("install -d -o ozone -g ozone /backup/ozone")
    host.run("admin backup create /backup/ozone")
    host.shell(f"cp {SETTINGS} /root/saved.toml")


@pytest.mark.parametrize("lost", ["nothing", "metadata", "metadata disks"])
def test_machine_is_restored(site, lost):
    host, objects = create_machine(site, count=10 if lost == "metadata disks" else 3)
    back_up(host)
    objects.s3.put_object(Bucket=objects.bucket, Key="later", Body=b"later")
    pairs = host.shell("dirname /data*/ozone/*/om").split()
    stop(host)
    if lost == "metadata":
        host.shell(f"rm -r {' '.join(pairs)}")
        reinstall(host)
        host.shell(f"cat /root/saved.toml >{SETTINGS}")
    for number in (1, 2, 3) if lost == "metadata disks" else ():
        pull(host, number)
    assert "o3join" not in host.run("restore /backup/ozone --yes")
    host.shell("systemctl start ozone")
    wait_for("the SCM has started", lambda: host.attempt("admin scm roles").returncode == 0, TIMEOUT)
    host.wait_for_voters(1 if lost == "metadata disks" else 3, TIMEOUT)
    wait_until_current(host)
    host.wait_until_ready()
    objects.check_listing()
    objects.check()


def test_grown_cluster_is_restored_on_reinstalled_hosts(site):
    """The settings of h1 do not name the other managers, so the restore finds them in the backup."""
    h1, objects = create_machine(site)
    hosts = [h1, *(add_manager(site, h1, name) for name in ("h2", "h3"))]
    wait_for_one_pair_each(h1, "h1", "h2", "h3")
    objects.put()
    back_up(h1)
    stop(*hosts)
    for host in hosts:
        reinstall(host)
    h1.shell(f"rm -r $(dirname /data*/ozone/*/om); cat /root/saved.toml >{SETTINGS}")
    command = json.loads(h1.run("restore /backup/ozone --yes --json"))["command"]
    h1.shell("systemctl start ozone")
    for host in hosts[1:]:
        host.run(f"{command} {disks(2)}")
    start(*hosts)
    wait_for_one_pair_each(h1, "h1", "h2", "h3")
    wait_until_current(h1)
    assert h1.json("admin om time")["state"] == "CONFIRMED"
    objects.s3 = hosts[2].s3()
    objects.check()
    objects.put()


def test_a_host_that_was_revoked_after_the_backup_joins_the_restored_cluster(site):
    h1, h2 = install(site, "h1"), install(site, "h2")
    h1.run("init --managers h1")
    start(h1)
    h2.run(h1.run("admin token create --role host"))
    start(h2)
    back_up(h1)
    h1.run("admin host remove h2 --yes --force")

    def are_revoked():
        return {"is revoked" in line for line in h2.attempt("health").stdout.splitlines()}

    wait_for("every role of h2 knows of its revocation", are_revoked, TIMEOUT, {True})
    stop(h1, h2)
    reinstall(h1)
    h1.shell(f"cat /root/saved.toml >{SETTINGS}")
    h1.run("restore /backup/ozone --yes")
    h1.shell("systemctl start ozone")
    wait_for("the SCM has started", lambda: h1.attempt("admin cert list").returncode == 0, TIMEOUT)
    assert not revoked(h1)
    assert "Joined as `h2`" in h2.run(h1.run("admin token create --role host"))
    start(h2)


def test_standalone_server_says_how_to_grow(site):
    h1, h2 = install(site, "h1", 3), install(site, "h2")
    h1.spawn(f"server --standalone {disks(3)}")
    wait_for("the SCM has started", lambda: h1.attempt("admin scm roles").returncode == 0, TIMEOUT)
    h1.wait_for_voters(3, TIMEOUT)
    objects = Objects.create(h1.s3())
    created = h1.attempt("admin token create --role manager")
    assert "OZONE__CLUSTER__MANAGERS" in created.stderr
    h2.fails(created.stdout.replace("localhost", "h1"), "OZONE__CLUSTER__MANAGERS")
    h1.stop("server")

    h1.spawn(f"server --standalone {disks(3)}", OZONE__CLUSTER__MANAGERS="h1")
    wait_for("the SCM has started", lambda: h1.attempt("admin scm roles").returncode == 0, TIMEOUT)
    wait_for("the members have the new name", lambda: "localhost" not in str(members(h1)), TIMEOUT)
    h2.run(h1.run("admin token create --role manager"))
    start(h2)
    add_manager(site, h2, "h3")
    wait_for_one_pair_each(h2, "h1", "h2", "h3")
    objects.s3 = h2.s3(h2.access_key())
    objects.check()


def test_a_host_is_promoted_to_a_manager(servers):
    h1, h2 = servers(2)
    form_cluster([h1, h2], managers=1).wait_until_healthy()
    join = h1.run("admin token create --role manager")
    h2.stop("server")
    h2.fails(join, "set OZONE__CLUSTER__MANAGERS", OZONE__CLUSTER__MANAGERS=h1.address)
    assert "certificates for scm, om, console" in h2.run(join)
    h2.start()
    h2.wait_for_voters(2)
    # The settings of h1 name no other manager, but its OM finds the group with an empty directory.
    wait_for("h1 has stored the members", lambda: (h1.certificates / "om/known-managers.toml").exists())
    h2.run(f"admin om transfer -n {h2.address}:9862")
    h2.run(f"admin om decommission --nodeid {h1.address}:9862")
    h1.stop("server")
    shutil.rmtree(h1.data / "om")
    h1.start()
    h2.wait_for_voters(2)
