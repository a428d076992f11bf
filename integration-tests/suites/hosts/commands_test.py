"""Lists, drains, removes and replaces whole hosts with `ozone admin host`."""

import re
import socket

import pytest

from harness.objects import Objects
from harness.server import form_cluster, join_command
from harness.wait import wait_for

pytestmark = pytest.mark.soak

TIMERS = 'stale_after = "10s"\ndead_after = "20s"\nreplication_interval = "500ms"'
REVOKED = "it is revoked, so this host was removed"


def start(hosts, managers):
    for host in hosts:
        host.configure("scm", TIMERS)
    # Fewer processes start sooner. The last manager has all roles.
    for host in hosts[: managers - 1]:
        host.variables["OZONE__CLUSTER__ROLES"] = "scm,om,datanode,s3g"
    cluster = form_cluster(hosts, managers)
    cluster.wait_until_ready()
    cluster.operator.wait_for_voters(managers)
    wait_for_states(hosts[0], dict.fromkeys(hosts, "UP"))
    return cluster


def listed(admin):
    return {host["name"]: host for host in admin.json("admin host list")}


def wait_for_states(admin, expected):
    def states():
        return {name: host["state"] for name, host in listed(admin).items()}

    wait_for("the hosts have their states", states, expected={host.address: it for host, it in expected.items()})


def down(admin, host):
    return [role["service"] for role in listed(admin)[host.address]["roles"] if not role["up"]]


def valid_certificates(admin, host):
    ids = [row["id"] for row in admin.json("admin cert list") if row["state"] == "VALID"]
    return sorted(it for it in ids if re.search(rf"-{re.escape(host.address)}(-|$)", it))


def reinstall(host):
    host.kill()
    host.install()
    host.configure("scm", TIMERS)


def assert_serves_nothing(host):
    def causes():
        lines = host.attempt("health").stdout.splitlines()
        return lines and all(REVOKED in line for line in lines)

    wait_for("every role names its revocation", causes)
    assert host.attempt("health").returncode == 1
    for port in 9859, 9860, 9862, 9878:
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((host.address, port), 5).close()


def wait_until_repaired(admin):
    wait_for("no container needs repair", lambda: admin.json("admin container report")["worst"], 120, expected=[])


def test_a_running_host_is_drained_and_removed(servers):
    h1, h2, h3, h4 = hosts = servers(4)
    for host in h2, h3:
        host.variables["OZONE__CLUSTER__ROLES"] = "datanode"
    h1.configure("om", 'replication = "THREE"')
    start(hosts, 1)
    keys = h1.access_key()
    objects = Objects.create(h4.s3(keys))
    objects.put(size=2_000_000)
    objects.s3 = h1.s3(keys)
    h1.fails("admin host remove h9 --yes", "host `h9` not found")
    h1.fails("admin host drain h9", "host `h9` not found")
    h1.fails(f"admin host remove {h4.address} --yes", "host drain --wait")
    h1.fails(f"admin host replace {h4.address} --yes", "is running")
    h1.fails(f"admin host remove {h1.address} --yes --force", "has all voters")

    assert h1.json(f"admin host drain {h4.address} --wait=100s")["state"] == "DRAINED"
    assert h1.json(f"admin host drain {h4.address} --cancel")["state"] == "UP"
    h1.run(f"admin host drain {h4.address} --wait=100s")
    h1.fails(f"admin host remove {h4.address}", "--yes")
    assert "can be removed" in h1.run(f"admin host remove {h4.address} --dry-run")
    certificates = valid_certificates(h1, h4)
    assert h1.json(f"admin host remove {h4.address} --yes")["revoked"] == certificates
    assert_serves_nothing(h4)
    wait_for_states(h1, dict.fromkeys([h1, h2, h3], "UP"))
    assert len(h1.json("admin datanode list")) == 3 and not valid_certificates(h1, h4)

    h1.fails(f"admin host drain {h3.address}", "NO_DATANODE")
    h1.fails(f"admin datanode decommission {h3.address}", "NO_DATANODE")
    assert h1.json(f"admin host drain {h3.address} --force")["state"] == "DRAINING"
    objects.check()


