"""Roles renew their certificates, and a cluster that was off until all of them expired starts again."""

import time

import pytest

from harness.objects import Objects
from harness.roles import CERTIFICATES
from harness.server import SETTINGS, form_cluster
from harness.wait import wait_for

EXPIRY = "ozone_node_certificate_expiry_timestamp_seconds"
# For tests in which the certificates from a host's join must expire. A test waits this long, so it is short, but it is
# also the time within which a host must start after its join.
LIFETIME_S = 20


@pytest.mark.soak
def test_roles_renew_their_certificates_and_recover_from_expiry(three_hosts, directory):
    cluster = three_hosts
    cluster.init_certificates()
    cluster.start_with_tokens()
    # Nothing renews a certificate between `init` and the role's start, so only running roles get short ones.
    cluster.configure(CERTIFICATES, 'certificate_lifetime = "9s"')
    for host in cluster.managers:
        host.kill("scm")
    cluster.start_group("scm")
    cluster.wait_until_ready()
    objects = Objects.create(cluster.s3(), ServerSideEncryption="AES256")
    # The first seed is of no use after this, so the SCMs must have stored the new one.
    for line in ("rotate-ca --wait", "renew", "retire-ca --wait"):
        cluster.run(f"admin cert {line}")

    roles = [(host, role) for host in cluster.hosts for role in host.roles()]
    end = max(host.metric(role, EXPIRY) for host, role in roles)
    wait_for("the current certificates have expired", lambda: time.time() > end + 1)
    assert all(host.metric(role, EXPIRY) > time.time() for host, role in roles)
    assert "kept" in cluster.run("sh bucket list /s3v")
    ids = {entry["id"] for entry in cluster.admin("cert list")}

    cluster.kill_all()
    end = time.time() + 9
    wait_for("all certificates have expired", lambda: time.time() > end + 1)
    # Every host has an SCM, and so the root's key. Its other roles need no token, and no running SCM.
    for host, role in sorted(roles, key=lambda entry: entry[1] == "scm"):
        host.start(role)
    cluster.wait_until_ready()
    cluster.log_in(OZONE_CERTIFICATES=str(cluster.first.certificates / "scm"))
    cluster.run(f"admin cert issue rescue {directory}/admin")
    cluster.log_in(OZONE_CERTIFICATES=f"{directory}/admin")
    objects.check()
    assert {entry["id"] for entry in cluster.admin("cert list")} == ids | {"rescue"}


@pytest.mark.soak
def test_manager_starts_by_itself_after_expiry_and_another_host_joins_again(servers):
    manager, other = servers(2)
    lifetimes = f'[scm]\ncertificate_lifetime = "{LIFETIME_S}s"\nadmin_certificate_lifetime = "{LIFETIME_S}s"\n'
    manager.config.write_text(SETTINGS + lifetimes + '[om]\nreplication = "ONE"\n')
    other.variables["OZONE__CLUSTER__ROLES"] = "s3g"
    manager.run(f"init --managers {manager.address}")
    manager.start()
    manager.wait_until_ready()
    other.run(manager.run("admin token create --role host"))
    objects = Objects.create(manager.s3())
    ids = [entry["id"] for entry in manager.json("admin cert list")]
    leftover = manager.json("admin token create --role manager --ttl 1s")["token"]
    manager.stop("server")
    end = time.time() + LIFETIME_S
    wait_for("all certificates have expired", lambda: time.time() > end + 1)

    manager.start(OZONE_JOIN_TOKEN=leftover)
    manager.wait_until_ready()
    objects.check()
    other.fails("s3g", "expired at")
    other.run(manager.run("admin token create --role host"))
    other.start()
    other.wait_until_ready()
    assert [entry["id"] for entry in manager.json("admin cert list")] == ids


@pytest.mark.soak
@pytest.mark.parametrize("method", ["variable", "command"])
def test_manager_that_missed_a_new_root_joins_again(servers, method):
    hosts = servers(3)
    for host in hosts:
        host.config.write_text(SETTINGS + f'[scm]\ncertificate_lifetime = "{LIFETIME_S}s"\nrotation_grace = "3s"\n')
        host.variables["OZONE__CLUSTER__ROLES"] = "scm,om"
    first, late = form_cluster(hosts, 3).first, hosts[2]
    first.wait_for_voters(3)
    ids = {entry["id"] for entry in first.json("admin cert list") if entry["role"] != "admin"}
    late.stop("server")
    end = time.time() + LIFETIME_S
    first.run("admin cert rotate-ca --wait")
    wait_for("the manager's certificates have expired", lambda: time.time() > end + 1)
    first.run("admin cert renew")
    first.run("admin cert retire-ca --force")

    if method == "variable":
        late.start(OZONE_JOIN_TOKEN=first.json("admin token create --role manager")["token"])
    else:
        late.spawn("server")
        wait_for("the roles have used the retired root", lambda: late.log().count("issued a new one") >= 2)
        late.stop("server")
        late.run(first.run("admin token create --role manager"))
        late.start()
    # Until the manager's SCM has caught up, it accepts the admin's certificate from the retired root.
    roots = [host.certificates / "admin/ca.pem" for host in (first, late)]
    wait_for("the manager's admin has the new root", lambda: roots[0].read_text() == roots[1].read_text())
    wait_for("the manager's admin is accepted", lambda: late.attempt("admin cert list").returncode == 0)
    first.wait_for_voters(3)
    assert {entry["id"] for entry in late.json("admin cert list") if entry["role"] != "admin"} == ids
