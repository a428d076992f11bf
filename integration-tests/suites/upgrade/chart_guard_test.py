"""The Helm chart leaves the previous release serving until its values and its cluster are ready for the new image."""

import shutil

import pytest

from clients import release_fixture
from harness import ROOT
from harness.host import Host
from harness.objects import Objects
from harness.program import run
from suites.artifacts.container import Image
from suites.artifacts.release import HA, REQUIRED, Release, Service, running_release
from suites.upgrade.release import COMMIT, VERSION

pytestmark = pytest.mark.soak

HOOK = "ozone-upgrade-check"


@pytest.fixture
def release(kubernetes, dist, previous_package, network, directory):
    (previous := directory / "previous/dist").mkdir(parents=True)
    shutil.copy(previous_package, previous / "ozone_previous.deb")
    with running_release(Image(directory, dist), directory) as started:
        started.kubelet.tagged[VERSION] = Image(previous.parent, previous)
        yield started


def install_previous(release: Release, values) -> None:
    """Installs or goes back to the previous release, with its own chart."""
    (chart := release.directory / "previous/chart").mkdir(exist_ok=True)
    run(["git", "archive", "--output", chart.with_suffix(".tar"), f"{COMMIT}:packaging/helm/ozone"], cwd=ROOT)
    run(["tar", "-xf", chart.with_suffix(".tar"), "-C", chart])
    release.upgrade(values, chart)
    release.wait_for_rollout()


def versions(release: Release) -> set[str]:
    return {release.exec(pod, "ozone --version").split()[1] for pod in release.pods() if pod != HOOK}


def assert_held(release: Release, values, cause: str) -> None:
    """Requires that the hook fails, and that no pod is replaced."""
    log = release.directory / f"{HOOK}.log"
    before = {name: pod["metadata"]["uid"] for name, pod in release.pods().items()}
    log.unlink(missing_ok=True)
    release.refuses(values, HOOK)
    assert cause in log.read_text(), log.read_text()
    release.wait_for_rollout()
    assert all(pod["metadata"]["uid"] == before[name] for name, pod in release.pods().items() if name != HOOK)
    assert versions(release) == {VERSION}


def assert_upgraded(release: Release, values) -> None:
    release.upgrade(values)
    release.wait_for_rollout()
    assert HOOK not in release.pods() and VERSION not in versions(release)


@pytest.mark.parametrize("values", [REQUIRED, HA], ids=["single", "ha"])
def test_removed_setting_keeps_the_previous_image_serving(release, values):
    removed = {"settings": '[s3]\nsecret_life = "10s"\n'}
    install_previous(release, values | removed)
    objects = Objects.create(Service(release))
    assert_held(release, values | removed, "`secret_life` was renamed")
    objects.check()
    assert_upgraded(release, values)
    objects.check()
    # Some CSI drivers refuse a second mount, and a change of the settings needs none.
    release.refuses(values | removed, HOOK)
    assert not any("persistentVolumeClaim" in volume for volume in release.pods()[HOOK]["spec"]["volumes"])
    if values is REQUIRED:
        release.refuses(values | {"image": values["image"] | {"tag": VERSION}}, HOOK)
        install_previous(release, values)
        assert versions(release) == {VERSION}
        objects.check()


def fill_volume(release: Release) -> None:
    """Gives the single pod the data of the release before the previous one."""
    run(
        ["tar", "-xpf", ROOT / "integration-tests/fixtures/7a78f328-sites.tar.xz", "-C", release.directory, "./primary"]
    )
    host = Host(release.directory / "primary", words=[release.kubelet.tagged[VERSION].files / "usr/bin/ozone"])
    # That host had no console. A start with its bootstrap secret adds the certificate.
    secret = host.directory / "secret"
    release_fixture.write_private(secret, release_fixture.test_key("bootstrap secret of primary").hex())
    host.spawn(f"server --bootstrap-secret-file {secret}")
    host.run("health --wait 3min")
    host.stop("server")
    (volumes := release.directory / "volumes").mkdir(exist_ok=True)
    volume = (host.directory / "data").rename(volumes / "data-ozone-single-0")
    run(["chown", "-R", "10001:10001", volume])
    volume.chmod(0o2770)


def test_cluster_serves_until_it_is_finalized_and_has_accepted_the_changes_of_access(release):
    fill_volume(release)
    install_previous(release, REQUIRED)

    assert_held(release, REQUIRED, "ozone admin upgrade finalize")
    release.exec("ozone-single-0", "ozone admin upgrade finalize --yes")
    assert_held(release, REQUIRED, "--set acceptAccessChanges=true")
    assert_upgraded(release, REQUIRED | {"acceptAccessChanges": True})
    assert "ready for release" in release.exec("ozone-single-0", "ozone admin upgrade check")
