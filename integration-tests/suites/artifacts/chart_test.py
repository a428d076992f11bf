"""Installs, disrupts, upgrades and restores releases of the Helm chart."""

import functools
import itertools
import json
import random
import socket
import ssl

import pytest

from harness.host import fetch
from harness.load import Load
from harness.objects import Objects
from harness.program import output
from harness.s3 import client, temporary_keys
from suites.artifacts.control_plane import CORE, NAMESPACE
from suites.artifacts.release import CHART, HA, REQUIRED, Release, Service, running_release
from suites.artifacts.root_user import ROOT_KEYS

pytestmark = pytest.mark.soak

MONITORS = f"/apis/monitoring.coreos.com/v1/namespaces/{NAMESPACE}/servicemonitors"


@pytest.fixture
def release(kubernetes, image, directory):
    with running_release(image, directory) as started:
        yield started


def test_chart_refuses_invalid_values(release):
    pod = {"metadata": {"name": "unrestricted"}, "spec": {"containers": [{"name": "a", "image": "localhost/a"}]}}
    status, response = release.api.attempt("POST", f"{CORE}/pods", pod)
    assert status == 403 and "restricted" in response["message"], "the namespace does not enforce Pod Security"
    for values in (REQUIRED, HA):
        output(release.helm("lint", "--strict", CHART, values=values))
    release.refuses({"secretName": "ozone"}, "set image.repository")
    release.refuses(HA | {"image": {"repository": "localhost:5000/ozone:1.0"}}, "move it to image.tag")
    release.refuses(HA | {"image": {"repository": f"localhost/ozone@sha256:{'0' * 64}"}}, "TAG@DIGEST")
    release.refuses({"image": REQUIRED["image"]}, "set secretName")
    release.refuses(HA | {"secretName": "absent"}, f"the Secret absent in the namespace {NAMESPACE} does not exist")
    release.refuses(HA | {"secretName": "tls"}, "has no key root-access-key")
    release.refuses(HA | {"tlsSecretName": "ozone"}, "has no key tls.crt")
    output(release.helm("template", CHART, values=HA | {"secretName": "absent"}))
    release.refuses(HA | {"joinWithToken": True}, "remove joinWithToken")
    release.refuses(HA | {"datanodes": {"replicas": 4}}, "datanodes")
    release.refuses(HA | {"manager": {"replicas": 2}}, "replicas")
    release.refuses(HA | {"datanode": {"replicas": 2}}, "replicas")
    release.refuses(HA | {"datanode": {"disks": {"size": "500"}}}, "size")
    release.refuses(HA | {"backup": {"target": "/tmp/backups"}}, "target")
    release.refuses(HA | {"backup": {"target": "s3://b", "claimName": "b"}}, "only one of")
    assert not release.api.endpoint_slices()


def test_single_pod_keeps_its_objects_through_an_eviction(release):
    release.upgrade(REQUIRED | {"tlsSecretName": "tls"})
    release.wait_for_rollout()
    objects, before = Objects.create(Service(release)), release.addresses()
    objects.check()
    assert release.evict("ozone-single-0") == 201
    release.wait_for_rollout()
    assert not before & release.addresses()
    objects.put()
    endpoint = f"https://{release.targets('ozone-s3', 'https')[0]}"
    objects.s3 = client(endpoint, ROOT_KEYS, ca_file=release.directory / "tls.pem")
    objects.check()
    release.refuses(HA, "the mode cannot change")
    release.uninstall()


def placement_and_metrics(release: Release) -> None:
    for component in ("manager", "datanode"):
        nodes = {pod["spec"]["nodeName"] for name, pod in release.pods().items() if component in name}
        assert len(nodes) == 3, f"{component}: {nodes}"
    (monitor,) = release.api.list(MONITORS)
    selector = ",".join(f"{name}={value}" for name, value in monitor["spec"]["selector"]["matchLabels"].items())
    urls = [
        f"http://{target}{endpoint['path']}"
        for service in release.api.list(f"{CORE}/services?labelSelector={selector}")
        for endpoint in monitor["spec"]["endpoints"]
        for target in release.targets(service["metadata"]["name"], endpoint["port"])
    ]
    # A manager has an SCM, an OM and a console, and a gateway has the roles s3g and httpfs.
    assert len(urls) == 3 * 3 + 3 + 2 * 2, urls
    for url in urls:
        assert "\nozone_" in (fetch(url) or ""), url