def test_a_running_manager_is_removed_with_its_admin(servers):
    h1, h2, h3 = hosts = servers(3)
    start(hosts, 3)
    for role, port in ("om", 9862), ("scm", 9860):
        h1.run(f"admin {role} transfer -n {h3.address}:{port}")
    h1.run(f"admin host drain {h3.address} --wait=100s")
    assert not any(h3.metric(role, "ozone_consensus_leader") for role in ("om", "scm"))
    h1.fails(f"admin host remove {h3.address} --yes", "survive no failure")
    h3.fails(f"admin host remove {h3.address} --yes --force", "on another manager")
    removed = h1.json(f"admin host remove {h3.address} --yes --force")
    assert len(removed["removedMembers"]) == 2 and len(removed["notes"]) == 1, removed
    assert [root["state"] for root in h2.json("admin cert roots")] == ["ACTIVE"]
    assert_serves_nothing(h3)
    h3.fails(f"admin host list --scm {h1.address}:9860", "does not trust its CA")
    h3.stop("server")
    h3.spawn("server")
    assert_serves_nothing(h3)
    h3.fails(f"admin host list --scm {h1.address}:9860", "does not trust its CA")
    wait_for_states(h1, dict.fromkeys([h1, h2], "UP"))
    h1.wait_for_voters(2)
    assert not valid_certificates(h1, h3)


def test_a_manager_that_is_removed_while_it_is_off_stays_out(servers):
    h1, h2 = hosts = servers(2)
    start(hosts, 2)
    h1.run(f"admin host drain {h2.address} --wait=100s")
    h1.run(f"admin cert issue bob {h1.data / 'bob'}")
    # A group of two needs both members to remove one.
    for role, port in ("om", 9862), ("scm", 9860):
        h1.run(f"admin {role} decommission --nodeid {h2.address}:{port}")
    h2.kill()
    assert "(1: bob)" in h1.run(f"admin host remove {h2.address} --yes")
    h1.run("admin cert retire-ca --force")
    h2.spawn("server")
    assert_serves_nothing(h2)
    wait_for_states(h1, {h1: "UP"})
    h1.fails(f"admin host remove {h1.address} --yes --force", "only host")


def test_one_of_three_hosts_is_lost_and_replaced(servers):
    h1, h2, h3 = hosts = servers(3)
    start(hosts, 3)
    objects = Objects.create(h2.s3())
    objects.put(size=2_000_000)
    # A dead datanode stays a member only of closed containers.
    for container in h2.json("admin container list --state OPEN"):
        h2.run(f"admin container close {container['containerID']}")
    wait_for("the containers are closed", lambda: h2.json("admin container list --state CLOSING"), expected=[])
    before = {node["id"] for node in h2.json("admin datanode list")}
    certificates = valid_certificates(h2, h1)
    reinstall(h1)
    assert h2.json(f"admin host replace {h1.address} --yes")["revoked"] == certificates
    wait_for_states(h2, {h1: "REPLACING", h2: "UP", h3: "UP"})
    wait_for("the datanode is DEAD", lambda: h3.json("admin datanode list --health dead"))
    assert sum(role["replaced"] for role in listed(h2)[h1.address]["roles"]) == 1
    objects.put()
    objects.check()

    h1.run(join_command(h3.run(f"admin host replace {h1.address} --yes")))
    h1.start()
    wait_for_states(h2, dict.fromkeys(hosts, "UP"))
    wait_for("the old datanode has left", lambda: len(h2.json("admin datanode list")), 120, expected=3)
    assert len({node["id"] for node in h2.json("admin datanode list")} - before) == 1
    assert not down(h2, h1)
    h2.wait_for_voters(3)
    wait_until_repaired(h2)
    h3.kill()
    objects.s3 = h1.s3()
    objects.check()
    wait_for("the OM of h3 counts as down", lambda: "UNREACHABLE" in h1.run("admin om roles"))
    h1.fails(f"admin host replace {h2.address} --yes --force", "a quorum needs 2")


