"""Checks that `ozone admin status` warns of what needs action, and stops warning once that is done."""

import json
import os
import signal
import socket

import pytest

from harness.dev import dev_cluster
from harness.machine import mount_tmpfs
from harness.program import NOBODY, attempt, program, run
from harness.s3 import client
from harness.tools import self_signed_certificate
from harness.wait import wait_for

pytestmark = [pytest.mark.soak, pytest.mark.usefixtures("free_space")]


def wait_for_warnings(cluster, *codes):
    """Waits until exactly these problems are more than information, and returns their messages."""
    found = {}

    def warnings():
        status = json.loads(attempt([program(), "admin", "status", "--json"], cluster.environment).stdout)
        found.clear()
        problems = [it for it in status["problems"] if it["severity"] != "INFO"]
        found.update({it["code"]: it["message"] for it in problems})
        return sorted(found)

    wait_for(f"the warnings are {codes}", warnings, 90, sorted(codes))
    return found


def test_https_certificates_are_reported_until_they_are_renewed(directory):
    stem = directory / "https"
    self_signed_certificate(stem, "127.0.0.1", days=13)
    settings = [f"s3.tls_certificate={stem}.pem", f"s3.tls_key={stem}.key", "s3.tls_bind=127.0.0.1:0"]
    with dev_cluster(directory, settings=settings) as cluster:
        [message] = wait_for_warnings(cluster, "HTTPS_CERTIFICATE_EXPIRING").values()
        assert message.startswith("1 HTTPS certificate") and "S3 gateway" in message
        self_signed_certificate(stem, "127.0.0.1", days=15)
        wait_for_warnings(cluster)


def test_a_conversion_and_a_backup_clear_their_warnings(directory):
    with dev_cluster(directory, settings=["backup.warn_if_missing=true"]) as cluster:
        wait_for_warnings(cluster)
        cluster.ozone("sh", "bucket", "create", "/s3v/data", "--replication=ONE", "--inline=never")
        s3 = client(cluster.environment["OZONE_S3_ENDPOINT"], cluster.environment)
        s3.put_object(Bucket="data", Key="key", Body=bytes(200_000))
        cluster.ozone("sh", "bucket", "set-replication-config", "/s3v/data", "--replication=THREE")
        message = wait_for_warnings(cluster, "BACKUP_MISSING", "DATA_BELOW_REPLICATION")["DATA_BELOW_REPLICATION"]

        program_name, *arguments = message.split("`")[1].split()
        assert program_name == "ozone"
        cluster.ozone(*arguments)
        wait_for_warnings(cluster, "BACKUP_MISSING")

        key, target = directory / "backup.key", directory / "backups"
        target.mkdir()
        cluster.ozone("admin", "backup", "keygen", key)
        secret = cluster.data / "cluster.secret"
        cluster.ozone("admin", "backup", "create", target, f"--key-file={key}", f"--secret-file={secret}")
        wait_for_warnings(cluster)


def messages(host, code):
    problems = json.loads(host.attempt("admin status --json").stdout)["problems"]
    return " ".join(it["message"] for it in problems if it["code"] == code)


def wait_for_problem(host, code, text):
    wait_for(f"{code} says `{text}`", lambda: text in messages(host, code))
    assert host.attempt("admin status").returncode != 0


def wait_until_cleared(host, *codes):
    def is_clear():
        status = json.loads(host.attempt("admin status --json").stdout)
        return status["level"] in ("OK", "WARNING") and not any(it["code"] in codes for it in status["problems"])

    wait_for(f"the status no longer has {codes}", is_clear, 180)


def restart(host, **variables):
    host.stop("server")
    host.start(**variables)


def test_a_lost_backup_schedule_is_reported_until_it_is_ended(servers):
    (host,) = servers(1)
    host.variables["OZONE__CLUSTER__ROLES"] = "scm,om,datanode"
    host.run(f"init --managers {host.address}")
    host.start(OZONE__BACKUP__TARGET=str(host.directory / "absent"))
    wait_for_problem(host, "BACKUP_OVERDUE", "the last attempt failed")
    wait_for("the SCM has recorded that", lambda: host.metric("scm", "ozone_scm_backup_overdue"), expected=1)

    restart(host)
    wait_for_problem(host, "BACKUP_OVERDUE", "has no `backup.target`. The cluster's schedule is one backup every 6h")
    wait_for("the alert fires", lambda: host.metric("scm", "ozone_scm_backup_overdue"), expected=1)

    host.run(next(it for it in messages(host, "BACKUP_OVERDUE").split("`") if it.startswith("ozone ")))
    restart(host)
    wait_until_cleared(host, "BACKUP_OVERDUE", "RESTART_NEEDED")
    assert host.metric("scm", "ozone_scm_backup_overdue") == 0


def test_a_role_that_keeps_crashing_is_reported_although_it_is_never_down_for_long(servers):
    (host,) = servers(1)
    host.variables["OZONE__CLUSTER__ROLES"] = "scm,om,datanode,s3g"
    host.run(f"init --managers {host.address}")
    host.start()

    def crash():
        host.wait_until_ready()
        os.kill(pid := host.children()["s3g"], signal.SIGKILL)
        wait_for("the gateway has restarted", lambda: host.children().get("s3g", pid) != pid)
        return f"1 role keeps crashing: s3g on {host.address}" in messages(host, "ROLE_RESTARTING")

    wait_for("the status names the role", crash, 180)
    assert "DEGRADED" in host.run("admin host list")
    wait_until_cleared(host, "ROLE_RESTARTING")


def test_roles_that_never_start_and_the_device_of_a_missing_disk_are_named(namespaces, servers):
    (host,) = servers(1)
    host.variables["OZONE__CLUSTER__ROLES"] = "scm,om,datanode"
    disks, image = [host.directory / f"data{number}" for number in range(1, 5)], host.directory / "disk.img"
    for disk in disks:
        mount_tmpfs(disk, "4g")
    with image.open("wb") as file:
        file.truncate(4 << 30)
    run(["mkfs.ext4", "-q", "-F", image])
    if (mounted := attempt(["mount", "-o", "loop,noinit_itable", image, disks[3]])).returncode != 0:
        pytest.skip(f"this test needs a loop device: {mounted.stderr.strip()}")
    for disk in disks:
        os.chown(disk, NOBODY, NOBODY)
    host.run(f"init --managers {host.address} --disks {','.join(f'[SSD]{disk}/ozone' for disk in disks)}")

    # Other programs have the ports of the first datanode and of the third OM.
    with socket.create_server((host.address, 9859)), socket.create_server((host.address, 21093)):
        host.start()
        wait_for_problem(host, "ROLE_NOT_STARTED", f"the datanode on {host.address}")
        wait_for_problem(host, "MANAGER_OUTSIDE_GROUP", "an OM there is not in its group")
    wait_until_cleared(host, "ROLE_NOT_STARTED", "MANAGER_OUTSIDE_GROUP")
    wait_for("the disks in memory are noted", lambda: f"{disks[0]}/ozone" in messages(host, "DEVICES_IN_MEMORY"))

    (device,) = host.json(f"admin datanode disk list {host.address}")[3]["devices"]
    assert device["name"].startswith("loop")
    run(["umount", "--lazy", disks[3]])
    wait_for_problem(host, "DISK_FAILED", f"last seen as {device['name']}")
    restart(host)
    wait_for_problem(host, "DISK_FAILED", f"last seen as {device['name']}")
    wait_for("the count agrees", lambda: "3 of 4 healthy, 1 without a working" in host.attempt("admin status").stdout)