def https_and_secrets(release: Release) -> None:
    """Clients verify each gateway under the Services' names, and only the managers can read the bootstrap secret."""
    (ca_file := release.directory / "ca.pem").write_text(release.exec("ozone-manager-0", "ozone admin cert ca"))
    trust = ssl.create_default_context(cafile=ca_file)
    for service, port in (("ozone-s3", "https"), ("ozone-fs", "swebhdfs")):
        assert len(targets := release.targets(service, port)) == 2
        for target, domain in itertools.product(targets, ("", f".{NAMESPACE}", f".{NAMESPACE}.svc.cluster.local")):
            address, number = target.split(":")
            with socket.create_connection((address, int(number)), 60) as plain:
                trust.wrap_socket(plain, server_hostname=service + domain).close()
    temporary_keys(client(f"https://{release.targets('ozone-s3', 'https')[0]}", ROOT_KEYS, "sts", ca_file))
    secret = release.exec("ozone-manager-0", "cat /run/secrets/ozone/bootstrap-secret")
    for name, container in release.kubelet.containers.items():
        found = container.exec(["grep", "-Rls", secret, "/run/secrets", "/var/lib/ozone/certificates"])
        assert bool(found.stdout) == ("manager" in name), name
    for name, pod in release.pods().items():
        assert ('"secretName": "ozone"' in json.dumps(pod["spec"])) == ("manager" in name), name


def evictions(release: Release) -> None:
    """Drains one pod of each component. Until they are back, nothing else may stop."""
    before, names = release.addresses(), {"ozone-manager-0", "ozone-datanode-0", "ozone-gateway-0"}
    release.kubelet.held |= names
    for name in names:
        assert release.evict(name) == 201
        assert release.evict(name.replace("-0", "-1")) == 429

    def are_pending() -> bool:
        return {name for name, pod in release.pods().items() if pod["status"]["phase"] == "Pending"} == names

    release.wait("the evicted pods have ended", are_pending)
    release.refuses(HA | {"settings": "# changed"}, "only 2 of the 3 pods")
    release.kubelet.held.clear()
    release.wait_for_rollout()
    assert len(release.addresses() - before) == len(names)


def lost_node(release: Release, objects: Objects) -> None:
    """Replaces the volumes of one pod of each component with empty ones."""
    before, names = release.addresses(), ("ozone-manager-0", "ozone-datanode-0", "ozone-gateway-0")
    release.kubelet.held.update(names)
    for name in names:
        release.api.call("DELETE", f"{CORE}/pods/{name}")
    release.wait("the pods have ended", lambda: release.kubelet.containers.keys().isdisjoint(names))
    for name in names:
        release.kubelet.erase_volumes(name)
    release.kubelet.held.clear()
    release.wait_for_rollout()
    assert len(release.addresses() - before) == len(names)
    objects.put()
    objects.check()


def restore(release: Release, objects: Objects) -> None:
    """Takes the manual's steps to get back a deleted object."""

    def pause(*numbers: int) -> None:
        release.upgrade(HA | {"pausedManagers": numbers, "upgradeChecks": False})
        release.delete_pods("manager")
        release.wait_for_rollout("manager")

    release.exec("ozone-manager-0", "ozone admin backup create")
    objects.s3.delete_object(Bucket=objects.bucket, Key=next(iter(objects.stored)))
    pause(0, 1, 2)
    release.exec("ozone-manager-0", "ozone restore /mnt/backup --yes")
    pause(1, 2)
    release.exec("ozone-manager-0", "ozone health --wait 4min")
    for number in (1, 2):
        release.exec(f"ozone-manager-{number}", "ozone recover rejoin --yes")
    pause()
    release.wait_for_rollout()
    objects.check()


def test_highly_available_release_survives_disruptions_upgrades_and_a_restore(release):
    release.upgrade(HA)
    release.wait_for_rollout()
    objects = Objects(Service(release), "declared")
    objects.check(objects.put())
    placement_and_metrics(release)
    https_and_secrets(release)
    release.wait(
        "a backup exists", lambda: "COMPLETE" in release.exec("ozone-manager-0", "ozone admin backup list").split()
    )

    def write_and_read() -> None:
        objects.put()
        objects.check(random.choice(list(objects.stored)))

    with Load(write_and_read, pause=0.5) as load:
        evictions(release)
        before = release.addresses()
        release.upgrade(HA | {"settings": '[telemetry]\nlog_filter = "info"\n'})
        release.wait_for_rollout()
        assert not before & release.addresses()
        load.advance(1)
    objects.check()

    # The volumes outlive the release.
    release.uninstall()
    four = HA | {"datanode": {"replicas": 4, "disks": {"count": 2}}}
    release.upgrade(four)
    release.wait_for_rollout()
    objects.check()
    datanodes = json.loads(release.exec("ozone-manager-1", "ozone admin datanode list --json"))
    assert len(datanodes) == 4, datanodes
    release.refuses(four | {"manager": {"replicas": 5}}, "this number cannot change")
    release.refuses(HA, "decommission")
    name = f"ozone-datanode-3.ozone-datanode.{NAMESPACE}.svc.cluster.local"
    release.exec("ozone-manager-0", f"ozone admin datanode decommission {name}")
    listing = functools.partial(release.exec, "ozone-manager-0", "ozone admin datanode list")
    release.wait("the datanode is drained", lambda: "DECOMMISSIONED" in listing())
    release.upgrade(HA | {"upgradeChecks": False})
    release.wait_for_rollout()
    restore(release, objects)
    lost_node(release, objects)
