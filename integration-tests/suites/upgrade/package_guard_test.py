"""The Debian package keeps the previous release serving until the host and its cluster are ready for the new one."""

import shutil

import pytest

from harness import ROOT
from harness.objects import Objects
from harness.package import PackagedHost, Site
from harness.program import assert_failed
from harness.s3 import client, exported
from harness.wait import wait_for
from suites.upgrade.release import VERSION

pytestmark = pytest.mark.soak

KEPT = "/usr/libexec/ozone-previous"
UPGRADE, DOWNGRADE = "dpkg -i /packages/current.deb", "dpkg -i /packages/previous.deb"
CONFIGURE = "dpkg --configure ozone"


@pytest.fixture(autouse=True)
def previous_deb(site: Site, previous_package):
    shutil.copy(previous_package, site.packages / "previous.deb")


@pytest.fixture
def h1(site: Site) -> PackagedHost:
    """The only manager of a cluster that the previous release has created."""
    host = site.add_host("h1", "previous.deb", None, {})
    host.shell("ozone init --managers h1; systemctl start ozone")
    host.wait_until_ready()
    return host


@pytest.fixture
def stored(site: Site) -> PackagedHost:
    """A stopped host with the previous package, and with the data of the release before that one."""
    # Only the service's variables name the settings, so the package must read them.
    variables = {"OZONE_CONFIG": "/var/spool/primary/ozone.toml", "OZONE__CLUSTER__ROLES": "scm,om,datanode,s3g"}
    host = site.add_host("h1", "previous.deb", None, variables)
    host.variables |= variables
    host.insert_disk("/var/spool", "size=16G,mode=755")
    shutil.copy(ROOT / "integration-tests/fixtures/7a78f328-sites.tar.xz", site.packages / "stored.tar.xz")
    host.shell("tar -xpf /packages/stored.tar.xz -C /var/spool ./primary; chown -R ozone: /var/spool")
    return host


def restart(host: PackagedHost) -> str:
    """Restarts the service, and returns the version that then serves."""
    host.shell("systemctl restart ozone")
    host.shell(f"[ ! -e {KEPT} ] || exec {KEPT} health --wait 3min; ozone health --wait 3min", **host.variables)
    return host.shell("/proc/$(cat /run/ozone.pid)/exe --version").split()[1]


def assert_held(host: PackagedHost, command: str, cause: str) -> None:
    result = host.machine.attempt(command)
    assert_failed(result, CONFIGURE)
    assert cause in result.stdout + result.stderr, result
    assert restart(host) == VERSION


def assert_upgraded(host: PackagedHost, command: str) -> None:
    host.shell(f"{command}; test ! -e {KEPT}")
    assert restart(host) == host.run("--version").split()[1] != VERSION


def create_objects(host: PackagedHost) -> Objects:
    keys = exported(host.run("s3 getsecret -e"))
    return Objects.create(client(f"http://{host.address}:9878", keys))


def test_ready_host_is_upgraded_and_downgraded(h1):
    objects = create_objects(h1)
    # The admin's shell may be set up for another cluster.
    assert_upgraded(h1, f"OZONE_OM_ADDRESS=127.0.0.1:1 OZONE__OM__UNKNOWN=1 {UPGRADE}")
    objects.check()
    h1.shell(DOWNGRADE)
    assert restart(h1) == VERSION
    objects.check()


def test_removed_setting_keeps_the_previous_release_serving(h1):
    objects, settings = create_objects(h1), h1.config.read_text()
    h1.configure("om", 'grant_life = "10min"')
    assert_held(h1, UPGRADE, "`grant_ttl`")
    objects.check()
    # The second installation must not keep the first one's program.
    assert_held(h1, UPGRADE, "`grant_ttl`")

    h1.config.write_text(settings)
    variables = h1.machine.path("/etc/ozone/environment")
    variables.write_text('# A comment\n\nOZONE__OM__GRANT_LIFE="10min"')
    assert_held(h1, CONFIGURE, "variable OZONE__OM__GRANT_LIFE")
    variables.write_text("OZONE__OM__GRANT_TTL='10min'\n" + r'OZONE__OM__ADMINS="[\"root\"]"')
    assert_upgraded(h1, CONFIGURE)
    objects.check()


def test_downgrade_and_removal_delete_the_kept_program(site: Site):
    host = site.add_host("h1", "previous.deb", '[om]\ngrant_life = "10min"\n', {})
    for command in (DOWNGRADE, "dpkg --remove ozone"):
        assert_failed(host.machine.attempt(UPGRADE), CONFIGURE)
        host.shell(f"test -x {KEPT}; {command}; test ! -e {KEPT}")
    # No program is left that could serve instead.
    host.shell(f"{UPGRADE}; test ! -e {KEPT}")


def test_roles_with_their_own_units_are_checked_and_kept(site: Site):
    host = site.add_host("h1", "previous.deb", '[om]\ngrant_life = "10min"\n', {})
    wanted = "/etc/systemd/system/multi-user.target.wants"
    host.shell(f"mkdir -p {wanted}; ln -s /lib/systemd/system/ozone@.service {wanted}/ozone@om.service")
    assert_failed(host.machine.attempt(UPGRADE), "`grant_ttl`")
    version = "$(sed -n 's/^ExecStart=\\([^ ]*\\) .*/\\1/p' /lib/systemd/system/ozone@.service) --version"
    assert host.shell(version).split()[1] == VERSION
    host.config.write_text("")
    host.shell(CONFIGURE)
    assert host.shell(version) == host.run("--version")


def test_host_without_a_manager_needs_its_cluster_only_while_it_runs(site: Site, h1):
    h2 = site.add_host("h2", "previous.deb", None, {})
    (join,) = [line for line in h1.run("admin token create --role host").splitlines() if "ozone join" in line]
    h2.shell(join)
    assert restart(h2) == VERSION
    assert_upgraded(h2, UPGRADE)

    h2.shell(DOWNGRADE)
    assert restart(h2) == VERSION
    h1.shell("systemctl stop ozone")
    assert_failed(h2.machine.attempt(UPGRADE), CONFIGURE)
    h2.shell(f"test -x {KEPT}; systemctl stop ozone; {CONFIGURE}; test ! -e {KEPT}")


def test_cluster_serves_until_it_is_finalized_and_has_accepted_the_changes_of_access(stored):
    assert restart(stored) == VERSION
    # An admin's key lists only her own buckets so far.
    stored.run("s3 getsecret")
    assert_held(stored, UPGRADE, "ozone admin upgrade finalize")
    stored.shell(f"{KEPT} admin upgrade finalize --yes", **stored.variables)
    assert_held(stored, CONFIGURE, "ozone admin upgrade accept")
    stored.run("admin upgrade accept --yes")
    assert_upgraded(stored, CONFIGURE)
    assert stored.json("sh bucket list /s3v")


def test_stopped_cluster_of_an_older_release_is_upgraded_on_request(stored):
    result = stored.machine.attempt(UPGRADE)
    assert_failed(result, f"OZONE_UPGRADE_CHECKS=false {CONFIGURE}")
    assert "not ready" in result.stdout, result
    stored.shell(f"OZONE_UPGRADE_CHECKS=false {CONFIGURE}; test ! -e {KEPT}; systemctl start ozone")
    wait_for("the upgrade is finalized", lambda: stored.attempt("admin upgrade finalize --yes").returncode == 0)
    stored.wait_until_ready()
    assert stored.json("sh bucket list /s3v")
