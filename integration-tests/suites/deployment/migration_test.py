"""A cluster with a shared secret moves to certificates as docs/operations/certificates.md describes.

The clusters start in insecure mode, which stores the same data under the same keys.
"""

import pytest

from harness.machine import mount_tmpfs
from harness.objects import Objects
from harness.program import run
from harness.roles import CERTIFICATES, INSECURE
from harness.server import SETTINGS, join_command

SHARED_SECRET = INSECURE.replace("false", "true")
ADVICE = "`ozone init --migrate`"


def files(host):
    return {path: path.stat().st_mtime_ns for path in host.directory.rglob("*")}


def migrate_with_an_interruption(host):
    """Repeats a migration that was killed before its last file, and checks that it keeps its keys."""
    host.run("init --migrate")
    host.fails("init --migrate", "is not empty")
    roots = host.certificates / "ca.pem"
    first = roots.read_text()
    roots.unlink()
    run(["install", "-d", f"--owner={host.data.stat().st_uid}", host.certificates / "unfinished"])
    host.run("init --migrate")
    assert roots.read_text() == first and not (host.certificates / "unfinished").exists()


def test_separate_roles_refuse_a_shared_secret_and_migrate(one_host, directory):
    cluster, host = one_host, one_host.first
    cluster.init_insecure()
    cluster.start_insecure()
    objects, with_secret = Objects.create(cluster.s3(), ServerSideEncryption="AES256"), cluster.credentials
    cluster.run("admin backup keygen")
    cluster.run(f"admin backup create {directory}/backups")
    cluster.kill_all()

    cluster.configure(SHARED_SECRET)
    before = files(host)
    for line in ("config check", "server", "scm", "om --init", "datanode", "s3g", "httpfs", "console"):
        host.fails(line, ADVICE)
    host.fails("init --migrate", "set `cluster.certificates`")
    assert files(host) == before

    cluster.configure(f"{CERTIFICATES}\n{SHARED_SECRET}")
    host.fails("init", "use --migrate")
    host.fails("om", "has no certificate")
    cluster.init("--migrate")
    cluster.log_in(OZONE_CERTIFICATES=str(host.certificates / "admin"))
    cluster.start_group("scm")
    for role in ("om", "datanode", "s3g"):
        host.start(role, OZONE_JOIN_TOKEN=cluster.token(role))
    cluster.wait_until_ready()

    objects.check()
    (key,) = objects.stored
    assert objects.s3.get_object(Bucket=objects.bucket, Key=key)["ServerSideEncryption"] == "AES256"
    for line in ("sh volume list", "admin datanode list"):
        host.fails(f"{line} --timeout 300ms", host.address, **with_secret)
        cluster.run(line)

    # The backup from before the migration needs no secret file.
    cluster.kill_all()
    (host.directory / "cluster.secret").unlink()
    host.run(f"restore {directory}/backups --yes")
    for role in ("scm", "om", "datanode", "s3g"):
        host.start(role)
    cluster.wait_until_ready()
    objects.check()


@pytest.mark.parametrize(("count", "managers", "disks"), [(1, 1, 3), (3, 2, 0)])
def test_servers_refuse_a_shared_secret_and_migrate(namespaces, directory, servers, count, managers, disks):
    hosts = servers(count)
    first, names = hosts[0], [host.address for host in hosts[:managers]]
    for number in range(disks):
        mount_tmpfs(directory / f"disk{number}", "4G")
    paths = [f"{directory}/disk{number}/ozone" for number in range(disks)]

    def configure(lines):
        for host in hosts:
            host.config.write_text(f"{SETTINGS}managers = {names}\ndisks = {paths}\n{lines}\n")

    secret = 'secret_file = "data/secret"\n[security]\nenabled ='
    configure(f"{secret} false")
    first.run("init")
    for host in hosts[1:]:
        run(["cp", "-p", first.data / "secret", host.data])
    for host in hosts:
        host.start()
    for host in hosts:
        host.run("health --wait 1min")
    first.wait_for_voters(disks or managers)
    objects = Objects.create(first.s3(), ServerSideEncryption="AES256")
    first.run("admin config set om.trash_interval 7h")
    for host in hosts:
        host.kill()

    configure(f"{secret} true")
    before = files(first)
    for line in ("config check", "server", "init"):
        first.fails(line, ADVICE)
    assert files(first) == before

    configure(f'certificates = "data/certificates"\n{secret} true')
    first.fails("server", ADVICE)
    if managers > 1:
        hosts[1].fails("init --migrate", f"only `{first.address}`")
        assert not hosts[1].certificates.exists()
        migrate_with_an_interruption(first)
        for host in hosts[:managers]:
            run(["install", "-d", f"--owner={host.data.stat().st_uid}", host.certificates])
            run(["mv", first.certificates / f"scm-{host.address}-9860", host.certificates / "scm"])
    for host in hosts[:managers]:
        host.run("init --migrate")
        host.start()
    for host in hosts[managers:]:
        first.wait_until_live("scm")
        host.run(join_command(first.run("admin token create --role host")))
        host.start()
    for host in hosts:
        host.run("health --wait 1min")
        (host.data / "secret").unlink()
    first.wait_for_voters(disks or managers)
    assert "7h" in first.run("admin config list")
    objects.check()


@pytest.mark.parametrize(
    ("settings", "flags", "created"),
    [
        ("", "", "cluster.certificates"),
        ("security.enabled = true", "--admin ada", "cluster.certificates"),
        ("security.enabled = false", "", "cluster.secret"),
        ("", "--shared-secret", "cluster.secret"),
    ],
)
def test_init_creates_certificates_unless_insecure_mode_is_chosen(one_host, settings, flags, created):
    host = one_host.first
    host.config.write_text(settings)
    host.run(f"init {flags}")
    assert {path.name for path in host.directory.iterdir()} == {"ozone.toml", created}
    host.fails("init", "was not changed")


@pytest.mark.parametrize("flags", ["", "--shared-secret"])
def test_init_creates_no_secret_for_a_secure_cluster(one_host, flags):
    host = one_host.first
    host.config.write_text("security.enabled = true")
    host.fails(f"init {flags}", "For a new cluster, set `cluster.certificates`")
    assert {path.name for path in host.directory.iterdir()} == {"ozone.toml"}