def test_a_rejoin_revokes_the_earlier_certificates(servers):
    h1, h2 = hosts = servers(2)
    start(hosts, 1)
    before = valid_certificates(h1, h2)
    reinstall(h2)
    h2.run(join_command(h1.run("admin token create --role host")))
    h2.start()
    wait_for("the earlier ones are revoked", lambda: not set(before) & set(valid_certificates(h1, h2)))
    assert valid_certificates(h1, h2) == sorted(listed(h1)[h2.address]["certificates"])
    assert len(valid_certificates(h1, h2)) == len(before)


def test_gateways_are_expected_until_they_go_on_purpose(servers):
    h1, h2, h3, h4 = servers(4)
    start([h1, h2, h3], 3)
    h4.variables["OZONE__CLUSTER__ROLES"] = "s3g,httpfs"
    h4.run(join_command(h1.run("admin token create --role host")))
    wait_for_states(h1, {h1: "UP", h2: "UP", h3: "UP", h4: "DOWN"})
    assert all(role["neverRan"] for role in listed(h1)[h4.address]["roles"])

    h4.spawn("server", OZONE__S3__BIND=f"{h1.address}:9878")
    wait_for("only the S3 gateway is down", lambda: down(h1, h4), expected=["s3"])
    h1.run("admin scm transfer -r")
    assert "s3" in down(h1, h4)
    # The earlier leader may not have stored yet that the other gateway runs.
    wait_for("the new leader has heard from the other gateway", lambda: down(h1, h4), expected=["s3"])
    h4.stop("server")
    h4.variables["OZONE__CLUSTER__ROLES"] = "httpfs"
    h4.start()
    wait_for_states(h1, dict.fromkeys([h1, h2, h3, h4], "UP"))

    h4.kill()
    wait_for("the gateway is down", lambda: down(h1, h4), expected=["fs"])
    # The time since which a role is down advances until the leader has stored it.
    wait_for("the state is stored", lambda: listed(h1)[h4.address] == listed(h1)[h4.address])
    h1.run("admin scm transfer -r")
    assert down(h1, h4) == ["fs"]
    assert h1.json(f"admin host forget {h4.address}")["forgotten"] == ["fs"]
    assert h4.address not in listed(h1)
    assert len(h1.json(f"admin host remove {h4.address} --yes")["revoked"]) == 2


def test_a_host_stands_for_all_its_datanodes_and_members(site):
    h1 = site.add_host("h1", "current.deb", None, {})
    h1.insert_disk("/data3")
    h1.run("init --disks /data1/ozone,/data2/ozone,/data3/ozone")
    h1.shell("systemctl start ozone")
    h1.wait_until_ready()
    Objects.create(h1.s3(h1.access_key()))
    wait_for("all roles are up", lambda: "3 scm, 3 om, 3 datanodes, s3, fs, console" in h1.run("admin host list"))
    assert len(listed(h1)["h1"]["certificates"]) == 12

    def states():
        return [node["opState"] for node in h1.json("admin datanode list")]

    assert len(h1.json("admin datanode usageinfo --hostname h1")) == 3
    h1.run("admin datanode maintenance h1")
    assert len(h1.json("admin datanode status maintenance --hostname h1")) == 3
    h1.run("admin datanode recommission h1")
    refusal = h1.attempt("admin datanode ok-to-stop h1").stdout
    assert "0 of 3 OM voters" in refusal and "0 of 3 SCM voters" in refusal, refusal
    h1.fails("admin datanode decommission h1", "NO_DATANODE")
    h1.fails("admin datanode remove h1", "it is running")
    h1.fails("admin host replace h1 --yes --force", "only host")
    assert states() == ["IN_SERVICE"] * 3
